package core

import "slices"

// dueLane is the delayed space of a queue: messages ordered by due time, which
// are delivered from where they lie. One timer a queue, at the head, is enough.
type dueLane struct {
	cursor viewPos // every message before it has a delivery record or is deleted
	count  int64   // live messages that have never been received

	win window // due messages, in order

	due uint64 // where the next page starts
	seq Seq
	hot bool // storage may hold due messages from there on

	next    uint64       // earliest due time known to lie ahead; 0: none known
	pending []pendingDue // sends that are not durable yet

	returned minHeap[Seq]
	back     int

	paging bool  // a page is being read, by one goroutine
	again  bool  // something has become due since that began: the page may lack it
	forgot []Seq // deleted durably since that began: the page may still show them
}

// maxDueTime is the largest due time that storage can encode.
const maxDueTime = 1<<48 - 1

// pendingDue is the earliest due time that a group sends.
type pendingDue struct {
	group uint64
	due   uint64
}

// sleeper is a FIFO lane whose head becomes ready at a time.
type sleeper struct {
	at  int64
	seq Seq // of the head
	l   *lane
}

func (s sleeper) before(o sleeper) bool { return s.at < o.at || s.at == o.at && s.seq < o.seq }

// send remembers a send of group n.
func (d *dueLane) send(n, due uint64) {
	d.count++
	if k := len(d.pending); k > 0 && d.pending[k-1].group == n {
		d.pending[k-1].due = min(d.pending[k-1].due, due)
		return
	}
	d.pending = append(d.pending, pendingDue{group: n, due: due})
}

// durable takes over the sends of groups up to n.
func (d *dueLane) durable(n uint64) {
	for len(d.pending) > 0 && d.pending[0].group <= n {
		d.next = earliest(d.next, d.pending[0].due)
		d.pending = slices.Delete(d.pending, 0, 1)
	}
}

// end returns the due time at which a page has to stop: what is not durable is
// never passed.
func (d *dueLane) end(now int64) uint64 {
	end := uint64(now) + 1
	for _, p := range d.pending {
		end = min(end, p.due)
	}
	return end
}

// trimDue drops holes at the front of what is due; the cursor goes on.
func (d *dueLane) trim() {
	for d.win.hole() {
		e := d.win.pop()
		d.cursor = viewPos{e.due, e.seq + 1}
	}
}

// available reports whether a delayed message may be ready.
func (d *dueLane) available() bool { return d.back > 0 || d.win.len() > 0 || d.hot }
