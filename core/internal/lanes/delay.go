package lanes

import (
	"slices"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
)

// delayedLane holds a queue's delayed messages in due-time order. A message that becomes due is delivered from here
// without moving to another lane. Only the earliest due time needs a timer.
type delayedLane struct {
	Cursor Position // every message before this position has a delivery record or is deleted
	Count  int64    // number of stored messages that have never been received
	// overdue and upcoming are nil until Pager.CountDelayed needs them.
	overdue, upcoming *tally

	Window   window // due messages, in order
	cached   cacheItem
	uncached uncachedHead

	// The next page read starts at the position given by the two fields Due and Seq.
	Due    uint64
	Seq    change.Seq
	Unread bool // storage may hold due messages that have not been loaded into the window

	Next    uint64       // earliest known time at which another message becomes due; 0 if none
	pending []pendingDue // commit batches that add delayed messages and are not durable yet

	Returned    minHeap[change.Seq]
	NumReturned int

	Paging        bool // a page read is in progress
	dueDuringRead bool // a message became due during the read and may be missing from the page
	// deleted lists the messages that were deleted while a read from storage was in progress. The result of that read
	// may still include them.
	deleted []change.Seq
}

// MaxDueTime is the largest due time that storage can encode.
const MaxDueTime = 1<<48 - 1

// pendingDue describes a commit batch that contains delayed messages and is not durable yet. It holds the earliest time
// at which one of those messages is due.
type pendingDue struct {
	batch uint64
	due   uint64
	count int64
}

// delayedHead is a FIFO lane and the time at which its first message becomes ready.
type delayedHead struct {
	at  int64
	seq change.Seq // first message of the lane
	l   *Lane
}

func (s delayedHead) before(o delayedHead) bool {
	if s.at != o.at {
		return s.at < o.at
	}
	return s.seq < o.seq
}

// add registers a delayed message that was published in commit batch n.
func (d *delayedLane) add(n, due uint64) {
	d.count(Position{due, change.MaxSeq}, 1)
	if k := len(d.pending); k > 0 && d.pending[k-1].batch == n {
		d.pending[k-1].due = min(d.pending[k-1].due, due)
		d.pending[k-1].count++
		return
	}
	d.pending = append(d.pending, pendingDue{batch: n, due: due, count: 1})
}

// remove takes a message that has never been received out of the lane.
func (d *delayedLane) remove(p Position) {
	d.Window.remove(p)
	d.uncached.forget(p.Seq)
	d.count(p, -1)
}

// count adds n to the counts that include the message at p.
func (d *delayedLane) count(p Position, n int64) {
	d.Count += n
	d.overdue.add(p, n)
	d.upcoming.add(p, n)
}

// Durable is called when batch n becomes durable. It lowers d.Next, the next due time, if a delayed message in batch n
// or an earlier batch is due sooner.
func (d *delayedLane) Durable(n uint64) {
	for len(d.pending) > 0 && d.pending[0].batch <= n {
		d.Next = clock.Earliest(d.Next, d.pending[0].due)
		d.pending = slices.Delete(d.pending, 0, 1)
	}
}

// End returns the upper bound (exclusive) on the due times that may be read from storage.
//
// A read normally covers everything that is due by now, but it must stop before the due time of any uncommitted
// message. Such a message is not in storage yet. If the read position moved past its due time, the message would never
// be found, because the position never moves back.
func (d *delayedLane) End(now int64) uint64 {
	end := uint64(now) + 1
	for _, p := range d.pending {
		end = min(end, p.due)
	}
	return end
}

// trim removes already taken entries from the front of the window and advances the cursor past them.
func (d *delayedLane) trim() {
	for d.Window.startsWithHole() {
		e := d.Window.pop()
		d.Cursor = Position{e.Due, e.Seq + 1}
	}
}

// available reports whether a delayed message may be ready.
func (d *delayedLane) available() bool { return d.NumReturned > 0 || d.Window.Len() > 0 || d.Unread }
