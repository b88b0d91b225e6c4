package lanes

import (
	"cmp"
	"slices"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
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
	// Pager.ReadAhead.
	readAheadLanes = 10
	prefetchBelow  = 256 // the next page is prefetched when fewer messages than this are cached
	// maxPrefetchBytes is the cache size at which a lane stops prefetching. It is enough to fill one SQS response.
	maxPrefetchBytes = 10 << 20
	maxReturned      = 64 << 10
)

// Lane is an ordered sequence of messages within a queue. Redeliveries come from a heap (Lane.Returned). First
// deliveries come from a cache (Lane.Window), which holds consecutive messages starting at Lane.Pos.
//
// If AtTail is set, the cache reaches the newest message, and publishes are appended to it. Otherwise the undelivered
// messages are in three parts, oldest first:
//   - the messages cached in Lane.Window
//   - a gap that starts at Lane.Next and must be read from storage
//   - the latest publishes, cached in Lane.Recent
//
// Once reads have closed the gap, Lane.Recent is merged into Lane.Window and AtTail is set again.
type Lane struct {
	Place change.Place
	Count int64 // number of undeleted messages; not maintained for the queue's default (tail) lane

	AtTail bool
	Paging bool // a page read is in progress
	InRing bool
	Asleep bool // waiting in Set.sleeping for the FIFO queue's delay to end

	// awaitsFirstTake is set from when a receive pages the group in until one of its messages is taken.
	awaitsFirstTake bool
	interrupted     bool   // the reader must get no more of the group, because it does not hold all of InFlight
	users           int32  // number of leases in memory, and of calls to Set.Pin
	round           uint32 // see pagedGroups.round; the round in which a message was last taken
	// Head is the group's position in the lane index, and writtenHead is the value that was last added to a batch.
	Head, writtenHead record.Head

	cached   cacheItem // accounts for Window and Recent
	uncached uncachedHead
	Window   window
	Next     change.Seq // where the next page read starts; unused if AtTail is set
	Recent   window
	// gapEnd is the newest message in the gap between Lane.Window and Lane.Recent. It is unused if AtTail is set.
	gapEnd change.Seq
	Newest change.Seq // Seq of the lane's newest message, if known

	// Pos is the read cursor. Every message before it has already been taken from the lane.
	Pos change.Seq
	// Unrecorded is a sorted list of the leased messages that have no delivery record yet. The cursor that is written
	// to storage must not move past them; see StoredCursor.
	Unrecorded []change.Seq

	Returned minHeap[change.Seq] // messages ready for redelivery; may contain stale entries
	// NumReturned is the number of messages that are ready for redelivery. Unlike len(Returned), it excludes stale
	// entries, whose messages have since been leased again or deleted.
	NumReturned int
	// Spill is the sequence number from which to reload the leases that were dropped from memory. It is 0 if no lease
	// was dropped.
	Spill change.Seq

	InFlight []change.Seq // in-flight messages that block the rest of a FIFO group, sorted
	reader   *GroupReader // holds the FIFO group; may be nil

	Deleted []change.Seq // messages deleted during a page read; the read may still return them
	Slot    slot         // entry in Dispatcher.order
	Holder  *GroupHolder // sticky consumer assigned to this group
	// lastDelayed is the group's message that Holder last received from the delayed lane, or 0.
	lastDelayed change.Seq

	batch      uint64 // see IndexInBatch
	batchIndex int

	// evaluated is the sequence number up to which the lane's new messages have been passed to the selector cursors.
	evaluated change.Seq
	// offered is used for a FIFO group. It is the message that was last offered to the waiting receives, and keeps
	// selectorSet.onNewHead from assigning the same message twice.
	offered change.Seq
}

// StoredCursor returns the position from which to read the lane after a restart. The position never passes a leased
// message that has no delivery record yet.
//
// Passing such a message would lose it: after a restart, messages before the position are found only through their
// delivery records.
func (l *Lane) StoredCursor() change.Seq {
	if len(l.Unrecorded) > 0 {
		return min(l.Unrecorded[0], l.Pos)
	}
	return l.Pos
}

// IndexInBatch returns the lane's position among the lanes that commit batch n changes. The first call for a batch
// assigns the position next.
func (l *Lane) IndexInBatch(n uint64, next int) int {
	if l.batch != n {
		l.batch = n
		l.batchIndex = next
	}
	return l.batchIndex
}

// entry is a message cached in a window. A message can be consumed before older ones, for example by a receive with a
// selector. Its entry then stays in the window with a nil Record, and is called a hole.
type entry struct {
	Seq    change.Seq
	Due    uint64 // due time; 0 outside the delayed lane
	Record []byte
	// wholeSize is 0 unless Record lacks its body; see page.add. It is then the message's size.
	wholeSize int32
}

// entryBytes is the size of an entry on a 64-bit system.
const entryBytes = 48

// size returns the message's contribution to the size of its queue.
func (e *entry) size() int64 {
	if e.wholeSize != 0 {
		return int64(e.wholeSize)
	}
	return message.CountedBytes(e.Record)
}

// Whole returns the encoded message, or nil if it must be read from storage.
func (e *entry) Whole() []byte {
	if e.wholeSize != 0 {
		return nil
	}
	return e.Record
}

// window is an ordered in-memory buffer of messages.
type window struct {
	Buf   []entry
	Head  int
	Holes int
	Bytes int // total size of the messages, including the bodies that are not cached
	// item is charged for the records and for Buf. It is nil in a memory queue, whose session is charged instead.
	item *cacheItem
}

// count adds the message of e to the window's size if sign is 1, and subtracts it if sign is -1.
func (w *window) count(e *entry, sign int) {
	w.Bytes += sign * (len(e.Record) + int(e.wholeSize))
	w.item.charge(sign * heldBytes(e.Record))
}

func (w *window) setBuf(buf []entry) {
	if grown := cap(buf) - cap(w.Buf); grown != 0 {
		w.item.charge(grown * entryBytes)
	}
	w.Buf = buf
}

// HeldBytes returns the memory of the window's records and buffer. It visits every entry.
func (w *window) HeldBytes() int {
	n := cap(w.Buf) * entryBytes
	for i := w.Head; i < len(w.Buf); i++ {
		n += heldBytes(w.Buf[i].Record)
	}
	return n
}

func (w *window) Len() int { return len(w.Buf) - w.Head }

func (w *window) front() *entry { return &w.Buf[w.Head] }

func (w *window) push(e entry) {
	if w.Head > 64 && w.Head*2 > len(w.Buf) {
		n := copy(w.Buf, w.Buf[w.Head:])
		clear(w.Buf[n:])
		w.Buf = w.Buf[:n]
		w.Head = 0
	}
	w.setBuf(append(w.Buf, e))
	w.count(&e, 1)
}

func (w *window) pop() entry {
	e := w.Buf[w.Head]
	w.Buf[w.Head] = entry{}
	w.Head++
	w.count(&e, -1)
	if e.Record == nil {
		w.Holes--
	}
	if w.Head == len(w.Buf) {
		w.Buf = w.Buf[:0]
		w.Head = 0
		if cap(w.Buf) > maxWindowEntries/4 {
			w.setBuf(nil)
		}
	}
	return e
}

func (w *window) Full(entries, bytes int) bool { return w.Len() >= entries || w.Bytes >= bytes }

// at returns the entry at p, or nil.
func (w *window) at(p Position) *entry {
	live := w.Buf[w.Head:]
	i, ok := slices.BinarySearchFunc(live, p, func(e entry, p Position) int {
		return Position{e.Due, e.Seq}.compare(p)
	})
	if !ok || live[i].Record == nil {
		return nil
	}
	return &live[i]
}

// countUpTo returns the number of entries with a sequence number of at most s. It includes entries whose message has
// already been taken.
func (w *window) countUpTo(s change.Seq) int {
	n, _ := slices.BinarySearchFunc(w.Buf[w.Head:], s+1, func(e entry, s change.Seq) int {
		return cmp.Compare(e.Seq, s)
	})
	return n
}

// remove drops the message at position p from the cache. An empty entry, called a hole, stays in its place.
func (w *window) remove(p Position) {
	if e := w.at(p); e != nil {
		w.count(e, -1)
		e.Record = nil
		e.wholeSize = 0
		w.Holes++
	}
}

// compact drops the holes if there are many. They pile up behind a message that has to wait for a particular consumer.
func (w *window) compact() {
	if w.Holes > pageEntries {
		w.Buf = slices.DeleteFunc(w.Buf, func(e entry) bool { return e.Record == nil })
		w.Head = 0
		w.Holes = 0
	}
}

// startsWithHole reports whether the first entry is a hole (an entry whose message has been removed).
func (w *window) startsWithHole() bool { return w.Len() > 0 && w.front().Record == nil }

func (w *window) reset() {
	w.item.charge(-w.HeldBytes())
	*w = window{item: w.item}
}

// trim removes holes (see entry) from the front of the cache and advances the read position, l.Pos, past them.
//
// A leased message that is skipped this way is still found after a restart. Either the message has a delivery record,
// or it is listed in l.Unrecorded, and the stored cursor never passes a message in that list.
func (l *Lane) trim() {
	for l.Window.startsWithHole() {
		l.Pos = max(l.Pos, l.Window.pop().Seq+1)
	}
}

// add appends a new message to the lane. If keep is true, the lane may cache the encoded message rec in memory.
func (l *Lane) add(s change.Seq, rec []byte, keep bool) {
	prior := l.Newest
	l.Newest = s
	if l.AtTail {
		inMemory := l.Window.item == nil
		cacheable := keep && !l.Window.Full(maxWindowEntries, maxWindowBytes)
		if inMemory || cacheable {
			l.Window.push(entry{Seq: s, Record: rec})
			return
		}
		l.AtTail = false
		l.Next = s
		l.gapEnd = prior
		l.uncached = uncachedHead{s, TimesOf(rec, l.Place)}
	}
	if !keep {
		l.Recent.reset()
		l.gapEnd = s
		return
	}
	for l.Recent.Full(maxRecentEntries, maxRecentBytes) && l.Recent.Len() > 0 {
		l.gapEnd = l.Recent.pop().Seq
	}
	l.Recent.push(entry{Seq: s, Record: rec})
}

// remove takes a message that has never been received out of the lane's windows.
func (l *Lane) remove(s change.Seq) {
	l.Window.remove(Position{Seq: s})
	l.Recent.remove(Position{Seq: s})
	l.uncached.forget(s)
}

// mergePage adds a page of stored messages to the lane's cache. It skips each message for which known(seq) is true.
//
// The page was read from the range [l.Next, end). If more is true, the read stopped before the end of that range.
func (l *Lane) mergePage(page []entry, end change.Seq, more bool, known func(change.Seq) bool) {
	for _, e := range page {
		if e.Seq >= l.Next && !known(e.Seq) {
			l.Window.push(e)
		}
	}
	if more {
		l.Next = page[len(page)-1].Seq + 1
		return
	}
	l.Next = max(l.Next, end)
	if l.gapEnd >= l.Next {
		return
	}
	for l.Recent.Len() > 0 {
		if e := l.Recent.pop(); e.Seq >= l.Next && e.Record != nil && !known(e.Seq) {
			l.Window.push(e)
		}
	}
	l.Recent.reset()
	l.AtTail = true
}

// unread reports whether a page read would add durable messages to l.Window.
func (l *Lane) unread(durableTail change.Seq) bool {
	if l.AtTail {
		return false
	}
	reachedRecent := l.Recent.Len() > 0 && l.gapEnd < l.Next
	return l.Next <= durableTail || reachedRecent
}

// readEnd lowers the end of a storage read if the lane is known to have no later message. A read of one key is much cheaper.
func (l *Lane) readEnd(end change.Seq) change.Seq {
	if l.Count == 1 && l.Head.Current() {
		return min(end, l.Head.Seq+1)
	}
	return end
}

// block stops a FIFO lane from delivering the messages that follow message s, until Unblock is called.
func (l *Lane) block(s change.Seq) {
	i, ok := slices.BinarySearch(l.InFlight, s)
	if !ok {
		l.InFlight = slices.Insert(l.InFlight, i, s)
	}
}

// Unblock undoes block for message s.
func (l *Lane) Unblock(s change.Seq) {
	if i, ok := slices.BinarySearch(l.InFlight, s); ok {
		l.InFlight = slices.Delete(l.InFlight, i, i+1)
	}
	if len(l.InFlight) == 0 {
		l.dropReader()
	}
}

// SpillAt records that the lease of requeued message s was dropped from memory and now exists only in
// storage.
func (l *Lane) SpillAt(s change.Seq) {
	if l.Spill == 0 || s < l.Spill {
		l.Spill = s
	}
	l.Unblock(s)
}

// since returns the cached entries whose sequence number is at least from. If some of those messages may be missing
// from the cache, it returns no entries and false.
func (l *Lane) since(from change.Seq) (entries []entry, all bool) {
	w := &l.Window
	if !l.AtTail {
		w = &l.Recent
		if l.gapEnd >= from {
			return nil, false
		}
	}
	live := w.Buf[w.Head:]
	i, _ := slices.BinarySearchFunc(live, from, func(e entry, s change.Seq) int { return cmp.Compare(e.Seq, s) })
	return live[i:], true
}

// estimateReady estimates the number of ready, durable messages. The estimate is the number of entries in memory, plus
// pageEntries if storage may hold more messages.
func (l *Lane) estimateReady(durableTail change.Seq) int {
	n := l.NumReturned + l.Window.countUpTo(durableTail)
	moreStored := !l.AtTail && l.Next <= durableTail
	if l.Spill != 0 || moreStored {
		n += pageEntries
	}
	return n
}

// Position is the sort key of a message within its lane: first the due time, then the sequence number. In all lanes
// except the delayed lane, the due time is 0.
type Position struct {
	Due uint64
	Seq change.Seq
}

func (p Position) before(o Position) bool { return p.compare(o) < 0 }

func (p Position) compare(o Position) int {
	if c := cmp.Compare(p.Due, o.Due); c != 0 {
		return c
	}
	return cmp.Compare(p.Seq, o.Seq)
}
