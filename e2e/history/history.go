// Package history records the requests of clients during a fault test, and checks the recording for lost, resurrected,
// duplicated and reordered messages.
package history

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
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

// Kind identifies a client request or a cluster event.
type Kind string

// The kinds of operations.
const (
	Send    Kind = "send"
	Receive Kind = "receive" // a batch receive is recorded as one operation per message
	Delete  Kind = "delete"
	Claim   Kind = "claim" // a node reported that it is the primary
	Fault   Kind = "fault" // an outage, which starts with a fault and ends when clients are served again
)

// Outcome is the result of an operation as far as the client knows.
type Outcome string

// The outcomes of an operation.
const (
	OK      Outcome = "ok"
	Failed  Outcome = "failed"  // the operation had no effect and will have none later
	Unknown Outcome = "unknown" // the operation may take effect at any time, or never
)

// Op records a client request and its response. Times are nanoseconds on the recorder's monotonic clock.
type Op struct {
	Kind    Kind
	Outcome Outcome
	Client  int    `json:",omitempty"`
	Node    string `json:",omitempty"` // node that the request went to; for Fault, a description of the fault
	Queue   string `json:",omitempty"`
	Group   string `json:",omitempty"` // FIFO message group
	ID      string `json:",omitempty"` // unique ID that the test puts in the message body

	MessageID  string        `json:",omitempty"`
	Receipt    string        `json:",omitempty"`
	Sequence   uint64        `json:",omitempty"` // FIFO sequence number
	Visibility time.Duration `json:",omitempty"` // visibility timeout of a receive
	Session    bool          `json:",omitempty"` // the received message is leased for as long as the connection lasts
	Epoch      uint64        `json:",omitempty"` // epoch reported by the primary
	Rejection  string        `json:",omitempty"` // error response, if rejected

	Call   int64
	Return int64
	// Wall is the total amount, in nanoseconds, by which the system clock was adjusted between the start of the
	// recording and the response to this operation. It is normally close to zero.
	Wall int64 `json:",omitempty"`
}

// FIFO reports whether the operation targets a FIFO queue.
func (o *Op) FIFO() bool { return strings.HasSuffix(o.Queue, ".fifo") }

// SetSequence parses and stores the sequence number from a response.
func (o *Op) SetSequence(number string) {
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
func (o *Op) leaseExpiry() int64 { return o.Call + int64(o.Visibility) + o.Wall }

// wallReturn returns the time of the response, corrected for any adjustment of the system clock. Use it for comparisons
// with leaseExpiry, which has the same correction.
func (o *Op) wallReturn() int64 { return o.Return + o.Wall }

// String returns the operation in JSON.
func (o *Op) String() string {
	b, err := json.Marshal(o)
	if err != nil {
		return err.Error()
	}
	return string(b)
}

// Recorder collects operations as they complete. It is safe for concurrent use.
type Recorder struct {
	start time.Time

	mu  sync.Mutex
	ops []Op
}

// NewRecorder returns a recorder whose clock starts now.
func NewRecorder() *Recorder { return &Recorder{start: time.Now()} }

// Now returns the nanoseconds since recording began.
func (j *Recorder) Now() int64 { return int64(time.Since(j.start)) }

// Add records o with the current time as its return time.
func (j *Recorder) Add(o Op) {
	j.mu.Lock()
	defer j.mu.Unlock()
	now := time.Now()
	o.Return = int64(now.Sub(j.start))
	if moved := now.Round(0).Sub(j.start.Round(0)) - now.Sub(j.start); moved.Abs() > time.Millisecond {
		o.Wall = int64(moved)
	}
	j.ops = append(j.ops, o)
}

// All returns a copy of the recorded operations.
func (j *Recorder) All() []Op {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Clone(j.ops)
}

// Count returns the number of successful operations of a kind.
func (j *Recorder) Count(kind Kind) (n int) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for i := range j.ops {
		if j.ops[i].Kind == kind && j.ops[i].Outcome == OK {
			n++
		}
	}
	return n
}

// Totals summarizes the operations for the test log.
func (j *Recorder) Totals() string {
	n := make(map[string]int)
	for _, o := range j.All() {
		n[fmt.Sprintf("%s %s", o.Kind, o.Outcome)]++
	}
	return fmt.Sprint(n)
}

// Verify runs all checks. On failure it writes the history to the test's artifact directory.
func (j *Recorder) Verify(t *testing.T) {
	t.Helper()
	ops := j.All()
	t.Logf("history: %s", j.Totals())
	found := Violations(ops)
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

func writeOps(path string, ops []Op) error {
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
	ops          []Op
	receives     map[string]*Op   // successful receives, indexed by receipt handle
	deliveries   map[string][]*Op // successful receives, indexed by the message that they returned
	lostReceives map[string][]*Op // receives without a response, by queue
	faults       []*Op
}

func newHistory(ops []Op) *history {
	s := &history{
		ops: slices.Clone(ops), receives: make(map[string]*Op), deliveries: make(map[string][]*Op),
		lostReceives: make(map[string][]*Op),
	}
	slices.SortStableFunc(s.ops, func(a, b Op) int { return cmp.Compare(a.Call, b.Call) })
	for i := range s.ops {
		o := &s.ops[i]
		switch {
		case o.Kind == Fault:
			s.faults = append(s.faults, o)
		case o.Kind != Receive:
		case o.Outcome == Unknown:
			s.lostReceives[o.Queue] = append(s.lostReceives[o.Queue], o)
		case o.Outcome == OK:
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
// On a FIFO queue, a successful response is proof, because the queue rejects stale receipt handles. It is also proof for
// a session lease, because the broker must close a connection that has lost its leases.
//
// On a standard queue, a delete with a stale handle succeeds but removes nothing. Success is therefore proof only if
// the handle is known to be the newest.
//
// After a fault, the test cannot be sure which handle is the newest. The broker may have forgotten the first delivery
// and delivered the message again with a new handle. If the response to that second receive was lost, no client has
// seen the new handle.
func (s *history) mustHaveDeleted(d *Op) bool {
	if d.Outcome != OK {
		return false
	}
	r := s.receives[d.Receipt]
	switch {
	case r == nil:
		return false
	case d.FIFO() || r.Session:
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
		overlaps := func(u *Op) bool { return u.Call < d.Return && u.Return > f.Call }
		if slices.ContainsFunc(s.lostReceives[d.Queue], overlaps) {
			return false
		}
	}
	return true
}

// latestEffect returns the latest time at which the operation can take effect. It returns math.MaxInt64 if the outcome
// is unknown, because such an operation can take effect at any later time.
func (o *Op) latestEffect() int64 {
	if o.Outcome == Unknown {
		return math.MaxInt64
	}
	return o.Return
}
