package triggers

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// batchLog is a function that records its batches, and then works on them. The path of its URL names the consumer.
type batchLog struct {
	t *testing.T

	mu    sync.Mutex
	work  time.Duration
	sizes map[string][]int // by consumer
	times []int64          // when the broker delivered each message, which a busy machine cannot distort
}

func (l *batchLog) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	var batch struct {
		Records []struct {
			Attributes struct {
				ApproximateFirstReceiveTimestamp int64 `json:",string"`
			}
		}
	}
	if err := json.NewDecoder(r.Body).Decode(&batch); err != nil && r.Context().Err() == nil {
		l.t.Error(err)
	}
	l.mu.Lock()
	l.sizes[r.URL.Path] = append(l.sizes[r.URL.Path], len(batch.Records))
	for _, m := range batch.Records {
		l.times = append(l.times, m.Attributes.ApproximateFirstReceiveTimestamp)
	}
	work := l.work
	l.mu.Unlock()
	time.Sleep(work)
}

// awaitBatches sets the time per batch, waits until each consumer has had n more batches, and returns their sizes.
func (l *batchLog) awaitBatches(work time.Duration, n int) (sizes map[string][]int) {
	l.mu.Lock()
	l.work = work
	l.mu.Unlock()
	await(l.t, "the batches", func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		if min(len(l.sizes["/boto3"]), len(l.sizes["/sqs-consumer"]), len(l.sizes["/lambda"])) < n {
			return false
		}
		sizes, l.sizes = l.sizes, map[string][]int{}
		return true
	})
	return sizes
}

func TestBatchConsumersShareADeliveryRate(t *testing.T) {
	tier.Integration(t)
	python := harness.Program(t, "LEASEMQ_PYTHON_NEW", filepath.Join("..", "..", ".cache", "venv", "bin", "python"))
	node := harness.Program(t, "LEASEMQ_NODE", "node")
	harness.NeedModule(t, python, "boto3")
	harness.NeedPackage(t, "sqs-consumer")
	const perSecond = 45 // 1.1 times the rate, plus one

	log := &batchLog{t: t, work: time.Second, sizes: map[string][]int{}}
	function := httptest.NewServer(log)
	t.Cleanup(function.Close)
	config := "queues: {jobs: {delivery_rate: 40/s, visibility_timeout: 1h}}\n"
	path := writeConfig(t, config)
	n := harness.StartNode(t, "--memory", "--config", path)
	send(t, n, "jobs", numbered("jobs", 3000))
	reload(t, n, path, config+fmt.Sprintf("triggers: [{queue: jobs, url: %s/lambda, format: lambda}]", function.URL))
	queue := n.URL() + "/000000000000/jobs"
	startClient(t, n, python, "testdata/rate/worker.py", queue, function.URL+"/boto3")
	startClient(t, n, node, "testdata/rate/worker.mjs", queue, function.URL+"/sqs-consumer")

	// Together, the consumers need 30 messages per second.
	for consumer, sizes := range log.awaitBatches(time.Second, 3) {
		if slices.Min(sizes) != 10 {
			t.Errorf("%s got batches of %v, want 10 each", consumer, sizes)
		}
	}
	t.Logf("batches without work: %v", log.awaitBatches(0, 5))

	log.mu.Lock()
	defer log.mu.Unlock()
	slices.Sort(log.times)
	for i := perSecond; i < len(log.times); i++ {
		if ms := log.times[i] - log.times[i-perSecond]; ms < 1000 {
			t.Fatalf("%d messages were delivered within %d ms", perSecond+1, ms)
		}
	}
}

// startClient runs a client of n until the test ends.
func startClient(t *testing.T, n *harness.Node, program string, args ...string) {
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Env = harness.ClientEnv(n)
	var log harness.LogBuffer
	cmd.Stderr = &log
	noError(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Wait() // reports the signal
		if t.Failed() {
			t.Logf("%s:\n%s", args[0], &log)
		}
	})
}
