package cluster

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/history"
	"github.com/leasemq/broker/internal/status"
)

// The tests in this file are benchmarks that need an otherwise idle machine. See docs/contributing/benchmarks.md.

const (
	measureClients = 64
	measureQueues  = 8
	measureBatch   = 10
)

// measureSize returns the value of LEASEMQ_MEASURE. Depending on the test, the value is either the number of faults to
// inject or the number of seconds to run. measureSize skips the test if the variable does not hold a positive number.
func measureSize(t *testing.T) int {
	t.Helper()
	n, err := strconv.Atoi(os.Getenv("LEASEMQ_MEASURE"))
	if err != nil || n < 1 {
		t.Skip("requires LEASEMQ_MEASURE to be a positive number")
	}
	return n
}

// measuredCluster is a cluster without background status polling, which would distort the results.
type measuredCluster struct {
	*testCluster
	clients *clusterLoad
	queues  []string // queue URLs; the last queue is reserved for measuring the length of outages
}

// startMeasured starts a cluster of two brokers and a witness, or three brokers if LEASEMQ_BROKERS=3.
func startMeasured(t *testing.T) *measuredCluster {
	t.Helper()
	noWitness := os.Getenv("LEASEMQ_BROKERS") == "3"
	tc := launchCluster(t, func(string) placement { return placement{noWitness: noWitness} },
		strings.Fields(os.Getenv("LEASEMQ_ARGS"))...)
	c := &measuredCluster{testCluster: tc, clients: &clusterLoad{addrs: []string{tc.a.sqs, tc.b.sqs}}}
	if noWitness {
		c.clients.addrs = append(c.clients.addrs, tc.w.sqs)
	}
	retry(t, "wait for a healthy cluster", tc.health)
	client := c.clients.newClient(callTimeout, 0)
	defer client.Close()
	for i := range measureQueues + 1 {
		var out struct{ QueueUrl string }
		if o, rejection := client.CallWithRetry("CreateQueue", map[string]any{"QueueName": fmt.Sprint("q", i)}, &out); o != history.OK {
			t.Fatalf("create queue: %s", rejection)
		}
		c.queues = append(c.queues, out.QueueUrl)
	}
	return c
}

// primary waits until the primary reports no problems, and returns that node and its status.
func (c *measuredCluster) primary() (primary *member, s status.Cluster) {
	c.t.Helper()
	must(c.t, harness.Eventually(clusterTimeout, func() (_ bool, err error) {
		for _, primary = range c.members() {
			if s, err = primary.status(); err == nil && s.Role == "primary" && len(s.Problems) == 0 {
				return true, nil
			}
		}
		time.Sleep(2 * pollInterval)
		return false, nil
	}))
	return primary, s
}

// load sends, receives and deletes messages at the given rate per second, or as fast as possible if the rate is 0. The
// returned function stops the load and returns the achieved rate.
func (c *measuredCluster) load(rate int) (stop func() int) {
	ctx, cancel := context.WithCancel(c.t.Context())
	var running sync.WaitGroup
	var deleted atomic.Int64
	var interval time.Duration
	if rate > 0 {
		interval = measureClients * measureBatch * time.Second / time.Duration(rate)
	}
	began := time.Now()
	for i := range measureClients {
		running.Go(func() {
			client := c.clients.newClient(callTimeout, 0)
			defer client.Close()
			for ctx.Err() == nil {
				next := time.Now().Add(interval/2 + rand.N(interval+1))
				deleted.Add(int64(cycleBatch(client, c.queues[i%measureQueues])))
				time.Sleep(time.Until(next))
			}
		})
	}
	return func() int {
		cancel()
		running.Wait()
		return int(float64(deleted.Load()) / time.Since(began).Seconds())
	}
}

// cycleBatch sends, receives and deletes one batch. It returns the number of deleted messages.
func cycleBatch(client *loadClient, queue string) int {
	var sends [measureBatch]harness.SQSSend
	for i := range sends {
		sends[i] = harness.SQSSend{Id: strconv.Itoa(i), MessageBody: strings.Repeat("x", 200)}
	}
	client.CallOnce("SendMessageBatch", map[string]any{"QueueUrl": queue, "Entries": sends}, nil)
	var got struct {
		Messages []struct{ Id, ReceiptHandle string }
	}
	client.CallOnce("ReceiveMessage", map[string]any{"QueueUrl": queue, "MaxNumberOfMessages": measureBatch}, &got)
	for i := range got.Messages {
		got.Messages[i].Id = strconv.Itoa(i)
	}
	if o, _ := client.CallOnce("DeleteMessageBatch", map[string]any{"QueueUrl": queue, "Entries": got.Messages}, nil); o != history.OK {
		return 0
	}
	return len(got.Messages)
}

// gap injects a fault into the victim and returns the length of the outage that a client sees. The client sends
// messages in a loop to a random broker other than the victim. It continues for half a second after the first send that
// succeeds after the fault, in case service is interrupted again. The result is the longest interval between two
// acknowledged sends.
func (c *measuredCluster) gap(victim *member, fault func(*member)) (longest time.Duration) {
	c.t.Helper()
	others := slices.DeleteFunc(slices.Clone(c.clients.addrs), func(a string) bool { return a == victim.sqs })
	client := (&clusterLoad{addrs: others}).newClient(callTimeout, rand.Uint64())
	defer client.Close()
	send := func() time.Time {
		if o, rejection := client.CallWithRetry("SendMessage", harness.SQSSend{QueueUrl: c.queues[measureQueues], MessageBody: "x"}, nil); o != history.OK {
			c.t.Fatalf("send: %s", rejection)
		}
		return time.Now()
	}
	last := send()
	fault(victim)
	for first := (time.Time{}); first.IsZero() || time.Since(first) < time.Second/2; time.Sleep(loadPause) {
		now := send()
		longest, last, first = max(longest, now.Sub(last)), now, cmp.Or(first, now)
	}
	return longest.Round(time.Millisecond)
}

// TestMeasureGap measures the interruption that each kind of fault causes at half of the maximum throughput.
func TestMeasureGap(t *testing.T) {
	faults := measureSize(t)
	for name, f := range map[string]struct {
		inject, repair func(*member)
		logLeader      bool // the victim is the log's leader instead of the primary
		median, p95    time.Duration
	}{
		"kill":    {(*member).kill, (*member).start, false, time.Second / 2, time.Second},
		"restart": {func(m *member) { m.kill(); m.launch() }, (*member).await, false, time.Second / 2, time.Second},
		"freeze":  {(*member).freeze, (*member).thaw, false, 2500 * time.Millisecond, 2500 * time.Millisecond},
		"leader":  {(*member).kill, (*member).start, true, time.Second, 1500 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			c := startMeasured(t)
			stop := c.load(0)
			time.Sleep(3 * time.Second)
			full := stop()
			stop = c.load(full / 2)
			var gaps []time.Duration
			for range faults {
				victim, s := c.primary()
				if f.logLeader {
					victim = c.logLeader()
				}
				time.Sleep(time.Second/2 + rand.N(time.Second/2))
				gap := c.gap(victim, f.inject)
				gaps = append(gaps, gap)
				c.logEvent(fmt.Sprintf("gap %v; node %s, epoch %d, log leader %s", gap, victim.name, s.Epoch, s.Log.Leader))
				f.repair(victim)
			}
			slices.Sort(gaps)
			median, p95 := gaps[faults/2], gaps[faults*95/100]
			t.Logf("median %v, p95 %v, maximum %v; %d messages/s offered, %d achieved", median, p95, gaps[faults-1], full/2, stop())
			if median > f.median || p95 > f.p95 {
				t.Errorf("want a median of at most %v and a p95 of at most %v", f.median, f.p95)
			}
		})
	}
}

// TestMeasureColdStart kills and restarts all nodes, and measures the time until a send is acknowledged.
func TestMeasureColdStart(t *testing.T) {
	restarts := measureSize(t)
	c := startMeasured(t)
	for range restarts {
		c.primary()
		t.Log("gap", c.gap(c.w, func(*member) {
			for _, step := range []func(*member){(*member).kill, (*member).launch} {
				for _, m := range c.members() {
					step(m)
				}
			}
		}))
	}
}

// TestMeasureSaturation checks that CPU starvation does not cause a failover. It runs the cluster at full load
// alongside four busy threads per CPU.
func TestMeasureSaturation(t *testing.T) {
	duration := time.Duration(measureSize(t)) * time.Second
	c := startMeasured(t)
	_, before := c.primary()
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(5 * runtime.NumCPU()))
	stop := c.load(0)
	var spinning sync.WaitGroup
	for range 4 * runtime.NumCPU() {
		spinning.Go(func() { harness.Spin(duration) })
	}
	spinning.Wait()
	rate := stop()
	_, after := c.primary()
	t.Logf("%d failovers in %v at %d messages/s", after.Epoch-before.Epoch, duration, rate)
	if after.Epoch != before.Epoch {
		t.Error("want no failover")
	}
}

// TestMeasureIdleCPU reports the CPU usage of an idle cluster.
func TestMeasureIdleCPU(t *testing.T) {
	duration := time.Duration(measureSize(t)) * time.Second
	c := startMeasured(t)
	percent := func() (sum float64) {
		for _, m := range c.members() {
			used, err := harness.ProcessCPU(m.process.PID())
			must(t, err)
			sum += 100 * used.Seconds() / duration.Seconds()
		}
		return sum
	}
	time.Sleep(5 * time.Second)
	before := percent()
	time.Sleep(duration)
	t.Logf("three idle nodes use %.2f%% of one CPU", percent()-before)
}
