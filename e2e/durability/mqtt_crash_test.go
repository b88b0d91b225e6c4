package durability

import (
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// These constants set how many times the MQTT crash test kills the broker.
const (
	defaultMQTTKills = 5
	mqttKillsSoak    = 500
)

// mqttCrash holds a publisher and a subscriber. Both keep their state when the test kills and restarts the broker.
type mqttCrash struct {
	t           *testing.T
	r           *rand.Rand
	host        host
	publisher   *mqttPublisher
	subscriber  *mqttSubscriber
	hasSessions bool // whether the publisher's and the subscriber's persistent sessions have been created
}

// runBroker starts the broker and runs the publisher and the subscriber against it.
//
// The acks argument decides when the run ends. If acks > 0, the test kills the broker as soon as the broker has
// acknowledged that many publishes. If acks == 0, the broker runs until it has delivered all messages numbered up to
// and including last.
func (c *mqttCrash) runBroker(last, acks int) {
	n := c.host.start()
	publisher, err1 := harness.TryDialMQTT(c.t, n.MQTT, harness.MQTTSession{ID: "publisher", Expiry: 3600})
	subscriber, err2 := harness.TryDialMQTT(c.t, n.MQTT, harness.MQTTSession{ID: "subscriber", Expiry: 3600, ReceiveMax: uint16(c.subscriber.window)})
	if err1 != nil || err2 != nil {
		c.t.Fatalf("connect the two MQTT clients: errors %v and %v\n%s", err1, err2, n.Log)
	}
	if c.hasSessions && !(publisher.SessionPresent && subscriber.SessionPresent) {
		c.subscriber.violate("a persistent session is gone after the restart")
	}
	if !subscriber.SessionPresent {
		subscriber.Subscribe(c.t, "k/#", 2)
	}
	c.hasSessions = true
	var receiving sync.WaitGroup
	quiet := time.Now()
	done := func() bool {
		if len(c.subscriber.counts) >= last {
			return true
		}
		if acks > 0 {
			return false
		}
		// Give up after a minute without deliveries. Otherwise, the test would wait forever for a message that the
		// broker has lost.
		if len(c.subscriber.unacked) > 0 {
			quiet = time.Now()
		}
		return time.Since(quiet) > time.Minute
	}
	receiving.Go(func() {
		if err := c.subscriber.serve(subscriber, 1<<30, done); err != nil && (acks == 0 || !harness.IsDisconnect(err)) {
			c.t.Errorf("subscriber: %v\n%s", err, n.Log)
		}
	})
	limit := acks
	if limit == 0 {
		limit = 1 << 30
	}
	if err := c.publisher.serve(publisher, last, limit); err != nil {
		c.t.Errorf("publisher: %v\n%s", err, n.Log)
	}
	if acks > 0 {
		c.host.crash(n)
		receiving.Wait()
		return
	}
	receiving.Wait()
	n.RequireAlive()
	n.Kill()
}

// crashMQTT repeatedly crashes the broker under MQTT load and returns the violations.
func crashMQTT(t *testing.T, kills int, h host) []string {
	t.Helper()
	r := harness.NewRand(t)
	c := &mqttCrash{
		t: t, r: r, host: h, subscriber: newMQTTSubscriber(r, 20),
		publisher: &mqttPublisher{window: 30, next: 1, acked: map[int]bool{}},
	}
	c.subscriber.allowDuplicates = true
	for range kills {
		acks := 1 + r.IntN(100)
		c.runBroker(c.publisher.next+10*acks, acks)
	}
	c.runBroker(c.publisher.next-1, 0)
	lost := 0
	for body := range c.publisher.acked {
		if c.subscriber.counts[body] == 0 {
			lost++
		}
	}
	violations := append(c.publisher.violations, c.subscriber.violations...)
	if lost > 0 {
		violations = append(violations, strconv.Itoa(lost)+" acknowledged messages were lost")
	}
	if n := c.publisher.next - 1; len(c.publisher.acked) != n {
		violations = append(violations, strconv.Itoa(n-len(c.publisher.acked))+" messages were never acknowledged")
	}
	t.Logf("%d crashes, %d messages", kills, c.publisher.next-1)
	return violations
}

// TestMQTTKillRightAfterAcks kills the broker right after a PUBACK or PUBREC. No acknowledged message may be
// lost, and no QoS 2 message duplicated.
func TestMQTTKillRightAfterAcks(t *testing.T) {
	tier.Integration(t)
	reportViolations(t, crashMQTT(t, crashCount(t, harness.SoakOr(defaultMQTTKills, mqttKillsSoak)), killingHost(t)))
}

// TestMQTTKillFindsLossWithoutSync shows that the checks detect data loss when fsync is disabled.
func TestMQTTKillFindsLossWithoutSync(t *testing.T) {
	tier.Slow(t)
	violations := strings.Join(crashMQTT(t, harness.UnsyncedKills, killingHost(t, "--sync", "never")), "\n")
	if !strings.Contains(violations, "lost") && !strings.Contains(violations, "gone") {
		t.Errorf("the broker was killed %d times with fsync disabled, but the checks found no data loss; violations: %q", harness.UnsyncedKills, violations)
	}
}

// TestMQTTRandomAcksAndDisconnects runs a subscriber that acknowledges in random order and keeps
// reconnecting.
func TestMQTTRandomAcksAndDisconnects(t *testing.T) {
	tier.Integration(t)
	r := harness.NewRand(t)
	last := 1500
	if os.Getenv("LEASEMQ_SOAK") != "" {
		last = 100_000
	}
	n := harness.StartNode(t, "--data", t.TempDir())
	k := newMQTTSubscriber(r, 15)
	session := harness.MQTTSession{ID: "subscriber", Expiry: 3600, ReceiveMax: 15}
	first := harness.DialMQTT(t, n.MQTT, session)
	first.Subscribe(t, "k/#", 2)
	g := &mqttPublisher{window: 50, next: 1, acked: map[int]bool{}}
	var publishing sync.WaitGroup
	publishing.Go(func() {
		p, err := harness.TryDialMQTT(t, n.MQTT, harness.MQTTSession{ID: "publisher", Expiry: 3600})
		if err == nil {
			err = g.serve(p, last, 1<<30)
		}
		if err != nil {
			t.Errorf("publisher: %v", err)
		}
	})
	p, reconnects := first, 0
	limit := time.Now().Add(time.Minute + time.Duration(last)*10*time.Millisecond)
	for len(k.counts) < last && time.Now().Before(limit) {
		if err := k.serve(p, 1+r.IntN(400), func() bool { return len(k.counts) >= last }); err != nil {
			t.Fatalf("subscriber: %v\n%s", err, n.Log)
		}
		if len(k.counts) >= last {
			break
		}
		reconnects++
		if r.IntN(2) == 0 {
			if err := p.Write(packets.NewControlPacket(packets.DISCONNECT)); err != nil {
				t.Fatal(err)
			}
		}
		_ = p.Conn.Close()
		if p = harness.DialMQTT(t, n.MQTT, session); !p.SessionPresent {
			t.Fatal("the persistent session was lost on reconnect")
		}
	}
	publishing.Wait()
	for _, v := range append(k.violations, g.violations...)[:min(len(k.violations)+len(g.violations), harness.MaxViolations)] {
		t.Error(v)
	}
	if len(k.counts) != last {
		t.Errorf("received %d of %d messages", len(k.counts), last)
	}
	t.Logf("the subscriber connected %d times", reconnects+1)
	n.RequireAlive()
}
