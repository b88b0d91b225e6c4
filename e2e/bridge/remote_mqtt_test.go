package bridge

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/servers"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/bridge"
)

const mosquittoMaxBytes = 1000

// mosquitto is the address of a Mosquitto server.
type mosquitto string

func TestRemoteMosquitto(t *testing.T) {
	conformanceOnly(t)
	// By default, Mosquitto queues only 1,000 messages for a client.
	server, err := servers.Mosquitto(t.Context(), t.TempDir(), servers.DebianMosquitto, "max_queued_messages 10000", fmt.Sprint("message_size_limit ", mosquittoMaxBytes))
	keepServer(t, server, err)
	r := mosquitto(server.Addresses["mqtt"])
	t.Run("each message once", r.testEachMessageOnce)
	t.Run("retained messages and prefixes", r.testRetained)
	t.Run("out with cuts", r.testOut)
	t.Run("in with cuts", r.testIn)
	t.Run("outage", r.testOutage)
	t.Run("message_size_limit", r.testSizeLimit)
}

func TestMosquittoThatDropsMessagesShowsAsAGap(t *testing.T) {
	conformanceOnly(t)
	server, err := servers.Mosquitto(t.Context(), t.TempDir(), servers.DebianMosquitto, "max_queued_messages 1000")
	keepServer(t, server, err)
	r := mosquitto(server.Addresses["mqtt"])
	proxy := clustertest.StartProxy(t, string(r), remoteURL("mqtt", string(r)))
	local := r.bridge(t, proxy.Addr, "full", "")
	proxy.Cut()
	local.awaitLinks(bridge.StateDisconnected)
	mqttPublishNumbers(t, mqttClient(t, string(r)), "full/a", 0, 1500)
	proxy.Heal()
	await(t, "a gap", func() error {
		if links, err := local.links(); err != nil || !strings.Contains(links[0].LastGap, "max_queued_messages") {
			return fmt.Errorf("links %+v, error %v", links, err)
		}
		return nil
	})
}

func TestMosquittoThatGrantsOnlyQoS0ShowsAGapAfterARestart(t *testing.T) {
	conformanceOnly(t)
	server, err := servers.Mosquitto(t.Context(), t.TempDir(), servers.DebianMosquitto, "max_qos 0")
	keepServer(t, server, err)
	local := newSite(t)
	for restarts := range int64(2) {
		local.start(`bridge: {site: eu, remotes: [{name: far, urls: [%q], links: [{name: in, direction: in, topic: "t/#"}]}]}`,
			remoteURL("mqtt", server.Addresses["mqtt"]))
		link := local.awaitLinks(bridge.StateIdle)[0]
		if link.Gaps != restarts || !strings.Contains(link.Warning, "only QoS 0") {
			t.Errorf("status = %+v, want a warning and %d gaps", link, restarts)
		}
		local.node.Stop()
	}
}

func (r mosquitto) testEachMessageOnce(t *testing.T) {
	const n = 100
	local := r.bridge(t, string(r), "once", "")
	subscriber, publisher := mqttSubscriber(t, string(r), "once/#"), mqttClient(t, string(r))
	local.publish("once/a", numbered(0, n))
	mqttPublishNumbers(t, publisher, "once/a", n, n)
	awaitLinkCounts(t, local, bridge.Counts{Forwarded: n + 1}, bridge.Counts{Forwarded: n, Skipped: n + 1})
	must(t, coversNumbers(mqttDrain(t, subscriber, publisher, "once/a"), 2*n, 0))
	local.awaitMessages("seen", 2*n+2) // with the messages that mark the start and the end
}

func (r mosquitto) testRetained(t *testing.T) {
	local := r.bridge(t, string(r), "retained", "site/eu/")
	mqttClient(t, string(r)).MustPublish(t, harness.Publication{Topic: "site/eu/retained/in", Body: "in", Retain: true})
	mqttClient(t, local.addrs["mqtt"]).MustPublish(t, harness.Publication{Topic: "retained/out", Body: "out", Retain: true})
	awaitLinkCounts(t, local, bridge.Counts{Forwarded: 2}, bridge.Counts{Forwarded: 1, Skipped: 2})
	for _, want := range []struct{ addr, topic, body string }{
		{local.addrs["mqtt"], "retained/start", "start"}, {local.addrs["mqtt"], "retained/in", "in"}, {string(r), "site/eu/retained/out", "out"},
	} {
		if got := mqttSubscriber(t, want.addr, want.topic).Next(t); string(got.Payload) != want.body || !got.Retain {
			t.Errorf("got %v, want the retained message %+v", got, want)
		}
	}
}

func (r mosquitto) testOut(t *testing.T) {
	local := r.bridge(t, startCutter(t, string(r)), "out", "")
	subscriber := mqttSubscriber(t, string(r), "out/#")
	local.publish("out/a", numbered(0, remoteMessages))
	local.awaitMessages("bridge.far.out", 0)
	must(t, coversNumbers(mqttDrain(t, subscriber, mqttClient(t, string(r)), "out/a"), remoteMessages, remoteCuts*remoteWindow))
}

func (r mosquitto) testIn(t *testing.T) {
	local := r.bridge(t, startCutter(t, string(r)), "in", "")
	mqttPublishNumbers(t, mqttClient(t, string(r)), "in/a", 0, remoteMessages)
	// Mosquitto 2.0.11 exceeds a client's Receive Maximum, so the window does not limit the repeats.
	awaitSeen(t, local, remoteMessages, remoteCuts*remoteMessages)
}

func (r mosquitto) testOutage(t *testing.T) {
	const n = 300
	proxy := clustertest.StartProxy(t, string(r), remoteURL("mqtt", string(r)))
	local := r.bridge(t, proxy.Addr, "outage", "")
	subscriber, publisher := mqttSubscriber(t, string(r), "outage/#"), mqttClient(t, string(r))
	proxy.Cut()
	local.awaitLinks(bridge.StateDisconnected)
	local.publish("outage/a", numbered(0, n))
	mqttPublishNumbers(t, publisher, "outage/a", n, n)
	proxy.Heal()
	awaitSeen(t, local, 2*n, 0)
	local.awaitMessages("bridge.far.out", 0)
	must(t, coversNumbers(mqttDrain(t, subscriber, publisher, "outage/a"), 2*n, 0))
}

func (r mosquitto) testSizeLimit(t *testing.T) {
	local := r.bridge(t, string(r), "limit", "")
	subscriber := mqttSubscriber(t, string(r), "limit/#")
	local.publish("limit/a", append([]adminapi.NewMessage{{Body: strings.Repeat("x", mosquittoMaxBytes+1)}}, numbered(0, 1)...))
	awaitLinkCounts(t, local, bridge.Counts{Forwarded: 1}, bridge.Counts{Forwarded: 1, Skipped: 1, Poison: 1})
	local.awaitMessages("bridge.DLQ", 1)
	must(t, coversNumbers(mqttDrain(t, subscriber, mqttClient(t, string(r)), "limit/a"), 1, 0))
}

// bridge starts a site with the links "in" and "out" for the topics below root, whose local messages it copies to the
// queue "seen". It waits until the retained message "start" has arrived, which shows that the site has subscribed.
func (r mosquitto) bridge(t *testing.T, addr, root, prefix string) *site {
	t.Helper()
	mqttClient(t, string(r)).MustPublish(t, harness.Publication{Topic: prefix + root + "/start", Body: "start", Retain: true})
	local := newSite(t).start(`
queues: {seen: {}}
topics: {bindings: [{filter: "%s/#", queue: seen}]}
bridge:
  site: %[1]s
  remotes:
    - name: far
      urls: [%q]
      links:
        - {name: in, direction: in, topic: "%[1]s/#", address: "%[3]s{name}"}
        - {name: out, direction: out, topic: "%[1]s/#", address: "%[3]s{name}"}
`, root, remoteURL("mqtt", addr), prefix)
	awaitLinkCounts(t, local, bridge.Counts{Forwarded: 1}, bridge.Counts{Skipped: 1})
	return local
}

// awaitSeen waits until the queue "seen" holds the numbers below n, with at most the given repeats.
func awaitSeen(t *testing.T, local *site, n, repeats int) {
	t.Helper()
	await(t, "all messages", func() error {
		if got := local.stats("seen").Messages; got < int64(n) {
			return fmt.Errorf("got %d", got)
		}
		return coversNumbers(slices.DeleteFunc(peekBodies(local, "seen"), func(body string) bool { return body == "start" }), n, repeats)
	})
}

func mqttClient(t *testing.T, addr string) *harness.MQTTClient {
	return harness.DialMQTT(t, addr, harness.MQTTSession{CleanStart: true})
}

func mqttSubscriber(t *testing.T, addr, filter string) *harness.MQTTClient {
	c := mqttClient(t, addr)
	c.Subscribe(t, filter, 1)
	return c
}

func mqttPublishNumbers(t *testing.T, c *harness.MQTTClient, topic string, first, n int) {
	for i := range n {
		c.MustPublish(t, harness.Publication{Topic: topic, Body: strconv.Itoa(first + i)})
	}
}

// mqttDrain returns the bodies of all messages that a subscriber has for a topic. It finds the end by publishing one more.
func mqttDrain(t *testing.T, subscriber, publisher *harness.MQTTClient, topic string) (bodies []string) {
	t.Helper()
	publisher.MustPublish(t, harness.Publication{Topic: topic, Body: "end"})
	for m := subscriber.Next(t); string(m.Payload) != "end"; m = subscriber.Next(t) {
		if m.Topic == topic {
			bodies = append(bodies, string(m.Payload))
		}
	}
	return bodies
}
