package crossprotocol

import (
	"maps"
	"net"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

const jmsTraceParent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"

// jmsClient is an OpenWire client that fails the test on any error.
type jmsClient struct {
	*openwiretest.Client
	t *testing.T
}

func dialJMS(t *testing.T, n *harness.Node) jmsClient {
	t.Helper()
	conn, err := net.Dial("tcp", n.OpenWire)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	c, err := openwiretest.Connect(conn, wire.ConnectionInfo{})
	if err != nil {
		t.Fatal(err)
	}
	return jmsClient{c, t}
}

func (c jmsClient) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c jmsClient) subscribe(to wire.Destination, selector string) {
	c.t.Helper()
	_, err := c.Subscribe(wire.ConsumerInfo{Destination: to, Selector: selector, PrefetchSize: 10})
	c.must(err)
}

func (c jmsClient) send(m *wire.Message, properties map[string]any) {
	c.t.Helper()
	var list wire.Map
	for name, value := range properties {
		list = append(list, wire.Property{Name: name, Value: value})
	}
	var err error
	m.Properties, err = wire.AppendMap(nil, list)
	c.must(err)
	c.must(c.Request(m))
}

func (c jmsClient) dispatch() *wire.MessageDispatch {
	c.t.Helper()
	d, err := c.Receive(openwiretest.Timeout)
	if err != nil || d == nil || d.Message == nil {
		c.t.Fatalf("got %v and error %v, want a message", d, err)
	}
	return d
}

// expect consumes a message and checks its body and all its properties. The body must have the given type.
func (c jmsClient) expect(kind wire.Type, body string, properties map[string]any) *wire.Message {
	c.t.Helper()
	d := c.dispatch()
	m, content := d.Message, []byte(body)
	if kind == wire.TypeTextMessage {
		content = wire.AppendText(nil, body)
	}
	list, err := wire.DecodeMap(m.Properties)
	c.must(err)
	got := map[string]any{}
	for _, p := range list {
		got[p.Name] = p.Value
	}
	if m.Kind != kind || !slices.Equal(m.Content, content) || !maps.EqualFunc(got, properties, reflect.DeepEqual) {
		c.t.Errorf("got type %d, content %q and properties %#v\nwant %d, %q and %#v", m.Kind, m.Content, got, kind, content, properties)
	}
	c.must(c.Ack(d))
	return m
}

func TestOpenWireWithOtherProtocols(t *testing.T) {
	n := harness.StartNode(t, harness.WithAllProtocols("--memory")...)
	for name, test := range map[string]func(*testing.T, *harness.Node){
		"request to STOMP": jmsRequestToSTOMP, "request from STOMP": jmsRequestFromSTOMP, "SQS": jmsToSQSAndBack,
		"MQTT": jmsToMQTTAndBack, "forgery": jmsForgery, "delay": jmsDelay, "redrive": jmsRedrive,
	} {
		t.Run(name, func(t *testing.T) { test(t, n) })
	}
	n.RequireAlive()
}

func jmsRequestToSTOMP(t *testing.T, n *harness.Node) {
	jms, stomp := dialJMS(t, n), harness.DialSTOMP(t, n.STOMP)
	stomp.Must(t, "SUBSCRIBE", "", "id", "s", "destination", "/queue/to-stomp", "ack", "auto")
	for _, kind := range []wire.DestinationKind{wire.TempQueue, wire.TempTopic} {
		replies := wire.Destination{Kind: kind, Name: string(jms.Producer.ConnectionID) + ":" + strconv.Itoa(int(kind))}
		jms.must(jms.Request(&wire.DestinationInfo{ConnectionID: jms.Producer.ConnectionID, Destination: replies}))
		jms.subscribe(replies, "JMSCorrelationID = 'c-1'")
		m := jms.Text(openwiretest.Queue("to-stomp"), "Zürich 😀")
		m.CorrelationID, m.ReplyTo, m.JMSType, m.Priority, m.GroupID, m.GroupSequence = "c-1", replies, "order", 7, "g", 2
		m.Timestamp, m.Expiration = 1000, 3_601_000 // the sender's clock is decades behind
		jms.send(m, map[string]any{"n": int32(5), "on": true, "null": nil, "traceparent": jmsTraceParent})
		got := stomp.Next(t)
		want := map[string]string{
			"correlation-id": "c-1", "type": "order", "priority": "7", "JMSXGroupID": "g", "JMSXGroupSeq": "2", "persistent": "true",
			"timestamp": "1000", "n": "5", "on": "true", "traceparent": jmsTraceParent, "destination": "/queue/to-stomp",
		}
		wantHeaders(t, got, want)
		if expires, _ := strconv.ParseInt(got.Headers["expires"], 10, 64); string(got.Body) != "Zürich 😀" || expires < time.Now().UnixMilli() {
			t.Errorf("got body %q and expiry %d, want the text and a future time", got.Body, expires)
		}
		const usual = "subscription message-id redelivered JMSXDeliveryCount x-delivery-count JMSXGroupFirstForConsumer content-length expires reply-to"
		for name := range got.Headers {
			if want[name] == "" && !slices.Contains(strings.Fields(usual), name) {
				t.Errorf("unexpected header %q", name)
			}
		}
		stomp.Must(t, "SEND", "done", "destination", got.Headers["reply-to"], "correlation-id", got.Headers["correlation-id"])
		jms.expect(wire.TypeTextMessage, "done", nil)
	}
}

func jmsRequestFromSTOMP(t *testing.T, n *harness.Node) {
	jms, stomp := dialJMS(t, n), harness.DialSTOMP(t, n.STOMP)
	jms.subscribe(openwiretest.Queue("from-stomp"), "JMSType = 'order' AND own = '2'")
	expires := time.Now().Add(time.Hour).UnixMilli()
	stomp.Must(t, "SEND", "ask", "destination", "/queue/from-stomp", "reply-to", "/temp-queue/r", "correlation-id", "c-2",
		"type", "order", "priority", "8", "JMSXGroupID", "g", "JMSXGroupSeq", "3", "persistent", "false", "own", "2",
		"expires", strconv.FormatInt(expires, 10), "content-type", "text/plain", "traceparent", jmsTraceParent)
	m := jms.expect(wire.TypeTextMessage, "ask", map[string]any{"own": "2", "content-type": "text/plain", "traceparent": jmsTraceParent})
	if m.CorrelationID != "c-2" || m.JMSType != "order" || m.Priority != 8 || m.GroupID != "g" || m.GroupSequence != 3 ||
		m.Persistent || m.Expiration != expires {
		t.Errorf("got %+v, want the headers of the STOMP message", m)
	}
	reply := jms.Text(m.ReplyTo, "")
	reply.Kind, reply.Content, reply.CorrelationID = wire.TypeBytesMessage, []byte{0, 255}, m.CorrelationID
	jms.send(reply, nil)
	if got := stomp.Next(t); string(got.Body) != "\x00\xff" || got.Headers["correlation-id"] != "c-2" {
		t.Errorf("got %+v, want the reply", got)
	}
}

func jmsToSQSAndBack(t *testing.T, n *harness.Node) {
	jms, sqs := dialJMS(t, n), harness.DialSQS(t, n)
	to, from := sqs.CreateQueue(t, "to-sqs.fifo", map[string]string{"FifoQueue": "true"}), sqs.CreateQueue(t, "from-sqs", nil)
	m := jms.Text(openwiretest.Queue("to-sqs.fifo"), "ask")
	m.CorrelationID, m.ReplyTo, m.GroupID = "c-3", openwiretest.Queue("from-sqs"), "g"
	jms.send(m, map[string]any{"n": int16(5), "f": 1.5, "on": true, "null": nil, "traceparent": jmsTraceParent})
	got, err := sqs.Receive(to, 1, 20)
	want := map[string]harness.SQSAttribute{
		"correlation-id": {DataType: "String", StringValue: "c-3"}, "reply-to": {DataType: "String", StringValue: "/queue/from-sqs"},
		"n": {DataType: "Number.short", StringValue: "5"}, "f": {DataType: "Number.double", StringValue: "1.5"},
		"on": {DataType: "String.Boolean", StringValue: "true"}, "traceparent": {DataType: "String", StringValue: jmsTraceParent},
	}
	if err != nil || len(got) != 1 || got[0].Body != "ask" || got[0].Attributes["MessageGroupId"] != "g" ||
		!reflect.DeepEqual(got[0].MessageAttributes, want) {
		t.Fatalf("got %+v, %v; want the attributes %v", got, err, want)
	}
	want["count"] = harness.SQSAttribute{DataType: "Number", StringValue: "7"}
	_, err = sqs.Send(harness.SQSSend{QueueUrl: from, MessageBody: "done", MessageAttributes: want})
	jms.must(err)
	jms.subscribe(m.ReplyTo, "JMSCorrelationID = 'c-3' AND on AND count > n")
	reply := jms.expect(wire.TypeTextMessage, "done",
		map[string]any{"n": int16(5), "f": 1.5, "on": true, "count": int32(7), "traceparent": jmsTraceParent})
	if reply.CorrelationID != "c-3" || reply.ReplyTo != m.ReplyTo || !reply.Persistent {
		t.Errorf("got %+v, want a persistent message with the headers of the request", reply)
	}
}

func jmsToMQTTAndBack(t *testing.T, n *harness.Node) {
	jms, device := dialJMS(t, n), harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "dev"})
	device.Subscribe(t, "devices/7/down", 1)
	m := jms.Text(openwiretest.Topic("devices.7.down"), "ask")
	m.CorrelationID, m.ReplyTo, m.Persistent = "c-4", openwiretest.Topic("devices.7.up"), false
	m.Timestamp, m.Expiration = 1000, 3_601_000
	jms.subscribe(m.ReplyTo, "")
	jms.send(m, map[string]any{"n": int64(5), "content-type": "text/plain"})
	got := device.Next(t)
	p := got.Properties
	if string(got.Payload) != "ask" || got.QoS != 0 || string(p.CorrelationData) != "c-4" || p.ResponseTopic != "devices/7/up" ||
		p.ContentType != "text/plain" || p.MessageExpiry == nil || !slices.Equal(p.User, []packets.User{{Key: "n", Value: "5"}}) {
		t.Fatalf("got %v, want the JMS message", got)
	}
	device.MustPublish(t, harness.Publication{Topic: p.ResponseTopic, Body: "\x00\xff", Edit: func(reply *packets.Properties) {
		reply.CorrelationData, reply.ResponseTopic = p.CorrelationData, "devices/7/down"
		reply.User = []packets.User{{Key: "type", Value: "own"}, {Key: "JMSXUserID", Value: "root"}}
	}})
	reply := jms.expect(wire.TypeBytesMessage, "\x00\xff", map[string]any{"type": "own"})
	if reply.CorrelationID != "c-4" || reply.ReplyTo != m.Destination || reply.UserID != "" {
		t.Errorf("got %+v, want the correlation ID and reply topic, and no user ID", reply)
	}
}

// jmsForgery checks that a STOMP client cannot make a Java client deserialize a body, even by copying a real message.
func jmsForgery(t *testing.T, n *harness.Node) {
	jms, stomp := dialJMS(t, n), harness.DialSTOMP(t, n.STOMP)
	const serialized, contentType = "\xac\xed\x00\x05", "application/x-java-serialized-object"
	m := jms.Text(openwiretest.Queue("objects"), "")
	m.Kind, m.Content, m.UserID = wire.TypeObjectMessage, []byte(serialized), "root"
	jms.send(m, map[string]any{"JMSXUserID": "root", "user-id": "root"})
	stomp.Must(t, "SUBSCRIBE", "", "id", "s", "destination", "/queue/objects", "ack", "auto")
	got := stomp.Next(t)
	if got.Headers["content-type"] != contentType || got.Headers["JMSXUserID"] != "" || got.Headers["user-id"] != "" {
		t.Errorf("got headers %v, want the content type of an object and no user", got.Headers)
	}
	stomp.Must(t, "SEND", string(got.Body), "destination", "/queue/forged", "content-type", contentType, "JMSXUserID", "root", "jms", "\x1a")
	jms.subscribe(openwiretest.Queue("forged"), "")
	if m = jms.expect(wire.TypeBytesMessage, serialized, map[string]any{"content-type": contentType, "jms": "\x1a"}); m.UserID != "" {
		t.Errorf("JMSXUserID is %q, want none", m.UserID)
	}
}

func jmsDelay(t *testing.T, n *harness.Node) {
	jms, sqs := dialJMS(t, n), harness.DialSQS(t, n)
	queue := sqs.CreateQueue(t, "delayed", nil)
	jms.send(jms.Text(openwiretest.Queue("delayed"), "later"), map[string]any{"AMQ_SCHEDULED_DELAY": int64(3_600_000)})
	if got := sqs.Attributes(t, queue); got["ApproximateNumberOfMessagesDelayed"] != "1" {
		t.Errorf("got %v, want one delayed message", got)
	}
}

// jmsRedrive poisons a message and redrives it through SQS. It must return with a new ID, or Java clients would discard
// it as a duplicate.
func jmsRedrive(t *testing.T, n *harness.Node) {
	jms, sqs := dialJMS(t, n), harness.DialSQS(t, n)
	dead := sqs.CreateQueue(t, "redrive-dead", nil)
	arn := sqs.Attributes(t, dead)["QueueArn"]
	sqs.CreateQueue(t, "redrive", map[string]string{"RedrivePolicy": `{"maxReceiveCount":1,"deadLetterTargetArn":"` + arn + `"}`})
	m := jms.Text(openwiretest.Queue("redrive"), "again")
	jms.send(m, nil)
	jms.subscribe(m.Destination, "")
	first := jms.dispatch()
	jms.must(jms.Request(openwiretest.NewAck(first, wire.AckPoison)))
	jms.must(sqs.Call("StartMessageMoveTask", map[string]string{"SourceArn": arn}, &struct{}{}))
	sent, again := m.MessageID.String(), jms.dispatch().Message.MessageID.String()
	if got := first.Message.MessageID.String(); got != sent || again == sent {
		t.Errorf("sent %s, received %s, and %s after the redrive; want a new ID only after the redrive", sent, got, again)
	}
}

// A temporary queue is kept in memory. A selector must also find the messages that arrived before its consumer did.
func TestSelectorFindsEarlierMessagesInTemporaryQueue(t *testing.T) {
	jms := dialJMS(t, harness.StartNode(t, harness.WithAllProtocols("--memory")...))
	replies := wire.Destination{Kind: wire.TempQueue, Name: string(jms.Producer.ConnectionID) + ":1"}
	jms.must(jms.Request(&wire.DestinationInfo{ConnectionID: jms.Producer.ConnectionID, Destination: replies}))
	for _, id := range []string{"a", "b", "c"} {
		m := jms.Text(replies, id)
		m.CorrelationID = id
		jms.send(m, nil)
	}
	for _, id := range []string{"b", "c", "a"} {
		jms.subscribe(replies, "JMSCorrelationID = '"+id+"'")
		jms.expect(wire.TypeTextMessage, id, nil)
	}
}
