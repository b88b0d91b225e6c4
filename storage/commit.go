package storage

import (
	"fmt"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/wait"
)

// Submit implements change.Committer. It must not be called concurrently, and keeps no reference to c. It blocks if too
// many changes are already pending; see pipelineDepth.
//
// The change is visible to readers before the done callback runs. If the database has failed or is closed, the callback
// receives an error that wraps change.ErrStopped.
func (d *DB) Submit(c *change.Change, done func(pos change.Pos, err error)) {
	item := pending{done: done, at: time.Now()}
	switch {
	case d.opts.Replicated:
		// A replicated database must use Apply. Submit bypasses the log, so other replicas would miss the change.
		d.fail(fmt.Errorf("submit: %w", ErrReplicated))
	case !d.pipe.isStopped():
		var err error
		if item.batch, item.pos, err = d.encode(c); err != nil {
			d.fail(fmt.Errorf("encode change: %w", err))
		}
		item.ranges = d.encoder.ranges
	}
	d.pipe.push(item)
}

// newBatch returns an empty batch that has room for the changes.
func (d *DB) newBatch(changes ...*change.Change) *pebble.Batch {
	size := batchOverhead
	for _, c := range changes {
		for i := range c.Edits {
			size += batchOverheadPerEdit + len(c.Edits[i].Key) + len(c.Edits[i].Value)
		}
	}
	b := d.pebble.NewBatchWithSize(size, d.batchOptions...)
	// Repr writes the batch's header. If the first record did that, Pebble would replace the buffer with one whose size is
	// a power of two. A large batch keeps its buffer until it is flushed.
	b.Repr()
	return b
}

// encode builds the batch for c and assigns it the next position. It runs on Submit's goroutine.
func (d *DB) encode(c *change.Change) (*pebble.Batch, change.Pos, error) {
	b := d.newBatch(c)
	d.encoder.begin(b)
	if err := d.encoder.change(c); err != nil {
		return nil, 0, err
	}
	d.reclaim.record(c)
	d.backlogs.record(c)
	d.pos++
	if err := d.encoder.position(position{pos: d.pos, time: c.Time}); err != nil {
		return nil, 0, err
	}
	return b, d.pos, nil
}

// AwaitCompaction waits while writing values of the given size could make a compaction use more than half of
// Profile.CompactionBytes. The rest is left for scans, which also hold one value for each sublevel of L0. It returns after
// five seconds at the latest, when cancel is closed, and at once for values that are small in comparison.
//
// Values that fill a memtable within a few writes also wait for a running flush. The flush holds several copies of such a
// value, and the writer would meanwhile allocate further memtables.
func (d *DB) AwaitCompaction(cancel <-chan struct{}, valueBytes int) {
	p := d.opts.Profile
	limit := max(p.CompactionBytes/2/max(valueBytes, 1), p.sublevels())
	if p.CompactionBytes == 0 || limit > 8*compactionSublevels {
		return
	}
	for end := time.Now().Add(maxCompactionWait); time.Now().Before(end) && d.beginRead(); {
		m := d.pebble.Metrics()
		d.endRead()
		flushing := m.Flush.NumInProgress > 0 && valueBytes >= p.CompactionBytes/32
		caughtUp := int(m.Levels[0].Sublevels) <= limit && !flushing
		if caughtUp || !wait.For(cancel, compactionPollInterval) {
			return
		}
	}
}

// pending is a submitted change whose callback has not completed.
type pending struct {
	batch  *pebble.Batch
	ranges bool // the batch contains range deletions
	pos    change.Pos
	done   func(change.Pos, error)
	at     time.Time // when the change was submitted
}

// pipeline commits changes in the order they were submitted. It writes each change to Pebble, waits for the fsync if
// required, and runs the change's callback.
type pipeline struct {
	db      *DB
	running sync.WaitGroup // tracks the goroutines that execute run

	// callbackMu is held while a Submit callback runs, so that callbacks never overlap.
	callbackMu sync.Mutex

	mu        sync.Mutex
	notFull   sync.Cond // broadcast when a change completes, which frees a slot in p.ring
	submit    sync.Cond // signaled when the next change can be written to Pebble, or the pipeline stops
	ring      [pipelineDepth]pending
	submitted uint64 // number of changes submitted since Open
	applied   uint64 // number of changes written to Pebble
	completed uint64 // number of changes whose callback has run
	err       error  // set once the pipeline has stopped
	applying  bool   // a goroutine is writing a change to Pebble
	rejecting bool   // rejectPending is running
}

func (p *pipeline) init(d *DB) {
	p.db = d
	p.notFull.L = &p.mu
	p.submit.L = &p.mu
}

// start starts the goroutines that commit changes. Each takes a change through all steps, which saves handing it over.
// While one waits for the fsync or runs a callback, another writes the next change.
func (p *pipeline) start() {
	for range pipelineDepth {
		p.running.Go(p.run)
	}
}

func (p *pipeline) push(item pending) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.submitted-p.completed == pipelineDepth {
		p.notFull.Wait()
	}
	p.ring[p.submitted%pipelineDepth] = item
	p.submitted++
	if p.err != nil {
		p.rejectLocked()
		return
	}
	p.submit.Signal()
}

// stop fails all pending and future changes with err.
func (p *pipeline) stop(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.err == nil {
		p.err = err
	}
	p.rejectLocked()
	p.submit.Broadcast()
	p.notFull.Broadcast()
}

// drain waits until all submitted changes have completed.
func (p *pipeline) drain() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.completed < p.submitted {
		p.notFull.Wait()
	}
}

// waiting returns the age of the oldest pending change, or 0 if there is none.
func (p *pipeline) waiting() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.completed == p.submitted {
		return 0
	}
	return time.Since(p.ring[p.completed%pipelineDepth].at)
}

func (p *pipeline) isStopped() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.err != nil
}

func (p *pipeline) run() {
	for {
		item, n, ok := p.applyNext()
		if !ok {
			return
		}
		// The batch was handed to Pebble without waiting for the disk. Wait now. SyncWait returns any error from
		// writing or fsyncing the WAL.
		if p.db.waitsForWAL() {
			if err := item.batch.SyncWait(); err != nil {
				p.db.fail(err)
				return
			}
		}
		p.mu.Lock()
		for p.completed < n && p.err == nil {
			p.notFull.Wait()
		}
		p.mu.Unlock()
		if !p.complete(item) {
			return
		}
	}
}

// applyNext waits for the next change and writes it to Pebble. It returns the change and the number of earlier changes,
// or false if the pipeline has stopped.
func (p *pipeline) applyNext() (item pending, n uint64, ok bool) {
	p.mu.Lock()
	for (p.applying || p.applied == p.submitted) && p.err == nil {
		p.submit.Wait()
	}
	item = p.ring[p.applied%pipelineDepth]
	n = p.applied
	ok = p.err == nil
	p.applying = true
	p.mu.Unlock()
	if !ok {
		return item, n, false
	}
	if err := p.db.apply(item.batch, item.ranges); err != nil {
		p.db.fail(err)
		return item, n, false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.applied = n + 1
	p.applying = false
	if p.applied < p.submitted {
		p.submit.Signal()
	}
	return item, n, true
}

// complete tells the callback of the oldest pending change that the commit succeeded.
//
// If the pipeline has stopped, complete returns false without running the callback. rejectPending runs the callback
// instead, with an error.
func (p *pipeline) complete(item pending) bool {
	p.callbackMu.Lock()
	defer p.callbackMu.Unlock()
	if p.isStopped() {
		return false
	}
	item.done(item.pos, nil)
	p.mu.Lock()
	p.popLocked()
	p.mu.Unlock()
	// Closing the batch returns it to Pebble's pool for reuse. Pebble discards the batch's buffer if it is oversized.
	if err := item.batch.Close(); err != nil {
		p.db.fail(fmt.Errorf("close batch: %w", err))
		return false
	}
	return true
}

func (p *pipeline) popLocked() {
	p.ring[p.completed%pipelineDepth] = pending{}
	p.completed++
	p.notFull.Broadcast()
}

// rejectLocked starts a goroutine that fails any pending changes. At most one such goroutine runs at a time.
func (p *pipeline) rejectLocked() {
	if !p.rejecting && p.completed < p.submitted {
		p.rejecting = true
		go p.rejectPending()
	}
}

// rejectPending passes p.err to the callback of every pending change. The changes' batches are not returned to Pebble's
// pool, because a goroutine that is blocked inside Pebble may still be using one.
func (p *pipeline) rejectPending() {
	p.callbackMu.Lock()
	defer p.callbackMu.Unlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	err := p.err
	for p.completed < p.submitted {
		done := p.ring[p.completed%pipelineDepth].done
		p.mu.Unlock()
		done(0, err)
		p.mu.Lock()
		p.popLocked()
	}
	p.rejecting = false
}

// waitsForWAL reports whether commits are acknowledged only once they are in the WAL file. With SyncCommit, that includes
// the fsync; see guardFS.deferSync.
func (d *DB) waitsForWAL() bool {
	return !d.opts.Memory && !d.opts.Replicated && d.opts.Sync != SyncNever
}

// apply writes b to the WAL and makes it visible to readers. Pass ranges=true if b deletes a range of keys, so that a
// flush is scheduled to free their disk space.
func (d *DB) apply(b *pebble.Batch, ranges bool) error {
	// Read these first, because Apply takes ownership of a large batch's data.
	n := b.Len()
	encoded := b.Repr()
	if err := d.pauseWrites(); err != nil {
		return err
	}
	if ranges {
		d.watch.droppedRange()
	}
	var err error
	if d.waitsForWAL() {
		err = d.pebble.ApplyNoSyncWait(b, pebble.Sync)
	} else {
		err = d.pebble.Apply(b, pebble.NoSync)
	}
	d.interval.dirty()
	d.resumeWrites()
	if err != nil {
		return err
	}
	d.commits.Add(1)
	d.committedBytes.Add(uint64(n))
	d.watch.wrote(n)
	d.shrinker.record(encoded)
	return nil
}

// intervalSync fsyncs the WAL in the background. To avoid running a timer while the database is idle, the next fsync is
// scheduled only when there is a new write.
type intervalSync struct {
	db       *DB
	interval time.Duration // 0 disables syncing

	mu      sync.Mutex
	armed   bool
	closed  bool
	timer   *time.Timer
	running sync.WaitGroup
}

// dirty schedules a sync unless one is already scheduled.
func (s *intervalSync) dirty() {
	if s.interval == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.armed || s.closed {
		return
	}
	s.armed = true
	s.running.Add(1)
	s.timer = time.AfterFunc(s.interval, s.sync)
}

func (s *intervalSync) sync() {
	defer s.running.Done()
	s.mu.Lock()
	s.armed = false
	s.mu.Unlock()
	_ = s.db.syncLog() // syncLog handles errors by marking the database as failed
}

// close cancels a scheduled fsync and waits for a running one. It does not fsync the latest writes, so the caller must
// do that afterward.
func (s *intervalSync) close() {
	s.mu.Lock()
	s.closed = true
	if s.armed && s.timer.Stop() {
		s.armed = false
		s.running.Done()
	}
	s.mu.Unlock()
	s.running.Wait()
}
