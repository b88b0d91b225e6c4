package failures

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/internal/wait"
)

const (
	// maxTracked limits the failures of one kind. Others are ignored until there is room, and are noticed when they recur.
	maxTracked     = 1000
	maxDetailRunes = 500

	describeInterval = time.Second      // a failure that recurs sooner keeps its description
	checkInterval    = 10 * time.Second // lets Run notice an interruption, after which a failure starts anew
	// retryGap is how long work that the broker retries can go without failing. The longest pause is a schedule's 30 s.
	retryGap = 45 * time.Second

	// An Unknown failure is a problem if it has recurred after minSpan, and for quietTime after it last did.
	minSpan    = MinAge / 2
	quietTime  = 5 * time.Minute
	forgetTime = time.Hour
)

// State says whether the cause of a failure is still there.
type State int

// The values of State.
const (
	Ended   State = iota // also for work that an operator has paused or removed
	Ongoing              // the work still waits, or another attempt would fail
	Unknown              // only the next attempt will tell, and there may be none
)

// Failure is a Problem, whatever its age, with the means to follow it.
type Failure struct {
	Problem
	// Queues lists the queues whose explanations mention the failure.
	Queues []string
	// Check is given the time since the latest failure. It is called with no lock held, and must change nothing. If it is nil,
	// [WhileRetried] applies.
	Check func(quiet time.Duration) State
}

// WhileRetried is the Check for work that the broker attempts at least every 30 seconds.
func WhileRetried(quiet time.Duration) State { return OngoingIf(quiet < retryGap) }

// OngoingIf returns Ongoing or Ended.
func OngoingIf(failing bool) State {
	if failing {
		return Ongoing
	}
	return Ended
}

type key struct {
	kind Kind
	id   string
}

type entry struct {
	key
	*Failure
	first, last, describedAt time.Time
}

// Tracker holds the current failures of an engine and its plugins. It is safe for concurrent use, and takes no other lock
// while it holds its own.
type Tracker struct {
	added chan struct{} // wakes Run
	size  atomic.Int64  // len(entries)

	mu      sync.Mutex
	entries map[key]entry
	byKind  map[Kind]int
}

// NewTracker returns an empty Tracker. Its owner must call Run.
func NewTracker() *Tracker {
	return &Tracker{added: make(chan struct{}, 1), entries: map[key]entry{}, byKind: map[Kind]int{}}
}

// Fail records that the work with the given ID has failed. It calls describe, which must take no lock, at most once a second
// for each ID. The result need not set Kind.
func (t *Tracker) Fail(kind Kind, id string, describe func() Failure) {
	now := time.Now()
	t.mu.Lock()
	defer t.mu.Unlock()
	e, known := t.entries[key{kind, id}]
	if !known {
		if t.byKind[kind] == maxTracked {
			return
		}
		t.byKind[kind]++
		t.size.Add(1)
		e = entry{key: key{kind, id}, first: now}
		wait.Signal(t.added)
	}
	e.last = now
	if now.Sub(e.describedAt) >= describeInterval {
		f := describe()
		f.Kind = kind
		f.Detail = fmt.Sprintf("%.*s", maxDetailRunes, activity.WithoutRejection(f.Detail))
		if f.Check == nil {
			f.Check = WhileRetried
		}
		e.Failure = &f
		e.describedAt = now
	}
	t.entries[e.key] = e
}

// Clear forgets a failure, because the work has succeeded or has been removed.
func (t *Tracker) Clear(kind Kind, id string) {
	if t.size.Load() == 0 {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.removeLocked(key{kind, id})
}

func (t *Tracker) removeLocked(k key) {
	if _, known := t.entries[k]; known {
		delete(t.entries, k)
		t.byKind[k.kind]--
		t.size.Add(-1)
	}
}

// Latest returns the description of a failure of any age. Its cause may have gone within the last few seconds.
func (t *Tracker) Latest(kind Kind, id string) (_ Problem, found bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e, known := t.entries[key{kind, id}]; known {
		return e.Problem, true
	}
	return Problem{}, false
}

// Problems returns the failures that have lasted for MinAge, in no particular order.
func (t *Tracker) Problems() []Problem {
	return t.check(func(e entry) bool { return time.Since(e.first) >= MinAge })
}

// OfQueue returns the failures of any age that concern a queue, in no particular order.
func (t *Tracker) OfQueue(name string) []Problem {
	return t.check(func(e entry) bool { return slices.Contains(e.Queues, name) })
}

// check forgets those of the selected failures that have ended, and returns those that seem to continue.
func (t *Tracker) check(selects func(entry) bool) (current []Problem) {
	var selected []entry
	t.mu.Lock()
	for _, e := range t.entries {
		if selects(e) {
			selected = append(selected, e)
		}
	}
	t.mu.Unlock()

	for _, e := range selected {
		quiet := time.Since(e.last)
		recurs := e.last.Sub(e.first) >= minSpan && quiet < quietTime
		switch state := e.Check(quiet); {
		case state == Ongoing, state == Unknown && recurs:
			current = append(current, e.Problem)
		case state == Ended, quiet >= forgetTime:
			t.forget(e)
		}
	}
	return current
}

// forget removes an entry, unless its work has failed again in the meantime.
func (t *Tracker) forget(e entry) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.entries[e.key].last.Equal(e.last) {
		t.removeLocked(e.key)
	}
}

// Run forgets the failures that have ended, until done is closed. It is idle while there are none.
func (t *Tracker) Run(done <-chan struct{}) {
	for {
		select {
		case <-t.added:
		case <-done:
			return
		}
		for t.size.Load() > 0 && wait.For(done, checkInterval) {
			t.check(func(entry) bool { return true })
		}
	}
}
