package security

import (
	"fmt"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

func (f *fixture) awaitDiscarded(reason string, n int) {
	f.t.Helper()
	f.awaitMetric(fmt.Sprintf("broker_messages_discarded_total{reason=%q} %d", reason, n))
	f.await("a warning", func() bool { return f.logged("messages discarded", reason) > 0 })
}

func TestFullQueueFailsPublishOnEveryProtocol(t *testing.T) {
	t.Parallel()
	f := newFixture(t, driver{})
	config := f.write("full.yaml", `
queues: {b-full: {max_messages: 1}, b-free: {}, b-in: {publish_topic: b/x}}
topics: {bindings: [{filter: b/x, queue: b-full}, {filter: b/x, queue: b-free}]}`)
	f.node = harness.StartNode(t, harness.WithAllProtocols("--memory", "--config", config)...)
	publish := func() error {
		_, err := f.tryAdmin("POST", "/api/v1/topics/messages", `{"topic":"b/x","messages":[{"body":"x"}]}`)
		return err
	}
	must(t, publish())
	f.wantError(publish(), "queue_full")
	for i, destination := range []string{"/topic/b.x", "/queue/b-free,/topic/b.x"} {
		f.wantError(harness.DialSTOMP(t, f.node.STOMP).Do("SEND", "x", "destination", destination), "Queue is full")
		f.awaitMetric(fmt.Sprint(`broker_client_messages_refused_total{protocol="stomp"} `, i+1))
	}
	for _, f.driver = range drivers() {
		if c, ok := f.as("bob").(topicClient); !ok {
			f.wantError(f.as("bob").send("b-in"), "The queue is full")
		} else if err := c.publish("b/x", "x", false); strings.HasPrefix(f.name, "mqtt") {
			f.wantError(err, "0x97")
		} else if f.name == "openwire" {
			f.wantError(err, "ResourceAllocationException")
		} else if f.name == "amqp" {
			f.wantError(err, f.overQuota)
		} else {
			f.wantError(err, "Queue is full")
		}
	}
	f.await("a warning that names the queue", func() bool { return f.logged("queue is full", "b-full") > 0 })
	f.admin("DELETE", "/api/v1/queues/b-free")
	// Deleting the queue b-free discards its messages, so the metric shows how many it held. It must have held only the
	// message from the first publish. A higher count would mean that a rejected publish left a copy in the queue.
	f.awaitDiscarded("queue_deleted", 1)
}

func TestSlowSubscriberLossIsCounted(t *testing.T) {
	t.Parallel()
	f := newFixture(t, driver{name: "stomp", login: loginSTOMP})
	f.start("--set", "policies=[{match: b/x, apply_to: [non-durable], max_messages: 4, overflow: drop-oldest}]")
	slow, sender := f.as("bob").(stompClient), f.as("bob").(stompClient)
	slow.Must(t, "SUBSCRIBE", "", "id", "s", "destination", "/topic/b.x", "ack", "client", "prefetch-count", "1")
	for range 10 {
		must(t, sender.publish("b/x", "x", false))
	}
	f.awaitDiscarded("overflow", 5) // the buffer holds four messages and the prefetched one
	f.admin("DELETE", "/api/v1/connections?user=bob")
	f.awaitDiscarded("subscription_ended", 5)
}

func TestSubscriberQueuesBlockTopicsOnlyByChoice(t *testing.T) {
	t.Parallel()
	f := newFixture(t, driver{})
	f.node = harness.StartNode(t, "--memory", "--config", f.write("limits.yaml", `
policies: [{match: "Consumer.strict.>", overflow: reject}, {match: ">", max_messages: 1, max_size: 1MiB},
  {match: "Consumer.lossy.>", overflow: drop-oldest}]`))
	c := harness.DialSTOMP(t, f.node.STOMP)
	overfill := func(topic string, headers ...string) error {
		c.Must(t, "SUBSCRIBE", "", append(headers, "id", "1")...)
		c.Must(t, "UNSUBSCRIBE", "", "id", "1")
		c.Must(t, "SEND", "x", "destination", topic)
		return c.Do("SEND", "x", "destination", topic)
	}
	must(t, overfill("/topic/a", "destination", "/topic/a", "x-queue-name", "named", "durable", "true"))
	must(t, overfill("/topic/VirtualTopic.b", "destination", "/queue/Consumer.A.VirtualTopic.b"))
	must(t, overfill("/topic/VirtualTopic.d", "destination", "/queue/Consumer.lossy.VirtualTopic.d"))
	f.awaitDiscarded("overflow", 1) // only the queue for which someone has chosen that
	f.wantError(overfill("/topic/VirtualTopic.c", "destination", "/queue/Consumer.strict.VirtualTopic.c"), "Queue is full")
}

func TestDeniedMessagesAreCounted(t *testing.T) {
	t.Parallel()
	f := newFixture(t, driver{name: "stomp", login: loginSTOMP})
	f.acl += "user alice\ntopic read b/#\n"
	f.start()
	alice := f.as("alice").(stompClient)
	subscribe := []string{"id", "1", "destination", "/topic/b.>", "durable", "true"}
	alice.Must(t, "SUBSCRIBE", "", subscribe...)
	alice.Must(t, "UNSUBSCRIBE", "", "id", "1")
	must(t, f.as("bob").(stompClient).publish("b/x", "x", false))
	f.acl += "topic deny b/x\n"
	f.reload()
	alice.Must(t, "SUBSCRIBE", "", subscribe...)
	f.awaitDiscarded("denied", 1)

	// A QoS 0 publish gets no response, so the broker cannot tell the client that the ACL denied the publish. The
	// broker must count the message as discarded.
	c := harness.DialMQTT(t, f.node.MQTT, harness.MQTTSession{ID: "a", User: "alice", Password: password})
	must(t, c.Write(harness.Publication{Topic: "b/x"}.Packet()))
	f.awaitDiscarded("refused", 1)
}
