package lanes

import (
	"cmp"
	"slices"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
)

// AgeTracker counts the messages of a FIFO queue that are still delayed. Other queues keep such messages in a separate
// lane, but a FIFO queue leaves them in their message groups to preserve order.
//
// The count has two sources:
//   - New messages are counted as they arrive.
//   - Messages stored before the queue was loaded, or before its delay was set, are found by a scan of storage.
//     The scan runs once, when the count is first needed.
type AgeTracker struct {
	spans []ageSpan // oldest first
	Count int64     // total number of messages in all spans
	scan  *ageScan  // nil until the tracker is first used
}

// ageSpan counts the messages that were enqueued in one interval.
type ageSpan struct {
	first, last int64 // enqueue times in Unix milliseconds
	n           int64
}

// maxAgeSpans sets the precision of AgeTracker, which divides the queue's delay into about this many intervals. A
// message can still be counted as delayed for up to one interval after it becomes ready. With a 15-minute delay, an
// interval is just under a second.
const maxAgeSpans = 1024

// find returns the index of the span for an enqueue time, or the index at which to insert it.
func (a *AgeTracker) find(at, delay int64) (int, bool) {
	width := max(1, delay/maxAgeSpans)
	return slices.BinarySearchFunc(a.spans, at/width, func(s ageSpan, interval int64) int {
		return cmp.Compare(s.first/width, interval)
	})
}

// add counts a message as delayed.
func (a *AgeTracker) add(at, delay int64) {
	i, found := a.find(at, delay)
	if !found {
		a.spans = slices.Insert(a.spans, i, ageSpan{first: at})
	}
	s := &a.spans[i]
	s.first = min(s.first, at)
	s.last = max(s.last, at)
	s.n = s.n + 1
	a.Count++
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
func (a *AgeTracker) Drop(le *Lease, delay int64) {
	at := le.Times.EnqueuedAt
	if a.Count == 0 || !a.scan.covers(le) || le.receivedBefore(at+delay) {
		return
	}
	if i, found := a.find(at, delay); found && a.spans[i].first <= at && a.spans[i].n > 0 {
		a.spans[i].n--
		a.Count--
	}
}

// receivedBefore reports whether the message was first delivered before the given time. That can precede the end of its
// delay if the delay was set later.
func (l *Lease) receivedBefore(at int64) bool { return l.Receives > 0 && l.FirstReceived < at }

// Prune removes each span whose messages have all reached the end of their delay.
func (a *AgeTracker) Prune(now, delay int64) {
	k := 0
	for k < len(a.spans) && a.spans[k].last+delay <= now {
		a.Count -= a.spans[k].n
		k++
	}
	a.spans = slices.Delete(a.spans, 0, k)
}

// Track counts a newly published message.
func (a *AgeTracker) Track(seq change.Seq, at, delay int64, now func() int64) {
	if a.scan == nil {
		a.scan = &ageScan{end: seq, since: now()}
	}
	if len(a.spans) >= 2*maxAgeSpans {
		a.Prune(now(), delay)
	}
	a.add(at, delay)
}

// countStep continues Pager.CountDelayed with one page of the scan.
func (a *AgeTracker) countStep(pg *Pager) (n int64, done bool, err error) {
	ls := pg.Lanes
	delay := ls.Config.Delay.Milliseconds()
	now := pg.Dispatch.clock.Now()
	if a.scan == nil {
		a.scan = &ageScan{end: ls.DurableTail + 1, since: now}
	}
	scan := a.scan
	a.Prune(now, delay)
	waiting := pg.State.Messages - ls.Leases.Held()
	if scan.done || scan.since+delay <= now || a.Count >= pg.State.Messages {
		return min(a.Count, waiting), true, nil
	}
	page := agePage{ageScan: *scan, store: pg.Store, qid: pg.QID, after: now - delay}
	gone, err := pg.readForCount(page.read)
	if err != nil || a.scan != scan { // the queue may have been reset, or its delay changed
		return 0, false, err
	}
	*scan = page.ageScan
	for _, m := range page.found {
		_, le := ls.Leases.Find(m.seq)
		taken := le != nil && (le.Status == LeaseDeleting || le.receivedBefore(m.at+delay))
		if !gone[m.seq] && !taken {
			a.add(m.at, delay)
		}
	}
	return 0, false, nil
}

// ageScan is the progress of the search for the delayed messages that an AgeTracker has not counted on arrival.
type ageScan struct {
	end   change.Seq // messages at or above this sequence number are counted on arrival
	since int64      // the other messages were enqueued by this time
	low   change.Seq // messages below this sequence number are no longer delayed

	finished change.Place // last group that has been read completely
	next     change.Ref   // the scan has passed all earlier groups and messages
	done     bool
}

// covers reports whether a message was counted on arrival, or has been passed by the scan.
func (r *ageScan) covers(le *Lease) bool {
	return le.Seq >= r.end || cmp.Or(cmp.Compare(le.Place.N, r.next.Place.N), cmp.Compare(le.Seq, r.next.Seq)) < 0
}

// agePage advances a copy of an ageScan by one page, without the queue lock.
type agePage struct {
	ageScan
	store change.Store
	qid   change.QID
	after int64 // messages enqueued after this time are still delayed
	found []agedMessage
}

// agedMessage is a message and its enqueue time.
type agedMessage struct {
	seq change.Seq
	at  int64
}

// maxLinearScan limits the linear search for the first message that is still delayed. After skipping this many
// messages, the scan switches to binary search.
const maxLinearScan = 64

// read collects up to pageEntries delayed messages from up to pageEntries groups.
func (r *agePage) read() error {
	var bad error
	groups := 0
	r.done = true
	err := r.store.Lanes(r.qid, r.finished, func(p change.Place, value []byte) bool {
		var st record.Lane
		if st, bad = record.DecodeLane(value); bad != nil {
			return false
		}
		if p != r.next.Place {
			r.next = change.Ref{Place: p, Seq: st.Cursor}
		}
		if head := st.Head; st.Count > 1 || !head.Current() {
			bad = r.readLane(p)
		} else if head.Seq >= r.next.Seq && head.Seq < r.end && head.EnqueuedAt > r.after {
			r.found = append(r.found, agedMessage{head.Seq, head.EnqueuedAt})
			r.next.Seq = head.Seq + 1
		}
		if len(r.found) < pageEntries {
			r.finished = p
			r.next.Seq = r.end
		}
		groups++
		r.done = bad == nil && max(groups, len(r.found)) < pageEntries
		return r.done
	})
	return cmp.Or(err, bad)
}

// readLane continues the scan of the lane at p until its end, or until the page is full.
func (r *agePage) readLane(p change.Place) error {
	for {
		old := 0
		err := r.store.Messages(r.qid, p, max(r.next.Seq, r.low), r.end, func(s change.Seq, rec []byte) bool {
			r.next.Seq = s + 1
			if message.CheckRecord(rec) != nil {
				return true // a receive reports the damage
			}
			if at := message.EnqueuedAt(rec); at > r.after {
				r.found = append(r.found, agedMessage{s, at})
				return len(r.found) < pageEntries
			}
			r.low = s + 1
			old++
			return old < maxLinearScan
		})
		if err != nil || old < maxLinearScan {
			return err
		}
		if err := r.bisect(p); err != nil {
			return err
		}
	}
}

// bisect skips ahead in lane p by binary search. It raises r.low, the point at which the scan continues, until r.low is
// close to the first message that is still delayed.
func (r *agePage) bisect(p change.Place) error {
	for high := r.end; high > r.low && high-r.low > maxLinearScan; {
		middle := r.low + (high-r.low)/2
		old := false
		err := r.store.Messages(r.qid, p, middle, high, func(s change.Seq, rec []byte) bool {
			if old = message.CheckRecord(rec) == nil && message.EnqueuedAt(rec) <= r.after; old {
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
