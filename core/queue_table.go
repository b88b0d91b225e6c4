package core

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/internal/wait"
)

// evictAfter is how many runs of Engine.evictIdle must find a queue unused before the queue is unloaded from memory.
const evictAfter = 2

// minLoadedLimit is queueTable.minLimit, unless memory is small. When the number of loaded queues exceeds
// queueTable.limit, the engine unloads idle queues without waiting for the next sweep.
const minLoadedLimit = 16 << 10

// queueTable holds the queues that are loaded in memory, by name. A lookup tries this map first and then storage.
//
// A queue that is being created or deleted stays in the map until the creation or deletion is durable. Until then,
// a lookup in storage could miss the new queue or still find the deleted one.
type queueTable struct {
	loadMu        sync.Mutex  // serializes loading and creating queues
	memoryConfigs configCache // guarded by loadMu

	holders      deadLetterHolders
	postponed    postponedDiscards
	discardsHeld atomic.Bool // changed under loadMu; see Catalog.HoldDiscards
	uncleanBelow Seq         // lower numbers were assigned before the latest crash; set at startup

	mu        sync.RWMutex
	byName    map[string]*queue
	demanded  map[*queue]struct{} // the queues that may have demand; see Client.Demand
	limit     int                 // size above which idle queues are evicted
	minLimit  int                 // lowest value of limit
	overLimit chan struct{}       // signaled when limit is exceeded
}

func newQueueTable() queueTable {
	return queueTable{
		byName: make(map[string]*queue), demanded: make(map[*queue]struct{}),
		limit: minLoadedLimit, minLimit: minLoadedLimit, overLimit: make(chan struct{}, 1),
	}
}

// get returns the named queue, or nil if it is not loaded. It takes no reference, so the queue may be evicted at any time.
func (c *queueTable) get(name string) *queue {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.byName[name]
}

// acquire is like get, but the queue stays loaded until the caller calls unref.
func (c *queueTable) acquire(name string) *queue {
	c.mu.RLock()
	defer c.mu.RUnlock()
	q := c.byName[name]
	if q != nil {
		q.ref()
	}
	return q
}

// removeUnused removes q and returns true, unless q has a reference. The caller holds q.mu.
func (c *queueTable) removeUnused(q *queue) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if q.refs.Load() > 0 {
		return false
	}
	if q.engine.monitored(q.name) {
		q.engine.meters.Unload(q.name, q.meter)
	}
	delete(c.demanded, q)
	delete(c.byName, q.name)
	return true
}

// all returns the loaded queues in a new slice, so that the caller can lock them without holding c.mu.
func (c *queueTable) all() []*queue {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return slices.Collect(maps.Values(c.byName))
}

// add inserts q and requests eviction of idle queues if the map is over its limit.
func (c *queueTable) add(q *queue) {
	c.mu.Lock()
	c.byName[q.name] = q
	large := len(c.byName) > c.limit
	c.mu.Unlock()
	if large {
		wait.Signal(c.overLimit)
	}
}

// remove removes q, unless a newer queue has taken its name.
func (c *queueTable) remove(q *queue) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.demanded, q)
	if c.byName[q.name] == q {
		delete(c.byName, q.name)
	}
}

// setDemanded adds q to c.demanded or removes it. The caller holds q.mu.
func (c *queueTable) setDemanded(q *queue, demanded bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.demanded, q)
	if demanded && c.byName[q.name] == q {
		c.demanded[q] = struct{}{}
	}
}

// resetLimit postpones the next eviction of idle queues until the map has grown by an eighth.
func (c *queueTable) resetLimit() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.limit = max(c.minLimit, len(c.byName)+len(c.byName)/8)
}

// acquire returns the named queue, which stays loaded until the caller calls unref. It may be marked as deleted.
//
// The queue has its copies of all earlier broadcasts. That can take a commit, so the caller must hold no queue lock.
func (e *Engine) acquire(name string) (*queue, error) {
	q, _, err := e.acquireAsIs(name)
	if err != nil {
		return nil, err
	}
	if err := e.broadcasts.catchUp(q); err != nil && err != ErrNoQueue {
		q.unref()
		return nil, err
	}
	if n := q.broadcastBatch.Load(); n != 0 {
		if n >= e.seq.DurableBatch() { // the newest durable batch may not be visible yet
			e.seq.Flush()
		}
		q.broadcastBatch.CompareAndSwap(n, 0)
	}
	return q, nil
}

// acquireAsIs is like acquire, but ignores broadcasts. It also reports whether it had to load the queue.
func (e *Engine) acquireAsIs(name string) (q *queue, loaded bool, err error) {
	if err := e.life.CheckServing(); err != nil {
		return nil, false, err
	}
	q = e.queues.acquire(name)
	if loaded = q == nil; loaded {
		e.queues.loadMu.Lock()
		q, err = e.loadQueue(name)
		e.queues.loadMu.Unlock()
	}
	if err == nil && q.lacksHistory() {
		e.histories.create(q)
	}
	return q, loaded, err
}

// queueRecord returns the record of the named queue, for callers that only read its settings. The queue may be marked as
// deleted.
func (e *Engine) queueRecord(name string) (*record.Queue, error) {
	q, _, err := e.acquireAsIs(name)
	if err != nil {
		return nil, err
	}
	defer q.unref()
	return q.shared.Load(), nil
}

// loadQueue returns the named queue, first reading it from storage into e.queues if needed. The caller holds
// e.queues.loadMu, and must call unref.
func (e *Engine) loadQueue(name string) (*queue, error) {
	q := e.queues.acquire(name)
	if q != nil {
		return q, nil
	}
	qid, err := e.store.QueueID(name)
	if err != nil {
		return nil, fmt.Errorf("queue %q: %w", name, err)
	}
	if qid == 0 {
		return nil, ErrNoQueue
	}
	b, err := e.store.QueueRecord(qid)
	if err != nil {
		return nil, fmt.Errorf("queue %q: %w", name, err)
	}
	rec, err := record.DecodeQueue(b)
	if err != nil {
		return nil, fmt.Errorf("queue %q: %w", name, err)
	}
	st, err := record.ReadQueueState(e.store, qid)
	if err != nil {
		return nil, fmt.Errorf("queue %q: %w", name, err)
	}
	q = e.newQueue(rec, qid, st, false)
	q.redeliverBelow = min(st.Watermark, e.queues.uncleanBelow)
	e.histories.open(q)
	q.ref()
	e.queues.add(q)
	return q, nil
}

// withQueue calls f with the named queue loaded and locked.
func (e *Engine) withQueue(name string, f func(q *queue) error) error {
	return e.withSubscribedQueue(name, func(q *queue) error {
		q.activateLocked()
		return f(q)
	})
}

// withSubscribedQueue is like withQueue, but leaves a memory queue dormant. It is for the steps of subscribing.
func (e *Engine) withSubscribedQueue(name string, f func(q *queue) error) error {
	q, err := e.acquire(name)
	if err != nil {
		return err
	}
	defer q.unref()
	q.lockForSubscriber()
	defer q.mu.Unlock()
	if err := q.usableLocked(); err != nil {
		return err
	}
	return f(q)
}

// withQueueToEmpty calls empty, which purges or deletes the named queue, with the queue locked. It returns ErrInUse
// instead if mayEmpty is false.
//
// Unlike withQueue, it accepts a queue that is damaged (ErrCorrupt) or whose payer has no memory to load it (ErrQuota),
// because emptying the queue is the remedy for both. The callbacks may therefore see a queue that is not loaded, or
// that has not caught up with its broadcasts.
func (e *Engine) withQueueToEmpty(name string, mayEmpty func(*queue) bool, empty func(q *queue) error) error {
	q, err := e.acquire(name)
	if errors.Is(err, ErrCorrupt) || errors.Is(err, ErrQuota) {
		q, _, err = e.acquireAsIs(name) // skips the broadcasts, whose copies the purge or deletion cancels
	}
	if err != nil {
		return err
	}
	defer q.unref()
	q.mu.Lock()
	defer q.mu.Unlock()
	err = q.usableLocked()
	if errors.Is(err, ErrQuota) && mayEmpty(q) {
		// Exceed the share briefly. Only loading finds the rejected messages, which removeMessages must wait for.
		err = q.forceLoadLocked()
	}
	switch {
	case err != nil && !errors.Is(err, ErrCorrupt):
		return err
	case !mayEmpty(q):
		return ErrInUse
	}
	return empty(q)
}

// ref keeps the queue loaded until unref. The caller holds another reference, or the lock of a queue that is not closed.
func (q *queue) ref() { q.refs.Add(1) }

// unref ends a reference. It does nothing if q is nil.
func (q *queue) unref() {
	if q != nil && q.refs.Add(-1) < 0 {
		panic("core: queue " + q.name + " has a negative reference count")
	}
}

// goLocked runs f in the background, with a reference to q.
func (q *queue) goLocked(name string, f func()) {
	q.ref()
	q.engine.life.Background(name, func() {
		defer q.unref()
		f()
	})
}

// closeLocked stops the timer of a deleted or evicted queue, frees its cache and leases, and removes it from every Owner.
// The caller removes it from the queueTable.
func (q *queue) closeLocked() {
	q.lanes.Close()
	if w := q.history.Swap(nil); w != nil {
		w.to.unref()
	}
	if q.timer != nil {
		q.timer.Stop()
	}
	q.resetLocked()
}

// evict unloads the queue if it is idle and has no references. The idle queue of a subscriber becomes dormant instead.
func (q *queue) evict() {
	e := q.engine
	q.mu.lockAsIs()
	defer q.mu.Unlock()
	if q.isDormantLocked() {
		return
	}
	q.idleSweeps++
	q.dispatch.Selectors.DropIdle(e.clock.Now())
	if q.idleSweeps == evictAfter && q.memory == nil {
		q.lanes.PageOutUnused() // holds a reference, so a later pass unloads the queue
	}
	if q.idleSweeps >= evictAfter && q.mayDeactivateLocked() {
		q.deactivateLocked()
		return
	}
	parked := q.dispatch.Parked() + q.dispatch.Waiters.Standby.Len
	consumed := parked > 0 || q.use.consumers > 0 || q.leases.Held() > 0
	awaitsExpiry := q.expiryScanAt != 0 && q.journal.State.Messages > 0
	busy := q.memory != nil || consumed || len(q.dedup) > 0 || q.journal.Busy() || awaitsExpiry
	limitsRate := q.pace.remembers(e.clock.Now()) // a reloaded queue would deliver at once
	if q.lanes.Closed || busy || limitsRate || q.idleSweeps < evictAfter || !e.queues.removeUnused(q) {
		return
	}
	q.closeLocked()
}

// unload is like evict, but does not wait for the queue to become idle.
func (q *queue) unload() {
	q.mu.lockAsIs()
	q.idleSweeps = evictAfter
	q.mu.Unlock()
	q.evict()
}

// evictIdle unloads the queues that have not been used since the previous call.
func (e *Engine) evictIdle() {
	for _, q := range e.queues.all() {
		if !e.life.Stopped() {
			q.evict()
		}
	}
	e.queues.resetLimit()
}

// A call of reclaimCacheOnce visits every loaded queue, so the pause after it grows with their number.
const (
	reclaimPause         = 20 * time.Millisecond
	reclaimPausePerQueue = 20 * time.Microsecond
)

// shrinkCaches evicts messages from the queues that are not being consumed, and then from those that cache the most.
func shrinkCaches(queues []*queue) {
	type usage struct {
		q     *queue
		bytes int
	}
	var consumed []usage
	for _, q := range queues {
		if !q.lockIfActive() {
			continue
		}
		switch bytes := q.lanes.CachedBytes(); {
		case bytes == 0:
		case q.dispatch.Consumed():
			consumed = append(consumed, usage{q, bytes})
		default:
			q.dispatch.ShrinkCache()
		}
		q.mu.Unlock()
	}
	slices.SortFunc(consumed, func(a, b usage) int { return cmp.Compare(b.bytes, a.bytes) })
	for _, u := range consumed {
		u.q.mu.Lock()
		u.q.dispatch.ShrinkCache()
		u.q.mu.Unlock()
	}
}

// reclaimCacheOnce frees part of the message cache for the queues that are being consumed; see lanes.Cache. It then pauses,
// because it visits every loaded queue.
func (e *Engine) reclaimCacheOnce() {
	queues := e.queues.all()
	shrinkCaches(queues)
	e.life.Sleep(reclaimPause+time.Duration(len(queues))*reclaimPausePerQueue, nil)
}
