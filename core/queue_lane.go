package core

import (
	"cmp"
	"slices"
	"sync/atomic"
)

// Bounds of what a lane keeps in memory.
const (
	maxWindowEntries = 4096
	maxWindowBytes   = 1 << 20
	maxRecentEntries = 1024
	maxRecentBytes   = 256 << 10
	pageEntries      = 512
	pageBytes        = 1 << 20
	readAheadLanes   = 10  // lanes that one receive brings into memory
	prefetchBelow    = 256 // entries left in the window when the next page is fetched
	maxReturned      = 64 << 10
)

// lane is one ordered run of messages of a queue. Messages that were never
// received are taken from the window; those that came back, from returned.
//
// The window holds consecutive never-received messages from the lane's read
// position. atTail says that it reaches the newest message: then a send is put
// into it. Otherwise storage holds messages from next on, and recent holds the
// newest sends, so that a page that reaches them joins up without a gap.
type lane struct {
	place Place
	count int64 // live messages; kept for all but the tail lane

	win       window
	unbounded bool // the window holds all that nobody has received
	atTail    bool
	next      Seq // not atTail: where the next page starts
	recent    window
	gapEnd    Seq // not atTail: the newest message that is in neither window nor recent
	newest    Seq // the newest message sent to the lane, if known

	pos        Seq   // all below it has been taken from the window
	unrecorded []Seq // leased without a state record, in order: they hold the stored cursor back

	returned    minHeap[Seq] // may hold entries that are not returned any more
	numReturned int          // leases that are
	spill       Seq          // from here on state records of ready messages may lie in storage only; 0: none

	inFlight []Seq // FIFO: sequences that block what is behind them, sorted

	paging       bool  // a page is being read, by one goroutine
	deleted      []Seq // deleted durably since that began: the page may still show them
	inRing       bool
	inStickyRing bool      // it is in one of the rings of groups
	holder       *Consumer // who has the group to itself
	asleep       bool      // FIFO: its head is delayed

	deltaBatch uint64
	deltaIndex int

	evaluated Seq // the newest message that the views were shown
	offered   Seq // FIFO: the newest head that they were woken for, or others in their place
}

// storedCursor returns the cursor that may be stored: it never passes a message
// without a state record.
func (l *lane) storedCursor() Seq {
	if len(l.unrecorded) > 0 {
		return min(l.unrecorded[0], l.pos)
	}
	return l.pos
}

// entry is a message in a window; a nil record is a hole.
type entry struct {
	seq Seq
	due uint64 // delayed messages
	rec []byte
}

// window is a deque of entries in order.
type window struct {
	buf    []entry
	head   int
	holes  int
	bytes  int
	budget *atomic.Int64 // the node's; counts the bytes of every window
}

func (w *window) add(n int) {
	w.bytes += n
	w.budget.Add(int64(n))
}

func (w *window) len() int { return len(w.buf) - w.head }

func (w *window) front() *entry { return &w.buf[w.head] }

func (w *window) push(e entry) {
	if w.head > 64 && w.head*2 > len(w.buf) {
		n := copy(w.buf, w.buf[w.head:])
		clear(w.buf[n:])
		w.buf, w.head = w.buf[:n], 0
	}
	w.buf = append(w.buf, e)
	w.add(len(e.rec))
}

func (w *window) pop() entry {
	e := w.buf[w.head]
	w.buf[w.head] = entry{}
	w.head++
	w.add(-len(e.rec))
	if e.rec == nil {
		w.holes--
	}
	if w.head == len(w.buf) {
		w.buf, w.head = w.buf[:0], 0
		if cap(w.buf) > maxWindowEntries/4 {
			w.buf = nil
		}
	}
	return e
}

func (w *window) full(entries, bytes int) bool { return w.len() >= entries || w.bytes >= bytes }

// at returns the entry at p, nil if there is none.
func (w *window) at(p position) *entry {
	live := w.buf[w.head:]
	i, ok := slices.BinarySearchFunc(live, p, func(e entry, p position) int { return position{e.due, e.seq}.compare(p) })
	if !ok || live[i].rec == nil {
		return nil
	}
	return &live[i]
}

// countUpTo counts the entries up to a sequence, holes too.
func (w *window) countUpTo(s Seq) int {
	n, _ := slices.BinarySearchFunc(w.buf[w.head:], s+1, func(e entry, s Seq) int { return cmp.Compare(e.seq, s) })
	return n
}

// remove makes a hole at p.
func (w *window) remove(p position) {
	if e := w.at(p); e != nil {
		w.add(-len(e.rec))
		e.rec = nil
		w.holes++
	}
}

// startsWithHole tells whether there is a hole at the front.
func (w *window) startsWithHole() bool { return w.len() > 0 && w.front().rec == nil }

// trim drops holes at the front of the window. What they were has a lease, and a
// state record unless it is among the unmarked: the cursor may go on.
func (l *lane) trim() {
	for l.win.startsWithHole() {
		l.pos = max(l.pos, l.win.pop().seq+1)
	}
}

func (w *window) reset() {
	w.add(-w.bytes)
	*w = window{budget: w.budget}
}

// add puts a message that was just given its sequence behind the others.
// keep is false when no memory is to be spent on it.
func (l *lane) add(s Seq, rec []byte, keep bool) {
	prior := l.newest
	l.newest = s
	if l.atTail {
		if l.unbounded || keep && !l.win.full(maxWindowEntries, maxWindowBytes) {
			l.win.push(entry{seq: s, rec: rec})
			return
		}
		l.atTail, l.next, l.gapEnd = false, s, prior
	}
	if !keep {
		l.recent.reset()
		l.gapEnd = s
		return
	}
	for l.recent.full(maxRecentEntries, maxRecentBytes) && l.recent.len() > 0 {
		l.gapEnd = l.recent.pop().seq
	}
	l.recent.push(entry{seq: s, rec: rec})
}

// mergePage takes over a page that was read from next to end (exclusive); more says
// that it stopped before end, after its last entry. Messages that are known by
// their lease are left out.
func (l *lane) mergePage(page []entry, end Seq, more bool, known func(Seq) bool) {
	for _, e := range page {
		if e.seq >= l.next && !known(e.seq) {
			l.win.push(e)
		}
	}
	if more {
		l.next = page[len(page)-1].seq + 1
		return
	}
	l.next = max(l.next, end)
	if l.gapEnd >= l.next {
		return
	}
	for l.recent.len() > 0 {
		if e := l.recent.pop(); e.seq >= l.next && e.rec != nil && !known(e.seq) {
			l.win.push(e)
		}
	}
	l.recent.reset()
	l.atTail = true
}

// block and unblock keep the sequences that stop a FIFO lane.
func (l *lane) block(s Seq) {
	i, ok := slices.BinarySearch(l.inFlight, s)
	if !ok {
		l.inFlight = slices.Insert(l.inFlight, i, s)
	}
}

func (l *lane) unblock(s Seq) {
	if i, ok := slices.BinarySearch(l.inFlight, s); ok {
		l.inFlight = slices.Delete(l.inFlight, i, i+1)
	}
}

// spillAt records that the returned message s is now tracked only in storage.
func (l *lane) spillAt(s Seq) {
	if l.spill == 0 || s < l.spill {
		l.spill = s
	}
	l.unblock(s)
}

// since returns what was sent to the lane from a sequence on. all is false when
// memory lacks some of it.
func (l *lane) since(from Seq) (entries []entry, all bool) {
	w := &l.win
	if !l.atTail {
		w = &l.recent
		if l.gapEnd >= from {
			return nil, false
		}
	}
	live := w.buf[w.head:]
	i, _ := slices.BinarySearchFunc(live, from, func(e entry, s Seq) int { return cmp.Compare(e.seq, s) })
	return live[i:], true
}

// estimateReady counts what is ready in a lane, up to the newest message that is
// durable. What only storage knows counts as a page.
func (l *lane) estimateReady(durableTail Seq) int {
	n := l.numReturned + l.win.countUpTo(durableTail)
	if l.spill != 0 || !l.atTail && l.next <= durableTail {
		n += pageEntries
	}
	return n
}

// position orders the messages of a lane; due is 0 but in the delayed space.
type position struct {
	due uint64
	seq Seq
}

func (p position) before(o position) bool { return p.compare(o) < 0 }

func (p position) compare(o position) int {
	if c := cmp.Compare(p.due, o.due); c != 0 {
		return c
	}
	return cmp.Compare(p.seq, o.seq)
}
