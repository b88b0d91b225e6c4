package upgrade

import (
	"flag"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
)

var fixtureDir = flag.String("write-fixture", "", "write a data directory to this path with the binary in LEASEMQ_BROKER")

var (
	largeBody     = strings.Repeat("0123456789", 2000)
	deviceSession = harness.MQTTSession{ID: "device", Expiry: 3600}
	durable       = []string{"id", "audit", "destination", "/topic/sensors.>", "activemq.subscriptionName", "audit"}
)

// writeFixture fills a data directory through all three protocols, with one graceful restart along the way.
//
// It ends by killing the broker, which has two useful effects:
//   - The last writes exist only in the write-ahead log.
//   - The broker never records that the MQTT client disconnected. The client's session therefore does not expire,
//     however old the fixture gets.
func writeFixture(t *testing.T, dir string) {
	n := harness.StartNode(t, "--data", dir, "--config", "testdata/broker.yaml")
	sqs := harness.DialSQS(t, n)
	orders, fifo := queueURL(n, "orders"), queueURL(n, "orders.fifo")
	city := map[string]harness.SQSAttribute{"city": {DataType: "String", StringValue: "Zürich"}}
	for _, m := range []harness.SQSSend{
		{QueueUrl: orders, MessageBody: "deleted"},
		{QueueUrl: orders, MessageBody: largeBody, MessageAttributes: city},
		{QueueUrl: fifo, MessageBody: "first", MessageGroupId: "g", MessageDeduplicationId: "1"},
		{QueueUrl: fifo, MessageBody: "second", MessageGroupId: "g", MessageDeduplicationId: "2"},
	} {
		if _, err := sqs.Send(m); err != nil {
			t.Fatal(err)
		}
	}
	if err := sqs.Delete(orders, receive(t, n, "orders", 1, "deleted")[0].ReceiptHandle); err != nil {
		t.Fatal(err)
	}
	if err := sqs.SetVisibility(fifo, receive(t, n, "orders.fifo", 1, "first")[0].ReceiptHandle, 0); err != nil {
		t.Fatal(err)
	}
	harness.DialSTOMP(t, n.STOMP, "client-id", "auditor").Must(t, "SUBSCRIBE", "", durable...)
	n.Stop()

	n = harness.StartNode(t, "--data", dir)
	harness.DialMQTT(t, n.MQTT, deviceSession).Subscribe(t, "sensors/#", 1)
	harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "sensor"}).MustPublish(t, harness.Publication{
		Topic: "sensors/7", Body: "21.5", QoS: 1, Retain: true,
		Edit: func(p *packets.Properties) { p.CorrelationData = []byte("c-1") },
	})
	n.Kill()
}

func queueURL(n *harness.Node, name string) string { return n.URL() + "/000000000000/" + name }

// receive makes one SQS receive request and checks that it returns exactly the wanted bodies. The limit argument is
// MaxNumberOfMessages.
func receive(t *testing.T, n *harness.Node, queue string, limit int, want ...string) []harness.SQSMessage {
	t.Helper()
	messages, err := harness.DialSQS(t, n).Receive(queueURL(n, queue), limit, 5)
	if err != nil || !slices.EqualFunc(messages, want, func(m harness.SQSMessage, b string) bool { return m.Body == b }) {
		t.Fatalf("receive from %s = %.40v, %v; want bodies %.40q", queue, messages, err, want)
	}
	return messages
}

func TestOldDataDirectoryOpens(t *testing.T) {
	source, dir := "testdata/fc4e5ae", t.TempDir()
	if *fixtureDir != "" {
		source = *fixtureDir
		writeFixture(t, source)
	}
	if err := os.CopyFS(dir, os.DirFS(source)); err != nil {
		t.Fatal(err)
	}
	n := harness.StartNode(t, "--data", dir)

	if got := harness.DialSQS(t, n).Attributes(t, queueURL(n, "orders"))["VisibilityTimeout"]; got != "45" {
		t.Errorf("VisibilityTimeout = %q, want 45", got)
	}
	if got := receive(t, n, "orders", 10, largeBody)[0].MessageAttributes["city"].StringValue; got != "Zürich" {
		t.Errorf("attribute city = %q, want Zürich", got)
	}
	first := receive(t, n, "orders.fifo", 1, "first")[0]
	if got := first.Attributes["ApproximateReceiveCount"]; got != "2" {
		t.Errorf("ApproximateReceiveCount = %q, want 2", got)
	}
	if err := harness.DialSQS(t, n).Delete(queueURL(n, "orders.fifo"), first.ReceiptHandle); err != nil {
		t.Fatal(err)
	}
	receive(t, n, "orders.fifo", 10, "second")

	if m := harness.DialMQTT(t, n.MQTT, deviceSession).Next(t); string(m.Payload) != "21.5" {
		t.Errorf("persistent session received %q, want 21.5", m.Payload)
	}
	auditor := harness.DialSTOMP(t, n.STOMP, "client-id", "auditor")
	auditor.Must(t, "SUBSCRIBE", "", durable...)
	if f := auditor.Next(t); f.Body != "21.5" || f.Headers["correlation-id"] != "c-1" {
		t.Errorf("durable subscription received %+v, want 21.5 with correlation-id c-1", f)
	}
	late := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "late"})
	late.Subscribe(t, "sensors/7", 0)
	if m := late.Next(t); string(m.Payload) != "21.5" || !m.Retain {
		t.Errorf("new subscriber received %v, want the retained message 21.5", m)
	}

	// The stored binding still routes new messages.
	late.MustPublish(t, harness.Publication{Topic: "sensors/8", Body: "19.0", QoS: 1})
	receive(t, n, "readings", 10, "21.5", "19.0")
}
