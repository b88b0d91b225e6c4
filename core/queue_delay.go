package core

import "slices"

// delayedLane is the delayed space of a queue: messages ordered by due time, which
// are delivered from where they lie. One timer a queue, at the head, is enough.
type delayedLane struct {
	cursor position // every message before it has a delivery record or is deleted
	count  int64    // live messages that have never been received

	win window // due messages, in order

	due    uint64 // where the next page starts
	seq    Seq
	unread bool // storage may hold due messages from there on

	next    uint64       // earliest due time known to lie ahead; 0: none known
	pending []pendingDue // sends that are not durable yet

	returned    minHeap[Seq]
	numReturned int

	paging        bool  // a page is being read, by one goroutine
	dueDuringRead bool  // something has become due since that began: the page may lack it
	deleted       []Seq // deleted durably since that began: the page may still show them
}

// maxDueTime is the largest due time that storage can encode.
const maxDueTime = 1<<48 - 1

// pendingDue is the earliest due time that a group sends.
type pendingDue struct {
	batch uint64
	due   uint64
}

// delayedHead is a FIFO lane whose head becomes ready at a time.
type delayedHead struct {
	at  int64
	seq Seq // of the head
	l   *lane
}

func (s delayedHead) before(o delayedHead) bool { return s.at < o.at || s.at == o.at && s.seq < o.seq }

// add remembers a send of group n.
func (d *delayedLane) add(n, due uint64) {
	d.count++
	if k := len(d.pending); k > 0 && d.pending[k-1].batch == n {
		d.pending[k-1].due = min(d.pending[k-1].due, due)
		return
	}
	d.pending = append(d.pending, pendingDue{batch: n, due: due})
}

// durable takes over the sends of groups up to n.
func (d *delayedLane) durable(n uint64) {
	for len(d.pending) > 0 && d.pending[0].batch <= n {
		d.next = earliest(d.next, d.pending[0].due)
		d.pending = slices.Delete(d.pending, 0, 1)
	}
}

// end returns the due time at which a page has to stop: what is not durable is
// never passed.
func (d *delayedLane) end(now int64) uint64 {
	end := uint64(now) + 1
	for _, p := range d.pending {
		end = min(end, p.due)
	}
	return end
}

// trimDue drops holes at the front of what is due; the cursor goes on.
func (d *delayedLane) trim() {
	for d.win.startsWithHole() {
		e := d.win.pop()
		d.cursor = position{e.due, e.seq + 1}
	}
}

// available reports whether a delayed message may be ready.
func (d *delayedLane) available() bool { return d.numReturned > 0 || d.win.len() > 0 || d.unread }
