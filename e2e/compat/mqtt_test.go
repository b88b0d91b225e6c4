//go:build unix

package compat

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
)

func dialWorker(t *testing.T, n *harness.Node) *harness.MQTTClient {
	return harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "worker", Expiry: 86400, ReceiveMax: 1})
}

// fillWorker stores a session with an unfinished QoS 2 publish and a shared subscription. One of the group's messages is
// in flight, and another is waiting.
func fillWorker(t *testing.T, n *harness.Node) {
	harness.CLI(t, n, "queue", "create", "results")
	worker := dialWorker(t, n)
	beginPublish(t, worker, false)
	worker.Subscribe(t, "$share/workers/tasks/#", 1)
	harness.CLI(t, n, "topic", "pub", "tasks/1", "in-flight")
	worker.NextUnacked(t)
	harness.CLI(t, n, "topic", "pub", "tasks/2", "waiting")
}

func verifyWorker(t *testing.T, n *harness.Node) {
	harness.CLI(t, n, "topic", "pub", "tasks/3", "new")
	worker := dialWorker(t, n)
	for _, want := range []string{"tasks/1 in-flight", "tasks/2 waiting", "tasks/3 new"} {
		got := worker.Next(t)
		equal(t, got.Topic+" "+string(got.Payload), want)
	}
	beginPublish(t, worker, true)
	receive(t, harness.DialSQS(t, n), "results", 10, "once")
}

// beginPublish publishes with QoS 2, but does not release the packet ID.
func beginPublish(t *testing.T, c *harness.MQTTClient, duplicate bool) {
	p := harness.Publication{Topic: "$queue/results", Body: "once", QoS: 2, ID: 77, Duplicate: duplicate}
	check(t, c.Write(p.Packet()))
	_, err := c.Await(packets.PUBREC)
	check(t, err)
}

func startRemote(t *testing.T) *harness.Node {
	return harness.StartNode(t, harness.WithAllProtocols("--data", t.TempDir())...)
}

// startMQTTBridge starts a broker that exchanges the topics lamps/# with the remote at the given address.
func startMQTTBridge(t *testing.T, dir, remote string) *harness.Node {
	remotes := fmt.Sprintf(`bridge.remotes=[{name: hub, urls: ["mqtt://%s"], links: [`+
		`{name: up, direction: out, topic: "lamps/#"}, {name: down, direction: in, topic: "lamps/#"}]}]`, remote)
	return harness.StartNode(t, harness.WithAllProtocols("--data", dir, "--set", "bridge.site=shop", "--set", remotes)...)
}

// awaitPayload waits until a topic has or gets a message with the given payload.
func awaitPayload(t *testing.T, n *harness.Node, topic, want string) {
	t.Helper()
	c := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "observer", CleanStart: true})
	c.Subscribe(t, topic, 1)
	for got := ""; got != want; {
		got = string(c.Next(t).Payload)
	}
}

// createMQTTBridge stores a bridge's session, the record of a retained message that has crossed, and a message that has not.
func createMQTTBridge(t *testing.T, dir string) {
	check(t, os.Rename(newStore(t), dir))
	remote := startRemote(t)
	retain(t, remote, "lamps/yard", "on")
	n := startMQTTBridge(t, dir, remote.MQTT)
	awaitPayload(t, n, "lamps/yard", "on")
	retain(t, n, "lamps/hall", "on")
	awaitPayload(t, remote, "lamps/hall", "on")
	check(t, harness.Eventually(harness.StopTimeout, func() (bool, error) {
		return !strings.Contains(harness.CLI(t, n, "queue", "export", "bridge.hub.up"), "lamps/hall"), nil
	}))
	remote.Kill()
	harness.CLI(t, n, "topic", "pub", "lamps/alarm", "unsent")
	equal(t, n.Stop(), 0)
}

func verifyMQTTBridge(t *testing.T, dir string) {
	remote := startRemote(t)
	retain(t, remote, "lamps/hall", "off")
	alarms := harness.DialMQTT(t, remote.MQTT, harness.MQTTSession{ID: "alarms"})
	alarms.Subscribe(t, "lamps/alarm", 1)
	n := startMQTTBridge(t, dir, remote.MQTT)
	equal(t, string(alarms.Next(t).Payload), "unsent")

	// Without the record of the retained message, the local value would win.
	awaitPayload(t, n, "lamps/hall", "off")
	// Without the record of the session, the bridge would not know that it had one.
	contains(t, harness.CLI(t, n, "bridge", "ls", "-o", "json"), "the remote has lost the bridge's session")
}

func retain(t *testing.T, n *harness.Node, topic, body string) {
	c := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "switch"})
	c.MustPublish(t, harness.Publication{Topic: topic, Body: body, QoS: 1, ID: 1, Retain: true})
}

// retainAsAnn publishes a retained message that takes more than half of that user's quota.
func retainAsAnn(t *testing.T, n *harness.Node, topic string) error {
	c := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "sign", User: "ann", Password: password})
	return c.Publish(harness.Publication{Topic: topic, Body: sharedBody(), QoS: 1, ID: 1, Retain: true})
}

// createRetainedQuota stores a retained message with the record of its publisher.
func createRetainedQuota(t *testing.T, dir string) {
	n := harness.StartNode(t, harness.WithAllProtocols("--data", dir)...)
	addUser(t, n, "ann", "--rule", "topic all #")
	harness.CLI(t, n, "user", "quota", "set", "ann", "--retained-size", "8KiB")
	check(t, retainAsAnn(t, n, "first"))
	equal(t, n.Stop(), 0)
}

func verifyRetainedQuota(t *testing.T, dir string) {
	n := harness.StartNode(t, harness.WithAllProtocols("--data", dir)...)
	contains(t, fmt.Sprint(retainAsAnn(t, n, "second")), "quota exceeded")
	check(t, retainAsAnn(t, n, "first"))
}
