package plugins

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"
	paho "github.com/eclipse/paho.mqtt.golang"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/jsonschema"
)

const validOrder = `{"id":1}`

// probe is a test plugin. Its observer panics on every event, and its interceptor panics if the message body is
// "panic". The interceptor also appends the publisher's client ID to bodies that start with "stamp".
type probe struct{}

func (probe) Name() string            { return "probe" }
func (probe) Config() any             { return nil }
func (probe) Init(plugins.Host) error { return nil }
func (probe) Observe(event.Event)     { panic("secret detail") }

func (probe) BeforePublish(_ context.Context, p core.Principal, _ *core.Target, m *core.Message) error {
	if string(m.Body) == "panic" {
		panic("secret detail")
	}
	if strings.HasPrefix(string(m.Body), "stamp") {
		m.Body = fmt.Appendf(nil, "%s+%s", m.Body, p.ClientID)
	}
	return nil
}

// startNode starts a node whose queue "orders" is bound to the topic "orders". The queue and the topic both
// validate messages with the JSON schema from docs/advanced/plugins.md.
func startNode(t *testing.T) *broker.Node {
	t.Helper()
	schema := writeFile(t, t.TempDir(), "order.json", snippets(t, "json")[0])
	n, err := broker.Run(t.Context(), broker.WithLogger(slog.New(slog.DiscardHandler)),
		broker.WithPlugins(append([]plugins.Plugin{probe{}}, broker.Standard()...)...),
		broker.Configure(func(c *jsonschema.Config) {
			for _, r := range []jsonschema.Rule{{Queue: "orders"}, {Topic: "orders"}, {Queue: "mqtt/*"}} {
				r.SchemaFile = schema
				c.Rules = append(c.Rules, r)
			}
		}))
	check(t, err)
	t.Cleanup(func() { check(t, n.Close()) })
	_, _, err = n.Client().Declare(t.Context(), "orders", settings.DefaultQueueConfig(settings.KindStandard), core.Binding{Filter: "orders"})
	check(t, err)
	return n
}

func expectOrders(t *testing.T, n *broker.Node, want ...string) {
	t.Helper()
	deliveries, err := n.Client().Receive(t.Context(), "orders", core.ReceiveOptions{Max: 10, Visibility: time.Hour}, nil)
	check(t, err)
	var got []string
	for _, d := range deliveries {
		got = append(got, string(d.Body))
	}
	if !slices.Equal(got, want) {
		t.Errorf("the queue holds %q, want %q", got, want)
	}
}

func post(admin, path, body string) error {
	resp, err := harness.Operator().Post("http://"+admin+"/api/v1"+path, "application/json", strings.NewReader(body))
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if resp.StatusCode >= 300 {
		return fmt.Errorf("status %d: %s", resp.StatusCode, text)
	}
	return err
}

// awaitPage polls an admin page until it contains the given text.
func awaitPage(t *testing.T, admin, path, want string) {
	t.Helper()
	var body []byte
	if err := harness.Eventually(harness.StartTimeout, func() (ok bool, err error) {
		_, body, err = harness.Get(t, "http://"+admin+path)
		return strings.Contains(string(body), want), err
	}); err != nil {
		t.Fatalf("%s does not contain %q: %v\n%.2000s", path, want, err, body)
	}
}

type publisher func(t *testing.T, n *broker.Node, body string) error

func viaSQS(t *testing.T, n *broker.Node, body string) error {
	c, err := harness.TryDialSQS(t, n.Addr("sqs"))
	check(t, err)
	_, err = c.Send(harness.SQSSend{QueueUrl: c.CreateQueue(t, "orders", nil), MessageBody: body})
	return err
}

func viaSTOMP(destination string) publisher {
	return func(t *testing.T, n *broker.Node, body string) error {
		return harness.DialSTOMP(t, n.Addr("stomp")).Do("SEND", body, "destination", destination)
	}
}

func viaSTOMPTransaction(t *testing.T, n *broker.Node, body string) error {
	c := harness.DialSTOMP(t, n.Addr("stomp"))
	c.Must(t, "BEGIN", "", "transaction", "tx")
	// If the body is invalid, add a valid message to the same transaction. When the COMMIT fails, the broker must
	// discard the valid message too.
	if body != validOrder {
		c.Must(t, "SEND", validOrder, "destination", "/topic/orders", "transaction", "tx")
	}
	c.Must(t, "SEND", body, "destination", "/queue/orders", "transaction", "tx")
	return c.Do("COMMIT", "", "transaction", "tx")
}

func viaMQTT5(qos byte) publisher {
	return func(t *testing.T, n *broker.Node, body string) error {
		c := harness.DialMQTT(t, n.Addr("mqtt"), harness.MQTTSession{ID: "v5", CleanStart: true, Expiry: 60})
		check(t, c.Write(harness.Publication{Topic: "orders", Body: body, QoS: qos, ID: 1}.Packet()))
		response, err := c.Read()
		if err != nil {
			return err
		}
		ack, ok := response.Content.(*packets.Puback)
		if !ok {
			ack = (*packets.Puback)(response.Content.(*packets.Pubrec))
		}
		if ack.ReasonCode >= 0x80 {
			return fmt.Errorf("reason %#x", ack.ReasonCode)
		}
		return nil
	}
}

func wait(t *testing.T, token paho.Token) error {
	t.Helper()
	if !token.WaitTimeout(harness.MQTTTimeout) {
		t.Fatal("MQTT operation timed out")
	}
	return token.Error()
}

func dialMQTT311(t *testing.T, n *broker.Node, o *paho.ClientOptions) paho.Client {
	t.Helper()
	c := paho.NewClient(o.AddBroker(n.Addr("mqtt")).SetProtocolVersion(4).SetAutoReconnect(false))
	check(t, wait(t, c.Connect()))
	t.Cleanup(func() { c.Disconnect(0) })
	return c
}

func viaMQTT311(t *testing.T, n *broker.Node, body string) error {
	return wait(t, dialMQTT311(t, n, paho.NewClientOptions()).Publish("orders", 1, false, body))
}

func viaAdmin(path, fields string) publisher {
	return func(_ *testing.T, n *broker.Node, body string) error {
		return post(n.Addr("admin"), path, fmt.Sprintf(`{%s "messages": [{"body": %q}]}`, fields, body))
	}
}

func TestRejectionsAndPanicsOnEveryProtocol(t *testing.T) {
	n := startNode(t)
	const reason = "missing property 'id'"
	cases := map[string]struct {
		publish            publisher
		rejected, panicked string // expected substrings of the error after a rejection and after a panic
	}{
		"SQS":               {viaSQS, reason, "status 500"},
		"STOMP queue":       {viaSTOMP("/queue/orders"), reason, "ERROR"},
		"STOMP topic":       {viaSTOMP("/topic/orders"), reason, "ERROR"},
		"STOMP transaction": {viaSTOMPTransaction, reason, "ERROR"},
		"MQTT 3.1.1":        {viaMQTT311, "connection lost", "connection lost"},
		"MQTT 5 QoS 1":      {viaMQTT5(1), "reason 0x83", "reason 0x80"},
		"MQTT 5 QoS 2":      {viaMQTT5(2), "reason 0x83", "reason 0x80"},
		"admin queue":       {viaAdmin("/queues/orders/messages", ""), reason, "status 500"},
		"admin topic":       {viaAdmin("/topics/messages", `"topic": "orders",`), reason, "status 500"},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			for body, want := range map[string]string{"{}": c.rejected, "panic": c.panicked} {
				if got := fmt.Sprint(c.publish(t, n, body)); !strings.Contains(got, want) || strings.Contains(got, "secret detail") {
					t.Errorf("publish %s: error %s, want %q", body, got, want)
				}
			}
			check(t, c.publish(t, n, validOrder))
			expectOrders(t, n, validOrder)
		})
	}
	admin := n.Addr("admin")
	schema := n.Config().Section("jsonschema").(*jsonschema.Config).Rules[0].SchemaFile
	awaitPage(t, admin, "/metrics", fmt.Sprintf("broker_jsonschema_rejected_total{schema=%q} %d\n", schema, len(cases)))
	awaitPage(t, admin, "/metrics", fmt.Sprintf("broker_plugin_interceptor_panics_total %d\n", len(cases)))
}

func TestPanickingObserverIsCounted(t *testing.T) {
	n := startNode(t)
	check(t, viaSQS(t, n, validOrder))
	expectOrders(t, n, validOrder)
	// The test plugin's observer panics on every event. There were three: the queue was created, and the message was
	// published and then delivered.
	awaitPage(t, n.Addr("admin"), "/metrics", "broker_plugin_observer_panics_total 3\n")
}

func TestSQSBatchFailsOnlyBadEntries(t *testing.T) {
	n := startNode(t)
	c, err := harness.TryDialSQS(t, n.Addr("sqs"))
	check(t, err)
	var entries []harness.SQSSend
	for i, body := range []string{validOrder, "{}", "text", `{"id":2}`} {
		entries = append(entries, harness.SQSSend{Id: fmt.Sprint(i), MessageBody: body})
	}
	var result struct {
		Successful []struct{ Id string }
		Failed     []struct {
			Id          string
			SenderFault bool
		}
	}
	check(t, c.Call("SendMessageBatch", map[string]any{"QueueUrl": c.CreateQueue(t, "orders", nil), "Entries": entries}, &result))
	if got, want := fmt.Sprint(result), "{[{0} {3}] [{1 true} {2 true}]}"; got != want {
		t.Errorf("result = %s, want %s", got, want)
	}
	expectOrders(t, n, validOrder, `{"id":2}`)
}

func TestSchemaRulesReload(t *testing.T) {
	n := startNode(t)
	config := n.Config()
	config.Section("jsonschema").(*jsonschema.Config).Rules[1].Topic = "other"
	check(t, n.Reload(config))
	awaitPage(t, n.Addr("admin"), "/api/v1/plugins/jsonschema/rules", `"topic":"other"`)
	// After the reload, a schema rule still covers the queue "orders", but none covers the topic. The queue's rule
	// applies to direct sends and to copies from the topic.
	if _, err := n.Client().Publish(t.Context(), "orders", make([]core.Message, 1), nil); !errors.Is(err, core.ErrRejected) {
		t.Errorf("direct send: error %v, want ErrRejected", err)
	}
	if viaMQTT311(t, n, "invalid") == nil {
		t.Error("an invalid message for the bound queue was accepted")
	}
	config.Section("jsonschema").(*jsonschema.Config).Rules[0].Queue = "other"
	check(t, n.Reload(config))
	check(t, viaMQTT311(t, n, "unchecked"))
	expectOrders(t, n, "unchecked")
}

func TestReloadWarnsThatTheFirstRuleNeedsARestart(t *testing.T) {
	var log harness.LogBuffer
	n, err := broker.Run(t.Context(), broker.WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
	check(t, err)
	defer n.Close()
	config := n.Config()
	config.Section("jsonschema").(*jsonschema.Config).Rules = []jsonschema.Rule{{Queue: "q", SchemaFile: "q.json"}}
	check(t, n.Reload(config))
	if got := log.String(); strings.Count(got, "needs a restart") != 1 || !strings.Contains(got, "plugin=jsonschema") {
		t.Errorf("want exactly one \"needs a restart\" warning, which must name the jsonschema plugin; log:\n%s", got)
	}
}

func TestRetainedAndSystemMessagesAreNotInterceptedOnReplay(t *testing.T) {
	n := startNode(t)
	c := harness.DialMQTT(t, n.Addr("mqtt"), harness.MQTTSession{ID: "device", Expiry: 60})
	// An empty payload clears the topic's retained message. It must be accepted even though it does not match the
	// topic's JSON schema.
	c.MustPublish(t, harness.Publication{Topic: "orders", Retain: true})
	c.MustPublish(t, harness.Publication{Topic: "state", Body: "stamp", Retain: true})
	c.Subscribe(t, "state", 1)
	s := harness.DialSTOMP(t, n.Addr("stomp"))
	s.Must(t, "SUBSCRIBE", "", "id", "1", "destination", "/topic/state")
	if mqtt, stomp := string(c.Next(t).Payload), s.Next(t).Body; mqtt != "stamp+device" || stomp != mqtt {
		t.Errorf("MQTT received %q and STOMP received %q, want the client ID appended exactly once", mqtt, stomp)
	}
	c.Subscribe(t, "$SYS/broker/version", 0)
	c.Next(t)
}

func TestWillsAreInterceptedAsTheirClient(t *testing.T) {
	n := startNode(t)
	watcher := harness.DialMQTT(t, n.Addr("mqtt"), harness.MQTTSession{ID: "watcher"})
	watcher.Subscribe(t, "#", 1)
	// All connections use the same client ID. Each new one makes the broker close the previous connection and publish
	// its MQTT will message.
	//
	// The interceptors must block the first two will messages and modify the third.
	for _, will := range [][2]string{{"orders", "{}"}, {"orders", "panic"}, {"state", "stamp"}, {"state", "last"}} {
		dialMQTT311(t, n, paho.NewClientOptions().SetClientID("device").SetWill(will[0], will[1], 1, false))
	}
	if got := string(watcher.Next(t).Payload); got != "stamp+device" {
		t.Errorf("the first published will is %q, want stamp+device", got)
	}
	expectOrders(t, n)
}
