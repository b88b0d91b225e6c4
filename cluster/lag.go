package cluster

import (
	"math"
	"sync"
	"time"
)

// maxLagMarks bounds the positions that a lagTracker remembers.
const maxLagMarks = 256

// lagTracker measures how far a standby is behind in time, because a number of records says little about how long a
// takeover would need. It is safe for concurrent use.
type lagTracker struct {
	mu       sync.Mutex
	marks    []lagMark     // positions that the standby has not reached, oldest first
	reached  bool          // it has reached a mark
	asOf     time.Duration // time of the latest mark reached, or else of the first mark
	caughtUp bool
}

// A lagMark says that the log had reached a position at some time.
type lagMark struct {
	at  time.Duration
	seq uint64
}

func (t *lagTracker) mark(now time.Duration, seq uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.reached && len(t.marks) == 0 {
		t.asOf = now
	}
	t.marks = append(t.marks[:min(len(t.marks), maxLagMarks-1)], lagMark{now, seq})
}

// measure returns the lag of a standby at the given position. A standby starts out behind, catches up when its lag is at
// most half the limit, and falls behind when it exceeds the limit.
func (t *lagTracker) measure(applied uint64, limit time.Duration) (lag time.Duration, behind bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for len(t.marks) > 0 && t.marks[0].seq <= applied {
		t.reached = true
		t.asOf = t.marks[0].at
		t.marks = t.marks[1:]
	}
	if n := len(t.marks); n > 0 {
		lag = t.marks[n-1].at - t.asOf
	}
	catchesUp := t.reached && lag <= limit/2
	keepsUp := t.caughtUp && lag <= limit
	t.caughtUp = catchesUp || keepsUp
	return lag, !t.caughtUp
}

// Lag returns how far this node's store is behind the primary's, in steps of a quarter of the lease duration. It also
// reports whether that is too far to take over promptly.
func (m *Member) Lag() (lag time.Duration, behind bool) {
	return m.lag.measure(m.applied.Load(), max(m.o.Lease, DefaultLease))
}

// ObserveEnd records the log's last sequence number, which this member has yet to reach. Without reports from the primary,
// Lag and FollowsPrimary depend on regular calls. It does not block.
func (m *Member) ObserveEnd(seq uint64) {
	m.startedAt.CompareAndSwap(math.MaxUint64, seq)
	m.lag.mark(m.clock(), seq)
}

// trackLag records the position in a report, if it is the current primary's.
func (m *Member) trackLag(r Report) {
	if r.Primary && r.Generation == m.o.Log.Generation() {
		m.lag.mark(m.clock(), r.Applied)
	}
}
