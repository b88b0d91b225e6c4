package crossprotocol

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/Azure/go-amqp"
	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

// part is a field or an application property of a message, as a client of one protocol sees it.
type part struct {
	field bool
	name  string
	typ   string // empty if the protocol has no types, or if the type follows from the value
	value any
}

func body(typ string, value any) part { return part{field: true, name: "body", typ: typ, value: value} }

func field(name string, value any) part { return part{field: true, name: name, value: value} }

func property(name string, value any) part { return part{name: name, value: value} }

func attribute(name, typ, value string) part { return part{name: name, typ: typ, value: value} }

// text returns the part's value without its type.
func (p part) text() string {
	if b, ok := p.value.([]byte); ok {
		return string(b)
	}
	return fmt.Sprint(p.value)
}

// place is a queue, or a topic that is bound to a queue.
type place struct{ queue, topic string }

// dotted returns the name of the topic in STOMP, OpenWire and AMQP.
func (p place) dotted() string { return strings.ReplaceAll(p.topic, "/", ".") }

// peer is a client that consumes from one queue. It can send whatever it receives.
type peer interface {
	send(to place, m []part)
	receive() []part
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func sortedByName(parts []part) []part {
	slices.SortStableFunc(parts, func(a, b part) int { return cmp.Compare(a.name, b.name) })
	return parts
}

type sqsPeer struct {
	t      *testing.T
	client *harness.SQSClient
	queue  string
}

func newSQSPeer(t *testing.T, n *harness.Node, queue string) peer {
	return sqsPeer{t, harness.DialSQS(t, n), queue}
}

// topicQueue returns the queue through which an SQS client publishes to a topic.
func topicQueue(to place) string { return to.queue + "-topic" }

func (p sqsPeer) send(to place, m []part) {
	in := harness.SQSSend{QueueUrl: to.queue, MessageAttributes: map[string]harness.SQSAttribute{}}
	if to.topic != "" {
		in.QueueUrl = topicQueue(to)
	}
	for _, x := range m {
		switch {
		case x.field:
			in.MessageBody = x.text()
		case strings.HasPrefix(x.typ, "Binary"):
			in.MessageAttributes[x.name] = harness.SQSAttribute{DataType: x.typ, BinaryValue: []byte(x.text())}
		default:
			in.MessageAttributes[x.name] = harness.SQSAttribute{DataType: x.typ, StringValue: x.text()}
		}
	}
	_, err := p.client.Send(in)
	check(p.t, err)
}

func (p sqsPeer) receive() (m []part) {
	var got []harness.SQSMessage
	check(p.t, harness.Eventually(time.Minute, func() (done bool, err error) {
		got, err = p.client.Receive(p.queue, 1, 20)
		return len(got) > 0, err
	}))
	check(p.t, p.client.Delete(p.queue, got[0].ReceiptHandle))
	for name, a := range got[0].MessageAttributes {
		m = append(m, attribute(name, a.DataType, a.StringValue+string(a.BinaryValue)))
	}
	return append([]part{body("", got[0].Body)}, sortedByName(m)...)
}

type stompPeer struct {
	t      *testing.T
	client *harness.STOMPClient
}

func newSTOMPPeer(t *testing.T, n *harness.Node, queue string) peer {
	p := stompPeer{t, harness.DialSTOMP(t, n.STOMP)}
	p.client.Subscribe(t, queue, "auto")
	return p
}

func (p stompPeer) send(to place, m []part) {
	headers := []string{"destination", "/queue/" + to.queue}
	if to.topic != "" {
		headers[1] = "/topic/" + to.dotted()
	}
	for _, x := range m[1:] {
		headers = append(headers, x.name, x.text())
	}
	p.client.Must(p.t, "SEND", m[0].text(), headers...)
}

func (p stompPeer) receive() (m []part) {
	f := p.client.Next(p.t)
	for name, value := range f.Headers {
		switch name {
		case "subscription", "destination", "original-destination", "message-id", "redelivered", "JMSXDeliveryCount", "x-delivery-count",
			"timestamp", "expires", "priority", "content-length": // they describe the delivery
		default:
			m = append(m, property(name, value))
		}
	}
	return append([]part{body("", f.Body)}, sortedByName(m)...)
}

type mqttPeer struct {
	t      *testing.T
	client *harness.MQTTClient
}

func newMQTTPeer(t *testing.T, n *harness.Node, queue string) peer {
	p := mqttPeer{t, harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: queue})}
	p.client.Subscribe(t, "$queue/"+queue, 1)
	return p
}

func (p mqttPeer) send(to place, m []part) {
	p.client.MustPublish(p.t, harness.Publication{Topic: cmp.Or(to.topic, "$queue/"+to.queue), Body: m[0].text(), Edit: func(out *packets.Properties) {
		for _, x := range m[1:] {
			switch {
			case !x.field:
				out.User = append(out.User, packets.User{Key: x.name, Value: x.text()})
			case x.name == "content type":
				out.ContentType = x.text()
			case x.name == "correlation data":
				out.CorrelationData = []byte(x.text())
			case x.name == "response topic":
				out.ResponseTopic = x.text()
			}
		}
	}})
}

// appendField appends a field unless it is empty.
func appendField(m []part, name, value string) []part {
	if value == "" {
		return m
	}
	return append(m, field(name, value))
}

func (p mqttPeer) receive() []part {
	in := p.client.Next(p.t)
	m := appendField([]part{body("", string(in.Payload))}, "content type", in.Properties.ContentType)
	m = appendField(m, "correlation data", string(in.Properties.CorrelationData))
	m = appendField(m, "response topic", in.Properties.ResponseTopic)
	for _, u := range in.Properties.User {
		m = append(m, property(u.Key, u.Value))
	}
	return m
}

type openWirePeer struct{ jmsClient }

func newOpenWirePeer(t *testing.T, n *harness.Node, queue string) peer {
	p := openWirePeer{dialJMS(t, n)}
	p.subscribe(openwiretest.Queue(queue), "")
	return p
}

func jmsTypes() map[string]wire.Type {
	return map[string]wire.Type{
		"Message": wire.TypeMessage, "TextMessage": wire.TypeTextMessage, "BytesMessage": wire.TypeBytesMessage,
		"MapMessage": wire.TypeMapMessage, "StreamMessage": wire.TypeStreamMessage, "ObjectMessage": wire.TypeObjectMessage,
	}
}

func jmsSchemes() map[wire.DestinationKind]string {
	return map[wire.DestinationKind]string{wire.Queue: "queue://", wire.Topic: "topic://", wire.TempQueue: "temp-queue://"}
}

func (p openWirePeer) send(to place, m []part) {
	out := p.Text(openwiretest.Queue(to.queue), m[0].text())
	if to.topic != "" {
		out.Destination = openwiretest.Topic(to.dotted())
	}
	out.Kind = jmsTypes()[m[0].typ]
	if out.Kind != wire.TypeTextMessage {
		out.Content = []byte(m[0].text())
	}
	var properties wire.Map
	for _, x := range m[1:] {
		switch {
		case !x.field:
			properties = append(properties, wire.Property{Name: x.name, Value: x.value})
		case x.name == "JMSCorrelationID":
			out.CorrelationID = x.text()
		case x.name == "JMSType":
			out.JMSType = x.text()
		default:
			for kind, scheme := range jmsSchemes() {
				if name, ok := strings.CutPrefix(x.text(), scheme); ok {
					out.ReplyTo = wire.Destination{Kind: kind, Name: name}
				}
			}
		}
	}
	var err error
	out.Properties, err = wire.AppendMap(nil, properties)
	p.must(err)
	p.must(p.Request(out))
}

func (p openWirePeer) receive() []part {
	d, err := p.Receive(time.Minute)
	if d == nil {
		p.t.Fatalf("no message: %v", err)
	}
	p.must(p.Ack(d))
	in := d.Message
	m := []part{body("", string(in.Content))}
	for name, kind := range jmsTypes() {
		if kind == in.Kind {
			m[0].typ = name
		}
	}
	if in.Kind == wire.TypeTextMessage {
		text, err := wire.DecodeText(in.Content)
		p.must(err)
		m[0].value = string(text)
	}
	m = appendField(m, "JMSCorrelationID", in.CorrelationID)
	m = appendField(m, "JMSType", in.JMSType)
	m = appendField(m, "JMSReplyTo", jmsSchemes()[in.ReplyTo.Kind]+in.ReplyTo.Name)
	properties, err := wire.DecodeMap(in.Properties)
	p.must(err)
	for _, x := range properties {
		m = append(m, property(x.Name, x.Value))
	}
	sortedByName(m[len(m)-len(properties):])
	return m
}

type amqpPeer struct {
	t        *testing.T
	sender   *amqp.Sender
	receiver *amqp.Receiver
}

func newAMQPPeer(t *testing.T, n *harness.Node, queue string) peer {
	conn, err := amqp.Dial(t.Context(), "amqp://"+n.AMQP, &amqp.ConnOptions{SASLType: amqp.SASLTypeAnonymous()})
	check(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	session, err := conn.NewSession(t.Context(), nil)
	check(t, err)
	p := amqpPeer{t: t}
	p.sender, err = session.NewSender(t.Context(), "", nil)
	check(t, err)
	p.receiver, err = session.NewReceiver(t.Context(), queue, nil)
	check(t, err)
	return p
}

func (p amqpPeer) send(to place, m []part) {
	out := &amqp.Message{Header: &amqp.MessageHeader{Durable: true, Priority: 4}, Properties: &amqp.MessageProperties{To: &to.queue}, ApplicationProperties: map[string]any{}}
	if to.topic != "" {
		out.Properties.To = new("topic://" + to.dotted())
	}
	switch m[0].typ {
	case "data":
		out.Data = [][]byte{[]byte(m[0].text())}
	case "sequence":
		out.Sequence = [][]any{m[0].value.([]any)}
	default:
		out.Value = m[0].value
	}
	for _, x := range m[1:] {
		switch {
		case !x.field:
			out.ApplicationProperties[x.name] = x.value
		case x.name == "correlation-id":
			out.Properties.CorrelationID = x.value
		case x.name == "content-type":
			out.Properties.ContentType = new(x.text())
		case x.name == "reply-to":
			out.Properties.ReplyTo = new(x.text())
		case x.name == "subject":
			out.Properties.Subject = new(x.text())
		}
	}
	check(p.t, p.sender.Send(p.t.Context(), out, nil))
}

func (p amqpPeer) receive() []part {
	ctx, cancel := context.WithTimeout(p.t.Context(), time.Minute)
	defer cancel()
	in, err := p.receiver.Receive(ctx, nil)
	check(p.t, err)
	check(p.t, p.receiver.AcceptMessage(ctx, in))
	m := []part{body("value", in.Value)}
	if in.Data != nil {
		m[0] = body("data", string(in.GetData()))
	} else if in.Sequence != nil {
		m[0] = body("sequence", in.Sequence[0])
	}
	if id := in.Properties.CorrelationID; id != nil {
		m = append(m, field("correlation-id", id))
	}
	m = appendField(m, "content-type", *cmp.Or(in.Properties.ContentType, new(string)))
	m = appendField(m, "reply-to", *cmp.Or(in.Properties.ReplyTo, new(string)))
	m = appendField(m, "subject", *cmp.Or(in.Properties.Subject, new(string)))
	for _, name := range slices.Sorted(maps.Keys(in.ApplicationProperties)) {
		m = append(m, property(name, in.ApplicationProperties[name]))
	}
	return m
}
