package storage

import (
	"context"
	"math"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/internal/wait"
)

// watcher runs a goroutine that monitors free disk space and the amount of unflushed data in the WAL.
type watcher struct {
	db      *DB
	wakeup  chan struct{} // wakes the watcher goroutine; capacity 1
	request chan struct{} // like wakeup, but unbuffered; see checkNow
	stop    chan struct{}
	done    chan struct{}

	written    atomic.Int64 // bytes written since the last check
	checkAfter atomic.Int64 // the next check runs once this many bytes have been written
	checkedAt  atomic.Int64 // time of the last check; all times here are relative to DB.openedAt

	free, total atomic.Uint64
	used, room  atomic.Int64  // see DB.Space
	ceiling     atomic.Uint64 // upper bound of the watermark
	full        atomic.Bool
	limit       sizeLimit
	noSpaceAt   atomic.Int64 // when a write last ran out of space; 0 if never
	compactedAt atomic.Int64 // when a compaction was last allowed

	rangeDropped atomic.Bool // a key range was deleted since the last requested flush
	rangeDue     atomic.Bool // the timer set by droppedRange has fired, so it is time to flush

	reserveMissing bool // Options.Reserve is waiting for enough free space

	flushed   <-chan struct{} // closed when the requested flush completes; nil if there is none
	flushedAt time.Duration   // when the last flush was requested
}

func newWatcher(d *DB) *watcher {
	w := &watcher{db: d, wakeup: make(chan struct{}, 1), stop: make(chan struct{}), done: make(chan struct{})}
	w.request = make(chan struct{})
	w.checkAfter.Store(minWatchBytes)
	w.ceiling.Store(math.MaxUint64)
	w.room.Store(math.MaxInt64) // the first check can take a while, and the store must not count as full until then
	return w
}

// wrote records a write of n bytes and wakes the watcher if a check is due.
func (w *watcher) wrote(n int) {
	if w.written.Add(int64(n)) >= w.checkAfter.Load() ||
		time.Since(w.db.openedAt)-time.Duration(w.checkedAt.Load()) >= watchDelay {
		w.wake()
	}
}

// droppedRange schedules a memtable flush after a key range has been deleted. The deletion frees no disk space until it
// is flushed. The caller holds DB.writing.
func (w *watcher) droppedRange() {
	if w.db.opts.Memory || !w.rangeDropped.CompareAndSwap(false, true) {
		return
	}
	time.AfterFunc(rangeDeleteFlushDelay, func() {
		w.rangeDue.Store(true)
		w.wake()
	})
}

// wake asks the watcher goroutine to check the free disk space and the WAL size. It never blocks.
func (w *watcher) wake() { wait.Signal(w.wakeup) }

// checkNow is like wake, but waits until the check is complete or ctx ends.
func (w *watcher) checkNow(ctx context.Context) {
	for range 2 { // the watcher takes the second request after the check for the first
		select {
		case w.request <- struct{}{}:
		case <-w.done:
		case <-ctx.Done():
		}
	}
}

func (w *watcher) run() {
	defer close(w.done)
	for {
		w.check()
		var again <-chan time.Time
		if w.needsSpace() || w.reserveMissing {
			// Poll, because another process may free space.
			again = time.After(fullCheckDelay)
		}
		select {
		case <-w.wakeup:
		case <-w.request:
		case <-again:
		case <-w.stop:
			return
		}
	}
}

func (w *watcher) check() {
	w.written.Store(0)
	w.checkedAt.Store(int64(time.Since(w.db.openedAt)))
	w.measureStore()
	left := w.checkDisk()
	w.updateRoom(left)
	w.checkAfter.Store(min(max(left/8, minWatchBytes), maxWatchBytes, int64(w.maxLogBytes())/4))
	w.checkLog()
	if !w.db.opts.frozen {
		w.db.reclaim.maybeStart()
	}
}

// measureStore updates the store's size, and what depends on it.
func (w *watcher) measureStore() {
	d := w.db
	if d.Err() != nil {
		return
	}
	m := d.pebble.Metrics()
	size := uint64(m.Total().TablesSize) + m.BlobFiles.LiveSize
	used := size + m.WAL.Size
	w.used.Store(int64(used))
	if d.opts.MaxBytes > 0 {
		w.limit.check(d, size)
	}
	// A replicated store shares its disk with a log and with snapshots, whose sizes it does not know.
	if d.opts.defaultWatermark() && !d.opts.Replicated {
		w.ceiling.Store(d.opts.Profile.flushRoom() + used) // compactions at most rewrite the store
	}
}

// updateRoom records how much more the store can take, given the bytes that the disk can still take.
func (w *watcher) updateRoom(left int64) {
	if limit := w.db.opts.MaxBytes; limit > 0 {
		left = min(left, int64(limit)-w.used.Load())
	}
	w.room.Store(max(left, 0))
}

// Space returns the bytes that the store uses, and how many more it can take before the disk counts as full or the
// store reaches Options.MaxBytes. The values are those of the latest periodic check, so Space is cheap.
func (d *DB) Space() (used, free int64) {
	w := d.watch
	// Compactions free space without a write that would trigger a check. That matters only once space is short.
	used = w.used.Load()
	free = w.room.Load()
	if used > free {
		w.wrote(0)
	}
	return used, free
}

// CheckSpace starts a new measurement of the disk, which otherwise only writes cause. It does not block.
func (d *DB) CheckSpace() { d.watch.wrote(0) }

// needsSpace reports whether the disk is full or the store has reached its size limit.
func (w *watcher) needsSpace() bool { return w.full.Load() || w.limit.reached.Load() }

// maxLogBytes returns the WAL size that triggers a flush.
//
// Data in the WAL does not count toward Options.MaxBytes until it is flushed to tables. To keep the store from growing
// far beyond MaxBytes unnoticed, the result is at most an eighth of MaxBytes.
func (w *watcher) maxLogBytes() uint64 {
	o := &w.db.opts
	if o.MaxBytes == 0 {
		return uint64(o.Profile.MaxLiveLogBytes)
	}
	return min(uint64(o.Profile.MaxLiveLogBytes), o.MaxBytes/8)
}

// onExhausted records that a write ran out of space or file descriptors. It never blocks.
func (w *watcher) onExhausted(err error) {
	if errmatch.NoSpace(err) {
		w.noSpaceAt.Store(max(int64(time.Since(w.db.openedAt)), 1))
	}
	w.wake()
}

// allowCompaction reports whether a compaction may start.
//
// On an almost full disk, the remaining space is needed for the WAL and flushes, so most compactions are refused. One
// is still allowed every few seconds, because it might free space; see compactionProbeDelay.
func (w *watcher) allowCompaction() bool {
	usage, err := w.db.opts.FS.GetDiskUsage(w.db.opts.Dir)
	if err != nil {
		return true
	}
	now := int64(time.Since(w.db.openedAt))
	last := w.compactedAt.Load()
	if usage.AvailBytes < w.watermark(usage.TotalBytes)/compactionDiskShare &&
		now-last < int64(compactionProbeDelay) {
		return false
	}
	w.compactedAt.Store(now)
	return true
}

// watermark returns the amount of free space below which the disk counts as full. It is a fraction of the disk's size
// (MinFreeFraction), but at most MinFreeBytes. On a small disk, the default fraction would leave too little space for
// flushes and compactions. With the default settings, such a disk therefore gets a higher watermark.
func (o *Options) watermark(total uint64) uint64 {
	mark := min(o.MinFreeBytes, uint64(float64(total)*o.MinFreeFraction))
	if o.defaultWatermark() {
		mark = max(mark, min(o.Profile.flushRoom(), total/4))
	}
	return mark
}

func (o *Options) defaultWatermark() bool {
	return o.MinFreeBytes == DefaultMinFreeBytes && o.MinFreeFraction == DefaultMinFreeFraction
}

// flushRoom returns the free space that even a small store needs for its flushes and compactions.
func (p Profile) flushRoom() uint64 {
	large := 4 * p.extraValueBytes() // two messages, each in the WAL and in a table
	return smallDiskReserve + 2*uint64(p.MemTableBytes) + large
}

// watermark is like Options.watermark, but lower if the store needs less space in order to drain.
func (w *watcher) watermark(total uint64) uint64 {
	return min(w.db.opts.watermark(total), w.ceiling.Load())
}

// isFull reports whether the disk is full. If the watcher's last check found enough space, isFull measures the free
// space again, because another process may have filled the disk since then.
func (w *watcher) isFull() bool {
	if w.full.Load() {
		return true
	}
	usage, err := w.db.opts.FS.GetDiskUsage(w.db.opts.Dir)
	if err != nil || usage.AvailBytes >= w.watermark(usage.TotalBytes) {
		return false
	}
	w.wake()
	return true
}

// checkDisk updates the disk-full state. It returns how many more bytes can be written before free space falls to the
// watermark, the level at which the disk counts as full.
func (w *watcher) checkDisk() int64 {
	// If a write recently ran out of space, treat the disk as full even if some space is free now. The space may be
	// free only because a failed compaction has deleted its output. The compaction will use that space again when it is
	// retried.
	noSpaceAt := w.noSpaceAt.Load()
	ranOut := noSpaceAt > 0 && w.checkedAt.Load()-noSpaceAt < int64(noSpaceHold)
	if r := w.db.opts.Reserve; r != nil {
		r.ceiling.Store(w.ceiling.Load())
		w.reserveMissing = r.adjust(ranOut)
	}
	usage, err := w.db.opts.FS.GetDiskUsage(w.db.opts.Dir)
	if err != nil {
		return math.MaxInt64
	}
	fullText, clearedText := "disk is nearly full; rejecting publishes", "disk has space again"
	if w.db.opts.Memory {
		fullText, clearedText = "in-memory store is nearly full; rejecting publishes", "in-memory store has space again"
		// Count only the current tables. A compaction briefly doubles its input, and the watermark leaves room for that.
		usage.AvailBytes = usage.TotalBytes - min(uint64(w.used.Load()), usage.TotalBytes)
	}
	mark := w.watermark(usage.TotalBytes)
	w.free.Store(usage.AvailBytes)
	w.total.Store(usage.TotalBytes)
	left := int64(usage.AvailBytes) - int64(mark)
	full := w.full.Load()
	switch {
	case !full && (usage.AvailBytes < mark || ranOut):
		full = true
		w.db.log.Warn(fullText, "free_bytes", usage.AvailBytes, "watermark_bytes", mark)
	case full && !ranOut && float64(usage.AvailBytes) >= float64(mark)*fullClearFactor:
		full = false
		w.db.log.Info(clearedText, "free_bytes", usage.AvailBytes)
	default:
		return left
	}
	w.full.Store(full)
	if w.db.opts.OnDisk != nil {
		w.db.opts.OnDisk(full, usage.AvailBytes)
	}
	return left
}

// checkLog flushes the memtables in three situations:
//   - The WAL has grown too large to replay quickly.
//   - The flush that droppedRange scheduled is due.
//   - The disk is full, and the last flush was a few seconds ago.
//
// The last case exists because deleted messages use disk space until they are flushed and compacted. On a full disk,
// publishes are rejected, so the WAL might never grow enough to trigger a flush.
func (w *watcher) checkLog() {
	if w.db.opts.Memory || w.db.Err() != nil {
		return
	}
	if w.flushed != nil {
		select {
		case <-w.flushed:
			w.flushed = nil
		default:
			return
		}
	}
	limit := w.maxLogBytes()
	if w.needsSpace() {
		limit = min(limit, max(w.free.Load()/maxLiveLogDiskShare, minFullLiveLogBytes))
		if time.Since(w.db.openedAt)-w.flushedAt >= fullFlushDelay {
			limit = 0
		}
	}
	if w.rangeDue.Load() {
		limit = 0
	}
	if w.db.pebble.Metrics().WAL.Size <= limit || !w.db.mayRotate() {
		return
	}
	// A commit that is stalled on a full disk may hold the write lock. Retry later instead of blocking the watcher.
	select {
	case w.db.writing <- struct{}{}:
	default:
		time.AfterFunc(fullCheckDelay, w.wake)
		return
	}
	w.rangeDue.Store(false)
	w.rangeDropped.Store(false)
	flushed, err := w.db.pebble.AsyncFlush()
	w.db.resumeWrites()
	if err != nil {
		w.db.fail(err)
		return
	}
	w.flushed = flushed
	w.flushedAt = time.Since(w.db.openedAt)
}

// close stops the watcher goroutine and waits for it.
func (w *watcher) close() {
	close(w.stop)
	<-w.done
}

// compactAllRate determines how long a store may stay at its size limit before the whole store is compacted to free
// space. The wait is one second per compactAllRate bytes of data, so a 320 MiB store waits 10 seconds.
//
// A larger store waits longer for two reasons: compacting it costs more, and the compaction frees a smaller share of
// its space.
const compactAllRate = 32 << 20

// sizeLimit enforces Options.MaxBytes. Any goroutine may read the reached flag. The other fields belong to the
// goroutine that monitors the disk (see watcher).
type sizeLimit struct {
	reached   atomic.Bool
	compactAt time.Time // when to compact the whole store; zero if that is not planned
}

// check compares the size of the store's current tables with the limit.
func (l *sizeLimit) check(d *DB, size uint64) {
	limit := d.opts.MaxBytes
	switch reached := l.reached.Load(); {
	case !reached && size >= limit:
		d.log.Warn("store size limit reached; rejecting publishes", "size_bytes", size, "limit_bytes", limit)
		l.compactAt = time.Now().Add(time.Duration(size/compactAllRate) * time.Second)
		l.set(d, true)
	case reached && size < limit-limit/20:
		d.log.Info("store is below its size limit again", "size_bytes", size)
		l.set(d, false)
	case reached && !l.compactAt.IsZero() && time.Now().After(l.compactAt):
		// The wait is over and the store is still at its size limit. So far, the reclaimer has compacted only the keys
		// that were deleted after the store reached the limit. Keys deleted before then may also take up space, so
		// compact the whole store.
		l.compactAt = time.Time{}
		d.reclaim.recordAll()
	}
}

func (l *sizeLimit) set(d *DB, reached bool) {
	l.reached.Store(reached)
	if d.opts.OnLimit != nil {
		d.opts.OnLimit(reached)
	}
}
