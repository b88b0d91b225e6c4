package clients

import (
	"fmt"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// TestConsoleFigures compares the figures on the console's pages with a known workload.
func TestConsoleFigures(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	browse := browserScript(t, "console_figures.mjs")
	n := harness.StartNode(t, "--memory")

	// Three SQS workers each hold one of ten messages, of which the last two wait for their group.
	producer := harness.DialSQS(t, n)
	producer.CreateQueue(t, "jobs.fifo", map[string]string{"FifoQueue": "true", "VisibilityTimeout": "3600"})
	for i := range 10 {
		m := harness.SQSSend{QueueUrl: "jobs.fifo", MessageBody: "hello", MessageGroupId: fmt.Sprint(i % 8), MessageDeduplicationId: fmt.Sprint(i)}
		if _, err := producer.Send(m); err != nil {
			t.Fatal(err)
		}
	}
	for range 3 {
		if _, err := harness.DialSQS(t, n).Receive("jobs.fifo", 1, 20); err != nil {
			t.Fatal(err)
		}
	}
	// A session holds one message, and five clients subscribe to the topic that the script publishes to.
	harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "lamp", Expiry: 3600, NoKeepAlive: true}).Subscribe(t, "light", 1)
	harness.CLI(t, n, "topic", "pub", "light", "on", "--retain")
	for i := range 5 {
		harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: fmt.Sprint("screen", i), NoKeepAlive: true}).Subscribe(t, "news", 0)
	}
	browse(n)
}
