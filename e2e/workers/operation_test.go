//go:build unix

package workers

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
)

const (
	// mqttWarmUpReplies exceeds the 20 messages that Paho for Python publishes before it waits for an acknowledgement.
	mqttWarmUpReplies = 25

	// mqttPingJobs take 100 s. MQTT.js sends a ping after 60 s, and waits 30 s for the response.
	mqttPingJobs = 400

	// jobsAfterOperation lets a worker notice a closed connection: one reply causes a reset, and the next one fails.
	jobsAfterOperation = 3

	// maxJobsWhileWaiting is how many jobs a worker may get while it waits for a subscription, a close or its replies.
	// Mosquitto puts 20 jobs ahead of a response, and an ack:auto worker's socket holds about 40.
	maxJobsWhileWaiting = 80

	// redeliveryTimeout exceeds the default visibility timeout of SQS.
	redeliveryTimeout = 45 * time.Second

	// idleTimeout exceeds the 5 s after which stompjs reconnects.
	idleTimeout = 15 * time.Second

	hangTimeout  = 3 * time.Minute
	pollInterval = 100 * time.Millisecond
)

// Ways to close a client in order. Each ends with closing the connection. Only JMS has the last two.
const (
	closeConnection = "connection"
	closeConsumers  = "consumer"
	closeSessions   = "session"
	stopConnection  = "stop"
)

// operation is a planned stop of the workers' clients or of a node.
type operation struct {
	name        string
	closes      string   // the way in which the workers close their clients, or empty
	do          func()   // acts on the deployment if closes is empty, and returns when that is healthy again
	disconnects []string // the kinds of node whose clients may be disconnected
	repeats     int      // see tenTimes
	awaitPing   bool     // keep only the MQTT workers, and keep them slow for mqttPingJobs
}

// tenTimes returns the operation with repeats, for JMS workers only. Their libraries can give up on a job after seven
// deliveries, even if it has only been prefetched.
func (op operation) tenTimes() operation {
	op.name += ", JMS, 10 times"
	op.repeats = 9
	return op
}

// interrupts reports whether the operation may end the connections to the endpoint.
func (op operation) interrupts(e endpoint) bool {
	return op.closes != "" || slices.Contains(op.disconnects, e.kind)
}

func (op operation) appliesTo(v variant) bool {
	switch {
	case op.repeats > 0:
		return v.isJMS()
	case op.awaitPing:
		return v.listener == "mqtt"
	case op.closes == closeConsumers:
		return strings.HasPrefix(v.listener, "stomp") // in MQTT, unsubscribing would give up the backlog
	}
	return true
}

// run connects every variant of worker to each endpoint, takes them through the operation together, and checks them.
func (s *suite) run(t *testing.T, op operation, endpoints ...endpoint) {
	began := time.Now()
	var workers []*worker
	for _, e := range endpoints {
		for _, v := range variants {
			if e.addresses[v.listener] != "" && op.appliesTo(v) {
				workers = append(workers, s.programs.newWorker(v, op, e))
			}
		}
	}
	if len(workers) == 0 {
		return
	}
	r := &trial{t: t, op: op, results: &s.results, stalls: map[*worker]string{}}
	r.start(workers)
	for range 1 + op.repeats {
		r.perform(workers)
	}
	r.finish(workers)
	t.Logf("%s: %v", op.name, time.Since(began).Round(time.Second))
}

// trial takes workers through one operation.
type trial struct {
	t       *testing.T
	op      operation
	results *results
	stalls  map[*worker]string // the response that a worker did not get within maxJobsWhileWaiting
}

// start starts the workers on their backlogs, and waits until they work and their replies arrive.
func (r *trial) start(workers []*worker) {
	for _, w := range workers {
		sendBacklog(r.t, w)
	}
	for _, w := range workers {
		w.start()
	}
	r.awaitResponse(workers, "its subscription or replies", func(w *worker, _, now progress) bool {
		wantReplies := 1
		if w.listener == "mqtt" {
			wantReplies = mqttWarmUpReplies
		}
		repliesArrive := !w.replies || now.replies >= wantReplies
		return now.connected && now.deliveries > 0 && repliesArrive
	})
}

// perform carries out the operation, and waits until each worker has continued at its slow pace.
func (r *trial) perform(workers []*worker) {
	if r.op.closes == "" {
		r.op.do()
	} else {
		closes := map[*worker]int{}
		for _, w := range workers {
			closes[w] = w.progress().closes
			w.command("close", r.op.closes)
		}
		r.awaitResponse(workers, "its close", func(w *worker, _, now progress) bool { return now.closes > closes[w] })
		r.awaitResponse(workers, "its new subscription", func(_ *worker, _, now progress) bool { return now.connected })
	}
	jobs := jobsAfterOperation
	switch {
	case r.op.awaitPing:
		jobs = mqttPingJobs
	case r.op.repeats > 0:
		jobs = 1
	}
	r.await(workers, "more jobs", func(w *worker, before, now progress) bool {
		mayHaveLostAll := w.atMostOnce() && time.Since(now.lastJob) > idleTimeout
		return now.exhausted || mayHaveLostAll || now.deliveries >= before.deliveries+jobs
	})
}

// finish lets the workers drain their backlogs quickly, checks their counts, and stops them.
func (r *trial) finish(workers []*worker) {
	for _, w := range workers {
		w.command("hurry")
	}
	for _, w := range workers {
		sendFinalJobs(r.t, w)
	}
	r.await(workers, "the end of the backlog", func(w *worker, _, now progress) bool {
		if !w.sawFinalJobs() {
			return false
		}
		c := w.outcome()
		inOrder := w.atMostOnce() || w.listener == "mqtt" // otherwise a redelivery can follow the final jobs
		expectsMore := !inOrder && c.lost+c.lostReplies > 0
		return !expectsMore || time.Since(now.lastJob) > redeliveryTimeout
	})
	for _, w := range workers {
		c := w.outcome()
		c.stall = r.stalls[w]
		w.command("stop")
		r.results.add(result{operation: r.op.name, kind: w.endpoint.kind, variant: w.variant, counts: c})
		if w.endpoint.kind == activeMQ || w.endpoint.kind == mosquitto {
			continue
		}
		for _, violation := range c.violations(w, r.op) {
			r.t.Errorf("%s, on the %s: %v (%s): %s", r.op.name, w.endpoint.kind, w.variant, w.name, violation)
		}
	}
}

// condition compares a worker's progress with that at the start of a wait.
type condition func(w *worker, before, now progress) bool

// awaitResponse is like await, but gives up on a worker whose response is stuck behind its backlog.
func (r *trial) awaitResponse(workers []*worker, what string, done condition) {
	r.await(workers, what, func(w *worker, before, now progress) bool {
		if done(w, before, now) || r.stalls[w] != "" {
			return true
		}
		// JMS libraries read responses while their listeners work.
		if !w.isJMS() && now.deliveries-before.deliveries > maxJobsWhileWaiting {
			r.stalls[w] = what
		}
		return false
	})
}

// await waits until the condition has held for each worker.
func (r *trial) await(workers []*worker, what string, done condition) {
	waiting := map[*worker]progress{}
	for _, w := range workers {
		waiting[w] = w.progress()
	}
	for deadline := time.Now().Add(hangTimeout); len(waiting) > 0; time.Sleep(pollInterval) {
		maps.DeleteFunc(waiting, func(w *worker, before progress) bool { return done(w, before, w.progress()) })
		if time.Now().After(deadline) {
			break
		}
	}
	for w := range waiting {
		r.t.Errorf("%s, on the %s: %v (%s): timed out waiting for %s: %+v, %+v",
			r.op.name, w.endpoint.kind, w.variant, w.name, what, w.progress(), w.outcome())
	}
}
