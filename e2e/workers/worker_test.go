//go:build unix

package workers

import (
	"fmt"
	"io"
	"strconv"
	"strings"
	"sync"
	"time"
)

// variant is a way to write a worker.
type variant struct {
	library   string
	listener  string
	mode      string // see the programs in testdata
	consumers int    // each has its own queue or topic
	replies   bool
}

var variants = []variant{
	{"stomp.py", "stomp", "auto", 1, false},
	{"stomp.py", "stomp", "auto", 2, true},
	{"stomp.py", "stomp", "client-individual", 2, true},
	{"stompjs", "stomp_ws", "auto", 2, false},
	{"stompjs", "stomp_ws", "auto", 1, true},
	{"stompjs", "stomp_ws", "client-individual", 1, true},
	{"paho-python", "mqtt", "callback", 1, true},
	{"paho-java", "mqtt", "callback", 2, false},
	{"mqtt.js", "mqtt", "handleMessage", 1, false},
	{"mqtt.js", "mqtt", "handleMessage", 2, true},
	{"activemq", "openwire", "failover", 1, false},
	{"activemq", "openwire", "transacted", 2, true},
	{"activemq", "openwire", "receive", 2, false},
	{"qpid", "amqp", "failover", 1, false},
	{"qpid", "amqp", "transacted", 2, true},
	{"qpid", "amqp", "receive", 2, false},
	{"boto3", "sqs", "receive", 1, true},
}

func (v variant) String() string {
	s := v.library + " " + v.mode
	if v.consumers == 2 {
		s += ", two consumers"
	}
	if v.replies {
		s += ", replies"
	}
	return s
}

func (v variant) atMostOnce() bool { return v.mode == "auto" }

func (v variant) isJMS() bool { return v.listener == "openwire" || v.listener == "amqp" }

// workload is a worker's backlog.
type workload struct {
	jobs    int
	bytes   int // per job
	jobTime time.Duration
}

// backlog returns a workload that lasts for about a minute or more. To save CPU time, it is no larger than necessary.
func (v variant) backlog(op operation, e endpoint) workload {
	const fast = 250 * time.Millisecond
	switch {
	case v.atMostOnce() && op.interrupts(e):
		return workload{jobs: 1000, bytes: 4 << 10, jobTime: fast}
	case v.atMostOnce():
		return workload{jobs: 250, bytes: 4 << 10, jobTime: fast}
	case op.awaitPing:
		return workload{jobs: 2 * mqttPingJobs, bytes: 200, jobTime: fast}
	case v.listener == "mqtt":
		return workload{jobs: 250, bytes: 200, jobTime: fast}
	case op.repeats > 0:
		return workload{jobs: 300, bytes: 200, jobTime: time.Second}
	}
	return workload{jobs: 80, bytes: 200, jobTime: time.Second}
}

// worker controls a worker in one of the programs, and records the outcome of its jobs.
type worker struct {
	variant
	workload
	endpoint endpoint
	name     string
	input    io.Writer

	mu          sync.Mutex
	state       progress
	handled     map[int]bool // by job number
	replied     map[int]bool
	dead        map[int]bool
	disconnects []string // reasons
}

// progress is a snapshot of a worker's state.
type progress struct {
	connected  bool
	deliveries int  // includes repeated jobs
	exhausted  bool // no job of the backlog is left
	replies    int
	closes     int
	lastJob    time.Time // of the last delivery, reply or dead letter
}

// queues returns the name of each consumer's queue or topic.
func (w *worker) queues() []string {
	var names []string
	for i := range w.consumers {
		names = append(names, fmt.Sprint(w.name, "-", i))
	}
	return names
}

// command sends a command to the worker's program.
func (w *worker) command(words ...any) {
	_, _ = fmt.Fprintln(w.input, append([]any{w.name}, words...)...) // programs.start reports a program that has exited
}

func (w *worker) start() {
	address := w.endpoint.addresses[w.listener]
	w.command("start", w.library, w.mode, address, w.replies, w.jobTime.Milliseconds(), strings.Join(w.queues(), " "))
}

// record notes an event of the worker's program, or "reply NUMBER" or "dead NUMBER" from a collector.
func (w *worker) record(event string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	kind, detail, _ := strings.Cut(event, " ")
	number, err := strconv.Atoi(detail)
	if err == nil {
		w.state.lastJob = time.Now()
	}
	switch kind {
	case "connected":
		w.state.connected = true
	case "closed":
		w.state.connected = false
		w.state.closes++
	case "disconnected":
		if w.state.connected { // otherwise an attempt to reconnect has failed
			w.disconnects = append(w.disconnects, detail)
		}
		w.state.connected = false
	case "job":
		w.handled[number] = true
		w.state.deliveries++
	case "reply":
		w.replied[number] = true
		w.state.replies++
	case "dead":
		w.dead[number] = true
	}
}

func (w *worker) progress() progress {
	w.mu.Lock()
	defer w.mu.Unlock()
	p := w.state
	p.exhausted = len(w.handled)+len(w.dead) >= w.jobs
	return p
}

// outcome returns the counts for the backlog so far.
func (w *worker) outcome() counts {
	w.mu.Lock()
	defer w.mu.Unlock()
	c := counts{disconnects: len(w.disconnects), reasons: strings.Join(w.disconnects, "; ")}
	for job := range w.jobs {
		switch {
		case !w.handled[job] && w.dead[job]:
			c.dead++
		case !w.handled[job]:
			c.lost++
		case w.replies && !w.replied[job]:
			c.lostReplies++
		}
	}
	return c
}

// sawFinalJobs reports whether the worker has completed the jobs of sendFinalJobs.
func (w *worker) sawFinalJobs() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	completed := w.handled
	if w.replies {
		completed = w.replied
	}
	return completed[w.jobs] && completed[w.jobs+w.consumers-1]
}
