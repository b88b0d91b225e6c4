package storage

import (
	"errors"
	"fmt"
	"math"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// watcher runs a goroutine that monitors free disk space and the amount of unflushed data in the WAL.
type watcher struct {
	db     *DB
	wakeup chan struct{} // wakes the watcher goroutine; capacity 1
	stop   chan struct{}
	done   chan struct{}

	written    atomic.Int64 // bytes written since the last check
	checkAfter atomic.Int64 // the next check runs once this many bytes have been written
	checkedAt  atomic.Int64 // time of the last check; all times here are relative to DB.openedAt

	free, total atomic.Uint64
	full        atomic.Bool
	limit       sizeLimit
	noSpaceAt   atomic.Int64 // when a write last ran out of space; 0 if never
	compactedAt atomic.Int64 // when a compaction was last allowed

	rangeDropped atomic.Bool // a key range was deleted since the last requested flush
	rangeDue     atomic.Bool // the timer set by droppedRange has fired, so it is time to flush

	// reserved keeps the watcher from trying to create the reserve file more than once. It is true after the first
	// attempt, or if Open found an existing reserve file. After Open, only the watcher goroutine uses this field.
	reserved bool

	flushed   <-chan struct{} // closed when the requested flush completes; nil if there is none
	flushedAt time.Duration   // when the last flush was requested
}

func newWatcher(d *DB) *watcher {
	w := &watcher{db: d, wakeup: make(chan struct{}, 1), stop: make(chan struct{}), done: make(chan struct{})}
	w.checkAfter.Store(minWatchBytes)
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
func (w *watcher) wake() {
	select {
	case w.wakeup <- struct{}{}:
	default:
	}
}

func (w *watcher) run() {
	defer close(w.done)
	for {
		w.check()
		var again <-chan time.Time
		if w.needsSpace() {
			// Poll, because another process may free space.
			again = time.After(fullCheckDelay)
		}
		select {
		case <-w.wakeup:
		case <-again:
		case <-w.stop:
			return
		}
	}
}

func (w *watcher) check() {
	w.written.Store(0)
	w.checkedAt.Store(int64(time.Since(w.db.openedAt)))
	left := w.checkDisk()
	w.limit.check(w.db)
	w.checkAfter.Store(min(max(left/8, minWatchBytes), maxWatchBytes, int64(w.maxLogBytes())/4))
	w.checkLog()
	w.db.reclaim.maybeStart()
}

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
	if isNoSpace(err) {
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
	now, last := int64(time.Since(w.db.openedAt)), w.compactedAt.Load()
	if usage.AvailBytes < w.db.opts.watermark(usage.TotalBytes)/compactionDiskShare && now-last < int64(compactionProbeDelay) {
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
	if o.MinFreeBytes == DefaultMinFreeBytes && o.MinFreeFraction == DefaultMinFreeFraction {
		mark = max(mark, min(smallDiskReserve+2*uint64(o.Profile.MemTableBytes), total/4))
	}
	return mark
}

// isFull reports whether the disk is full. If the watcher's last check found enough space, isFull measures the free
// space again, because another process may have filled the disk since then.
func (w *watcher) isFull() bool {
	if w.full.Load() {
		return true
	}
	usage, err := w.db.opts.FS.GetDiskUsage(w.db.opts.Dir)
	if err != nil || usage.AvailBytes >= w.db.opts.watermark(usage.TotalBytes) {
		return false
	}
	w.wake()
	return true
}

// checkDisk updates the disk-full state. It returns how many more bytes can be written before free space falls to the
// watermark, the level at which the disk counts as full.
func (w *watcher) checkDisk() int64 {
	usage, err := w.db.opts.FS.GetDiskUsage(w.db.opts.Dir)
	if err != nil {
		return math.MaxInt64
	}
	mark := w.db.opts.watermark(usage.TotalBytes)
	usage.AvailBytes -= w.keepReserve(usage, mark)
	w.free.Store(usage.AvailBytes)
	w.total.Store(usage.TotalBytes)
	left := int64(usage.AvailBytes) - int64(mark)
	full := w.full.Load()
	// If a write recently ran out of space, treat the disk as full even if some space is free now. The space may be
	// free only because a failed compaction has deleted its output. The compaction will use that space again when it is
	// retried.
	noSpaceAt := w.noSpaceAt.Load()
	ranOut := noSpaceAt > 0 && w.checkedAt.Load()-noSpaceAt < int64(noSpaceHold)
	switch {
	case !full && (usage.AvailBytes < mark || ranOut):
		full = true
		w.db.log.Warn("disk is nearly full; rejecting publishes", "free_bytes", usage.AvailBytes, "watermark_bytes", mark)
	case full && !ranOut && float64(usage.AvailBytes) >= float64(mark)*fullClearFactor:
		full = false
		w.db.log.Info("disk has space again", "free_bytes", usage.AvailBytes)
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
	w.flushed, w.flushedAt = flushed, time.Since(w.db.openedAt)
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
func (l *sizeLimit) check(d *DB) {
	limit := d.opts.MaxBytes
	if limit == 0 || d.Err() != nil {
		return
	}
	m := d.pebble.Metrics()
	size := uint64(m.Total().TablesSize) + m.BlobFiles.LiveSize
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

// The reserve is a file of zeros that Open deletes when it needs disk space.
//
// After a crash, Open must write the WAL's data to tables before it can delete the WAL. On a full disk, that would be
// impossible without the reserve. The broker could not start, so consumers could never free any space.
const (
	reserveName      = "RESERVE"
	reserveSlack     = 8 << 20 // extra space for one large batch, a manifest and a new WAL
	reserveDiskShare = 6       // the reserve uses at most 1/6 of the disk
	// The reserve file is not created while the disk has plenty of space. It is created when free space falls below
	// reserveThreshold * max(watermark, reserve size). The watermark is the free space below which the disk counts as
	// full.
	reserveThreshold = 4
)

// reserveBytes returns the size of the reserve file for a disk with the given capacity.
func (o *Options) reserveBytes(total uint64) uint64 {
	return min(uint64(o.Profile.MaxMemTables)*uint64(o.Profile.MemTableBytes)+reserveSlack, total/reserveDiskShare)
}

func (o *Options) reservePath() string { return o.FS.PathJoin(o.Dir, reserveName) }

// freeReserve deletes the reserve file if the disk has too little free space to replay the WAL. The result reports
// whether the reserve file still exists. The caller holds the directory lock.
func (o *Options) freeReserve() (kept bool, err error) {
	info, err := o.FS.Stat(o.reservePath())
	if err != nil {
		return false, nil // the reserve file is missing or unusable
	}
	if usage, err := o.FS.GetDiskUsage(o.Dir); err == nil && usage.AvailBytes >= o.reserveBytes(usage.TotalBytes) {
		return true, nil
	}
	o.Logger.Warn("disk is full; releasing reserved space to open storage", "reserve_bytes", info.Size())
	if err := o.FS.Remove(o.reservePath()); err != nil {
		return false, fmt.Errorf("remove the disk space reserve: %w", err)
	}
	return false, nil
}

// keepReserve creates the reserve file once free space is getting low, and returns the number of bytes written.
//
// The mark argument is the watermark: the disk counts as full when it has less free space than mark. keepReserve does
// not create the file if that would leave less than fullClearFactor * mark bytes free.
func (w *watcher) keepReserve(usage vfs.DiskUsage, mark uint64) uint64 {
	o := &w.db.opts
	size := o.reserveBytes(usage.TotalBytes)
	if w.reserved || o.Memory || usage.AvailBytes >= reserveThreshold*max(mark, size) ||
		float64(usage.AvailBytes) < float64(size)+fullClearFactor*float64(mark) {
		return 0
	}
	w.reserved = true
	if err := o.makeReserve(size); err != nil {
		w.db.log.Warn("failed to reserve disk space for recovery", "error", err.Error())
		return 0
	}
	return size
}

func (o *Options) makeReserve(size uint64) error {
	f, err := o.FS.Create(o.reservePath(), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	zeros := make([]byte, logAheadBytes)
	for left := size; left > 0 && err == nil; {
		n := min(left, uint64(len(zeros)))
		_, err = f.Write(zeros[:n])
		left -= n
	}
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return errors.Join(err, o.FS.Remove(o.reservePath()))
	}
	return nil
}
