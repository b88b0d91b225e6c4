package core

import (
	"cmp"
	"math"
	"slices"

	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
)

// maxDelayedCount limits the messages scanned to count a queue's delayed messages.
const maxDelayedCount = 100_000

// ageTracker counts the messages of a FIFO queue that are still delayed. Other queues keep such messages in a separate
// lane, but a FIFO queue leaves them in their message groups to preserve order.
//
// The count has two sources:
//   - New messages are counted as they arrive.
//   - Messages stored before the queue was loaded, or before its delay was set, are found by a scan of storage.
//     The scan runs once, when the count is first needed.
type ageTracker struct {
	spans   []ageSpan // oldest first
	n       int64     // total number of messages in all spans
	scanned bool      // the scan of storage has finished, and spans includes its result
	scan    *ageScan  // scan in progress, or nil
	// from is the first message that was counted on arrival, or 0 if there is none. The scan of storage stops before
	// this message, so that no message is counted twice.
	from Seq

	// received lists the messages that were delivered before the queue's delay was set. These messages do not count as
	// delayed, even if their sequence numbers fall within a span.
	received map[Seq]struct{}
}

// ageSpan counts consecutive messages with similar enqueue times.
type ageSpan struct {
	seqFirst, seqLast Seq
	first, last       int64 // enqueue times in Unix milliseconds
	n                 int64
}

// maxAgeSpans sets the precision of ageTracker, which divides the queue's delay into about this many intervals. A
// message can still be counted as delayed for up to one interval after it becomes ready. With a 15-minute delay, an
// interval is just under a second.
const maxAgeSpans = 1024

// add counts a new message as delayed. The message must be newer than all those counted so far.
func (a *ageTracker) add(seq Seq, at, delay int64) {
	a.n++
	if k := len(a.spans); k > 0 && at < a.spans[k-1].first+max(1, delay/maxAgeSpans) {
		s := &a.spans[k-1]
		s.seqLast, s.last, s.n = seq, max(s.last, at), s.n+1
		return
	}
	a.spans = append(a.spans, ageSpan{seqFirst: seq, seqLast: seq, first: at, last: at, n: 1})
}

// drop stops counting a deleted message.
func (a *ageTracker) drop(seq Seq) {
	if _, early := a.received[seq]; early {
		delete(a.received, seq)
		return
	}
	i, _ := slices.BinarySearchFunc(a.spans, seq, func(s ageSpan, seq Seq) int { return cmp.Compare(s.seqLast, seq) })
	if i < len(a.spans) && a.spans[i].seqFirst <= seq && a.spans[i].n > 0 {
		a.spans[i].n--
		a.n--
		return
	}
	if r := a.scan; r != nil && len(r.deleted) < maxDelayedCount {
		r.deleted[seq] = struct{}{}
	}
}

// prune removes each span whose messages have all reached the end of their delay.
func (a *ageTracker) prune(now, delay int64) {
	k := 0
	for k < len(a.spans) && a.spans[k].last+delay <= now {
		a.n -= a.spans[k].n
		k++
	}
	if a.spans = slices.Delete(a.spans, 0, k); len(a.spans) == 0 {
		a.received = nil
	}
}

// track counts a newly published message.
func (a *ageTracker) track(seq Seq, at, delay int64, now func() int64) {
	if a.from == 0 {
		a.from = seq
	}
	if len(a.spans) >= 2*maxAgeSpans {
		a.prune(now(), delay)
	}
	a.add(seq, at, delay)
}

// merge adds the result of storage scan r to the count of delayed messages. It leaves out messages that have been
// deleted or received.
func (a *ageTracker) merge(r *ageScan, delay int64, received func(agedMessage) bool) {
	later := a.spans
	a.spans, a.scanned = nil, true
	for _, m := range r.found {
		switch _, deleted := r.deleted[m.seq]; {
		case deleted:
		case !received(m):
			a.add(m.seq, m.at, delay)
		case a.received == nil:
			a.received = map[Seq]struct{}{m.seq: {}}
		default:
			a.received[m.seq] = struct{}{}
		}
	}
	a.spans = append(a.spans, later...)
}

// ageScan finds the still-delayed messages of a FIFO queue in storage, without the queue lock.
type ageScan struct {
	store   Store
	qid     QID
	after   int64            // messages enqueued after this time are still delayed
	end     Seq              // messages at or above this sequence number are already counted
	low     Seq              // messages below this sequence number are no longer delayed
	found   []agedMessage    // delayed messages found so far, at most maxDelayedCount
	deleted map[Seq]struct{} // messages deleted during the scan; guarded by the queue lock
}

// agedMessage is a message and its enqueue time.
type agedMessage struct {
	place Place
	seq   Seq
	at    int64
}

// maxLinearScan limits the linear search for the first message that is still delayed. After skipping this many
// messages, the scan switches to binary search.
const maxLinearScan = 64

// run scans every message group and collects the still-delayed messages in r.found, oldest first.
func (r *ageScan) run() error {
	type laneFrom struct {
		place Place
		from  Seq
	}
	var lanes []laneFrom
	var bad error
	err := r.store.Lanes(r.qid, Place{}, func(p Place, value []byte) bool {
		var st record.Lane
		st, bad = record.DecodeLane(value)
		lanes = append(lanes, laneFrom{p, st.Cursor})
		return bad == nil
	})
	if err = cmp.Or(err, bad); err != nil {
		return err
	}
	for _, l := range lanes {
		if err := r.lane(l.place, l.from); err != nil {
			return err
		}
		if len(r.found) >= maxDelayedCount {
			break
		}
	}
	slices.SortFunc(r.found, func(a, b agedMessage) int { return cmp.Compare(a.seq, b.seq) })
	return nil
}

// lane scans the lane at p for messages that are still delayed.
func (r *ageScan) lane(p Place, from Seq) error {
	old := 0
	read := func(limit int) error {
		return r.store.Messages(r.qid, p, max(from, r.low), r.end, func(s Seq, rec []byte) bool {
			at := message.EnqueuedAt(rec)
			if at > r.after {
				r.found = append(r.found, agedMessage{p, s, at})
				return len(r.found) < maxDelayedCount
			}
			r.low = max(r.low, s+1)
			old++
			return old < limit
		})
	}
	if err := read(maxLinearScan); err != nil || old < maxLinearScan {
		return err
	}
	if err := r.bisect(p); err != nil {
		return err
	}
	return read(math.MaxInt)
}

// bisect skips ahead in lane p by binary search. It raises r.low, the point at which the scan continues, until r.low is
// close to the first message that is still delayed.
func (r *ageScan) bisect(p Place) error {
	for high := r.end; high > r.low && high-r.low > maxLinearScan; {
		middle := r.low + (high-r.low)/2
		old := false
		err := r.store.Messages(r.qid, p, middle, high, func(s Seq, rec []byte) bool {
			if old = message.EnqueuedAt(rec) <= r.after; old {
				r.low = s + 1
			}
			return false
		})
		if err != nil {
			return err
		}
		if !old {
			high = middle
		}
	}
	return nil
}
