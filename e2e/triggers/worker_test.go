//go:build unix

package triggers

import (
	"encoding/json"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"sync"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

// job is what the worker knows about a message.
type job struct {
	succeeded bool
	failures  int  // of the message or its batch
	overtaken bool // a later message of its FIFO group has been handled before this one succeeded
	nextCount int  // the highest receive count that the next call may have; 0 for any
}

// worker is a Lambda function for numbered messages. It fails about 10% of them, and checks the calls that it gets.
type worker struct {
	t   *testing.T
	url string

	mu      sync.Mutex
	rand    *rand.Rand
	queues  map[string][]job // indexed by the message's number
	handled int              // messages, including repeats
	limit   int              // calls are held once handled has reached it
	raised  chan struct{}    // closed when the limit changes
	held    map[string]int   // calls, by node
	caller  string           // the only node that may call; empty while the primary changes
	leaving string           // the node whose interrupted calls must count no attempt
}

func startWorker(t *testing.T) *worker {
	w := &worker{
		t: t, rand: harness.NewRand(t), raised: make(chan struct{}), held: map[string]int{},
		queues: map[string][]job{"jobs": make([]job, totalMessages/2), "jobs.fifo": make([]job, totalMessages/2)},
	}
	server := httptest.NewServer(w)
	t.Cleanup(server.Close)
	w.url = server.URL
	return w
}

func (w *worker) ServeHTTP(response http.ResponseWriter, r *http.Request) {
	var e event
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return // the caller was killed
	}
	if err := json.Unmarshal(body, &e); err != nil {
		w.t.Errorf("%v in %s", err, body)
	}
	queue := r.URL.Path[1:]
	node := r.Header.Get("Node")

	w.mu.Lock()
	defer w.mu.Unlock()
	if w.caller != "" && node != w.caller {
		w.t.Errorf("a call came from %s, but the primary is %s", node, w.caller)
	}
	w.hold(r, node)
	if r.Context().Err() == nil {
		w.handle(response, queue, e)
	} else if node == w.leaving {
		for _, m := range e.Records {
			w.queues[queue][m.Body].nextCount = m.Attributes.ApproximateReceiveCount
		}
	}
}

// hold waits until the limit allows a call, or the caller gives up. It releases the lock meanwhile.
func (w *worker) hold(r *http.Request, node string) {
	w.held[node]++
	for w.handled >= w.limit && r.Context().Err() == nil {
		raised := w.raised
		w.mu.Unlock()
		select {
		case <-raised:
		case <-r.Context().Done():
		}
		w.mu.Lock()
	}
	w.held[node]--
}

// handle fails 1% of the batches, 1% of the messages always, and 8% of the others at random.
func (w *worker) handle(response http.ResponseWriter, queue string, e event) {
	jobs := w.queues[queue]
	batchFails := w.rand.IntN(100) == 0
	failedGroups := map[int]bool{}
	var failures []map[string]string
	for _, m := range e.Records {
		j := &jobs[m.Body]
		if count := m.Attributes.ApproximateReceiveCount; j.nextCount != 0 && count > j.nextCount {
			w.t.Errorf("%s: the handover raised the receive count of message %d to %d", queue, m.Body, count)
		}
		j.nextCount = 0
		if j.overtaken {
			w.t.Errorf("%s: message %d came after a later one of its group", queue, m.Body)
		}
		switch {
		case batchFails:
			j.failures++
			continue
		case failedGroups[m.Body%groups]: // not tried, as in Powertools
			failures = append(failures, map[string]string{"itemIdentifier": m.MessageID})
			continue
		case m.Body%101 == 0, w.rand.IntN(100) < 8:
			j.failures++
			failedGroups[m.Body%groups] = isFIFO(queue)
			failures = append(failures, map[string]string{"itemIdentifier": m.MessageID})
		default:
			j.succeeded = true
		}
		w.handled++
		for i := m.Body - groups; i >= 0 && isFIFO(queue); i -= groups {
			jobs[i].overtaken = !jobs[i].succeeded
		}
	}
	if batchFails {
		response.WriteHeader(http.StatusInternalServerError)
		return
	}
	_ = json.NewEncoder(response).Encode(map[string]any{"batchItemFailures": failures}) // the caller may have been killed
}

// allow raises the number of messages that the worker handles before it blocks, counted from its start.
func (w *worker) allow(total int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.limit = total
	close(w.raised)
	w.raised = make(chan struct{})
}

func (w *worker) expectCaller(node string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.caller = node
}

func (w *worker) expectNoAttemptForCallsOf(node string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.leaving = node
}

func (w *worker) progress() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.handled
}

func (w *worker) heldCallsOf(node string) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.held[node]
}

// verify waits for the queues to be empty, and checks the fate of every message.
func (w *worker) verify(n *harness.Node) {
	for queue, jobs := range w.queues {
		awaitEmpty(w.t, n, queue)
		dead := deadLetters(w.t, n, queue)
		failures := 0
		w.mu.Lock()
		for i, j := range jobs {
			failures += j.failures
			_, isDead := slices.BinarySearch(dead, strconv.Itoa(i))
			if !isDead && !j.succeeded {
				w.t.Errorf("%s: message %d is lost: %+v", queue, i, j)
			}
			if isDead && j.failures < maxReceives-1 { // the kill can use up one attempt
				w.t.Errorf("%s: message %d was dead-lettered too early: %+v", queue, i, j)
			}
		}
		w.mu.Unlock()
		w.t.Logf("%s: %d messages, %d failures, %d dead letters", queue, len(jobs), failures, len(dead))
	}
}
