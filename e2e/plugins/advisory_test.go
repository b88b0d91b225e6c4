package plugins

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/e2e/harness"
)

func startAdvisoryNode(t *testing.T, options ...broker.Option) *broker.Node {
	t.Helper()
	options = append(options, broker.WithLogger(slog.New(slog.DiscardHandler)), broker.Set("advisory.enabled", "true"))
	n, err := broker.Run(t.Context(), options...)
	check(t, err)
	t.Cleanup(func() { check(t, n.Close()) })
	return n
}

func TestConsumerAdvisoriesCountAllProtocols(t *testing.T) {
	n := startAdvisoryNode(t)
	monitor := harness.DialSTOMP(t, n.Addr("stomp"))
	monitor.Must(t, "SUBSCRIBE", "", "id", "1", "destination", "/topic/ActiveMQ.Advisory.Consumer.>")
	expect := func(want string) {
		t.Helper()
		h := monitor.Next(t).Headers
		got := strings.Join([]string{h["command"], h["clientId"], h["consumerCount"]}, " ")
		if got != want || h["destination"] != "/topic/ActiveMQ.Advisory.Consumer.Topic.a.b" {
			t.Fatalf("headers = %v, want %s", h, want)
		}
	}
	s := harness.DialSTOMP(t, n.Addr("stomp"), "client-id", "s")
	s.Must(t, "SUBSCRIBE", "", "id", "1", "destination", "/topic/a.b")
	expect("ConsumerInfo s 1")
	session := harness.MQTTSession{ID: "m", Expiry: 600}
	harness.DialMQTT(t, n.Addr("mqtt"), session).Subscribe(t, "a/b", 1)
	expect("ConsumerInfo m 2")
	s.Must(t, "UNSUBSCRIBE", "", "id", "1")
	expect("RemoveInfo s 1")
	harness.DialMQTT(t, n.Addr("mqtt"), session)
	expect("RemoveInfo m 0")
	expect("ConsumerInfo m 1")

	s.Must(t, "SUBSCRIBE", "", "id", "2", "destination", "/topic/a.b", "x-queue-name", "named")
	expect("ConsumerInfo s 2")
	if got := monitor.Next(t).Headers["destination"]; got != "/topic/ActiveMQ.Advisory.Consumer.Queue.named" {
		t.Errorf("got an advisory on %s, want one for the named queue", got)
	}

	for _, topic := range []string{"/topic/ActiveMQ.Advisory.Connection", "/topic/ActiveMQ.Advisory"} {
		if err := harness.DialSTOMP(t, n.Addr("stomp")).Do("SEND", "forged", "destination", topic); err == nil {
			t.Errorf("a client was allowed to publish to the advisory topic %s, want an error", topic)
		}
	}
}

func TestPresenceIsOrderedAndFollowsTheACL(t *testing.T) {
	const device = "$SYS/brokers/leasemq/clients/a%2Fb/"
	n := startAdvisoryNode(t, broker.Set("acl_file", writeFile(t, t.TempDir(), "acl", "topic read "+device+"#\n")))
	monitor := harness.DialMQTT(t, n.Addr("mqtt"), harness.MQTTSession{ID: "monitor"})
	monitor.Subscribe(t, "$SYS/brokers/#", 1)
	for _, id := range []string{"hidden", "a/b", "a/b"} {
		harness.DialMQTT(t, n.Addr("mqtt"), harness.MQTTSession{ID: id}).Subscribe(t, device+"unused", 0)
	}
	for _, want := range []string{"connected", "disconnected", "connected"} {
		if m := monitor.Next(t); m.Topic != device+want || !strings.Contains(string(m.Payload), `"clientid":"a/b"`) {
			t.Fatalf("got payload %s on topic %s, want the %q event of client a/b", m.Payload, m.Topic, want)
		}
	}
	err := harness.DialSTOMP(t, n.Addr("stomp")).Do("SUBSCRIBE", "", "id", "1", "destination", "/topic/ActiveMQ.Advisory.>")
	if err == nil {
		t.Error("a client subscribed to advisories without permission")
	}
}
