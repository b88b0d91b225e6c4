package limits

import (
	"cmp"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

// BenchmarkSNSFanOut compares the broker's CPU time for sending 1 KiB to 10 queues in three ways: through topic bindings,
// through raw SNS subscriptions, and through SNS subscriptions with envelopes. Each iteration publishes 2,000 messages in
// each way, each to a broker of its own, so that no way pays for another's compactions. The target for raw/binding is 1.3,
// and that for envelope/raw is 2.
//
//	go test -run '^$' -bench SNSFanOut -benchtime 15x ./e2e/limits
func BenchmarkSNSFanOut(b *testing.B) {
	const messages = 2000
	ways, cpu := []string{"binding", "raw", "envelope"}, map[string]float64{}
	brokers := map[string]*harness.Node{}
	for _, way := range ways {
		brokers[way] = startFanOut(b, way)
	}
	for b.Loop() {
		for _, way := range ways {
			before, err := harness.ProcessCPU(brokers[way].PID())
			must(b, err)
			publishFanOut(b, brokers[way], way, messages)
			after, err := harness.ProcessCPU(brokers[way].PID())
			must(b, err)
			cpu[way] += float64((after - before).Microseconds())
		}
	}
	for _, way := range ways {
		c, err := harness.NewSQSClient(brokers[way].SQS, hangTimeout)
		must(b, err)
		for i := range fanOutQueues {
			var out struct{ Attributes map[string]string }
			must(b, c.Call("GetQueueAttributes", map[string]any{"QueueUrl": sqsURL(fmt.Sprint("q", i+1)), "AttributeNames": []string{"All"}}, &out))
			if got := out.Attributes["ApproximateNumberOfMessages"]; got != fmt.Sprint(b.N*messages) {
				b.Fatalf("%s: queue %d has %s messages, want %d", way, i+1, got, b.N*messages)
			}
		}
		must(b, c.Conn.Close())
		b.ReportMetric(cpu[way]/float64(b.N*messages), way+"-cpu-µs/msg")
		if way != "binding" {
			b.ReportMetric(cpu[way]/cpu["binding"], way+"/binding")
		}
	}
	b.ReportMetric(cpu["envelope"]/cpu["raw"], "envelope/raw")
	b.ReportMetric(0, "ns/op")
}

const fanOutQueues = 10

func startFanOut(b *testing.B, way string) *harness.Node {
	config := "queues: {" + numbered(fanOutQueues, "q%d: {}, ") + "in: {publish_topic: news}}\n"
	if way == "binding" {
		config += "topics:\n  bindings:\n" + numbered(fanOutQueues, "  - {filter: news, queue: q%d}\n")
	} else {
		config += "sns:\n  topics:\n  - name: news\n    subscriptions:\n" + numbered(fanOutQueues, fmt.Sprintf("    - {queue: q%%d, raw: %v}\n", way == "raw"))
	}
	dir := b.TempDir()
	path, ports := filepath.Join(dir, "broker.yaml"), filepath.Join(dir, "ports.json")
	must(b, os.WriteFile(path, []byte(config), 0o600))
	n := harness.SpawnCommand(b, []string{
		os.Getenv(harness.BrokerVariable), "serve", "--config", path, "--data", filepath.Join(dir, "data"), "--ports-file", ports,
		"--frontends", "sqs", "--sqs-listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0", "--log-level", "warn",
	})
	n.AwaitListeners(ports)
	return n
}

func publishFanOut(b *testing.B, n *harness.Node, way string, messages int64) {
	const publishers = 32
	form := "Action=Publish&Version=2010-03-31&TopicArn=" + harness.TopicARN + "news&Message="
	if way == "binding" {
		form = "Action=SendMessage&Version=2012-11-05&QueueUrl=" + sqsURL("in") + "&MessageBody="
	}
	var sent atomic.Int64
	var running sync.WaitGroup
	for range publishers {
		c, err := harness.NewSQSClient(n.SQS, hangTimeout)
		must(b, err)
		running.Go(func() {
			defer c.Conn.Close()
			for sent.Add(1) <= messages {
				body := form + strings.ReplaceAll(noise(1<<10), "+", "-")
				err := c.Conn.Write(fmt.Appendf(nil, "POST / HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/x-www-form-urlencoded\r\n"+
					"Content-Length: %d\r\n\r\n%s", len(body), body))
				r, failed := c.Conn.Read()
				if err = cmp.Or(err, failed); err != nil || r.Status != http.StatusOK {
					b.Errorf("%s: got status %d, %s and error %v", way, r.Status, r.Body, err)
					return
				}
			}
		})
	}
	running.Wait()
}
