package crossprotocol

import (
	"maps"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	jmswire "github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/internal/testing/tier"
)

// Positions in the properties section of an AMQP message.
const (
	amqpMessageID     = 0
	amqpSubject       = 3
	amqpReplyTo       = 4
	amqpCorrelationID = 5
	amqpContentType   = 6
	amqpGroupID       = 10
)

// amqpMessage is the part of an AMQP message that crosses between protocols.
type amqpMessage struct {
	body       string
	binary     bool           // the body is a data section instead of a string value
	fields     map[int]string // of the properties section, by position
	properties map[string]wire.Value
}

// amqpClient is an AMQP client that fails the test on any error.
type amqpClient struct {
	*amqptest.Client
	t *testing.T
}

func dialAMQP(t *testing.T, n *harness.Node) amqpClient {
	t.Helper()
	conn, err := net.Dial("tcp", n.AMQP)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	c, err := amqptest.Connect(conn, amqptest.Options{})
	if err != nil {
		t.Fatal(err)
	}
	return amqpClient{c, t}
}

func (c amqpClient) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c amqpClient) trySend(address string, m amqpMessage) error {
	link, err := c.Attach(amqptest.Sender(address))
	if err != nil {
		return err
	}
	fields := make([]wire.Value, amqpGroupID+1)
	for i, text := range m.fields {
		fields[i] = amqptest.String(text)
		if i == amqpContentType {
			fields[i] = wire.Symbol(text)
		}
	}
	var properties []wire.Value
	for name, v := range m.properties {
		properties = append(properties, amqptest.String(name), v)
	}
	body := amqptest.Described(wire.TypeValue, amqptest.String(m.body))
	if m.binary {
		body = amqptest.Described(wire.TypeData, wire.AppendBytes(nil, wire.CodeBinary, m.body))
	}
	_, err = c.Send(link.Handle, nil, slices.Concat(
		amqptest.Described(wire.TypeHeader, amqptest.List(wire.AppendBool(nil, true))), amqptest.Described(wire.TypeProperties, amqptest.List(fields...)),
		amqptest.Described(wire.TypeApplicationProperties, wire.Map(properties...)), body,
	))
	return err
}

func (c amqpClient) send(address string, m amqpMessage) {
	c.t.Helper()
	c.must(c.trySend(address, m))
}

// subscribe returns a link with credit, and its address. Without an address, it creates a temporary queue.
func (c amqpClient) subscribe(address string) (link uint32, _ string) {
	c.t.Helper()
	a := amqptest.Receiver(address)
	a.Source.Dynamic = address == ""
	got, err := c.Attach(a)
	c.must(err)
	c.must(c.Flow(got.Handle, 100, false))
	return got.Handle, got.Source.Address
}

func (c amqpClient) next(link uint32) *amqptest.Delivery {
	c.t.Helper()
	d, err := c.Receive(link, amqptest.Timeout)
	if d == nil {
		c.t.Fatalf("got no message, and the error %v", err)
	}
	return d
}

func amqpProperties(d *amqptest.Delivery) map[string]wire.Value {
	all := map[string]wire.Value{}
	for e := d.Section(wire.TypeApplicationProperties).Elements(wire.CodeMap); e.Left > 0; {
		name := string(e.Next().Content())
		all[name] = e.Next()
	}
	return all
}

// expect consumes a message, and checks its body, all its application properties and the fields that want has.
func (c amqpClient) expect(link uint32, want amqpMessage) *amqptest.Delivery {
	c.t.Helper()
	d := c.next(link)
	got := amqpMessage{body: d.Body(), binary: !d.Section(wire.TypeData).IsNull(), fields: map[int]string{}, properties: amqpProperties(d)}
	for i := range want.fields {
		got.fields[i] = string(d.Field(wire.TypeProperties, i).Content())
	}
	if got.body != want.body || got.binary != want.binary || !maps.Equal(got.fields, want.fields) ||
		!maps.EqualFunc(got.properties, want.properties, slices.Equal) {
		c.t.Errorf("got %+v\nwant %+v", got, want)
	}
	c.must(c.Settle(d, wire.State{Outcome: wire.TypeAccepted}))
	return d
}

func amqpStrings(h headers) map[string]wire.Value {
	values := map[string]wire.Value{}
	for name, text := range h {
		values[name] = amqptest.String(text)
	}
	return values
}

func amqpTraceClient() traceClient {
	return traceClient{
		"amqp", "amqp",
		func(t *testing.T, n *harness.Node, queue, body string, h headers) {
			dialAMQP(t, n).send(queue, amqpMessage{body: body, properties: amqpStrings(h)})
		},
		func(t *testing.T, n *harness.Node, topic, body string, h headers) {
			m := amqpMessage{body: body, properties: amqpStrings(h)}
			m.properties["ActiveMQ.Retain"] = wire.AppendBool(nil, true)
			dialAMQP(t, n).send("topic://"+strings.ReplaceAll(topic, "/", "."), m)
		},
		func(t *testing.T, n *harness.Node, queue string, count int) map[string]headers {
			c, got := dialAMQP(t, n), map[string]headers{}
			link, _ := c.subscribe(queue)
			for range count {
				d := c.next(link)
				got[d.Body()] = headers{}
				for name, v := range amqpProperties(d) {
					got[d.Body()][name] = string(v.Content())
				}
			}
			return got
		},
	}
}

// typedProperties returns properties of the types that SQS and JMS have too.
func typedProperties() map[string]wire.Value {
	return map[string]wire.Value{
		"n": wire.AppendNumber(nil, wire.CodeShort, 5), "on": wire.AppendBool(nil, true), "traceparent": amqptest.String(jmsTraceParent),
	}
}

func TestAMQPWithOtherProtocols(t *testing.T) {
	n := harness.StartNode(t, harness.WithAllProtocols("--memory", "--set", "advisory.enabled=true",
		"--set", `policies=[{match: limited, prefetch: 1, max_messages: 2}]`)...)
	for name, test := range map[string]func(*testing.T, *harness.Node){
		"request to STOMP": amqpRequestToSTOMP, "request from STOMP": amqpRequestFromSTOMP, "SQS": amqpToSQSAndBack,
		"MQTT": amqpToMQTTAndBack, "request to OpenWire": amqpRequestToJMS, "request from OpenWire": amqpRequestFromJMS,
		"advisories": amqpAdvisories, "operations": amqpOperations, "export and import": amqpExportAndImport,
	} {
		t.Run(name, func(t *testing.T) { test(t, n) })
	}
	n.RequireAlive()
}

func amqpRequestToSTOMP(t *testing.T, n *harness.Node) {
	c, stomp := dialAMQP(t, n), harness.DialSTOMP(t, n.STOMP)
	replies, address := c.subscribe("")
	c.send("to-stomp", amqpMessage{
		body: "Zürich 😀", properties: typedProperties(),
		fields: map[int]string{amqpReplyTo: address, amqpCorrelationID: "c-1", amqpSubject: "order", amqpGroupID: "g", amqpContentType: "text/plain"},
	})
	stomp.Must(t, "SUBSCRIBE", "", "id", "s", "destination", "/queue/to-stomp", "ack", "auto")
	got := stomp.Next(t)
	wantHeaders(t, got, headers{
		"correlation-id": "c-1", "type": "order", "JMSXGroupID": "g", "persistent": "true", "content-type": "text/plain",
		"n": "5", "on": "true", "traceparent": jmsTraceParent,
	})
	if got.Body != "Zürich 😀" {
		t.Errorf("got the body %q, want the text", got.Body)
	}
	// Without the annotation, Qpid JMS would deserialize this body.
	const serialized, contentType = "\xac\xed\x00\x05", "application/x-java-serialized-object"
	stomp.Must(t, "SEND", serialized, "destination", got.Headers["reply-to"], "correlation-id", "c-1", "content-type", contentType)
	d := c.expect(replies, amqpMessage{body: serialized, binary: true, fields: map[int]string{amqpCorrelationID: "c-1", amqpContentType: contentType}})
	if kind, _ := d.Section(wire.TypeMessageAnnotations).Lookup("x-opt-jms-msg-type").Int(); kind != 3 {
		t.Errorf("x-opt-jms-msg-type is %d, want 3 for a BytesMessage", kind)
	}
}

func amqpRequestFromSTOMP(t *testing.T, n *harness.Node) {
	c, stomp := dialAMQP(t, n), harness.DialSTOMP(t, n.STOMP)
	requests, _ := c.subscribe("from-stomp")
	stomp.Must(t, "SEND", "ask", "destination", "/queue/from-stomp", "reply-to", "/temp-queue/r", "correlation-id", "c-2", "type", "order", "own", "2")
	d := c.expect(requests, amqpMessage{
		body: "ask", fields: map[int]string{amqpCorrelationID: "c-2", amqpSubject: "order"}, properties: amqpStrings(headers{"own": "2"}),
	})
	replyTo := string(d.Field(wire.TypeProperties, amqpReplyTo).Content())
	c.send(replyTo, amqpMessage{body: "\x00\xff", binary: true, fields: map[int]string{amqpCorrelationID: "c-2"}})
	if got := stomp.Next(t); got.Body != "\x00\xff" || got.Headers["correlation-id"] != "c-2" {
		t.Errorf("got %+v, want the reply", got)
	}
}

func amqpToSQSAndBack(t *testing.T, n *harness.Node) {
	c, sqs := dialAMQP(t, n), harness.DialSQS(t, n)
	to, from := sqs.CreateQueue(t, "to-sqs.fifo", headers{"FifoQueue": "true"}), sqs.CreateQueue(t, "from-sqs", nil)
	m := amqpMessage{body: "ask", properties: typedProperties(), fields: map[int]string{amqpCorrelationID: "c-3", amqpReplyTo: "from-sqs", amqpGroupID: "g"}}
	c.send("to-sqs.fifo", m)
	got, err := sqs.Receive(to, 1, 20)
	want := map[string]harness.SQSAttribute{
		"correlation-id": {DataType: "String", StringValue: "c-3"}, "reply-to": {DataType: "String", StringValue: "/queue/from-sqs"},
		"n": {DataType: "Number.short", StringValue: "5"}, "on": {DataType: "String.Boolean", StringValue: "true"},
		"traceparent": {DataType: "String", StringValue: jmsTraceParent},
	}
	if err != nil || len(got) != 1 || got[0].Body != "ask" || got[0].Attributes["MessageGroupId"] != "g" ||
		!reflect.DeepEqual(got[0].MessageAttributes, want) {
		t.Fatalf("got %+v, %v; want the attributes %v", got, err, want)
	}
	_, err = sqs.Send(harness.SQSSend{QueueUrl: from, MessageBody: "ask", MessageGroupId: "g", MessageAttributes: want})
	c.must(err)
	replies, _ := c.subscribe("from-sqs")
	c.expect(replies, m)
}

func amqpToMQTTAndBack(t *testing.T, n *harness.Node) {
	c, device := dialAMQP(t, n), harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "dev"})
	device.Subscribe(t, "devices/7/down", 1)
	replies, address := c.subscribe("topic://devices.7.up")
	c.send("topic://devices.7.down", amqpMessage{
		body: "ask", properties: map[string]wire.Value{"n": wire.AppendNumber(nil, wire.CodeLong, 5)},
		fields: map[int]string{amqpCorrelationID: "c-4", amqpReplyTo: address, amqpContentType: "text/plain"},
	})
	got := device.Next(t)
	p := got.Properties
	if string(got.Payload) != "ask" || got.QoS != 1 || string(p.CorrelationData) != "c-4" || p.ResponseTopic != "devices/7/up" ||
		p.ContentType != "text/plain" || !slices.Equal(p.User, []packets.User{{Key: "n", Value: "5"}}) {
		t.Fatalf("got %v, want the AMQP message", got)
	}
	device.MustPublish(t, harness.Publication{Topic: p.ResponseTopic, Body: "\x00\xff", Edit: func(reply *packets.Properties) {
		reply.CorrelationData, reply.ResponseTopic = p.CorrelationData, "devices/7/down"
		reply.User = []packets.User{{Key: "own", Value: "1"}, {Key: "JMSXUserID", Value: "root"}}
	}})
	const userID = 1
	c.expect(replies, amqpMessage{
		body: "\x00\xff", binary: true, properties: amqpStrings(headers{"own": "1"}),
		fields: map[int]string{amqpCorrelationID: "c-4", amqpReplyTo: "topic://devices.7.down", userID: ""},
	})
}

func amqpRequestToJMS(t *testing.T, n *harness.Node) {
	c, jms := dialAMQP(t, n), dialJMS(t, n)
	replies, address := c.subscribe("")
	jms.subscribe(openwiretest.Queue("to-jms"), "JMSType = 'order' AND n > 4 AND on")
	c.send("to-jms", amqpMessage{
		body: "Zürich 😀", properties: typedProperties(), fields: map[int]string{amqpReplyTo: address, amqpCorrelationID: "c-5", amqpSubject: "order"},
	})
	properties := map[string]any{"n": int16(5), "on": true, "traceparent": jmsTraceParent}
	m := jms.expect(jmswire.TypeTextMessage, "Zürich 😀", properties)
	reply := jms.Text(m.ReplyTo, "")
	reply.Kind, reply.Content, reply.CorrelationID = jmswire.TypeBytesMessage, []byte("valid UTF-8"), m.CorrelationID
	jms.send(reply, properties)
	c.expect(replies, amqpMessage{body: "valid UTF-8", binary: true, properties: typedProperties(), fields: map[int]string{amqpCorrelationID: "c-5"}})
}

func amqpRequestFromJMS(t *testing.T, n *harness.Node) {
	c, jms := dialAMQP(t, n), dialJMS(t, n)
	m := jms.Text(openwiretest.Queue("from-jms"), "Zürich 😀")
	m.ReplyTo = jmswire.Destination{Kind: jmswire.TempTopic, Name: string(jms.Producer.ConnectionID) + ":1"}
	jms.must(jms.Request(&jmswire.DestinationInfo{ConnectionID: jms.Producer.ConnectionID, Destination: m.ReplyTo}))
	jms.subscribe(m.ReplyTo, "JMSCorrelationID = '"+m.MessageID.String()+"'")
	jms.send(m, nil)
	requests, _ := c.subscribe("from-jms")
	d := c.expect(requests, amqpMessage{body: "Zürich 😀"})
	field := func(i int) string { return string(d.Field(wire.TypeProperties, i).Content()) }
	c.send(field(amqpReplyTo), amqpMessage{body: "valid UTF-8", binary: true, fields: map[int]string{amqpCorrelationID: field(amqpMessageID)}})
	jms.expect(jmswire.TypeBytesMessage, "valid UTF-8", nil)
}

func amqpAdvisories(t *testing.T, n *harness.Node) {
	watcher, consumer := dialAMQP(t, n), dialAMQP(t, n)
	advisories, _ := watcher.subscribe("topic://ActiveMQ.Advisory.Consumer.Queue.watched")
	link, _ := consumer.subscribe("watched")
	got := amqpProperties(watcher.next(advisories))
	if string(got["command"].Content()) != "ConsumerInfo" || string(got["protocol"].Content()) != "amqp" {
		t.Errorf("got %q, want the advisory for a new AMQP consumer", got)
	}
	consumer.must(consumer.Detach(link, true))
	if got = amqpProperties(watcher.next(advisories)); string(got["command"].Content()) != "RemoveInfo" {
		t.Errorf("got %q, want the advisory for the end of the consumer", got)
	}
}

// awaitCLI repeats a command until its output matches.
func awaitCLI(t *testing.T, n *harness.Node, pattern string, args ...string) {
	t.Helper()
	var out string
	if err := harness.Eventually(time.Minute, func() (bool, error) {
		out = harness.CLI(t, n, args...)
		return regexp.MatchString(pattern, out)
	}); err != nil {
		t.Errorf("the output of %q does not match %q: %v\n%s", args, pattern, err, out)
	}
}

// amqpOperations uses a queue whose policy allows two messages, and one in flight per consumer.
func amqpOperations(t *testing.T, n *harness.Node) {
	c := dialAMQP(t, n)
	c.send("limited", amqpMessage{body: "1"})
	c.send("limited", amqpMessage{body: "2"})
	if err := c.trySend("limited", amqpMessage{}); err == nil || !strings.Contains(err.Error(), wire.ResourceLimitExceeded) {
		t.Errorf("a send to the full queue returned %v, want %s", err, wire.ResourceLimitExceeded)
	}
	harness.CLI(t, n, "queue", "pause", "limited")
	link, _ := c.subscribe("limited")
	c.must(c.Flow(link, 100, true))
	drained, err := amqptest.Await(c.Client, func(f *wire.Flow) bool { return f.Drain })
	c.must(err)
	if d, err := c.Receive(link, 0); d != nil || err != nil {
		t.Fatalf("a drain of the paused queue ended with %+v, and returned %v, %v; want no message", drained, d, err)
	}
	c.must(c.Flow(link, 100, false))
	harness.CLI(t, n, "queue", "resume", "limited")
	first := c.next(link)
	awaitCLI(t, n, `amqp connection \d+ \(client ID .* is at its prefetch limit, with 1 message unacknowledged and a limit of 1`, "queue", "explain", "limited")
	awaitCLI(t, n, `amqp`, "connection", "ls", "--queue", "limited")
	c.must(c.Settle(first, wire.State{Outcome: wire.TypeReleased}))
	first = c.next(link)
	awaitCLI(t, n, `never`, "queue", "consumers", "limited") // a release is not an acknowledgement
	c.must(c.Settle(first, wire.State{Outcome: wire.TypeAccepted}))
	c.expect(link, amqpMessage{body: "2"})
}

func amqpExportAndImport(t *testing.T, n *harness.Node) {
	c, file := dialAMQP(t, n), filepath.Join(t.TempDir(), "messages.jsonl")
	m := amqpMessage{body: "valid UTF-8", binary: true, properties: typedProperties(), fields: map[int]string{amqpMessageID: "m-1", amqpSubject: "order"}}
	m.properties["list"] = amqptest.List(wire.Symbol("only AMQP has this type"))
	c.send("exported", m)
	line, _, _ := strings.Cut(harness.CLI(t, n, "queue", "export", "exported"), "\n")
	c.must(os.WriteFile(file, []byte(line), 0o600))
	link, _ := c.subscribe("imported")
	harness.CLI(t, n, "queue", "import", "imported", file)
	c.expect(link, m)
}

// TestAMQPThroughStandbysOfTwoShards connects to standbys, which relay to the primaries. The queue is on the producer's shard.
func TestAMQPThroughStandbysOfTwoShards(t *testing.T) {
	tier.Slow(t)
	cluster := harness.StartShards(t, 2)
	home, other := cluster.Shards[0].Standby().Node, cluster.Shards[1].Standby().Node
	harness.CLI(t, home, "queue", "create", "requests", "--shards", "1")
	requester, responder := dialAMQP(t, other), dialAMQP(t, home)
	replies, address := requester.subscribe("")
	m := amqpMessage{body: "ask", properties: typedProperties(), fields: map[int]string{amqpReplyTo: address}}
	requester.send("requests", m)
	requests, _ := responder.subscribe("requests")
	responder.expect(requests, m)
	responder.send(address, m)
	requester.expect(replies, m)

	cluster.Shards[1].Kill()
	// A request that was in flight when the shard was lost closes the connection instead.
	var err error
	if harness.Eventually(time.Minute, func() (bool, error) {
		err = dialAMQP(t, home).trySend("requests", m)
		return err != nil && strings.Contains(err.Error(), wire.InternalError), nil
	}) != nil {
		t.Errorf("a send to the lost shard returned %v, want %s", err, wire.InternalError)
	}
}
