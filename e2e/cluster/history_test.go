package cluster

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

// opKind identifies a client request or a cluster event.
type opKind string

const (
	opSend    opKind = "send"
	opReceive opKind = "receive" // a batch receive is recorded as one operation per message
	opDelete  opKind = "delete"
	opClaim   opKind = "claim" // a node reported that it is the primary
	opFault   opKind = "fault" // an outage, which starts with a fault and ends when clients are served again
)

// outcome is the result of an operation as far as the client knows.
type outcome string

const (
	outcomeOK      outcome = "ok"
	outcomeFailed  outcome = "failed"  // the operation had no effect and will have none later
	outcomeUnknown outcome = "unknown" // the operation may take effect at any time, or never
)

// op records a client request and its response. Times are nanoseconds on the recorder's monotonic clock.
type op struct {
	Kind    opKind
	Outcome outcome
	Client  int    `json:",omitempty"`
	Node    string `json:",omitempty"` // node that the request went to; for opFault, a description of the fault
	Queue   string `json:",omitempty"`
	Group   string `json:",omitempty"` // FIFO message group
	ID      string `json:",omitempty"` // unique ID that the test puts in the message body

	MessageID  string        `json:",omitempty"`
	Receipt    string        `json:",omitempty"`
	Sequence   uint64        `json:",omitempty"` // FIFO sequence number
	Visibility time.Duration `json:",omitempty"` // visibility timeout of a receive
	Epoch      uint64        `json:",omitempty"` // epoch reported by the primary
	Rejection  string        `json:",omitempty"` // error response, if rejected

	Call   int64
	Return int64
	// Wall is the total amount, in nanoseconds, by which the system clock was adjusted between the start of the
	// recording and the response to this operation. It is normally close to zero.
	Wall int64 `json:",omitempty"`
}

// fifo reports whether the operation targets a FIFO queue.
func (o *op) fifo() bool { return strings.HasSuffix(o.Queue, ".fifo") }

// setSequence parses and stores the sequence number from a response.
func (o *op) setSequence(number string) {
	var err error
	if o.Sequence, err = strconv.ParseUint(number, 10, 64); err != nil {
		o.Rejection = fmt.Sprintf("sequence number: %v", err)
	}
}

// leaseExpiry returns the earliest time at which the visibility timeout may expire. The operation o must be a receive.
//
// The result includes o.Wall, the amount by which the system clock has been adjusted during the test. This correction
// is needed because the test measures time with a monotonic clock, whereas a newly promoted primary reads the system
// clock.
func (o *op) leaseExpiry() int64 { return o.Call + int64(o.Visibility) + o.Wall }

// wallReturn returns the time of the response, corrected for any adjustment of the system clock. Use it for comparisons
// with leaseExpiry, which has the same correction.
func (o *op) wallReturn() int64 { return o.Return + o.Wall }

func (o *op) String() string {
	b, err := json.Marshal(o)
	if err != nil {
		return err.Error()
	}
	return string(b)
}

// recorder collects operations as they complete. It is safe for concurrent use.
type recorder struct {
	start time.Time

	mu  sync.Mutex
	ops []op
}

func newRecorder() *recorder { return &recorder{start: time.Now()} }

// now returns the nanoseconds since recording began.
func (j *recorder) now() int64 { return int64(time.Since(j.start)) }

// add records o with the current time as its return time.
func (j *recorder) add(o op) {
	j.mu.Lock()
	defer j.mu.Unlock()
	now := time.Now()
	o.Return = int64(now.Sub(j.start))
	if moved := now.Round(0).Sub(j.start.Round(0)) - now.Sub(j.start); moved.Abs() > time.Millisecond {
		o.Wall = int64(moved)
	}
	j.ops = append(j.ops, o)
}

// all returns a copy of the recorded operations.
func (j *recorder) all() []op {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Clone(j.ops)
}

// count returns the number of successful operations of a kind.
func (j *recorder) count(kind opKind) (n int) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for i := range j.ops {
		if j.ops[i].Kind == kind && j.ops[i].Outcome == outcomeOK {
			n++
		}
	}
	return n
}

// totals summarizes the operations for the test log.
func (j *recorder) totals() string {
	n := make(map[string]int)
	for _, o := range j.all() {
		n[fmt.Sprintf("%s %s", o.Kind, o.Outcome)]++
	}
	return fmt.Sprint(n)
}

// verify runs all checks. On failure it writes the history to the test's artifact directory.
func (j *recorder) verify(t *testing.T) {
	t.Helper()
	ops := j.all()
	t.Logf("history: %s", j.totals())
	found := violations(ops)
	for i, v := range found {
		if i == harness.MaxViolations {
			t.Errorf("%d more violations are not shown", len(found)-i)
			break
		}
		t.Error(v)
	}
	if len(found) == 0 {
		return
	}
	path := filepath.Join(t.ArtifactDir(), "history.jsonl")
	if err := writeOps(path, ops); err != nil {
		t.Errorf("write the history: %v", err)
	}
	t.Logf("the history is in %s if the test runs with -artifacts", path)
}

func writeOps(path string, ops []op) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	w := bufio.NewWriter(f)
	e := json.NewEncoder(w)
	for i := range ops {
		err = errors.Join(err, e.Encode(&ops[i]))
	}
	return errors.Join(err, w.Flush(), f.Close())
}

// history holds all operations of a finished test, sorted by start time and indexed for the checks.
type history struct {
	ops          []op
	receives     map[string]*op   // successful receives, indexed by receipt handle
	deliveries   map[string][]*op // successful receives, indexed by the message that they returned
	lostReceives map[string][]*op // receives without a response, by queue
	faults       []*op
}

func newHistory(ops []op) *history {
	s := &history{
		ops: slices.Clone(ops), receives: make(map[string]*op), deliveries: make(map[string][]*op),
		lostReceives: make(map[string][]*op),
	}
	slices.SortStableFunc(s.ops, func(a, b op) int { return cmp.Compare(a.Call, b.Call) })
	for i := range s.ops {
		o := &s.ops[i]
		switch {
		case o.Kind == opFault:
			s.faults = append(s.faults, o)
		case o.Kind != opReceive:
		case o.Outcome == outcomeUnknown:
			s.lostReceives[o.Queue] = append(s.lostReceives[o.Queue], o)
		case o.Outcome == outcomeOK:
			s.receives[o.Receipt] = o
			s.deliveries[o.ID] = append(s.deliveries[o.ID], o)
		}
	}
	return s
}

// lastFaultEnd returns the end time of the latest outage that began at or before the given time. It returns -1 if there
// is no such outage.
func (s *history) lastFaultEnd(before int64) int64 {
	last := int64(-1)
	for _, f := range s.faults {
		if f.Call <= before {
			last = max(last, f.Return)
		}
	}
	return last
}

// mustHaveDeleted reports whether the delete request d definitely removed its message.
//
// On a FIFO queue, a successful response is proof, because the queue rejects stale receipt handles.
//
// On a standard queue, a delete with a stale handle succeeds but removes nothing. Success is therefore proof only if
// the handle is known to be the newest.
//
// After a fault, the test cannot be sure which handle is the newest. The broker may have forgotten the first delivery
// and delivered the message again with a new handle. If the response to that second receive was lost, no client has
// seen the new handle.
func (s *history) mustHaveDeleted(d *op) bool {
	if d.Outcome != outcomeOK {
		return false
	}
	r := s.receives[d.Receipt]
	switch {
	case r == nil:
		return false
	case d.fifo():
		return true
	case d.wallReturn() >= r.leaseExpiry():
		return false
	}
	for _, other := range s.deliveries[d.ID] {
		if other.Receipt != d.Receipt && other.Return > r.Call && other.Call < d.Return {
			return false
		}
	}
	for _, f := range s.faults {
		if f.Return < r.Call || f.Call > d.Return {
			continue
		}
		if slices.ContainsFunc(s.lostReceives[d.Queue], func(u *op) bool { return u.Call < d.Return && u.Return > f.Call }) {
			return false
		}
	}
	return true
}

// latestEffect returns the latest time at which the operation can take effect. It returns math.MaxInt64 if the outcome
// is unknown, because such an operation can take effect at any later time.
func (o *op) latestEffect() int64 {
	if o.Outcome == outcomeUnknown {
		return math.MaxInt64
	}
	return o.Return
}

// readOps reads a history file written by writeOps.
func readOps(path string) ([]op, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var ops []op
	for d := json.NewDecoder(bytes.NewReader(b)); ; {
		var o op
		if err := d.Decode(&o); err == io.EOF {
			return ops, nil
		} else if err != nil {
			return nil, err
		}
		ops = append(ops, o)
	}
}
