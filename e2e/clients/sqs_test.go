package clients

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// TestOldBoto3 tests the broker with an old boto3 version, which uses the SQS Query protocol and its XML responses.
func TestOldBoto3(t *testing.T) {
	tier.AcrossShards(t)
	tier.Integration(t)
	python := harness.Program(t, "LEASEMQ_PYTHON_OLD", "/usr/bin/python3")
	harness.NeedModule(t, python, "boto3")
	harness.RunScript(t, startBroker(t), python, filepath.Join("testdata", "python", "client.py"), "query")
}

// TestNewBoto3 tests the broker with a recent boto3 version, which uses the SQS JSON protocol.
func TestNewBoto3(t *testing.T) {
	tier.AcrossShards(t)
	tier.Integration(t)
	python := harness.Program(t, "LEASEMQ_PYTHON_NEW", filepath.Join("..", "..", ".cache", "venv", "bin", "python"))
	harness.NeedModule(t, python, "boto3")
	harness.RunScript(t, startBroker(t), python, filepath.Join("testdata", "python", "client.py"), "json")
}

func TestOpaqueValuesLookLikeThoseOfAWS(t *testing.T) {
	tier.Slow(t)
	python := harness.Program(t, "LEASEMQ_PYTHON_NEW", filepath.Join("..", "..", ".cache", "venv", "bin", "python"))
	harness.NeedModule(t, python, "boto3")
	harness.RunScript(t, startBroker(t, allowLoopback), python, filepath.Join("testdata", "python", "opaque_values.py"))
}

func TestExtendedClientDeletesEveryMessage(t *testing.T) {
	tier.Slow(t)
	python := harness.Program(t, "LEASEMQ_PYTHON_NEW", filepath.Join("..", "..", ".cache", "venv", "bin", "python"))
	harness.NeedModule(t, python, "sqs_extended_client")
	var objects sync.Map
	s3 := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPut {
			body, _ := io.ReadAll(r.Body) // the client compares what it gets back
			objects.Store(r.URL.Path, body)
		} else if body, ok := objects.Load(r.URL.Path); ok {
			_, _ = w.Write(body.([]byte))
		}
	}))
	defer s3.Close()
	harness.RunScript(t, startBroker(t), python, filepath.Join("testdata", "python", "extended_client.py"), s3.URL)
}

// TestOldCelery runs an old version of Celery, which creates its own queue. That version speaks AWS Query, the older
// SQS protocol, and uses pycurl for HTTP.
func TestOldCelery(t *testing.T) {
	tier.AcrossShards(t)
	tier.Slow(t)
	t.Parallel() // This test spends most of its time waiting.
	runCelery(t, startBroker(t), oldCelery(t), "auto")
}

// TestNewCelery runs a Celery version that uses the JSON protocol.
func TestNewCelery(t *testing.T) {
	tier.AcrossShards(t)
	tier.Slow(t)
	t.Parallel()
	runCelery(t, startBroker(t), newCelery(t), "auto")
}

func oldCelery(t *testing.T) string {
	t.Helper()
	return needCelery(t, harness.Program(t, "LEASEMQ_PYTHON_OLD", "/usr/bin/python3"))
}

func newCelery(t *testing.T) string {
	t.Helper()
	return needCelery(t, harness.Program(t, "LEASEMQ_PYTHON_NEW", filepath.Join("..", "..", ".cache", "venv", "bin", "python")))
}

// needCelery requires Celery and its SQS dependencies to be installed for the given interpreter.
func needCelery(t *testing.T, python string) string {
	t.Helper()
	harness.NeedModule(t, python, "celery.app, kombu.transport.SQS, pycurl")
	return python
}

// runCelery runs an unmodified Celery worker against the broker, using the SQS transport of Celery's messaging library,
// kombu.
func runCelery(t *testing.T, n *harness.Node, python, queue string) {
	t.Helper()
	harness.RunScript(t, n, python, filepath.Join("testdata", "python", "celery_client.py"), queue)
}

// TestJavaScriptSDK drives the broker with @aws-sdk/client-sqs.
func TestJavaScriptSDK(t *testing.T) {
	tier.AcrossShards(t)
	tier.Integration(t)
	node := harness.Program(t, "LEASEMQ_NODE", "node")
	harness.NeedPackage(t, "@aws-sdk/client-sqs")
	harness.RunScript(t, startBroker(t), node, filepath.Join("testdata", "js", "client_sqs.mjs"))
}

// TestSQSConsumer tests the broker with the npm package sqs-consumer.
func TestSQSConsumer(t *testing.T) {
	tier.AcrossShards(t)
	tier.Integration(t)
	node := harness.Program(t, "LEASEMQ_NODE", "node")
	harness.NeedPackage(t, "@aws-sdk/client-sqs")
	harness.NeedPackage(t, "sqs-consumer")
	harness.RunScript(t, startBroker(t), node, filepath.Join("testdata", "js", "sqs_consumer.mjs"))
}

// awsCLI runs the AWS CLI against a broker.
type awsCLI struct {
	t      *testing.T
	n      *harness.Node
	binary string
}

// run executes an "aws sqs" command. If out is not nil, the command's JSON output is decoded into out.
func (c *awsCLI) run(out any, args ...string) {
	c.t.Helper()
	stdout, stderr, err := c.try(args...)
	if err != nil {
		c.t.Fatalf("aws sqs %s: %v\n%s", strings.Join(args, " "), err, stderr)
	}
	if out == nil {
		return
	}
	if err := json.Unmarshal(stdout, out); err != nil {
		c.t.Fatalf("aws sqs %s printed %q: %v", strings.Join(args, " "), stdout, err)
	}
}

func (c *awsCLI) try(args ...string) (stdout, stderr []byte, err error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), 5*time.Minute)
	defer cancel()
	args = append([]string{"--endpoint-url", c.n.URL(), "--output", "json", "sqs"}, args...)
	cmd := exec.CommandContext(ctx, c.binary, args...)
	cmd.Env = harness.ClientEnv(c.n)
	var o, e bytes.Buffer
	cmd.Stdout, cmd.Stderr = &o, &e
	err = cmd.Run()
	return o.Bytes(), e.Bytes(), err
}

// TestAWSCommandLine drives the broker with the AWS CLI.
func TestAWSCommandLine(t *testing.T) {
	tier.AcrossShards(t)
	tier.Slow(t)
	c := &awsCLI{t: t, binary: harness.Program(t, "LEASEMQ_AWS", filepath.Join("..", "..", ".cache", "venv", "bin", "aws")), n: startBroker(t)}
	var queue struct{ QueueUrl string }
	c.run(&queue, "create-queue", "--queue-name", "orders", "--attributes", "VisibilityTimeout=60,DelaySeconds=0")
	if want := c.n.URL() + "/000000000000/orders"; queue.QueueUrl != want {
		t.Fatalf("queue URL %s, want %s", queue.QueueUrl, want)
	}
	var listed struct{ QueueUrls []string }
	c.run(&listed, "list-queues")
	if len(listed.QueueUrls) != 1 || listed.QueueUrls[0] != queue.QueueUrl {
		t.Errorf("list-queues returned %v, want only the created queue", listed.QueueUrls)
	}
	var sent struct{ MessageId, MD5OfMessageBody, MD5OfMessageAttributes string }
	c.run(&sent, "send-message", "--queue-url", queue.QueueUrl, "--message-body", "hello", "--message-attributes",
		`{"city":{"DataType":"String","StringValue":"Zürich"}}`)
	if sent.MD5OfMessageBody != md5Of([]byte("hello")) || sent.MD5OfMessageAttributes == "" {
		t.Errorf("send-message returned %+v, want MD5 digests of the body and attributes", sent)
	}
	var got struct{ Messages []harness.SQSMessage }
	c.run(&got, "receive-message", "--queue-url", queue.QueueUrl, "--attribute-names", "All", "--message-attribute-names", "All", "--wait-time-seconds", "2")
	if len(got.Messages) != 1 || got.Messages[0].Body != "hello" || got.Messages[0].MessageAttributes["city"].StringValue != "Zürich" {
		t.Fatalf("received %+v, want one message with body hello and attribute city=Zürich", got.Messages)
	}
	m := got.Messages[0]
	c.run(nil, "change-message-visibility", "--queue-url", queue.QueueUrl, "--receipt-handle", m.ReceiptHandle, "--visibility-timeout", "120")
	c.run(nil, "delete-message", "--queue-url", queue.QueueUrl, "--receipt-handle", m.ReceiptHandle)
	var a struct{ Attributes map[string]string }
	c.run(&a, "get-queue-attributes", "--queue-url", queue.QueueUrl, "--attribute-names", "All")
	if a.Attributes["ApproximateNumberOfMessages"] != "0" || a.Attributes["ApproximateNumberOfMessagesNotVisible"] != "0" || a.Attributes["VisibilityTimeout"] != "60" {
		t.Errorf("got queue attributes %v, want no messages and VisibilityTimeout 60", a.Attributes)
	}
	if _, stderr, err := c.try("get-queue-url", "--queue-name", "none"); err == nil || !strings.Contains(string(stderr), "NonExistentQueue") {
		t.Errorf("get-queue-url for a missing queue returned %v, want NonExistentQueue; stderr: %s", err, stderr)
	}
	c.run(nil, "purge-queue", "--queue-url", queue.QueueUrl)
	c.run(nil, "delete-queue", "--queue-url", queue.QueueUrl)
	c.n.RequireAlive()
}
