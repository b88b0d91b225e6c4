package crossprotocol

import (
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/core/dedup"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/e2e/harness"
	mqttwire "github.com/leasemq/broker/frontends/mqtt/wire"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
)

// The error messages quote a value that the client has sent.
func TestErrorsEscapeControlCharacters(t *testing.T) {
	const raw, escaped = "a\x1b\u009b\u2028\u202ez", `a\x1b\u009b\u2028\u202ez`
	n := harness.StartNode(t, "--memory")
	stomp := harness.DialSTOMP(t, n.STOMP).Do("SEND", "x", "destination", "/queue/q", "priority", raw)
	sqs := harness.DialSQS(t, n)
	_, err := sqs.Send(harness.SQSSend{QueueUrl: sqs.CreateQueue(t, "q", nil), MessageBody: "x", MessageGroupId: raw})
	if stomp == nil || !strings.Contains(stomp.Error(), escaped) {
		t.Errorf("STOMP: got %q, want %s", stomp, escaped)
	}
	if err == nil || !strings.Contains(err.Error(), strings.ReplaceAll(escaped, `\`, `\\`)) {
		t.Errorf("SQS: got %q, want %s in JSON", err, escaped)
	}
}

// The STOMP client's ID looks like a scoped one, so the broker scopes it as it does every ID of a named user.
func TestSQSCannotForgeScopedDeduplicationIDs(t *testing.T) {
	n := harness.StartNode(t, "--memory")
	sqs, stomp := harness.DialSQS(t, n), harness.DialSTOMP(t, n.STOMP)
	fifo := map[string]string{"FifoQueue": "true"}
	first, second := sqs.CreateQueue(t, "first.fifo", fifo), sqs.CreateQueue(t, "second.fifo", fifo)
	stomp.Must(t, "SEND", "x", "destination", "/queue/first.fifo", "JMSXGroupID", "g", "_AMQ_DUPL_ID", dedup.ScopedPrefix+"1")
	got, err := sqs.Receive(first, 1, 20)
	if err != nil || len(got) != 1 {
		t.Fatalf("got %+v, %v; want one message", got, err)
	}
	forged := harness.SQSSend{QueueUrl: second, MessageBody: "x", MessageGroupId: "g", MessageDeduplicationId: got[0].Attributes["MessageDeduplicationId"]}
	if _, err := sqs.Send(forged); err != nil {
		t.Errorf("an SQS consumer cannot send the ID that it has received: %v", err)
	}
	forged.MessageDeduplicationId = dedup.ScopedPrefix + forged.MessageDeduplicationId
	if _, err := sqs.Send(forged); err == nil {
		t.Errorf("SQS accepts the ID %q", forged.MessageDeduplicationId)
	}
	stomp.Must(t, "SEND", "x", "destination", "/queue/second.fifo", "JMSXGroupID", "g", "_AMQ_DUPL_ID", dedup.ScopedPrefix+"1")
	if count := sqs.Attributes(t, second)["ApproximateNumberOfMessages"]; count != "2" {
		t.Errorf("the queue has %s messages, want 2", count)
	}
}

// An anonymous bridge could forge the sender of the users that the other listener has authenticated.
func TestAnonymousClientIsNoBridgeIfAnyListenerAuthenticates(t *testing.T) {
	for keys, want := range map[string]message.Trust{"[]": message.Trusted, "[{id: test, secret: secret}]": message.Untrusted} {
		config := filepath.Join(t.TempDir(), "broker.yaml")
		if err := os.WriteFile(config, []byte("listeners: {mqtt: {allow_anonymous: true}}\nsqs: {access_keys: "+keys+"}"), 0o600); err != nil {
			t.Fatal(err)
		}
		n := harness.StartNode(t, "--memory", "--config", config)
		conn, err := net.Dial("tcp", n.MQTT)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		announcement := &packets.Properties{User: []packets.User{{Key: mqttwire.BridgeProperty, Value: mqttwire.BridgeVersion}}}
		connect := packets.Connect{ProtocolName: "MQTT", ProtocolVersion: 5, ClientID: "c", CleanStart: true, Properties: announcement}
		_, writeErr := connect.WriteTo(conn)
		response, err := packets.ReadPacket(conn)
		if err != nil {
			t.Fatal(writeErr, err)
		}
		if got := response.Content.(*packets.Connack).Properties.User; !slices.Contains(got, packets.User{Key: mqttwire.BridgeProperty, Value: string(want)}) {
			t.Errorf("with the keys %s, CONNACK has %v, want %s", keys, got, want)
		}
	}
}

// Each worker must get only text that its protocol allows, and must be able to return the value.
func TestHostileTextReachesEveryConsumerSafely(t *testing.T) {
	forbidden := map[string]*regexp.Regexp{
		"SQS":   regexp.MustCompile(`[\x00-\x08\x0b\x0c\x0e-\x1f\x{fffe}\x{ffff}]`),
		"STOMP": regexp.MustCompile(`\x00`),
		"MQTT":  regexp.MustCompile(`[\x00-\x1f\x7f-\x9f\x{fdd0}-\x{fdef}\x{fffe}\x{ffff}\x{1fffe}]`),
	}
	n := harness.StartNode(t, harness.WithAllProtocols("--memory")...)
	sqs := harness.DialSQS(t, n)
	sqs.CreateQueue(t, "back", nil)
	jms, stomp := newOpenWirePeer(t, n, "back"), stompPeer{t, harness.DialSTOMP(t, n.STOMP)}
	for _, p := range protocols() {
		to := place{queue: p.name}
		sqs.CreateQueue(t, to.queue, nil)
		worker := p.connect(t, n, to.queue)
		receive := func(bad string) []part {
			m := worker.receive()
			for _, x := range m[1:] {
				_, isText := x.value.(string)
				text := x.name
				if isText && x.typ != "Binary" && x.name != "correlation data" {
					text += x.text()
				}
				if !utf8.ValidString(text) || forbidden[p.name] != nil && forbidden[p.name].MatchString(text) {
					t.Errorf("%q: the %s consumer got %v", bad, p.name, x)
				}
			}
			return m
		}
		for _, c := range []string{"\x00", "\x01", "\t", "\r\n", "\n\nuser-id:root", `\`, "]]>&", "\u0085", "\ufdd0", "\uffff", "\U0001fffe"} {
			bad := "a" + c + "z"
			jms.send(to, []part{
				body("TextMessage", bad), field("JMSCorrelationID", bad), field("JMSType", bad), field("JMSReplyTo", "topic://"+bad),
				property("content-type", bad), property(bad, "1"),
			})
			receive(bad)
			jms.send(to, []part{body("TextMessage", "hi"), property("p", bad)})
			worker.send(place{queue: "back"}, receive(bad))
			if got := jms.receive(); len(got) != 2 || got[1].name != "p" || got[1].text() != bad {
				t.Errorf("%q: the %s worker returned %v", bad, p.name, got)
			}
		}
		const bad = "a\xffz"
		m := []part{body("", bad), property(bad, "1")}
		for _, name := range []string{"p", "content-type", "correlation-id", "type"} {
			m = append(m, property(name, bad))
		}
		stomp.send(to, m)
		receive(bad)
	}
}

func TestOlderSTOMPVersionsGetLineBreaksInBase64(t *testing.T) {
	n := harness.StartNode(t, "--memory")
	harness.DialSQS(t, n).CreateQueue(t, "q", nil)
	sqs := newSQSPeer(t, n, "q")
	for version, want := range map[string][2]string{"1.0": {"YQ1i", "YQpi"}, "1.1": {"YQ1i", "a\nb"}, "1.2": {"a\rb", "a\nb"}} {
		c, queue := harness.DialSTOMP(t, n.STOMP, "accept-version", version), "v"+version[2:]
		c.Subscribe(t, queue, "auto")
		sqs.send(place{queue: queue}, []part{body("", "hi"), attribute("cr", "String", "a\rb"), attribute("lf", "String", "a\nb")})
		if h := c.Next(t).Headers; [2]string{h["cr"], h["lf"]} != want {
			t.Errorf("STOMP %s: got %q, want the values %q", version, h, want)
		}
	}
}

// The topic's JMS name is longer than an OpenWire string, because each dot is escaped.
func TestOpenWireConsumersGetMessagesOfVeryLongTopics(t *testing.T) {
	n := harness.StartNode(t, harness.WithAllProtocols("--memory")...)
	harness.DialSQS(t, n).CreateQueue(t, "q", nil)
	harness.CLI(t, n, "topic", "bind", "t/#", "q")
	jms, topic := dialJMS(t, n), "t/"+strings.Repeat(".", 30_000)
	jms.subscribe(openwiretest.Queue("q"), "")
	jms.subscribe(openwiretest.Topic("t.>"), "")
	harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "d"}).MustPublish(t, harness.Publication{Topic: topic, Body: "hi"})
	for range 2 {
		if d, err := jms.Receive(time.Minute); d == nil {
			t.Fatalf("no message: %v", err)
		}
	}
}

func TestSQSWorkersReturnMoreThanTenHeaders(t *testing.T) {
	n := harness.StartNode(t, "--memory")
	harness.DialSQS(t, n).CreateQueue(t, "in", nil)
	stomp, worker := newSTOMPPeer(t, n, "back"), newSQSPeer(t, n, "in")
	for _, count := range []int{10, 11, 100} {
		m := []part{body("", "hi"), property("content-type", "text/csv")}
		for i := range count - 1 {
			m = append(m, property("p"+strconv.Itoa(100+i), "1"))
		}
		stomp.send(place{queue: "in"}, m)
		received := worker.receive()
		if count <= 11 && !hasPart(received, attribute(m[count].name, "String", "1")) {
			t.Errorf("%d headers: the last one is not a separate attribute in %v", count, received)
		}
		worker.send(place{queue: "back"}, received)
		if got := stomp.receive(); !slices.Equal(got, m) {
			t.Errorf("%d headers: got %v, want %v", count, got, m)
		}
	}
}
