package crossprotocol

import (
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	jmswire "github.com/leasemq/broker/frontends/openwire/wire"
)

const (
	snsTopicARN = "arn:aws:sns:us-east-1:000000000000:"
	snsQueueARN = "arn:aws:sqs:us-east-1:000000000000:"
	snsSubject  = "AWS.SNS.Subject"
	snsACL      = "topic all sns/#\ntopic deny sns/secret\nqueue all *\n"
)

func TestSNSWithOtherProtocols(t *testing.T) {
	acl := filepath.Join(t.TempDir(), "acl")
	if err := os.WriteFile(acl, []byte(snsACL), 0o600); err != nil {
		t.Fatal(err)
	}
	n := harness.StartNode(t, harness.WithAllProtocols("--memory", "--acl-file", acl, "--set", "sns.topics=[{name: secret}]")...)
	for name, test := range map[string]func(*testing.T, *harness.Node){
		"subscribers": snsToSubscribers, "binary bodies": binaryBodiesToSNS, "typed properties": typedPropertiesToSNS,
		"FIFO": fifoTopicFromOtherProtocols, "transactions": transactionsToSNS, "ACL": snsSharesTheACL,
	} {
		t.Run(name, func(t *testing.T) { test(t, n) })
	}
	n.RequireAlive()
}

// snsClient is an SNS and SQS client that fails the test on any error.
type snsClient struct {
	t   *testing.T
	n   *harness.Node
	sqs *harness.SQSClient
}

// createSNSTopic creates a topic, and returns a client.
func createSNSTopic(t *testing.T, n *harness.Node, name string) snsClient {
	t.Helper()
	c, parameters := snsClient{t, n, harness.DialSQS(t, n)}, headers{"Name": name}
	if strings.HasSuffix(name, ".fifo") {
		addSNSAttributes(parameters, headers{"FifoTopic": "true", "ContentBasedDeduplication": "true"})
	}
	c.call(http.StatusOK, "CreateTopic", parameters)
	return c
}

func addSNSAttributes(parameters, attributes headers) {
	for i, name := range slices.Sorted(maps.Keys(attributes)) {
		entry := "Attributes.entry." + strconv.Itoa(i+1)
		parameters[entry+".key"], parameters[entry+".value"] = name, attributes[name]
	}
}

func (c snsClient) call(wantStatus int, action string, parameters headers) {
	c.t.Helper()
	form := url.Values{"Action": {action}, "Version": {"2010-03-31"}}
	for name, value := range parameters {
		form.Set(name, value)
	}
	response, err := http.PostForm(c.n.URL(), form)
	if err != nil {
		c.t.Fatal(err)
	}
	defer response.Body.Close()
	if body, _ := io.ReadAll(response.Body); response.StatusCode != wantStatus {
		c.t.Fatalf("%s returned status %d, want %d: %s", action, response.StatusCode, wantStatus, body)
	}
}

// subscribe creates a queue, subscribes it to a topic and returns its URL.
func (c snsClient) subscribe(topic, queue string, attributes headers) string {
	c.t.Helper()
	var fifo headers
	if strings.HasSuffix(queue, ".fifo") {
		fifo = headers{"FifoQueue": "true"}
	}
	queueURL := c.sqs.CreateQueue(c.t, queue, fifo)
	parameters := headers{"TopicArn": snsTopicARN + topic, "Protocol": "sqs", "Endpoint": snsQueueARN + queue}
	addSNSAttributes(parameters, attributes)
	c.call(http.StatusOK, "Subscribe", parameters)
	return queueURL
}

// receive checks that a queue has exactly count available messages, and returns them. It need not wait, because
// every protocol acknowledges a publish only after its copies are stored.
func (c snsClient) receive(queue string, count int) []harness.SQSMessage {
	c.t.Helper()
	got, err := c.sqs.Receive(queue, 10, 0)
	if err != nil || len(got) != count {
		c.t.Fatalf("%s: got %+v and error %v, want %d messages", queue, got, err, count)
	}
	return got
}

type snsEnvelope struct {
	TopicArn, Subject, Message, SequenceNumber string
	MessageAttributes                          map[string]struct{ Type, Value string }
}

func (c snsClient) envelopes(queue string, count int) []snsEnvelope {
	c.t.Helper()
	all := make([]snsEnvelope, count)
	for i, m := range c.receive(queue, count) {
		if err := json.Unmarshal([]byte(m.Body), &all[i]); err != nil {
			c.t.Fatalf("invalid envelope %q: %v", m.Body, err)
		}
	}
	return all
}

func snsToSubscribers(t *testing.T, n *harness.Node) {
	for topic, dotted := range map[string]string{"orders": "sns.orders", "orders.fifo": "sns.orders%2Efifo"} {
		sns, jms, amqp := createSNSTopic(t, n, topic), dialJMS(t, n), dialAMQP(t, n)
		device, stomp := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: topic}), harness.DialSTOMP(t, n.STOMP)
		device.Subscribe(t, "sns/"+topic, 1)
		stomp.Must(t, "SUBSCRIBE", "", "id", "s", "destination", "/topic/"+dotted)
		jms.subscribe(openwiretest.Topic(dotted), "total > 3")
		link, _ := amqp.subscribe("topic://" + dotted)
		const body, entry = "Zürich 😀", "MessageAttributes.entry.1."
		sns.call(http.StatusOK, "Publish", headers{
			"TopicArn": snsTopicARN + topic, "Message": body, "Subject": "New", "MessageGroupId": "g",
			entry + "Name": "total", entry + "Value.DataType": "Number.int", entry + "Value.StringValue": "5",
		})
		want := []packets.User{{Key: "total", Value: "5"}, {Key: snsSubject, Value: "New"}}
		if got := device.Next(t); got.Topic != "sns/"+topic || string(got.Payload) != body || !slices.Equal(got.Properties.User, want) {
			t.Errorf("MQTT got %v, want the message with the user properties %v", got, want)
		}
		frame := stomp.Next(t)
		wantHeaders(t, frame, headers{"destination": "/topic/" + dotted, "total": "5", snsSubject: "New", "JMSXGroupID": "g"})
		if frame.Body != body {
			t.Errorf("STOMP got the body %q, want %q", frame.Body, body)
		}
		jms.expect(jmswire.TypeTextMessage, body, map[string]any{"total": int32(5), snsSubject: "New"})
		amqp.expect(link, amqpMessage{
			body: body, fields: map[int]string{amqpGroupID: "g"},
			properties: map[string]wire.Value{"total": wire.AppendNumber(nil, wire.CodeInt, 5), snsSubject: amqptest.String("New")},
		})
	}
}

func binaryBodiesToSNS(t *testing.T, n *harness.Node) {
	const body, encoded = "\x00\xff", "AP8="
	sns, jms := createSNSTopic(t, n, "binary"), dialJMS(t, n)
	wrapped := sns.subscribe("binary", "binary-wrapped", nil)
	raw := sns.subscribe("binary", "binary-raw", headers{"RawMessageDelivery": "true", "FilterPolicy": `{"from": ["mqtt", "stomp"]}`})
	byBody := sns.subscribe("binary", "binary-by-body", headers{"FilterPolicy": `{"a": [1]}`, "FilterPolicyScope": "MessageBody"})
	device := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "binary"})
	device.MustPublish(t, harness.Publication{Topic: "sns/binary", Body: body, Edit: func(p *packets.Properties) {
		p.User = []packets.User{{Key: "from", Value: "mqtt"}, {Key: snsSubject, Value: "mqtt"}}
	}})
	harness.DialSTOMP(t, n.STOMP).Must(t, "SEND", body, "destination", "/topic/sns.binary", "from", "stomp", snsSubject, "stomp")
	m := jms.Text(openwiretest.Topic("sns.binary"), "")
	m.Kind, m.Content = jmswire.TypeBytesMessage, []byte(body)
	jms.send(m, map[string]any{"from": "jms", snsSubject: "jms"})
	dialAMQP(t, n).send("topic://sns.binary", amqpMessage{body: body, binary: true, properties: amqpStrings(headers{"from": "amqp", snsSubject: "amqp"})})

	for _, e := range sns.envelopes(wrapped, 4) {
		if a := e.MessageAttributes; e.TopicArn != snsTopicARN+"binary" || e.Message != encoded || e.Subject == "" ||
			a["from"].Value != e.Subject || a["LeaseMQ.BodyEncoding"].Value != "base64" || len(a) != 2 {
			t.Errorf("got %+v, want the subject, the attribute and a body that is marked as base64", e)
		}
	}
	for _, m := range sns.receive(raw, 2) {
		a := m.MessageAttributes
		marker := headers{"mqtt": "mqtt.encoding", "stomp": "LeaseMQ.BodyEncoding"}[a["from"].StringValue] // as without SNS
		if m.Body != encoded || a[marker].StringValue != "base64" || a[snsSubject].DataType != "" {
			t.Errorf("got %+v, want the attribute, no subject and a body that is marked as base64", m)
		}
	}
	device.MustPublish(t, harness.Publication{Topic: "sns/binary", Body: `{"a": 1}`})
	if got := sns.envelopes(byBody, 1)[0]; got.Message != `{"a": 1}` {
		t.Errorf("got %+v, want the JSON payload as text", got)
	}
}

func typedPropertiesToSNS(t *testing.T, n *harness.Node) {
	sns, jms, amqp := createSNSTopic(t, n, "typed"), dialJMS(t, n), dialAMQP(t, n)
	const policy = `{"n": [{"numeric": [">", 3]}], "on": ["true"]}`
	wrapped := sns.subscribe("typed", "typed-wrapped", headers{"FilterPolicy": policy})
	raw := sns.subscribe("typed", "typed-raw", headers{"FilterPolicy": policy, "RawMessageDelivery": "true"})
	for body, number := range map[string]int16{"small": 3, "large": 5} {
		jms.send(jms.Text(openwiretest.Topic("sns.typed"), body), map[string]any{"n": number, "on": true})
		amqp.send("topic://sns.typed", amqpMessage{body: body, properties: map[string]wire.Value{
			"n": wire.AppendNumber(nil, wire.CodeShort, uint64(number)), "on": wire.AppendBool(nil, true),
		}})
	}
	// A STOMP header is a string, which a numeric condition does not match.
	harness.DialSTOMP(t, n.STOMP).Must(t, "SEND", "string", "destination", "/topic/sns.typed", "n", "5", "on", "true")

	want := map[string]harness.SQSAttribute{"n": {DataType: "Number.short", StringValue: "5"}, "on": {DataType: "String.Boolean", StringValue: "true"}}
	for _, m := range sns.receive(raw, 2) {
		if m.Body != "large" || !reflect.DeepEqual(m.MessageAttributes, want) {
			t.Errorf("got %+v, want the attributes %v", m, want)
		}
	}
	for _, e := range sns.envelopes(wrapped, 2) {
		got := map[string]harness.SQSAttribute{}
		for name, a := range e.MessageAttributes {
			got[name] = harness.SQSAttribute{DataType: a.Type, StringValue: a.Value}
		}
		if e.Message != "large" || !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v, want the attributes %v", e, want)
		}
	}
}

func fifoTopicFromOtherProtocols(t *testing.T, n *harness.Node) {
	const dotted = "sns.ledger%2Efifo"
	sns, jms, amqp, stomp := createSNSTopic(t, n, "ledger.fifo"), dialJMS(t, n), dialAMQP(t, n), harness.DialSTOMP(t, n.STOMP)
	ordered := sns.subscribe("ledger.fifo", "ledger.fifo", nil)
	standard := sns.subscribe("ledger.fifo", "ledger-standard", headers{"RawMessageDelivery": "true"})
	device := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "ledger"})
	bodies := []string{"sns", "stomp", "jms", "amqp", "mqtt"}
	sns.call(http.StatusOK, "Publish", headers{"TopicArn": snsTopicARN + "ledger.fifo", "Message": "sns", "MessageGroupId": "g"})
	stomp.Must(t, "SEND", "stomp", "destination", "/topic/"+dotted, "JMSXGroupID", "g")
	m := jms.Text(openwiretest.Topic(dotted), "jms")
	m.GroupID = "g"
	jms.send(m, nil)
	amqp.send("topic://"+dotted, amqpMessage{body: "amqp", fields: map[int]string{amqpGroupID: "g"}})
	device.MustPublish(t, harness.Publication{Topic: "sns/ledger.fifo", Body: "mqtt"})
	for _, duplicate := range bodies {
		sns.call(http.StatusOK, "Publish", headers{"TopicArn": snsTopicARN + "ledger.fifo", "Message": duplicate, "MessageGroupId": "g"})
	}
	var got []string
	last := ""
	for _, e := range sns.envelopes(ordered, len(bodies)) {
		if e.Message != "mqtt" { // MQTT has no groups, so the message is in another one
			got = append(got, e.Message)
			if e.SequenceNumber <= last {
				t.Errorf("the sequence number of %+v does not exceed %s", e, last)
			}
			last = e.SequenceNumber
		}
	}
	if !slices.Equal(got, bodies[:4]) {
		t.Errorf("got %q, want %q", got, bodies[:4])
	}
	sns.receive(standard, len(bodies))
}

func transactionsToSNS(t *testing.T, n *harness.Node) {
	sns, jms, amqp, stomp := createSNSTopic(t, n, "tx"), dialJMS(t, n), dialAMQP(t, n), harness.DialSTOMP(t, n.STOMP)
	wrapped, raw := sns.subscribe("tx", "tx-wrapped", nil), sns.subscribe("tx", "tx-raw", headers{"RawMessageDelivery": "true"})
	coordinator, err := amqp.Attach(amqptest.Coordinator())
	amqp.must(err)
	sender, err := amqp.Attach(amqptest.Sender("topic://sns.tx"))
	amqp.must(err)
	for i, outcome := range []string{"ABORT", "COMMIT"} {
		stomp.Must(t, "BEGIN", "", "transaction", outcome)
		stomp.Must(t, "SEND", outcome, "destination", "/topic/sns.tx", "transaction", outcome)
		m := jms.Text(openwiretest.Topic("sns.tx"), outcome)
		m.TransactionID = jmswire.TransactionID{ConnectionID: jms.Producer.ConnectionID, Value: int64(i + 1)}
		jms.must(jms.Request(&jmswire.TransactionInfo{TransactionID: m.TransactionID, Operation: jmswire.TxBegin}))
		jms.send(m, nil)
		tx, err := amqp.Declare(coordinator.Handle)
		amqp.must(err)
		_, err = amqp.Send(sender.Handle, tx, amqptest.Text(outcome))
		amqp.must(err)
		sns.receive(wrapped, 0)
		sns.receive(raw, 0)

		stomp.Must(t, outcome, "", "transaction", outcome)
		end := []jmswire.TransactionOperation{jmswire.TxRollback, jmswire.TxCommitOnePhase}[i]
		jms.must(jms.Request(&jmswire.TransactionInfo{TransactionID: m.TransactionID, Operation: end}))
		amqp.must(amqp.Discharge(coordinator.Handle, tx, outcome == "ABORT"))
	}
	envelopes := sns.envelopes(wrapped, 3)
	for i, m := range sns.receive(raw, 3) {
		if m.Body != "COMMIT" || envelopes[i].Message != "COMMIT" {
			t.Errorf("got %+v and %+v, want committed messages", m, envelopes[i])
		}
	}
}

// snsSharesTheACL checks that one rule, "topic deny sns/secret", applies to the clients of all protocols.
func snsSharesTheACL(t *testing.T, n *harness.Node) {
	sns, jms, amqp := snsClient{t: t, n: n}, dialJMS(t, n), dialAMQP(t, n)
	sns.call(http.StatusForbidden, "Publish", headers{"TopicArn": snsTopicARN + "secret", "Message": "m"})
	sns.call(http.StatusForbidden, "Subscribe", headers{"TopicArn": snsTopicARN + "secret", "Protocol": "sqs", "Endpoint": snsQueueARN + "q"})
	_, jmsSubscribe := jms.Subscribe(jmswire.ConsumerInfo{Destination: openwiretest.Topic("sns.secret")})
	_, amqpSubscribe := amqp.Attach(amqptest.Receiver("topic://sns.secret"))
	for operation, err := range map[string]error{
		"JMS send": jms.Send(openwiretest.Topic("sns.secret"), "m"), "JMS subscribe": jmsSubscribe,
		"AMQP send": amqp.trySend("topic://sns.secret", amqpMessage{body: "m"}), "AMQP subscribe": amqpSubscribe,
		"STOMP send":      harness.DialSTOMP(t, n.STOMP).Do("SEND", "m", "destination", "/topic/sns.secret"),
		"STOMP subscribe": harness.DialSTOMP(t, n.STOMP).Do("SUBSCRIBE", "", "id", "s", "destination", "/topic/sns.secret"),
	} {
		if err == nil || !strings.Contains(err.Error(), "denied") && !strings.Contains(err.Error(), "lacks permission") {
			t.Errorf("%s returned %v, want a denial", operation, err)
		}
	}
	device := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "secret"})
	written := device.Write(harness.Publication{Topic: "sns/secret", QoS: 1, ID: 1}.Packet())
	ack, err := device.Await(packets.PUBACK)
	if err = errors.Join(written, err); err != nil || ack.Content.(*packets.Puback).ReasonCode != packets.PubackNotAuthorized {
		t.Errorf("MQTT publish returned %v and error %v, want Not Authorized", ack, err)
	}
}
