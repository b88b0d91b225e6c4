package limits

import (
	"fmt"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// Parameters of TestMQTTTakeoverStorm.
const (
	stormClients  = 24
	stormIDs      = 3
	stormLogins   = 40 // per client
	stormMessages = 500
)

// TestMQTTTakeoverStorm publishes messages while many clients connect with the same few client IDs. Each new connection
// makes the broker close the previous one with that ID. The clients also drop connections and send malformed packets.
//
// The test checks that:
//   - A subscriber with a unique client ID receives every message in order.
//   - The sessions of the shared client IDs still work afterward.
func TestMQTTTakeoverStorm(t *testing.T) {
	tier.Integration(t)
	n := harness.StartNode(t, "--data", t.TempDir())
	witness := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "witness", Expiry: 60})
	witness.Subscribe(t, "storm/#", 1)
	session := func(i int) harness.MQTTSession {
		return harness.MQTTSession{ID: fmt.Sprint("storm-", i%stormIDs), Expiry: 60}
	}
	var logins atomic.Int64
	var storm sync.WaitGroup
	for i := range stormClients {
		storm.Go(func() {
			for k := range stormLogins {
				p, err := harness.TryDialMQTT(t, n.MQTT, session(i))
				if err != nil {
					// A login can fail if another client connects with the same client ID at the same time. That is
					// expected here.
					continue
				}
				logins.Add(1)
				switch k % 4 {
				case 0:
					_ = p.Conn.(*net.TCPConn).SetLinger(0)
				case 1:
					_, _ = p.Conn.Write([]byte{0x82, 20, 0, 1, 0, 0})
				case 2:
					_, _ = p.Conn.Write([]byte{0xFF, 0xFF, 0xFF, 0xFF, 0xFF})
				case 3:
					_, _ = p.Conn.Write([]byte("\x82\x0d\x00\x01\x00\x00\x07storm/#\x01"))
					_, _ = p.Read()
				}
				_ = p.Conn.Close()
			}
		})
	}
	publisher := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "publisher"})
	for i := range stormMessages {
		publisher.MustPublish(t, harness.Publication{Topic: "storm/x", Body: strconv.Itoa(i)})
		if m := witness.Next(t); string(m.Payload) != strconv.Itoa(i) {
			t.Fatalf("the subscriber with a unique client ID got payload %s, want %d", m.Payload, i)
		}
	}
	storm.Wait()
	t.Logf("%d of %d logins succeeded", logins.Load(), stormClients*stormLogins)
	for i := range stormIDs {
		p := harness.DialMQTT(t, n.MQTT, session(i))
		topic := fmt.Sprint("after/", i)
		p.Subscribe(t, topic, 1)
		publisher.MustPublish(t, harness.Publication{Topic: topic, Body: "after"})
		last := -1
		for {
			m := p.Next(t)
			if m.Topic == topic {
				break
			}
			got, err := strconv.Atoi(string(m.Payload))
			if err != nil || got <= last {
				t.Errorf("session %d got message %s after message %d, want increasing numbers", i, m.Payload, last)
			}
			last = got
		}
	}
	n.RequireAlive()
}
