package triggers

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/leasemq/broker/e2e/harness"
)

// BenchmarkBadMessages measures how long good messages wait among bad ones, which the worker fails with status 500. The
// trigger and the poller get the same load at the same time.
func BenchmarkBadMessages(b *testing.B) {
	for _, s := range []struct {
		name, queue string
		concurrency int
	}{
		{"defaults", "{}", 1},
		{"guide", "{redelivery: {delay: 10s, multiplier: 2}, dead_letter: {queue: failed, max_receives: 5}}", 4},
	} {
		b.Run(s.name+"/steady", func(b *testing.B) { compareWaits(b, s.queue, s.concurrency, 0, 5) })
		b.Run(s.name+"/burst", func(b *testing.B) { compareWaits(b, s.queue, s.concurrency, 1500, 0) })
	}
}

// compareWaits sends a burst of bad messages, and then rounds of some bad and five good ones.
func compareWaits(b *testing.B, settings string, concurrency, burst, badPerRound int) {
	const (
		goodPerRound = 5
		interval     = 100 * time.Millisecond
		rounds       = 400 // outlast the default visibility timeout, so that retries compete with new messages
	)
	var mu sync.Mutex
	waits := map[string][]float64{} // in seconds, by queue
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		sentAt, err := time.Parse(time.RFC3339Nano, string(body))
		if err != nil {
			w.WriteHeader(http.StatusInternalServerError)
			return
		}
		mu.Lock()
		defer mu.Unlock()
		queue := r.URL.Path[1:]
		waits[queue] = append(waits[queue], time.Since(sentAt).Seconds())
	}))
	b.Cleanup(server.Close)
	n := startOnDisk(b, fmt.Sprintf("queues: {trigger: %[1]s, poller: %[1]s}\n"+
		"triggers: [{queue: trigger, url: %q, concurrency: %d}]", settings, server.URL+"/trigger", concurrency))
	startPollers(b, n, server.URL+"/poller", concurrency, poller.postEach)

	queues := []string{"trigger", "poller"}
	repeat := func(body string, count int) []harness.SQSSend {
		return slices.Repeat([]harness.SQSSend{{MessageBody: body}}, count)
	}
	for b.Loop() {
		var producers sync.WaitGroup
		for _, queue := range queues {
			producers.Go(func() {
				send(b, n, queue, repeat("bad", burst))
				ticks := time.Tick(interval)
				for range rounds {
					good := repeat(time.Now().Format(time.RFC3339Nano), goodPerRound)
					send(b, n, queue, append(repeat("bad", badPerRound), good...))
					<-ticks
				}
			})
		}
		producers.Wait()
	}
	for _, queue := range queues {
		var all []float64
		await(b, "the good messages of the "+queue, func() bool {
			mu.Lock()
			defer mu.Unlock()
			all = slices.Clone(waits[queue])
			return len(all) >= b.N*rounds*goodPerRound
		})
		b.ReportMetric(1000*percentile(all, 50), queue+"-p50-ms")
		b.ReportMetric(1000*slices.Max(all), queue+"-max-ms")
	}
}

// postEach does the work of a trigger with the format http. It leaves a failed message to its visibility timeout.
func (p poller) postEach(ctx context.Context) error {
	queue := aws.String("poller")
	received, err := p.sqs.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{
		QueueUrl: queue, MaxNumberOfMessages: 10, WaitTimeSeconds: 20,
	})
	if err != nil {
		return err
	}
	for _, m := range received.Messages {
		response, err := p.http.Post(p.worker, "text/plain", strings.NewReader(*m.Body))
		if err != nil {
			return err
		}
		_ = response.Body.Close() // it is empty
		if response.StatusCode != http.StatusOK {
			continue
		}
		_, err = p.sqs.DeleteMessage(ctx, &sqs.DeleteMessageInput{QueueUrl: queue, ReceiptHandle: m.ReceiptHandle})
		if err != nil {
			return err
		}
	}
	return nil
}
