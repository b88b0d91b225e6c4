package crossprotocol

import (
	"bytes"
	"encoding/json"
	"testing"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
)

// TestFromMQTTToSQS binds a queue to a topic, publishes to the topic over MQTT, and receives the message over SQS.
func TestFromMQTTToSQS(t *testing.T) {
	n := harness.StartNode(t, "--memory")
	sqs, device := harness.DialSQS(t, n), harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "dev-7"})
	queue := sqs.CreateQueue(t, "orders", nil)
	harness.CLI(t, n, "topic", "bind", "devices/+/up", "orders")
	device.MustPublish(t, harness.Publication{Topic: "devices/7/up", Body: "21.5", Edit: func(p *packets.Properties) {
		p.ContentType, p.ResponseTopic, p.CorrelationData = "text/plain", "devices/7/down", []byte{0, 255}
		p.User = []packets.User{{Key: "unit", Value: "C"}, {Key: "unit", Value: "K"}, {Key: "städt", Value: "x"}}
	}})
	got, err := sqs.Receive(queue, 1, 5)
	if err != nil || len(got) != 1 || got[0].Body != "21.5" {
		t.Fatalf("SQS receive = %+v, %v; want one message with body 21.5", got, err)
	}
	shown := got[0].MessageAttributes
	for name, want := range map[string]string{
		"mqtt.topic": "devices/7/up", "mqtt.qos": "1", "mqtt.clientId": "dev-7", "mqtt.contentType": "text/plain",
		"mqtt.responseTopic": "devices/7/down", "unit": "C",
	} {
		if shown[name].StringValue != want {
			t.Errorf("%s is %q, want %q", name, shown[name].StringValue, want)
		}
	}
	if !bytes.Equal(shown["mqtt.correlationData"].BinaryValue, []byte{0, 255}) {
		t.Errorf("mqtt.correlationData is %v, want the bytes 0 and 255", shown["mqtt.correlationData"])
	}
	var all []struct{ Name, Value string }
	if err := json.Unmarshal([]byte(shown["mqtt.userProperties"].StringValue), &all); err != nil || len(all) != 3 || all[1].Value != "K" || all[2].Name != "städt" {
		t.Errorf("mqtt.userProperties is %s (decode error %v), want the three published properties in order", shown["mqtt.userProperties"].StringValue, err)
	}
	if err := sqs.Delete(queue, got[0].ReceiptHandle); err != nil {
		t.Fatal(err)
	}
	device.MustPublish(t, harness.Publication{Topic: "devices/7/up", Body: "\x00\xff"})
	got, err = sqs.Receive(queue, 1, 5)
	if err != nil || len(got) != 1 || got[0].Body != "AP8=" || got[0].MessageAttributes["mqtt.encoding"].StringValue != "base64" {
		t.Errorf("binary payload: got %+v, %v; want one base64-encoded message", got, err)
	}
}

// TestFromSQSToMQTT consumes an SQS queue with competing MQTT subscribers.
func TestFromSQSToMQTT(t *testing.T) {
	n := harness.StartNode(t, "--memory")
	sqs := harness.DialSQS(t, n)
	queue := sqs.CreateQueue(t, "jobs", nil)
	first, second := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "a", ReceiveMax: 1}), harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "b", ReceiveMax: 1})
	for _, p := range []*harness.MQTTClient{first, second} {
		p.Subscribe(t, "$queue/jobs", 1)
	}
	for _, body := range []string{"1", "2"} {
		if _, err := sqs.Send(harness.SQSSend{QueueUrl: queue, MessageBody: body, MessageAttributes: map[string]harness.SQSAttribute{
			"city": {DataType: "String", StringValue: "Zürich"},
		}}); err != nil {
			t.Fatal(err)
		}
	}
	// Wait until both clients have a message.
	for _, p := range []*harness.MQTTClient{first, second} {
		c, err := p.Await(packets.PUBLISH)
		if err != nil {
			t.Fatal(err)
		}
		p.Buffered = append(p.Buffered, c.Content.(*packets.Publish))
	}
	bodies := map[string]bool{}
	// The broker sends each client only one unacknowledged message at a time. Read from both clients before
	// acknowledging either message. Otherwise, the first client could receive the second message too.
	taken := []*packets.Publish{first.NextUnacked(t), second.NextUnacked(t)}
	first.Acknowledge(t, taken[0])
	second.Acknowledge(t, taken[1])
	for _, m := range taken {
		bodies[string(m.Payload)] = true
		if len(m.Properties.User) != 1 || m.Properties.User[0] != (packets.User{Key: "city", Value: "Zürich"}) {
			t.Errorf("got user properties %v, want only city=Zürich", m.Properties.User)
		}
	}
	if len(bodies) != 2 {
		t.Errorf("got bodies %v, want each of the two messages exactly once", bodies)
	}
	if err := harness.Eventually(harness.MQTTTimeout, func() (bool, error) {
		a := sqs.Attributes(t, queue)
		return a["ApproximateNumberOfMessages"] == "0" && a["ApproximateNumberOfMessagesNotVisible"] == "0", nil
	}); err != nil {
		t.Errorf("acknowledged messages remain in the queue: %v", err)
	}
}
