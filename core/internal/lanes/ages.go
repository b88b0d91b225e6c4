package lanes

import (
	"cmp"
	"math"
	"slices"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
)

// MaxDelayedCount limits the messages scanned to count a queue's delayed messages.
const MaxDelayedCount = 100_000

// AgeTracker counts the messages of a FIFO queue that are still delayed. Other queues keep such messages in a separate
// lane, but a FIFO queue leaves them in their message groups to preserve order.
//
// The count has two sources:
//   - New messages are counted as they arrive.
//   - Messages stored before the queue was loaded, or before its delay was set, are found by a scan of storage.
//     The scan runs once, when the count is first needed.
type AgeTracker struct {
	spans   []ageSpan // oldest first
	Count   int64     // total number of messages in all spans
	Scanned bool      // the scan of storage has finished, and spans includes its result
	Scan    *AgeScan  // scan in progress, or nil
	// From is the first message that was counted on arrival, or 0 if there is none. The scan of storage stops before
	// this message, so that no message is counted twice.
	From change.Seq

	// received lists the messages that were delivered before the queue's delay was set. These messages do not count as
	// delayed, even if their sequence numbers fall within a span.
	received map[change.Seq]struct{}
}

// ageSpan counts consecutive messages with similar enqueue times.
type ageSpan struct {
	seqFirst, seqLast change.Seq
	first, last       int64 // enqueue times in Unix milliseconds
	n                 int64
}

// maxAgeSpans sets the precision of AgeTracker, which divides the queue's delay into about this many intervals. A
// message can still be counted as delayed for up to one interval after it becomes ready. With a 15-minute delay, an
// interval is just under a second.
const maxAgeSpans = 1024

// add counts a new message as delayed. The message must be newer than all those counted so far.
func (a *AgeTracker) add(seq change.Seq, at, delay int64) {
	a.Count++
	if k := len(a.spans); k > 0 && at < a.spans[k-1].first+max(1, delay/maxAgeSpans) {
		s := &a.spans[k-1]
		s.seqLast, s.last, s.n = seq, max(s.last, at), s.n+1
		return
	}
	a.spans = append(a.spans, ageSpan{seqFirst: seq, seqLast: seq, first: at, last: at, n: 1})
}

// NextDue returns when the first of the counted messages becomes ready, given the queue's delay. It returns 0 if there
// is none.
func (a *AgeTracker) NextDue(delay int64) int64 {
	if len(a.spans) == 0 {
		return 0
	}
	return a.spans[0].first + delay
}

// Drop stops counting a deleted message.
func (a *AgeTracker) Drop(seq change.Seq) {
	if _, early := a.received[seq]; early {
		delete(a.received, seq)
		return
	}
	i, _ := slices.BinarySearchFunc(a.spans, seq, func(s ageSpan, seq change.Seq) int { return cmp.Compare(s.seqLast, seq) })
	if i < len(a.spans) && a.spans[i].seqFirst <= seq && a.spans[i].n > 0 {
		a.spans[i].n--
		a.Count--
		return
	}
	if r := a.Scan; r != nil && len(r.Deleted) < MaxDelayedCount {
		r.Deleted[seq] = struct{}{}
	}
}

// Prune removes each span whose messages have all reached the end of their delay.
func (a *AgeTracker) Prune(now, delay int64) {
	k := 0
	for k < len(a.spans) && a.spans[k].last+delay <= now {
		a.Count -= a.spans[k].n
		k++
	}
	if a.spans = slices.Delete(a.spans, 0, k); len(a.spans) == 0 {
		a.received = nil
	}
}

// Track counts a newly published message.
func (a *AgeTracker) Track(seq change.Seq, at, delay int64, now func() int64) {
	if a.From == 0 {
		a.From = seq
	}
	if len(a.spans) >= 2*maxAgeSpans {
		a.Prune(now(), delay)
	}
	a.add(seq, at, delay)
}

// BeginScan registers a scan of storage for the messages that were enqueued after the given time and are not counted
// yet. The last argument is the next sequence number that the node will assign.
func (a *AgeTracker) BeginScan(store change.Store, qid change.QID, after int64, next change.Seq) *AgeScan {
	a.Scan = &AgeScan{Store: store, QID: qid, After: after, End: cmp.Or(a.From, next), Deleted: make(map[change.Seq]struct{})}
	return a.Scan
}

// EndScan ends scan r. It returns false if the result is outdated, because the tracker has been reset.
func (a *AgeTracker) EndScan(r *AgeScan) bool {
	if a.Scan != r {
		return false
	}
	a.Scan = nil
	return true
}

// Merge adds the result of storage scan r to the count of delayed messages. It leaves out messages that have been
// deleted or received.
func (a *AgeTracker) Merge(r *AgeScan, delay int64, received func(AgedMessage) bool) {
	later := a.spans
	a.spans, a.Scanned = nil, true
	for _, m := range r.found {
		switch _, deleted := r.Deleted[m.Seq]; {
		case deleted:
		case !received(m):
			a.add(m.Seq, m.at, delay)
		case a.received == nil:
			a.received = map[change.Seq]struct{}{m.Seq: {}}
		default:
			a.received[m.Seq] = struct{}{}
		}
	}
	a.spans = append(a.spans, later...)
}

// AgeScan finds the still-delayed messages of a FIFO queue in storage, without the queue lock.
type AgeScan struct {
	Store   change.Store
	QID     change.QID
	After   int64                   // messages enqueued after this time are still delayed
	End     change.Seq              // messages at or above this sequence number are already counted
	low     change.Seq              // messages below this sequence number are no longer delayed
	found   []AgedMessage           // delayed messages found so far, at most MaxDelayedCount
	Deleted map[change.Seq]struct{} // messages deleted during the scan; guarded by the queue lock
}

// AgedMessage is a message and its enqueue time.
type AgedMessage struct {
	Place change.Place
	Seq   change.Seq
	at    int64
}

// maxLinearScan limits the linear search for the first message that is still delayed. After skipping this many
// messages, the scan switches to binary search.
const maxLinearScan = 64

// Run scans every message group and collects the still-delayed messages in r.found, oldest first.
func (r *AgeScan) Run() error {
	type laneFrom struct {
		place change.Place
		from  change.Seq
	}
	var lanes []laneFrom
	var bad error
	err := r.Store.Lanes(r.QID, change.Place{}, func(p change.Place, value []byte) bool {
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
		if len(r.found) >= MaxDelayedCount {
			break
		}
	}
	slices.SortFunc(r.found, func(a, b AgedMessage) int { return cmp.Compare(a.Seq, b.Seq) })
	return nil
}

// lane scans the lane at p for messages that are still delayed.
func (r *AgeScan) lane(p change.Place, from change.Seq) error {
	old := 0
	read := func(limit int) error {
		return r.Store.Messages(r.QID, p, max(from, r.low), r.End, func(s change.Seq, rec []byte) bool {
			at := message.EnqueuedAt(rec)
			if at > r.After {
				r.found = append(r.found, AgedMessage{p, s, at})
				return len(r.found) < MaxDelayedCount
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
func (r *AgeScan) bisect(p change.Place) error {
	for high := r.End; high > r.low && high-r.low > maxLinearScan; {
		middle := r.low + (high-r.low)/2
		old := false
		err := r.Store.Messages(r.QID, p, middle, high, func(s change.Seq, rec []byte) bool {
			if old = message.EnqueuedAt(rec) <= r.After; old {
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
