package crossprotocol

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/core/dedup"
	"github.com/leasemq/broker/e2e/harness"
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
