package limits

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/plugins/passwd"
)

// logCPUPerOperation runs f, which performs count operations, and logs the broker's CPU time for each.
func logCPUPerOperation(t *testing.T, n *harness.Node, what string, count int, f func()) {
	t.Helper()
	before, err := harness.ProcessCPU(n.PID())
	must(t, err)
	f()
	after, err := harness.ProcessCPU(n.PID())
	must(t, err)
	t.Logf("%s: %v of CPU", what, (after-before)/time.Duration(count))
}

func TestRetainedMessagesAtScale(t *testing.T) {
	soakOnly(t)
	for _, count := range []int{2000, 200_000, 1_000_000} {
		t.Run(fmt.Sprint(count), func(t *testing.T) {
			run := func(r *memoryRun) { retainAndSubscribe(r, count) }
			runMemoryCase(t, memoryCase{limit: 1024, settings: defaultSettings, run: run}, false, make(chan struct{}, 1))
		})
	}
}

func retainAndSubscribe(r *memoryRun, count int) {
	t, random := r.t, harness.NewRand(r.t)
	topic := func(i int) string { return fmt.Sprintf("a/%d/device-%d/state", i%10, i) }
	dial := func() *harness.MQTTClient {
		return harness.DialMQTT(t, r.node.MQTT, harness.MQTTSession{ID: "device", User: writer, Password: abusePassword})
	}
	publish := func(count int) {
		c := dial()
		for first := 0; first < count; first += mqttScaleWindow {
			var window []*packets.ControlPacket
			for i := range min(mqttScaleWindow, count-first) {
				m := harness.Publication{Topic: topic(first + i), Body: harness.RandomText(random, 200), QoS: 1, ID: uint16(i + 1), Retain: true}
				window = append(window, m.Packet())
			}
			must(t, c.Write(window...))
			for range window {
				ack, err := c.Await(packets.PUBACK)
				must(t, err)
				if code := ack.Content.(*packets.Puback).ReasonCode; code >= packets.PubackUnspecifiedError {
					t.Fatalf("a publish was refused with code %#x after %d messages", code, first)
				}
			}
		}
	}
	const clients, filters = 40, 50
	subscribe := func() {
		for range clients {
			c := dial()
			for range filters {
				i := random.IntN(count)
				c.Subscribe(t, fmt.Sprintf("a/+/device-%d/state", i), 0)
				if m := c.Next(t); m.Topic != topic(i) || !m.Retain {
					t.Fatalf("got %v, want the retained message of %s", m, topic(i))
				}
			}
		}
	}
	logCPUPerOperation(t, r.node, "publish", count, func() { publish(count) })
	logCPUPerOperation(t, r.node, "subscription", clients*filters, subscribe)
	r.restart()
	logCPUPerOperation(t, r.node, "subscription after a restart", clients*filters, subscribe)
	logCPUPerOperation(t, r.node, "first publish after a restart", 1, func() { publish(1) })
	publish(count / 10)
}

// The devices connect concurrently from one address to a broker that has just started. None may be refused.
func TestGeneratedPasswordsAtScale(t *testing.T) {
	tier.Integration(t)
	devices := make([]harness.MQTTSession, harness.SoakOr(300, 10_000))
	var users, acl strings.Builder
	for i := range devices {
		name := fmt.Sprint("device-", i)
		password, line, err := passwd.Generate(name)
		must(t, err)
		devices[i] = harness.MQTTSession{ID: name, User: name, Password: password}
		fmt.Fprintln(&users, line)
		fmt.Fprintf(&acl, "user %s\ntopic site/+/%[1]s/#\n", name)
	}
	usersFile, aclFile := filepath.Join(t.TempDir(), "users"), filepath.Join(t.TempDir(), "acl")
	must(t, os.WriteFile(usersFile, []byte(users.String()), 0o600))
	must(t, os.WriteFile(aclFile, []byte(acl.String()), 0o600))
	n := harness.StartNode(t, "--data", t.TempDir(), "--memory-limit", "1GiB", "--users-file", usersFile, "--acl-file", aclFile)
	for _, what := range []string{"first login", "second login"} {
		clients := make([]*harness.MQTTClient, len(devices))
		logCPUPerOperation(t, n, what, len(devices), func() {
			var all sync.WaitGroup
			// Without a limit, a busy test process can take longer than the login timeout between dialing and sending CONNECT.
			pending := make(chan struct{}, 1000)
			for i, device := range devices {
				pending <- struct{}{}
				all.Go(func() {
					defer func() { <-pending }()
					var err error
					if clients[i], err = harness.TryDialMQTT(t, n.MQTT, device); err != nil {
						t.Errorf("%s of %s: %v", what, device.ID, err)
					}
				})
			}
			all.Wait()
		})
		checkRSS(t, n, what, 1<<30)
		if t.Failed() {
			t.Fatalf("%d evictions; log:\n%s", memoryMetric(t, n, "evictions_total"), n.Log.String())
		}
		for _, c := range clients {
			_ = c.Conn.Close()
		}
		awaitClientMemory(t, n, 0)
	}
}
