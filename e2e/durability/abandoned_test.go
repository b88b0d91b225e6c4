package durability

import (
	"fmt"
	"strings"
	"testing"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/cluster/clustertest/mysqltest"
	"github.com/leasemq/broker/cluster/clustertest/postgrestest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestAbandonedSubscriptionStopsOnlyItsTopic(t *testing.T) {
	tier.Integration(t)
	const maxSize = "storage.max_size=64MiB"
	stores := map[string]func(*testing.T) []string{
		"disk":     func(t *testing.T) []string { return []string{"--data", smallDisk(t, "200m")} },
		"max_size": func(t *testing.T) []string { return []string{"--data", t.TempDir(), "--set", maxSize} },
		"postgres": func(t *testing.T) []string {
			return []string{"--data", t.TempDir(), "--set", maxSize, "--cluster-database-url", postgrestest.Start(t).URL()}
		},
		"postgres without max_size": func(t *testing.T) []string {
			url := postgrestest.Start(t).URL()
			return []string{"--data", t.TempDir(), "--set", "cluster.log_size=80MiB", "--cluster-database-url", url}
		},
		"mysql": func(t *testing.T) []string {
			return []string{"--data", t.TempDir(), "--set", maxSize, "--cluster-database-url", mysqltest.Start(t).URL()}
		},
	}
	for name, store := range stores {
		t.Run(name+"/session", func(t *testing.T) { testAbandoned(t, store(t), "mqtt/retired", retireDevice("gone")) })
	}
	t.Run("max_size/group", func(t *testing.T) {
		n := testAbandoned(t, stores["max_size"](t), "share/g/gone", retireDevice("$share/g/gone"))
		member := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "retired", Expiry: 3600})
		member.Subscribe(t, "unrelated", 1) // waits until the session has resumed
		harness.CLI(t, n, "topic", "pub", "gone", "back")
		if got := member.Next(t); string(got.Payload) != "back" {
			t.Errorf("a member of the deleted group got %.20q after its return, want the new message", got.Payload)
		}
	})
	t.Run("max_size/durable", func(t *testing.T) {
		testAbandoned(t, stores["max_size"](t), "dsub/retired/s", func(t *testing.T, n *harness.Node) {
			c := harness.DialSTOMP(t, n.STOMP, "client-id", "retired")
			c.Must(t, "SUBSCRIBE", "", "id", "1", "destination", "/topic/gone", "ack", "client", "activemq.subscriptionName", "s")
			c.Must(t, "DISCONNECT", "")
		})
	})
}

func retireDevice(filter string) func(*testing.T, *harness.Node) {
	return func(t *testing.T, n *harness.Node) {
		c := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "retired", Expiry: 3600})
		c.Subscribe(t, filter, 1)
		_ = c.Write(packets.NewControlPacket(packets.DISCONNECT))
	}
}

// testAbandoned floods the topic "gone", to which abandon subscribes the named queue. It returns the broker.
func testAbandoned(t *testing.T, args []string, queue string, abandon func(*testing.T, *harness.Node)) *harness.Node {
	var n *harness.Node
	var publisher *harness.MQTTClient
	await := func(what string, done func() bool) {
		t.Helper()
		if harness.Eventually(diskReclaimTimeout, func() (bool, error) { return done(), nil }) != nil {
			t.Fatalf("timed out waiting for %s\n%s", what, n.Log)
		}
	}
	start := func() {
		n = harness.StartNode(t, args...)
		await("a primary", func() bool {
			var err error
			publisher, err = harness.TryDialMQTT(t, n.MQTT, harness.MQTTSession{ID: "publisher"})
			return err == nil
		})
	}
	random := harness.NewRand(t)
	publish := func(topic string) error {
		return publisher.Publish(harness.Publication{Topic: topic, Body: harness.RandomText(random, 200_000)})
	}
	named := func() bool { return strings.Contains(harness.CLI(t, n, "status"), "broker queue rm "+queue) }
	servesOthers := func() {
		t.Helper()
		harness.CLI(t, n, "queue", "create", "orders")
		live := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "live", Expiry: 3600})
		live.Subscribe(t, "other", 1)
		for range 5 {
			for _, topic := range []string{"$queue/orders", "other"} {
				if err := publish(topic); err != nil {
					t.Fatalf("publish to %s: %v\n%s", topic, err, n.Log)
				}
			}
			live.Next(t)
		}
		harness.CLI(t, n, "queue", "rm", "orders", "--yes")
	}

	start()
	abandon(t, n)
	const early = 110 // a third of storage.max_size
	sent := 0
	for ; publish("gone") == nil; sent++ {
		if sent == early {
			await("broker status to name the subscription", named)
			_, page, err := harness.Get(t, "http://"+n.Admin+"/metrics")
			if want := fmt.Sprintf("broker_offline_subscription_bytes{queue=%q}", queue); !strings.Contains(string(page), want) {
				t.Errorf("the metrics lack %s (error %v)", want, err)
			}
		}
	}
	t.Logf("%d messages were accepted", sent)
	if sent < 3*early/2 {
		t.Fatalf("refused after only %d messages\n%s", sent, n.Log)
	}
	servesOthers()

	n.Stop()
	start()
	for publish("gone") == nil { // the restart may have freed some space
		sent++
	}
	servesOthers()
	await("broker status to name the subscription again", named)
	if shown := harness.CLI(t, n, "queue", "show", queue, "-o", "json"); !strings.Contains(shown, fmt.Sprintf(`"messages": %d,`, sent)) {
		t.Errorf("want all %d acknowledged messages, got %s", sent, shown)
	}

	harness.CLI(t, n, "queue", "rm", queue, "--yes")
	if err := publish("gone"); err != nil {
		t.Errorf("publish after deleting the subscription: %v", err)
	}
	if named() {
		t.Error("broker status names the deleted subscription")
	}
	return n
}

// The sessions get their copies through broadcasts. They store small bodies once each, and share the large ones.
func TestAbandonedFleetStopsOnlyItsTopic(t *testing.T) {
	tier.Integration(t)
	for _, size := range []int{400, 1 << 20} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			args := []string{"--data", t.TempDir(), "--set", "storage.max_size=32MiB"}
			n := harness.StartNode(t, args...)
			for i := range 1100 {
				abandonSession(t, n, fmt.Sprint("device", i), "fleet")
			}
			abandonSession(t, n, "sleeper", "other")
			random := harness.NewRand(t)
			for range 2 {
				publisher := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "publisher"})
				sent := 0
				for publisher.Publish(harness.Publication{Topic: "fleet", Body: harness.RandomText(random, size)}) == nil {
					sent++
				}
				t.Logf("%d messages were accepted", sent)
				for range 10 {
					if err := publisher.Publish(harness.Publication{Topic: "other", Body: "on"}); err != nil {
						t.Fatalf("publish to another topic: %v\n%s", err, n.Log)
					}
				}
				var status string
				named := func() (bool, error) { // the broker keeps the result of its search for a second
					status = harness.CLI(t, n, "status")
					return strings.Contains(status, "broker queue rm mqtt/device"), nil
				}
				if harness.Eventually(diskReclaimTimeout, named) != nil {
					t.Errorf("broker status names no session:\n%s", status)
				}
				n.Stop()
				n = harness.StartNode(t, args...)
			}
		})
	}
}
