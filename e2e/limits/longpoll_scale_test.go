package limits

import (
	"bytes"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

// Parameters of TestAMessageWakesOnePoll.
const (
	wakePolls         = 1000
	wakePollsSoak     = 10_000
	wakePollsPerQueue = 10
	wakeRSSBytes      = 400 << 20 // limit on the broker's resident memory, enough for wakePollsSoak polls
	wakeWait          = 20        // long-poll wait time in seconds
)

// TestAMessageWakesOnePoll starts ten long polls on each of many queues and sends one message per queue.
// Exactly one poll per queue must return. The test logs memory use and delivery latency.
func TestAMessageWakesOnePoll(t *testing.T) {
	count := wakePolls
	if os.Getenv("LEASEMQ_SOAK") != "" {
		count = wakePollsSoak
	}
	if s := os.Getenv("LEASEMQ_POLLS"); s != "" {
		var err error
		if count, err = strconv.Atoi(s); err != nil {
			t.Fatalf("invalid LEASEMQ_POLLS: %v", err)
		}
	}
	n := harness.StartNode(t, "--data", t.TempDir())
	client := harness.DialSQS(t, n)
	w := &wakeTest{t: t, n: n, arrivals: make(chan pollResult, count)}
	for i := range count / wakePollsPerQueue {
		w.queues = append(w.queues, client.CreateQueue(t, fmt.Sprint("q", i), nil))
	}
	idle, _ := harness.ProcessMemory(n.PID())
	w.startPolls()
	w.awaitPending(wakePollsPerQueue)
	if mem, err := harness.ProcessMemory(n.PID()); err == nil {
		t.Logf("%d pending long polls on %d queues: %d MiB resident, compared with %d MiB when idle", count, len(w.queues), mem.RSS>>20, idle.RSS>>20)
		if mem.RSS > wakeRSSBytes {
			t.Errorf("pending long polls keep %d MiB resident, which exceeds the limit", mem.RSS>>20)
		}
	}
	var took []time.Duration
	for i := range w.queues {
		took = append(took, w.wakeOne(client, i))
	}
	w.awaitPending(wakePollsPerQueue - 1)
	select {
	case a := <-w.arrivals:
		t.Errorf("a second poll on queue %d returned: %q, %v; want it to keep waiting", a.queue, a.response, a.err)
	default:
	}
	slices.Sort(took)
	t.Logf("delivery latency: p50 %v, p99 %v, max %v", took[len(took)/2], took[len(took)*99/100], took[len(took)-1])
}

// wakeTest holds the queues and their pending long polls.
type wakeTest struct {
	t        *testing.T
	n        *harness.Node
	queues   []string
	arrivals chan pollResult
	parked   time.Time // when the test started the first long poll
}

// pollResult is the result of one long poll.
type pollResult struct {
	queue    int
	at       time.Time
	response []byte
	err      error
}

// startPolls starts the long polls and reads their responses in the background.
func (w *wakeTest) startPolls() {
	w.t.Helper()
	w.parked = time.Now()
	for range wakePollsPerQueue {
		for i, queue := range w.queues {
			conn := startRawPoll(w.t, w.n, queue)
			go func() { w.arrivals <- readPollResult(i, conn) }()
		}
	}
}

// readPollResult reads one small response from conn.
func readPollResult(queue int, conn net.Conn) pollResult {
	b := make([]byte, 2048)
	n, err := conn.Read(b)
	return pollResult{queue: queue, at: time.Now(), response: b[:n], err: err}
}

// awaitPending waits until each queue has the given number of pending polls.
func (w *wakeTest) awaitPending(count int) {
	w.t.Helper()
	for i := range w.queues {
		if err := awaitWaiters(w.t, w.n, fmt.Sprint("q", i), count); err != nil {
			w.t.Fatalf("wait for pending polls on queue %d: %v", i, err)
		}
	}
	if over := time.Since(w.parked); over > wakeWait*time.Second {
		w.t.Skipf("setup took %v, too long for the polls to remain pending", over)
	}
}

// wakeOne sends a message, checks that a poll on that queue receives it, and returns the latency.
func (w *wakeTest) wakeOne(client *harness.SQSClient, queue int) time.Duration {
	w.t.Helper()
	body := fmt.Sprintf("for-%d.", queue)
	sent := time.Now()
	if _, err := client.Send(harness.SQSSend{QueueUrl: w.queues[queue], MessageBody: body}); err != nil {
		w.t.Fatalf("send: %v", err)
	}
	select {
	case a := <-w.arrivals:
		if a.err != nil || a.queue != queue || !bytes.HasPrefix(a.response, []byte("HTTP/1.1 200")) || !bytes.Contains(a.response, []byte(body)) {
			w.t.Fatalf("poll on queue %d returned %q, %v; want the message sent to queue %d", a.queue, a.response, a.err, queue)
		}
		return a.at.Sub(sent)
	case <-time.After(wakeWait * time.Second):
		w.t.Fatalf("no poll received the message sent to queue %d", queue)
	}
	return 0
}
