package security

import (
	"fmt"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

// wantRefusal checks that err is the protocol's error for an exceeded quota, and that the metrics count one refusal for
// the named quota.
func (f *fixture) wantRefusal(quota string, err error) {
	f.t.Helper()
	f.wantError(err, f.overQuota)
	if want := fmt.Sprintf("broker_quota_refusals_total{quota=%q} 1\n", quota); !strings.Contains(f.admin("GET", "/metrics"), want) {
		f.t.Errorf("the metrics lack %s", want)
	}
}

func connectionsAreLimited(t *testing.T, f *fixture) {
	f.start()
	conn := f.dial(f.name)
	_, err := f.login(t, conn, "alice", password)
	must(t, err)
	f.yaml = "quotas: {connections: 1, users: [{name: bob, connections: 0}, {name: alice, queues: 5}]}"
	f.reload()
	f.wantRefusal("connections", f.tryLogin("alice", password))
	f.as("bob")
	f.as("bob")
	must(t, conn.Close())
	f.await("a free connection", func() bool { return f.tryLogin("alice", password) == nil })
}

func queuesAreLimited(t *testing.T, f *fixture) {
	f.start("--quotas-queues", "1")
	must(t, f.as("alice").(queueCreator).create("a-1"))
	f.wantRefusal("queues", f.as("alice").(queueCreator).create("a-2"))
	must(t, f.as("bob").(queueCreator).create("b-1"))
	f.admin("DELETE", "/api/v1/queues/a-1")
	must(t, f.as("alice").(queueCreator).create("a-2"))
}

func subscriptionsAndRetainedBytesAreLimited(t *testing.T, f *fixture) {
	f.start("--quotas-subscriptions", "2", "--quotas-retained-size", "1500")
	alice := func() topicClient { return f.as("alice").(topicClient) }
	c := alice()
	must(t, c.subscribe("a/1"))
	must(t, c.consume("a-q"))
	f.wantRefusal("subscriptions", alice().subscribe("a/2"))
	must(t, f.as("bob").consume("b-q"))
	f.admin("DELETE", "/api/v1/connections?user=alice")
	for range 2 {
		f.await("a free subscription", func() bool { return alice().subscribe("a/2") == nil })
	}

	if f.has&retainedMessages == 0 {
		return
	}
	body := strings.Repeat("x", 1000)
	must(t, alice().publish("a/x", body, true))
	f.wantRefusal("retained_size", alice().publish("a/y", body, true))
	must(t, alice().publish("a/x", "", true))
	must(t, alice().publish("a/y", body, true))
}

func publishRateIsLimited(t *testing.T, f *fixture) {
	f.start("--quotas-publish-rate", "1")
	c := f.as("alice")
	err := c.send("a-q")
	must(t, err)
	for i := 0; err == nil && i < 100; i++ {
		err = c.send("a-q")
	}
	f.overQuota = f.throttled
	f.wantRefusal("publish_rate", err)
	must(t, f.as("bob").send("b-q"))
}

func (f *fixture) subscribeDurably(user, id string, headers ...string) error {
	c := harness.DialSTOMP(f.t, f.node.STOMP, "login", user, "passcode", password)
	if err := c.Do("SUBSCRIBE", "", append(headers, "id", id, "destination", "/topic/b.x", "durable", "true")...); err != nil {
		return err
	}
	return c.Do("UNSUBSCRIBE", "", "id", id)
}

func TestStoredSubscriptionsCountAfterACrash(t *testing.T) {
	t.Parallel()
	f := newFixture(t, driver{})
	f.yaml = "quotas: {subscriptions: 4, queues: 1}"
	args := []string{"--data", t.TempDir(), "--config", f.writeConfig()}
	session := func(id string) harness.MQTTSession {
		return harness.MQTTSession{ID: id, Expiry: 3600, User: "bob", Password: password}
	}
	f.node = harness.StartNode(t, args...)
	must(t, f.subscribeDurably("bob", "kept"))
	harness.DialMQTT(t, f.node.MQTT, session("empty"))
	c := harness.DialMQTT(t, f.node.MQTT, session("two"))
	c.Subscribe(t, "b/0", 0)
	c.Subscribe(t, "b/1", 1)
	f.node.Kill()

	f.node = harness.StartNode(t, args...)
	_, err := harness.TryDialMQTT(t, f.node.MQTT, session("new"))
	f.wantError(err, "0x97")
	f.wantError(f.subscribeDurably("bob", "new"), "Quota exceeded")
	must(t, f.subscribeDurably("bob", "kept"))
	c = harness.DialMQTT(t, f.node.MQTT, session("two"))
	c.Subscribe(t, "b/1", 1)
	f.wantError(mqttClient{c}.subscribe("b/2"), "0x97")
	f.admin("DELETE", "/api/v1/sessions/mqtt%2Fbob%2Fempty")
	c.Subscribe(t, "b/2", 1)

	// The subscription above has an internal queue, which must not count toward the user's queue quota. Temporary
	// queues do count, so the first one below succeeds and the second is refused.
	s := harness.DialSTOMP(t, f.node.STOMP, "login", "bob", "passcode", password)
	s.Must(t, "SEND", "", "destination", "/temp-queue/1")
	f.wantError(s.Do("SEND", "", "destination", "/temp-queue/2"), "Quota exceeded")
}

func TestReaderCannotStopPublishers(t *testing.T) {
	t.Parallel()
	f := newFixture(t, driver{})
	f.acl += "queue manage dsub/*\nuser alice\ntopic read b/#\n"
	f.yaml = "policies: [{match: 'b/#', apply_to: [durable], max_messages: 1, overflow: drop-oldest}]"
	f.start()
	f.wantError(f.subscribeDurably("alice", "k", "x-max-length", "1", "x-overflow", "reject-publish"), "Access refused")
	f.wantError(f.subscribeDurably("alice", "k", "x-max-length", "2"), "Access refused")
	f.wantError(f.subscribeDurably("alice", "k.fifo"), "Access refused")
	must(t, f.subscribeDurably("alice", "k"))

	// An MQTT client that reconnects with the same client ID replaces its old connection. This must work even if the
	// user has reached the connection quota.
	f.passwords["device"], f.acl = password, f.acl+"user device\ntopic write b/#\n"
	f.yaml += "\nquotas: {users: [{name: device, connections: 1}]}"
	f.reload()
	publish := func() error {
		c := harness.DialMQTT(t, f.node.MQTT, harness.MQTTSession{ID: "d", User: "device", Password: password})
		return mqttClient{c}.publish("b/x", messageBody, false)
	}
	for range 3 {
		must(t, publish())
	}
	f.await("dropped messages", func() bool {
		return strings.Contains(f.admin("GET", "/metrics"), `broker_messages_discarded_total{reason="overflow"} 2`+"\n")
	})

	must(t, f.subscribeDurably("bob", "managed", "x-overflow", "reject-publish"))
	must(t, publish())
	f.wantError(publish(), "0x97")
}
