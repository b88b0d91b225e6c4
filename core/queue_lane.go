package core

import (
	"cmp"
	"slices"
	"sync/atomic"
)

// Per-lane memory limits.
const (
	maxWindowEntries = 4096
	maxWindowBytes   = 1 << 20
	maxRecentEntries = 1024
	maxRecentBytes   = 256 << 10
	pageEntries      = 512
	pageBytes        = 1 << 20
	// readAheadLanes is the maximum number of lanes that one receive loads from storage in advance. See
	// pager.readAhead.
	readAheadLanes = 10
	prefetchBelow  = 256 // the next page is prefetched when fewer messages than this are cached
	// maxPrefetchBytes is the cache size at which a lane stops prefetching. It is enough to fill one SQS response.
	maxPrefetchBytes = 10 << 20
	maxReturned      = 64 << 10
)

// lane is an ordered sequence of messages within a queue. Redeliveries come from a heap (lane.returned). First
// deliveries come from a cache (lane.win), which holds consecutive messages starting at lane.pos.
//
// If atTail is set, the cache reaches the newest message, and publishes are appended to it. Otherwise the undelivered
// messages are in three parts, oldest first:
//   - the messages cached in lane.win
//   - a gap that starts at lane.next and must be read from storage
//   - the latest publishes, cached in lane.recent
//
// Once reads have closed the gap, lane.recent is merged into lane.win and atTail is set again.
type lane struct {
	place Place
	count int64 // number of undeleted messages; not maintained for the queue's default (tail) lane

	win       window
	unbounded bool // the window has no size limit; set for memory queues
	atTail    bool
	next      Seq // where the next page read starts; unused if atTail is set
	recent    window
	// gapEnd is the newest message in the gap between lane.win and lane.recent. It is unused if atTail is set.
	gapEnd Seq
	newest Seq // Seq of the lane's newest message, if known

	// pos is the read cursor. Every message before it has already been taken from the lane.
	pos Seq
	// unrecorded is a sorted list of the leased messages that have no delivery record yet. The cursor that is written
	// to storage must not move past them; see storedCursor.
	unrecorded []Seq

	returned minHeap[Seq] // messages ready for redelivery; may contain stale entries
	// numReturned is the number of messages that are ready for redelivery. Unlike len(returned), it excludes stale
	// entries, whose messages have since been leased again or deleted.
	numReturned int
	// spill is the sequence number from which to reload the leases that were dropped from memory. It is 0 if no lease
	// was dropped.
	spill Seq

	inFlight []Seq // in-flight messages that block the rest of a FIFO group, sorted

	paging       bool  // a page read is in progress
	deleted      []Seq // messages deleted during that read; the read may still return them
	inRing       bool
	inStickyRing bool         // the lane is listed in stickyGroups.free or in groupHolder.ring
	holder       *groupHolder // sticky consumer assigned to this group
	asleep       bool         // waiting in laneSet.sleeping for the FIFO queue's delay to end

	deltaBatch uint64
	deltaIndex int

	// evaluated is the sequence number up to which the lane's new messages have been passed to the selector cursors.
	evaluated Seq
	// offered is used for a FIFO group. It is the message that was last offered to the waiting receives, and keeps
	// selectorSet.onNewHead from assigning the same message twice.
	offered Seq
}

// storedCursor returns the position from which to read the lane after a restart. The position never passes a leased
// message that has no delivery record yet.
//
// Passing such a message would lose it: after a restart, messages before the position are found only through their
// delivery records.
func (l *lane) storedCursor() Seq {
	if len(l.unrecorded) > 0 {
		return min(l.unrecorded[0], l.pos)
	}
	return l.pos
}

// entry is a message cached in a window. A message can be consumed before older ones, for example by a receive with a
// selector. Its entry then stays in the window with a nil rec, and is called a hole.
type entry struct {
	seq Seq
	due uint64 // due time; 0 outside the delayed lane
	rec []byte
}

// window is an ordered in-memory buffer of messages.
type window struct {
	buf   []entry
	head  int
	holes int
	bytes int
	// budget points to the node-wide count of the bytes that windows hold. It is nil for a memory queue.
	budget *atomic.Int64
}

func (w *window) add(n int) {
	w.bytes += n
	if w.budget != nil {
		w.budget.Add(int64(n))
	}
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

// at returns the entry at p, or nil.
func (w *window) at(p position) *entry {
	live := w.buf[w.head:]
	i, ok := slices.BinarySearchFunc(live, p, func(e entry, p position) int { return position{e.due, e.seq}.compare(p) })
	if !ok || live[i].rec == nil {
		return nil
	}
	return &live[i]
}

// countUpTo returns the number of entries with a sequence number of at most s. It includes entries whose message has
// already been taken.
func (w *window) countUpTo(s Seq) int {
	n, _ := slices.BinarySearchFunc(w.buf[w.head:], s+1, func(e entry, s Seq) int { return cmp.Compare(e.seq, s) })
	return n
}

// remove drops the message at position p from the cache. An empty entry, called a hole, stays in its place.
func (w *window) remove(p position) {
	if e := w.at(p); e != nil {
		w.add(-len(e.rec))
		e.rec = nil
		w.holes++
	}
}

// startsWithHole reports whether the first entry is a hole (an entry whose message has been removed).
func (w *window) startsWithHole() bool { return w.len() > 0 && w.front().rec == nil }

// trim removes holes (see entry) from the front of the cache and advances the read position, l.pos, past them.
//
// A leased message that is skipped this way is still found after a restart. Either the message has a delivery record,
// or it is listed in l.unrecorded, and the stored cursor never passes a message in that list.
func (l *lane) trim() {
	for l.win.startsWithHole() {
		l.pos = max(l.pos, l.win.pop().seq+1)
	}
}

func (w *window) reset() {
	w.add(-w.bytes)
	*w = window{budget: w.budget}
}

// add appends a new message to the lane. If keep is true, the lane may cache the encoded message rec in memory.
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

// mergePage adds a page of stored messages to the lane's cache. It skips each message for which known(seq) is true.
//
// The page was read from the range [l.next, end). If more is true, the read stopped before the end of that range.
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

// block stops a FIFO lane from delivering the messages that follow message s, until unblock is called.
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

// spillAt records that the lease of requeued message s was dropped from memory and now exists only in
// storage.
func (l *lane) spillAt(s Seq) {
	if l.spill == 0 || s < l.spill {
		l.spill = s
	}
	l.unblock(s)
}

// since returns the cached entries whose sequence number is at least from. If some of those messages may be missing
// from the cache, it returns no entries and false.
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

// estimateReady estimates the number of ready, durable messages. The estimate is the number of entries in memory, plus
// pageEntries if storage may hold more messages.
func (l *lane) estimateReady(durableTail Seq) int {
	n := l.numReturned + l.win.countUpTo(durableTail)
	if l.spill != 0 || !l.atTail && l.next <= durableTail {
		n += pageEntries
	}
	return n
}

// position is the sort key of a message within its lane: first the due time, then the sequence number. In all lanes
// except the delayed lane, the due time is 0.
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
