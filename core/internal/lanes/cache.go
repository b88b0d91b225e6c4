package lanes

import (
	"context"
	"sync/atomic"

	"golang.org/x/sync/semaphore"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/internal/wait"
)

const (
	// consumedMS is how long a queue counts as being consumed after a receive.
	consumedMS = 10_000
	// Pages shrink to minPageBytes as the cache fills, and to minGroupPageBytes in a queue with many groups.
	minPageBytes      = 32 << 10
	minGroupPageBytes = 4 << 10
	// maxOverdraftRecord is the largest record that a page includes whole if the cache has no room for it.
	maxOverdraftRecord = 4 << 10
	// lanesPerReader is how many of the most recently used lanes are kept for each operation that is reading pages.
	lanesPerReader = readAheadLanes + 2
)

// Cache limits the memory of the messages that a node's stored queues keep in their windows. It is safe for concurrent use.
//
// A queue that is being consumed may cache a message while the total is within the limit, and any other queue while it is
// within half the limit. An operation can always read a small page, without its large bodies. If that exceeds the limit,
// the queue evicts its least recently used windows before the operation ends. To make room for the queues that are being
// consumed, the engine evicts from the others in the background; see Pressure.
type Cache struct {
	limit    int64
	used     atomic.Int64
	pressure chan struct{}
	// reads limits the memory that the store needs for concurrent page reads of large messages.
	reads *semaphore.Weighted
}

func (c *Cache) init(limit int64) {
	c.limit = limit
	c.pressure = make(chan struct{}, 1)
	c.reads = semaphore.NewWeighted(c.maxReadBytes())
}

func (c *Cache) maxReadBytes() int64 { return max(c.limit/4, 1) }

// Limit returns the size of the cache in bytes.
func (c *Cache) Limit() int64 { return c.limit }

// Used returns the bytes that windows and page reads hold.
func (c *Cache) Used() int64 { return c.used.Load() }

// Pressure returns a channel that is signaled when the cache is short of room. The receiver should call
// [Dispatcher.ShrinkCache] on the queues: first on those that are not being consumed, and then on the largest.
func (c *Cache) Pressure() <-chan struct{} { return c.pressure }

func (c *Cache) signalPressure() { wait.Signal(c.pressure) }

// eighths returns n eighths of the limit.
func (c *Cache) eighths(n int64) int64 { return c.limit * n / 8 }

// add charges n bytes, even beyond the limit. A negative n releases memory.
func (c *Cache) add(n int) {
	if used := c.used.Add(int64(n)); n > 0 && used > c.eighths(7) {
		c.signalPressure()
	}
}

// allows reports whether a queue may bring the total to the given number of bytes.
func (c *Cache) allows(total int64, consumed bool) bool {
	if !consumed {
		return total <= c.eighths(4)
	}
	if total > c.limit {
		c.signalPressure()
	}
	return total <= c.limit
}

// reserve charges n bytes if the queue may cache them, and reports whether it did.
func (c *Cache) reserve(n int, consumed bool) bool {
	if c.allows(c.used.Add(int64(n)), consumed) {
		return true
	}
	c.add(-n)
	return false
}

// allowsPrefetch reports whether there is room for pages that no receive needs yet.
func (c *Cache) allowsPrefetch() bool {
	if c.Used() < c.eighths(5) {
		return true
	}
	c.signalPressure()
	return false
}

// pageBytes returns how many bytes of messages to read from storage at once. Pages shrink as the cache fills.
func (c *Cache) pageBytes() int {
	return int(min(max((c.limit-c.Used())/8, minPageBytes), pageBytes))
}

// awaitRead waits until the store may read messages of about the given size, and returns the function to call after the read.
// The wait lasts only as long as other reads.
func (c *Cache) awaitRead(messageBytes int64) (end func()) {
	if messageBytes <= minPageBytes {
		return func() {}
	}
	n := min(messageBytes, c.maxReadBytes())
	_ = c.reads.Acquire(context.Background(), n) // fails only if the context ends
	return func() { c.reads.Release(n) }
}

// heldBytes estimates the heap memory of a cached record, including the allocator's rounding. Each record has a buffer of
// its own, because a shared buffer would stay in memory for as long as any of its records.
func heldBytes(rec []byte) int {
	const maxSizeClass, allocatorPage, encodingSlack = 32 << 10, 8 << 10, 48
	switch n := len(rec); {
	case n == 0:
		return 0
	case n > maxSizeClass:
		return n + allocatorPage
	default:
		return n + n/8 + encodingSlack
	}
}

// queueCache is one queue's part of the Cache. It lists the lanes that hold memory, in order of use.
type queueCache struct {
	shared         *Cache
	oldest, newest *cacheItem
	bytes          int
	items          int32
	readers        int32 // number of open Readers
	receivedAt     int64 // time of the latest receive, in Unix milliseconds
}

// evictable is a lane, or the state of a selector in one, whose windows can be dropped and read again.
type evictable interface {
	evict()
	// searched reports whether the lane must stay cached while a Reader is open, because every search examines it again.
	// That is true for at most twelve lanes: the tail lane, the delayed lane and the priorities.
	searched() bool
}

// cacheItem accounts for the windows of one lane. It is in its queue's list while it holds memory.
type cacheItem struct {
	queue        *queueCache
	owner        evictable
	older, newer *cacheItem
	bytes        int
}

// charge adds n bytes, which may be negative, and marks the item as used. It does nothing if the item is nil.
func (it *cacheItem) charge(n int) {
	if it == nil || n == 0 {
		return
	}
	qc := it.queue
	listed := it.bytes > 0
	it.bytes += n
	qc.bytes += n
	qc.shared.add(n)
	if qc.newest == it && it.bytes > 0 {
		return
	}
	if listed {
		qc.unlink(it)
	}
	if it.bytes > 0 {
		qc.link(it)
	}
}

func (qc *queueCache) link(it *cacheItem) {
	if qc.newest != nil {
		qc.newest.newer = it
	} else {
		qc.oldest = it
	}
	it.older = qc.newest
	qc.newest = it
	qc.items++
}

func (qc *queueCache) unlink(it *cacheItem) {
	if it.older != nil {
		it.older.newer = it.newer
	} else {
		qc.oldest = it.newer
	}
	if it.newer != nil {
		it.newer.older = it.older
	} else {
		qc.newest = it.older
	}
	it.older = nil
	it.newer = nil
	qc.items--
}

// shrink evicts the queue's least recently used lanes until the node caches at most target bytes. It keeps the few
// lanes that open Readers need, which could otherwise read the same pages forever.
func (qc *queueCache) shrink(target int64) {
	next := qc.oldest
	for n := qc.items - qc.readers*lanesPerReader; n > 0 && qc.shared.Used() > target; n-- {
		it := next
		next = it.newer
		if qc.readers == 0 || !it.owner.searched() {
			it.owner.evict()
		}
	}
}

// enforceLimit evicts from the queue if the cache is over its limit. Call it after every addition to the queue's windows.
func (qc *queueCache) enforceLimit() { qc.shrink(qc.shared.limit) }

// Consumed reports whether the queue has a waiting consumer, or has had a receive recently.
func (dp *Dispatcher) Consumed() bool {
	return dp.clock.Now() < dp.lanes.cache.receivedAt+consumedMS || dp.attended()
}

// CachedBytes returns the queue's part of Cache.Used.
func (ls *Set) CachedBytes() int { return ls.cache.bytes }

// ShrinkCache evicts the queue's messages until a quarter of the cache is free, or half if the queue is not being consumed.
func (dp *Dispatcher) ShrinkCache() {
	qc := &dp.lanes.cache
	if dp.Consumed() {
		qc.shrink(qc.shared.eighths(6))
	} else {
		qc.shrink(qc.shared.eighths(4))
	}
}

// mayCache reports whether there is room for a newly published record.
func (dp *Dispatcher) mayCache(rec []byte) bool {
	c := dp.lanes.cache.shared
	total := c.Used() + int64(heldBytes(rec))
	return c.allows(total, false) || c.allows(total, dp.Consumed()) // the first test avoids reading the clock
}

// AddUncached is like Add for a message of the default lane that nobody is expected to receive.
func (dp *Dispatcher) AddUncached(s change.Seq, rec []byte) { dp.lanes.Tail.add(s, rec, false) }

func (l *Lane) searched() bool { return l.Place.Kind != change.PlaceGroup }

func (l *Lane) evict() {
	l.trim()
	if l.Window.Len() > 0 {
		e := l.Window.front()
		l.AtTail = false
		l.Next = e.Seq
		l.uncached = uncachedHead{e.Seq, e.times()}
	}
	l.gapEnd = l.Newest
	l.Window.reset()
	l.Recent.reset()
}

func (*delayedLane) searched() bool { return true }

func (d *delayedLane) evict() {
	d.trim()
	if d.Window.Len() > 0 {
		e := d.Window.front()
		d.Due = e.Due
		d.Seq = e.Seq
		d.Unread = true
		d.uncached = uncachedHead{e.Seq, e.times()}
	}
	d.Window.reset()
}

func (*cursorLane) searched() bool { return false } // a cursor can order its matches without their records

func (cl *cursorLane) evict() { cl.Window.reset() }

// page collects the messages of one storage read, and reserves their memory before it copies them. It needs no lock.
type page struct {
	cache    *Cache
	consumed bool // see Dispatcher.Consumed
	maxBytes int

	entries  []entry
	bytes    int // total size of the stored records
	reserved int
	err      error // a record is invalid
}

// newPage returns an empty page for lane l, or for the delayed lane if l is nil. The caller must call release.
func (dp *Dispatcher) newPage(l *Lane) page {
	c := dp.lanes.cache.shared
	p := page{cache: c, consumed: dp.Consumed(), maxBytes: c.pageBytes()}
	if l != nil && l.Place.Kind == change.PlaceGroup {
		// Groups take turns, so a page is useful only if the pages of all groups fit.
		portion := int(c.eighths(4)) / max(len(dp.lanes.ByPlace), 1)
		p.maxBytes = min(p.maxBytes, max(portion, minGroupPageBytes))
	}
	return p
}

// full reports whether the page has ended because of its size, so that more messages may follow.
func (p *page) full() bool { return len(p.entries) >= pageEntries || p.bytes >= p.maxBytes }

// add copies a stored record, and reports whether the read should continue. If the cache has no room, add ends the page
// early and leaves out a large body. A receive reads that body later, and charges it to the consumer's connection.
func (p *page) add(at Position, rec []byte) bool {
	if p.err = message.CheckRecord(rec); p.err != nil {
		return false
	}
	e := entry{Seq: at.Seq, Due: at.Due}
	p.bytes += len(rec)
	if !p.cache.reserve(heldBytes(rec), p.consumed) {
		p.maxBytes = min(p.maxBytes, minPageBytes)
		var m message.Stored
		if len(rec) > maxOverdraftRecord && message.Decode(rec, &m) == nil && len(m.Body) > 0 {
			e.wholeSize = int32(message.CountedBytes(rec))
			rec = rec[:len(rec)-len(m.Body)]
		}
		p.cache.add(heldBytes(rec))
	}
	p.reserved += heldBytes(rec)
	record := make([]byte, len(rec))
	copy(record, rec)
	e.Record = record
	p.entries = append(p.entries, e)
	return !p.full()
}

// release ends the page's reservation. The windows that keep its entries charge them again.
func (p *page) release() { p.cache.add(-p.reserved) }
