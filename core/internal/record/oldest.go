package record

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/lifecycle"
	"github.com/leasemq/broker/core/message"
)

const (
	minRangeMessages = 128         // a delayed lane with fewer messages is read each time
	maxRanges        = 1024        // approximate limit on the ranges of one lane
	maxSearchWait    = time.Second // how long after the start of a search callers wait for it
	keepRanges       = time.Hour   // how long unused ranges are kept
)

// DelayedAges finds the oldest message in the delayed lanes of queues. It is safe for concurrent use.
//
// A delayed lane is sorted by due time, so its oldest message can be anywhere. One scan divides the lane into ranges, and notes
// the oldest message of each. A range is read again only when that message has been deleted and would have been the result.
// A message that arrives after the scan is younger, so another scan is needed only when all scanned messages are gone.
type DelayedAges struct {
	store change.Store
	life  *lifecycle.State

	mu     sync.Mutex // no other lock is taken while mu is held
	latest map[change.QID]*ageSearch
}

// NewDelayedAges returns a DelayedAges whose searches end when the engine stops.
func NewDelayedAges(store change.Store, life *lifecycle.State) *DelayedAges {
	return &DelayedAges{store: store, life: life, latest: make(map[change.QID]*ageSearch)}
}

// ageSearch is one search of a lane. Its goroutine owns the fields after done until it closes that channel.
type ageSearch struct {
	started time.Time
	done    chan struct{}

	ranges []ageRange // oldest first
	newest change.Seq // the ranges leave out later messages
	err    error
}

func (s *ageSearch) finished() bool {
	select {
	case <-s.done:
		return true
	default:
		return false
	}
}

// duePosition is the key of a message in the delayed lane.
type duePosition struct {
	due uint64
	seq change.Seq
}

// ageRange describes consecutive messages of a delayed lane.
type ageRange struct {
	first, last, oldest duePosition
	at                  int64 // enqueue time of the oldest message
}

// Oldest returns the earliest enqueue time in a queue's delayed lane, or 0 if the lane is empty. The last argument is the
// node's latest sequence number. The boolean is false if the search has failed, or continues in the background.
func (d *DelayedAges) Oldest(qid change.QID, st QueueState, newest change.Seq) (at int64, ok bool) {
	if st.Delayed+st.Received == 0 {
		return 0, true
	}
	s, isNew := d.join(qid)
	if isNew {
		d.life.Background("find the oldest delayed message", func() {
			defer close(s.done)
			s.err = d.search(s, qid, &st, newest)
			small := len(s.ranges) <= 1 && st.Delayed < minRangeMessages
			if small || s.err != nil {
				d.mu.Lock()
				defer d.mu.Unlock()
				delete(d.latest, qid)
			}
		})
	}
	d.life.Sleep(maxSearchWait-time.Since(s.started), s.done)
	ok = s.finished() && s.err == nil
	if ok && len(s.ranges) > 0 {
		at = s.ranges[0].at
	}
	return at, ok
}

// join returns the queue's search in progress, or a new one that starts with the ranges of the previous search.
func (d *DelayedAges) join(qid change.QID) (s *ageSearch, isNew bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	previous := d.latest[qid]
	if previous != nil && !previous.finished() {
		return previous, false
	}
	s = &ageSearch{started: time.Now(), done: make(chan struct{})}
	if previous != nil {
		s.ranges = slices.Clone(previous.ranges)
		s.newest = previous.newest
	}
	d.latest[qid] = s
	return s, true
}

// Sweep frees the ranges that have not been used recently, such as those of deleted queues.
func (d *DelayedAges) Sweep() {
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.DeleteFunc(d.latest, func(_ change.QID, s *ageSearch) bool {
		return s.finished() && time.Since(s.started) > keepRanges
	})
}

// search updates s.ranges until the first one holds the lane's oldest message.
func (d *DelayedAges) search(s *ageSearch, qid change.QID, st *QueueState, newest change.Seq) (err error) {
	byAge := func(a, b ageRange) int { return cmp.Compare(a.at, b.at) }
	for len(s.ranges) > 0 {
		r := s.ranges[0]
		place := change.Place{Kind: change.PlaceDelayed, N: r.oldest.due}
		rec, err := d.store.Message(change.Ref{QID: qid, Place: place, Seq: r.oldest.seq})
		if err != nil || rec != nil {
			return err
		}
		rest, err := d.scan(qid, r, s.newest, math.MaxInt64)
		if err != nil {
			return err
		}
		s.ranges = slices.Replace(s.ranges, 0, 1, rest...)
		slices.SortFunc(s.ranges, byAge)
		if len(rest) > 0 && s.ranges[0] == rest[0] {
			return nil // another check could chase the consumers forever
		}
	}
	all := ageRange{last: duePosition{message.MaxTime, change.MaxSeq}}
	if st.Received == 0 {
		all.first.due = st.DueCursor
	}
	if st.Delayed > sampleMessages {
		defer d.store.HoldCache()()
	}
	s.newest = newest
	s.ranges, err = d.scan(qid, all, newest, max(minRangeMessages, (st.Delayed+st.Received)/maxRanges))
	slices.SortFunc(s.ranges, byAge)
	return err
}

// scan divides the messages within the given range into ranges of the given size. It skips the messages after newest.
func (d *DelayedAges) scan(
	qid change.QID, within ageRange, newest change.Seq, size int64,
) (ranges []ageRange, err error) {
	var n int64
	first, last := within.first, within.last
	err = d.store.Delayed(qid, first.due, first.seq, last.due+1, func(due uint64, s change.Seq, rec []byte) bool {
		pastEnd := due == last.due && s > last.seq
		if pastEnd || d.life.Stopped() {
			return false
		}
		if s > newest || message.CheckRecord(rec) != nil {
			return true
		}
		p := duePosition{due, s}
		if n%size == 0 {
			ranges = append(ranges, ageRange{first: p, at: math.MaxInt64})
		}
		n++
		r := &ranges[len(ranges)-1]
		r.last = p
		if at := message.EnqueuedAt(rec); at <= r.at { // among equals, the last is deleted last
			r.oldest = p
			r.at = at
		}
		return true
	})
	if d.life.Stopped() {
		return nil, change.ErrStopped
	}
	return ranges, err
}
