package limits

import (
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
)

// The shape of the tests of many devices: small, and in the long form as large as
// what is asked of the broker then.
const (
	mqttIdle        = 500
	mqttIdleSoak    = 10_000
	mqttIdleRSS     = 300 << 20
	mqttAway        = 300
	mqttAwaySoak    = 100_000
	mqttGroupSoak   = 1_000 // of them have a subscription in common
	mqttAwayRSS     = 500 << 20
	mqttAwayStart   = 2 * time.Second
	mqttKept        = 3_000
	mqttKeptSoak    = 1_000_000
	mqttKeptRSS     = 500 << 20
	mqttAwayBodies  = 10
	mqttScaleWindow = 500
)

// resident returns the resident memory of n, and wants it to be below most in the
// long form.
func resident(t *testing.T, n *harness.Node, what string, most int64) {
	t.Helper()
	mem, err := harness.ProcessMemory(n.PID())
	if err != nil {
		return // there is no /proc
	}
	t.Logf("%s: %d MiB resident", what, mem.RSS>>20)
	if mem.RSS > most {
		t.Errorf("%s: %d MiB resident, over %d", what, mem.RSS>>20, most>>20)
	}
}

// TestMQTTIdleConnections connects many devices that subscribe and stay silent.
func TestMQTTIdleConnections(t *testing.T) {
	count := harness.SoakOr(mqttIdle, mqttIdleSoak)
	n := harness.StartNode(t, "--data", t.TempDir())
	resident(t, n, "no connections", mqttIdleRSS)
	peers := make([]*harness.MQTTClient, count)
	harness.Concurrently(count, func(i int) {
		p, err := harness.TryDialMQTT(t, n.MQTT, harness.MQTTSession{ID: fmt.Sprint("idle-", i), Expiry: 60})
		if err != nil {
			t.Errorf("connection %d: %v", i, err)
			return
		}
		p.Subscribe(t, fmt.Sprint("idle/", i), 1)
		peers[i] = p
	})
	resident(t, n, fmt.Sprint(count, " idle connections"), mqttIdleRSS)
	// They live: one of them gets what is for it.
	if p := peers[count/2]; p != nil {
		harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "publisher"}).MustPublish(t, harness.Publication{Topic: fmt.Sprint("idle/", count/2), Body: "x"})
		p.Next(t)
	}
	n.RequireAlive()
}

// TestMQTTSessionsThatAreAway has many devices go away, and publishes to all of
// them. After a kill the broker is there at once, and so is each session.
func TestMQTTSessionsThatAreAway(t *testing.T) {
	count, group := harness.SoakOr(mqttAway, mqttAwaySoak), harness.SoakOr(mqttAway, mqttGroupSoak)
	data := t.TempDir()
	n := harness.StartNode(t, "--data", data)
	session := func(i int) harness.MQTTSession { return harness.MQTTSession{ID: fmt.Sprint("away-", i), Expiry: 3600} }
	harness.Concurrently(count, func(i int) {
		p, err := harness.TryDialMQTT(t, n.MQTT, session(i))
		if err != nil {
			t.Errorf("session %d: %v", i, err)
			return
		}
		p.Subscribe(t, fmt.Sprintf("away/%d/#", i/group), 1)
		_ = p.Write(packets.NewControlPacket(packets.DISCONNECT))
		_ = p.Conn.Close()
	})
	publisher := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "publisher"})
	var first, later []time.Duration
	for i := range count / group {
		for body := range mqttAwayBodies {
			began := time.Now()
			publisher.MustPublish(t, harness.Publication{Topic: fmt.Sprintf("away/%d/x", i), Body: strconv.Itoa(body)})
			if took := time.Since(began); body == 0 {
				first = append(first, took) // the queues may have to be read
			} else {
				later = append(later, took)
			}
		}
	}
	slices.Sort(first)
	slices.Sort(later)
	t.Logf("of %d messages for %d sessions each, half were acknowledged within %v, and 9 in 10 within %v; the first for each %d within %v",
		len(later), group, later[len(later)/2], later[len(later)*9/10], group, first[len(first)/2])
	resident(t, n, fmt.Sprintf("%d sessions away with %d messages each", count, mqttAwayBodies), mqttAwayRSS)
	n.Kill()
	began := time.Now()
	n = harness.StartNode(t, "--data", data)
	started := time.Since(began)
	t.Logf("started again after %v", started)
	if started > mqttAwayStart {
		t.Errorf("the start took %v, over %v", started, mqttAwayStart)
	}
	var took []time.Duration
	resumes := harness.SoakOr(3, 300)
	for k := range resumes {
		i := k * (count - 1) / (resumes - 1)
		began := time.Now()
		p := harness.DialMQTT(t, n.MQTT, session(i))
		for body := range mqttAwayBodies {
			if m := p.Next(t); string(m.Payload) != strconv.Itoa(body) || !p.SessionPresent {
				t.Fatalf("session %d: got %v, want %d; present: %v", i, m, body, p.SessionPresent)
			}
		}
		took = append(took, time.Since(began))
	}
	slices.Sort(took)
	t.Logf("of %d sessions that came back, half had their messages within %v, and 9 in 10 within %v", resumes, took[resumes/2], took[resumes*9/10])
	resident(t, n, "after the start", mqttAwayRSS)
	n.RequireAlive()
}

// keepMany has n retain that many messages, 0 and up, below kept/.
func keepMany(t *testing.T, n *harness.Node, count int) {
	t.Helper()
	p := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "keeper"})
	for first := 0; first < count; first += mqttScaleWindow {
		last := min(first+mqttScaleWindow, count)
		for i := first; i < last; i++ {
			m := harness.Publication{Topic: fmt.Sprintf("kept/%d/%d", i%100, i), Body: strconv.Itoa(i), QoS: 1, ID: uint16(i-first) + 1, Retain: true}
			if err := p.Write(m.Packet()); err != nil {
				t.Fatal(err)
			}
		}
		for range last - first {
			if _, err := p.Await(packets.PUBACK); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// TestMQTTRetainedOutliveKills kills the broker as soon as it has accepted a subscription
// to many retained messages, and while it sends them: the session goes on and gets the rest.
func TestMQTTRetainedOutliveKills(t *testing.T) {
	const count = 3 * mqttKept
	args := []string{"--data", t.TempDir()}
	n := harness.StartNode(t, args...)
	keepMany(t, n, count)
	seen := make([]bool, count)
	missing := count
	session := harness.MQTTSession{ID: "all", Expiry: 3600, ReceiveMax: 100}
	for life, most := range []int{0, 1, 1000, 2500, count} {
		p := harness.DialMQTT(t, n.MQTT, session)
		if p.SessionPresent != (life > 0) {
			t.Fatalf("life %d: the session is present: %v", life, p.SessionPresent)
		}
		if life == 0 {
			p.Subscribe(t, "kept/#", 1)
		}
		for taken := 0; taken < most && missing > 0; taken++ {
			m := p.Next(t)
			i, err := strconv.Atoi(string(m.Payload))
			if err != nil || i >= count || !m.Retain {
				t.Fatalf("got %v, which is no retained message", m)
			}
			if !seen[i] {
				seen[i], missing = true, missing-1
			}
		}
		if missing > 0 {
			n.Kill()
			n = harness.StartNode(t, args...)
		}
	}
	if missing > 0 {
		t.Errorf("%d of %d retained messages have not come", missing, count)
	}
	n.RequireAlive()
}

// TestMQTTRetainedReachASubscriberOfAll keeps many messages, and has one client
// subscribe to all.
func TestMQTTRetainedReachASubscriberOfAll(t *testing.T) {
	count := harness.SoakOr(mqttKept, mqttKeptSoak)
	n := harness.StartNode(t, "--data", t.TempDir())
	keepMany(t, n, count)
	all := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "all"})
	began := time.Now()
	all.Subscribe(t, "kept/#", 1)
	seen := make([]bool, count)
	for range count {
		m := all.Next(t)
		i, err := strconv.Atoi(string(m.Payload))
		if err != nil || i >= count || seen[i] || !m.Retain {
			t.Fatalf("got %v, which is no retained message, or came before", m)
		}
		seen[i] = true
	}
	t.Logf("%d retained messages came within %v", count, time.Since(began))
	resident(t, n, "after the replay", mqttKeptRSS)
	n.RequireAlive()
}
