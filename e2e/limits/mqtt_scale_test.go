package limits

import (
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// Parameters of the MQTT scale tests. The Soak values apply when LEASEMQ_SOAK=1.
const (
	mqttIdle          = 500
	mqttIdleSoak      = 10_000
	mqttIdleRSS       = 300 << 20
	mqttOffline       = 300
	mqttOfflineSoak   = 100_000
	mqttGroupSoak     = 1_000 // number of offline sessions that share one topic filter
	mqttBroadcastSoak = 30_000
	mqttOfflineRSS    = 500 << 20
	mqttOfflineStart  = 2 * time.Second
	mqttRetained      = 3_000
	mqttRetainedSoak  = 1_000_000
	mqttRetainedRSS   = 500 << 20
	mqttOfflineBodies = 10
	mqttScaleWindow   = 500
)

// checkRSS logs the node's resident memory and fails the test if it exceeds the limit.
func checkRSS(t *testing.T, n *harness.Node, what string, limit int64) {
	t.Helper()
	mem, err := harness.ProcessMemory(n.PID())
	if err != nil {
		return // Memory usage is unavailable on systems without /proc.
	}
	t.Logf("%s: %d MiB resident", what, mem.RSS>>20)
	if mem.RSS > limit {
		t.Errorf("%s: %d MiB resident, want at most %d MiB", what, mem.RSS>>20, limit>>20)
	}
}

// TestMQTTIdleConnections connects many devices that subscribe and stay silent.
func TestMQTTIdleConnections(t *testing.T) {
	tier.Integration(t)
	count := harness.SoakOr(mqttIdle, mqttIdleSoak)
	n := harness.StartNode(t, "--data", t.TempDir())
	checkRSS(t, n, "no connections", mqttIdleRSS)
	peers := make([]*harness.MQTTClient, count)
	harness.Concurrently(count, func(i int) {
		p, err := harness.TryDialMQTT(t, n.MQTT, harness.MQTTSession{ID: fmt.Sprint("idle-", i), Expiry: 60})
		if err != nil {
			t.Errorf("open connection %d: %v", i, err)
			return
		}
		p.Subscribe(t, fmt.Sprint("idle/", i), 1)
		peers[i] = p
	})
	checkRSS(t, n, fmt.Sprint(count, " idle connections"), mqttIdleRSS)
	// Check that an idle connection still receives messages.
	if p := peers[count/2]; p != nil {
		harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "publisher"}).MustPublish(t, harness.Publication{Topic: fmt.Sprint("idle/", count/2), Body: "x"})
		p.Next(t)
	}
	n.RequireAlive()
}

func offlineSession(i int) harness.MQTTSession {
	return harness.MQTTSession{ID: fmt.Sprint("away-", i), Expiry: 3600}
}

// createOfflineSessions creates count sessions and disconnects them. Session i subscribes to away/N/#, with N = i/group.
func createOfflineSessions(t *testing.T, n *harness.Node, count, group int) {
	harness.Concurrently(count, func(i int) {
		p, err := harness.TryDialMQTT(t, n.MQTT, offlineSession(i))
		if err != nil {
			t.Errorf("create session %d: %v", i, err)
			return
		}
		p.Subscribe(t, fmt.Sprintf("away/%d/#", i/group), 1)
		_ = p.Write(packets.NewControlPacket(packets.DISCONNECT))
		_ = p.Conn.Close()
	})
}

// TestMQTTBroadcastToOfflineSessions publishes one message to a whole fleet. In a soak run, the fleet has more queues
// than the broker keeps in memory.
func TestMQTTBroadcastToOfflineSessions(t *testing.T) {
	tier.Integration(t)
	count := harness.SoakOr(mqttOffline, mqttBroadcastSoak)
	n := harness.StartNode(t, "--data", t.TempDir())
	createOfflineSessions(t, n, count, count)
	publisher := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "publisher"})
	began := time.Now()
	publisher.MustPublish(t, harness.Publication{Topic: "away/0/x", Body: "update"})
	t.Logf("published to %d sessions in %v", count, time.Since(began))
	for i := 0; i < count; i += count / 20 {
		if m := harness.DialMQTT(t, n.MQTT, offlineSession(i)).Next(t); string(m.Payload) != "update" {
			t.Errorf("session %d: got message %v, want the broadcast", i, m)
		}
	}
	checkRSS(t, n, "after the broadcast", mqttOfflineRSS)
}

// TestMQTTManyOfflineSessions publishes to many offline sessions and kills the broker. The broker must restart quickly
// with the sessions intact.
func TestMQTTManyOfflineSessions(t *testing.T) {
	tier.Integration(t)
	count, group := harness.SoakOr(mqttOffline, mqttOfflineSoak), harness.SoakOr(mqttOffline, mqttGroupSoak)
	data := t.TempDir()
	n := harness.StartNode(t, "--data", data)
	createOfflineSessions(t, n, count, group)
	publisher := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "publisher"})
	var first, later []time.Duration
	for i := range count / group {
		for body := range mqttOfflineBodies {
			began := time.Now()
			publisher.MustPublish(t, harness.Publication{Topic: fmt.Sprintf("away/%d/x", i), Body: strconv.Itoa(body)})
			if took := time.Since(began); body == 0 {
				// Report the latency of the first publish to each topic separately, because the broker may have to load
				// the sessions' queues from disk for it.
				first = append(first, took)
			} else {
				later = append(later, took)
			}
		}
	}
	slices.Sort(first)
	slices.Sort(later)
	t.Logf("ack latency of %d messages to %d sessions each: p50 %v, p90 %v; first message to each group of %d: p50 %v",
		len(later), group, later[len(later)/2], later[len(later)*9/10], group, first[len(first)/2])
	checkRSS(t, n, fmt.Sprintf("%d offline sessions with %d messages each", count, mqttOfflineBodies), mqttOfflineRSS)
	n.Kill()
	began := time.Now()
	n = harness.StartNode(t, "--data", data)
	started := time.Since(began)
	t.Logf("restarted in %v", started)
	if started > harness.TimeLimit(mqttOfflineStart) {
		t.Errorf("restart took %v, want at most %v", started, harness.TimeLimit(mqttOfflineStart))
	}
	var took []time.Duration
	resumes := harness.SoakOr(3, 300)
	for k := range resumes {
		i := k * (count - 1) / (resumes - 1)
		began := time.Now()
		p := harness.DialMQTT(t, n.MQTT, offlineSession(i))
		for body := range mqttOfflineBodies {
			if m := p.Next(t); string(m.Payload) != strconv.Itoa(body) || !p.SessionPresent {
				t.Fatalf("session %d: got message %v, want payload %d; Session Present = %v, want true", i, m, body, p.SessionPresent)
			}
		}
		took = append(took, time.Since(began))
	}
	slices.Sort(took)
	t.Logf("time to resume and drain each of %d sessions: p50 %v, p90 %v", resumes, took[resumes/2], took[resumes*9/10])
	checkRSS(t, n, "after restart", mqttOfflineRSS)
	n.RequireAlive()
}

// publishRetained publishes the given number of retained messages under kept/, numbered from 0.
func publishRetained(t *testing.T, n *harness.Node, count int) {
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

// TestMQTTRetainedReplaySurvivesKills subscribes to a filter that matches many retained messages. It kills the broker
// right after SUBACK, and several more times while those messages are being delivered.
//
// After each restart, the client resumes its session. It must eventually receive every retained message.
func TestMQTTRetainedReplaySurvivesKills(t *testing.T) {
	tier.Integration(t)
	const count = 3 * mqttRetained
	args := []string{"--data", t.TempDir()}
	n := harness.StartNode(t, args...)
	publishRetained(t, n, count)
	seen := make([]bool, count)
	missing := count
	session := harness.MQTTSession{ID: "all", Expiry: 3600, ReceiveMax: 100}
	for life, limit := range []int{0, 1, 1000, 2500, count} {
		p := harness.DialMQTT(t, n.MQTT, session)
		if p.SessionPresent != (life > 0) {
			t.Fatalf("run %d: CONNACK has Session Present = %v, want false in run 0 and true afterward", life, p.SessionPresent)
		}
		if life == 0 {
			p.Subscribe(t, "kept/#", 1)
		}
		for taken := 0; taken < limit && missing > 0; taken++ {
			m := p.Next(t)
			i, err := strconv.Atoi(string(m.Payload))
			if err != nil || i >= count || !m.Retain {
				t.Fatalf("got %v, want a retained message", m)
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
		t.Errorf("%d of %d retained messages were not delivered", missing, count)
	}
	n.RequireAlive()
}

// TestMQTTLargeRetainedReplay stores many retained messages, then subscribes with a wildcard. The subscriber must
// receive each message once.
func TestMQTTLargeRetainedReplay(t *testing.T) {
	tier.Integration(t)
	count := harness.SoakOr(mqttRetained, mqttRetainedSoak)
	n := harness.StartNode(t, "--data", t.TempDir())
	publishRetained(t, n, count)
	all := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "all"})
	began := time.Now()
	all.Subscribe(t, "kept/#", 1)
	seen := make([]bool, count)
	for range count {
		m := all.Next(t)
		i, err := strconv.Atoi(string(m.Payload))
		if err != nil || i >= count || seen[i] || !m.Retain {
			t.Fatalf("got %v, want a retained message that is not a duplicate", m)
		}
		seen[i] = true
	}
	t.Logf("received %d retained messages in %v", count, time.Since(began))
	checkRSS(t, n, "after the replay", mqttRetainedRSS)
	n.RequireAlive()
}
