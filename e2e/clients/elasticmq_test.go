package clients

import (
	"maps"
	"path/filepath"
	"slices"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// elasticMQFile returns the path of a sample ElasticMQ configuration file.
func elasticMQFile() string { return filepath.Join("testdata", "elasticmq", "elasticmq.conf") }

// url returns the URL of an existing queue.
func (s *sdk) url(name string) *string {
	s.t.Helper()
	out, err := s.GetQueueUrl(s.t.Context(), &sqs.GetQueueUrlInput{QueueName: &name})
	if err != nil {
		s.t.Fatalf("get the URL of queue %s: %v", name, err)
	}
	return out.QueueUrl
}

// wantImported checks that the queues in elasticMQFile exist with the configured attributes.
func (s *sdk) wantImported() {
	s.t.Helper()
	for name, want := range map[string]map[string]string{
		"orders": {
			"VisibilityTimeout": "10", "DelaySeconds": "0", "ReceiveMessageWaitTimeSeconds": "2",
			"RedrivePolicy": `{"deadLetterTargetArn":"arn:aws:sqs:elasticmq:000000000000:orders-dead","maxReceiveCount":2}`,
			"QueueArn":      "arn:aws:sqs:elasticmq:000000000000:orders",
		},
		"orders-dead": {"VisibilityTimeout": "30"},
		"audit":       {"VisibilityTimeout": "30"},
		"jobs.fifo":   {"FifoQueue": "true", "ContentBasedDeduplication": "true"},
	} {
		got := s.attributes(s.url(name), types.QueueAttributeNameAll)
		for _, key := range slices.Sorted(maps.Keys(want)) {
			if got[key] != want[key] {
				s.t.Errorf("%s: %s is %q, want %q", name, key, got[key], want[key])
			}
		}
	}
}

// TestElasticMQImport imports an ElasticMQ configuration, uses its queues, and checks that they survive
// both a graceful restart and a crash.
func TestElasticMQImport(t *testing.T) {
	data := t.TempDir()
	n := harness.StartNode(t, "--data", data, "--import", elasticMQFile())
	s := newSDK(t, n)
	s.wantImported()
	orders := s.url("orders")
	if want := n.URL() + "/000000000000/orders"; *orders != want {
		t.Errorf("the URL is %s, want %s", *orders, want)
	}
	s.sendText(orders, "one")
	if got := s.receiveAll(s.url("audit"), 1); *got[0].Body != "one" {
		t.Errorf("unexpected body %q in the copied message", *got[0].Body)
	}
	for range 2 {
		// The message is never deleted, so it is dead-lettered once it exceeds maxReceiveCount.
		m := s.receiveAll(orders, 1)[0]
		_, err := s.ChangeMessageVisibility(t.Context(), &sqs.ChangeMessageVisibilityInput{QueueUrl: orders, ReceiptHandle: m.ReceiptHandle})
		if err != nil {
			t.Fatal(err)
		}
	}
	if got := s.receive(orders, 1); len(got) > 0 {
		t.Errorf("message was received %d times, want 2", len(got)+2)
	}
	if got := s.receiveAll(s.url("orders-dead"), 1)[0]; *got.Body != "one" {
		t.Errorf("unexpected dead letter %q", *got.Body)
	}
	for range 2 {
		_, err := s.SendMessage(t.Context(), &sqs.SendMessageInput{QueueUrl: s.url("jobs.fifo"), MessageBody: aws.String("two"), MessageGroupId: aws.String("g")})
		if err != nil {
			t.Fatal(err)
		}
	}
	if got := s.attributes(s.url("made-by-use"), types.QueueAttributeNameVisibilityTimeout); got["VisibilityTimeout"] != "45" {
		t.Errorf("unexpected attributes on an auto-created queue: %v", got)
	}
	_, err := s.SetQueueAttributes(t.Context(), &sqs.SetQueueAttributesInput{QueueUrl: s.url("audit"), Attributes: map[string]string{"DelaySeconds": "7"}})
	if err != nil {
		t.Fatal(err)
	}
	if code := n.Stop(); code != 0 {
		t.Fatalf("broker exited with code %d\n%s", code, n.Log)
	}

	// Restart the broker with --import. Then kill it and restart it without --import. The queues must exist both times.
	n = harness.StartNode(t, "--data", data, "--import", elasticMQFile())
	s = newSDK(t, n)
	s.wantImported()
	n.Kill()
	n = harness.StartNode(t, "--data", data, "--sqs-region", "elasticmq")
	s = newSDK(t, n)
	s.wantImported()
	if got := s.attributes(s.url("audit"), types.QueueAttributeNameDelaySeconds); got["DelaySeconds"] != "7" {
		t.Errorf("queue attributes were lost on restart: %v", got)
	}
	if got := s.receiveAll(s.url("jobs.fifo"), 1); len(got) != 1 || *got[0].Body != "two" {
		t.Errorf("got %d messages, want 1 after deduplication", len(got))
	}
	s.url("made-by-use")
}

// TestElasticMQFileWithBoto3 follows the boto3 example in ElasticMQ's documentation.
func TestElasticMQFileWithBoto3(t *testing.T) {
	tier.Integration(t)
	python := harness.Program(t, "LEASEMQ_PYTHON_NEW", filepath.Join("..", "..", ".cache", "venv", "bin", "python"))
	harness.NeedModule(t, python, "boto3")
	data := t.TempDir()
	script := filepath.Join("testdata", "python", "elasticmq.py")
	for _, step := range []string{"send", "receive"} {
		n := harness.StartNode(t, "--data", data, "--import", elasticMQFile())
		harness.RunScript(t, n, python, script, step)
		if code := n.Stop(); code != 0 {
			t.Fatalf("broker exited with code %d\n%s", code, n.Log)
		}
	}
}
