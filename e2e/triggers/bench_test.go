package triggers

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/leasemq/broker/e2e/harness"
)

const concurrency = 16

// comparison has one worker that does nothing, and two queues: a trigger consumes "trigger", and a poller consumes "poller".
type comparison struct {
	node   *harness.Node
	gate   sync.RWMutex   // holds the calls while it is locked
	called chan time.Time // capacity 1; drops the rest
}

func startComparison(b *testing.B) *comparison {
	r := &comparison{called: make(chan time.Time, 1)}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
		r.gate.RLock()
		defer r.gate.RUnlock()
		select {
		case r.called <- time.Now():
		default:
		}
		_, _ = io.Copy(io.Discard, request.Body)
		fmt.Fprint(w, "null")
	}))
	b.Cleanup(server.Close)

	config := fmt.Sprintf("queues: {trigger: {visibility_timeout: 1h}, poller: {visibility_timeout: 1h}}\n"+
		"triggers: [{queue: trigger, url: %q, format: lambda, concurrency: %d}]", server.URL, concurrency)
	r.node = startOnDisk(b, config)
	startPollers(b, r.node, server.URL, concurrency, poller.poll)
	return r
}

func startOnDisk(b *testing.B, config string) *harness.Node {
	ports := filepath.Join(b.TempDir(), "ports.json")
	n := harness.SpawnCommand(b, []string{
		os.Getenv(harness.BrokerVariable), "serve", "--config", writeConfig(b, config), "--data", b.TempDir(),
		"--frontends", "sqs", "--sqs-listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0", "--ports-file", ports,
	})
	n.AwaitListeners(ports)
	return n
}

// startPollers repeats poll in count goroutines until the benchmark ends.
func startPollers(b *testing.B, n *harness.Node, worker string, count int, poll func(poller, context.Context) error) {
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: count}}
	p := poller{worker: worker, http: client, sqs: sqs.New(sqs.Options{
		Region: "us-east-1", BaseEndpoint: aws.String(n.URL()), HTTPClient: client,
		Credentials: credentials.NewStaticCredentialsProvider("test", "test", ""),
	})}
	var pollers sync.WaitGroup
	b.Cleanup(pollers.Wait)
	for range count {
		pollers.Go(func() {
			for b.Context().Err() == nil {
				if err := poll(p, b.Context()); err != nil && b.Context().Err() == nil {
					b.Error(err)
					return
				}
			}
		})
	}
}

// poller does a trigger's work with the AWS SDK.
type poller struct {
	sqs    *sqs.Client
	http   *http.Client
	worker string
}

func (p poller) poll(ctx context.Context) error {
	queue := aws.String("poller")
	received, err := p.sqs.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{
		QueueUrl: queue, MaxNumberOfMessages: 10, WaitTimeSeconds: 20, MessageAttributeNames: []string{"All"},
		MessageSystemAttributeNames: []types.MessageSystemAttributeName{"All"},
	})
	if err != nil || len(received.Messages) == 0 {
		return err
	}
	type record struct {
		MessageID, ReceiptHandle, Body, MD5OfBody *string
		Attributes                                map[string]string
		MessageAttributes                         map[string]types.MessageAttributeValue
		EventSource, EventSourceARN, AWSRegion    string
	}
	var e struct{ Records []record }
	var entries []types.DeleteMessageBatchRequestEntry
	for _, m := range received.Messages {
		e.Records = append(e.Records, record{
			m.MessageId, m.ReceiptHandle, m.Body, m.MD5OfBody, m.Attributes, m.MessageAttributes,
			"aws:sqs", harness.QueueARN + *queue, "us-east-1",
		})
		entries = append(entries, types.DeleteMessageBatchRequestEntry{Id: m.MessageId, ReceiptHandle: m.ReceiptHandle})
	}
	body, err := json.Marshal(e)
	if err != nil {
		return err
	}
	response, err := p.http.Post(p.worker, "application/json", bytes.NewReader(body))
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if _, err := io.Copy(io.Discard, response.Body); err != nil {
		return err
	}
	_, err = p.sqs.DeleteMessageBatch(ctx, &sqs.DeleteMessageBatchInput{QueueUrl: queue, Entries: entries})
	return err
}

// BenchmarkBacklog lets the trigger and the poller take turns at emptying a queue. It reports the medians.
func BenchmarkBacklog(b *testing.B) {
	const backlog = 20_000
	r := startComparison(b)
	rate := func(queue string) float64 {
		r.gate.Lock()
		open := sync.OnceFunc(r.gate.Unlock)
		defer open()
		send(b, r.node, queue, numbered(queue, backlog))
		began := time.Now()
		open()
		awaitEmpty(b, r.node, queue)
		return backlog / time.Since(began).Seconds()
	}
	var triggers, pollers, ratios []float64
	for i := 0; b.Loop(); i++ {
		triggers = append(triggers, rate("trigger"))
		pollers = append(pollers, rate("poller"))
		ratios = append(ratios, triggers[i]/pollers[i])
	}
	b.ReportMetric(percentile(triggers, 50), "trigger-msgs/s")
	b.ReportMetric(percentile(pollers, 50), "poller-msgs/s")
	b.ReportMetric(percentile(ratios, 50), "ratio")
	b.ReportMetric(slices.Min(ratios), "lowest-ratio")
}

// BenchmarkIdleQueue measures the time from the start of a send to the call, which includes the send's fsync.
func BenchmarkIdleQueue(b *testing.B) {
	r := startComparison(b)
	client, err := harness.NewSQSClient(r.node.SQS, harness.StartTimeout)
	noError(b, err)
	defer client.Conn.Close()
	milliseconds := map[string][]float64{}
	for b.Loop() {
		for _, queue := range []string{"trigger", "poller"} {
			began := time.Now()
			_, err := client.Send(harness.SQSSend{QueueUrl: queue, MessageBody: "job"})
			noError(b, err)
			milliseconds[queue] = append(milliseconds[queue], 1000*(<-r.called).Sub(began).Seconds())
			awaitEmpty(b, r.node, queue)
		}
	}
	for queue, all := range milliseconds {
		b.ReportMetric(percentile(all, 50), queue+"-p50-ms")
		b.ReportMetric(percentile(all, 99), queue+"-p99-ms")
	}
}

func percentile(values []float64, p int) float64 {
	return slices.Sorted(slices.Values(values))[len(values)*p/100]
}
