package limits

import (
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// Parameters of the stalled-client test.
const (
	mqttLiveClients  = 100
	mqttLiveMessages = 50
	mqttStuckBytes   = 24 << 20 // enough to fill the connection's buffers
	maxMQTTLatency   = 2 * time.Second
	// maxMQTTTakeover is how long a new connection may take to log in with the stalled client's ID. On an idle machine,
	// this takes 100 ms.
	maxMQTTTakeover = time.Second
)

// TestMQTTStalledClientDoesNotBlockOthers makes one subscriber stop reading from its socket. Other subscribers must
// still receive messages promptly. A new connection with the stalled client's ID must also succeed promptly.
func TestMQTTStalledClientDoesNotBlockOthers(t *testing.T) {
	tier.Integration(t)
	n := harness.StartNode(t, "--memory")
	stuck := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "stuck", Expiry: 60})
	if err := stuck.Conn.(*net.TCPConn).SetReadBuffer(4096); err != nil {
		t.Fatal(err)
	}
	stuck.Subscribe(t, "live", 1)
	stuck.Subscribe(t, "bulk", 1)
	publisher := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "publisher"})
	bulk := strings.Repeat("x", 256<<10)
	for range mqttStuckBytes / len(bulk) {
		publisher.MustPublish(t, harness.Publication{Topic: "bulk", Body: bulk})
	}

	began := time.Now()
	late := make([][]time.Duration, mqttLiveClients)
	var live sync.WaitGroup
	for i := range mqttLiveClients {
		p := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "live-" + strconv.Itoa(i)})
		p.Subscribe(t, "live", 1)
		live.Go(func() {
			for range mqttLiveMessages {
				c, err := p.Read()
				if err != nil {
					t.Errorf("a client that is not stalled could not read a message: %v", err)
					return
				}
				m := c.Content.(*packets.Publish)
				at, _ := strconv.ParseInt(string(m.Payload), 10, 64)
				late[i] = append(late[i], time.Since(began)-time.Duration(at))
				if err := p.Write(harness.MQTTAck(packets.PUBACK, m.PacketID)); err != nil {
					t.Errorf("a client that is not stalled could not send PUBACK: %v", err)
					return
				}
			}
		})
	}
	for range mqttLiveMessages {
		publisher.MustPublish(t, harness.Publication{Topic: "live", Body: strconv.FormatInt(int64(time.Since(began)), 10)})
	}
	live.Wait()
	all := slices.Sorted(slices.Values(slices.Concat(late...)))
	if len(all) == mqttLiveClients*mqttLiveMessages {
		t.Logf("delivery latency: p50 %v, p99 %v, max %v", all[len(all)/2], all[len(all)*99/100], all[len(all)-1])
		if p99 := all[len(all)*99/100]; p99 > harness.TimeLimit(maxMQTTLatency) {
			t.Errorf("p99 latency = %v, want at most %v", p99, harness.TimeLimit(maxMQTTLatency))
		}
	}

	asked := time.Now()
	next := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "stuck", Expiry: 60})
	if took := time.Since(asked); took > harness.TimeLimit(maxMQTTTakeover) || !next.SessionPresent {
		t.Errorf("reconnecting with the stalled client's ID took %v with Session Present = %v; want a resumed session within %v",
			took, next.SessionPresent, harness.TimeLimit(maxMQTTTakeover))
	} else {
		t.Logf("session takeover took %v", took)
	}
	bodies := 0
	for bodies < mqttLiveMessages {
		if m := next.Next(t); m.Topic == "live" {
			bodies++
		}
	}
	n.RequireAlive()
}
