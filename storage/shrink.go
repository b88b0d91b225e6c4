package storage

import (
	"context"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/leasemq/broker/internal/wait"
)

const (
	shrinkDelay = time.Minute // time between a deletion and the pass that examines it
	// shrinkSlackBytes is the total excess (see region.excess) that is not worth a pass.
	shrinkSlackBytes = 32 << 20
	// A region is compacted only if its excess is more than 1/minExcessShare of the slack.
	minExcessShare = 32
	// A store is busy while it commits more than busyBytesPerSecond. The shrinker then pauses busyPauseFactor times as
	// long as it has worked.
	busyBytesPerSecond = 256 << 10
	busyPauseFactor    = 40
	minShrinkPause     = 100 * time.Millisecond
)

// shrinker keeps the size of the tables proportional to the live data. Pebble compacts in response to the bytes written,
// and deletions are too small to make it remove a drained backlog.
//
// The shrinker reads the key ranges that may have lost much of their data, and compacts those that have. Table
// statistics cannot replace the reading: they tell neither where a table's deletions fall nor how large the deleted
// values are. Reading also sees deletions that are still in a memtable, so light traffic causes no flushes.
//
// When space is short, even a little garbage is worth a compaction; see reclaimer.
type shrinker struct {
	db      *DB
	regions regions
	slack   int64         // equals shrinkSlackBytes, except in tests
	wakeup  chan struct{} // capacity 1
	cancel  context.CancelFunc
	done    chan struct{}
}

func newShrinker(d *DB) *shrinker {
	s := &shrinker{db: d, slack: shrinkSlackBytes, wakeup: make(chan struct{}, 1), done: make(chan struct{})}
	s.regions.init()
	return s
}

// wake schedules a pass. It never blocks.
func (s *shrinker) wake() { wait.Signal(s.wakeup) }

// record notes the deletions in an encoded batch, which must already be visible to readers.
func (s *shrinker) record(batch []byte) {
	if s.regions.record(batch) {
		s.wake()
	}
}

func (s *shrinker) start() {
	ctx, cancel := context.WithCancel(context.Background())
	s.cancel = cancel
	go s.run(ctx)
}

// close stops the shrinker and waits for it. A running compaction is not interrupted.
func (s *shrinker) close() {
	s.cancel()
	<-s.done
}

// run makes one pass for the deletions from before Open, and further passes on request.
func (s *shrinker) run(ctx context.Context) {
	defer close(s.done)
	for !s.db.opts.frozen && s.db.pause(ctx, shrinkDelay, nil) == nil && s.db.Damage() == nil {
		if !s.pass(ctx) {
			continue
		}
		select {
		case <-s.wakeup:
		case <-s.db.failed:
		case <-ctx.Done():
		}
	}
}

// pass shrinks the regions that may have an excess, one at a time. It returns false if it must be repeated.
func (s *shrinker) pass(ctx context.Context) bool {
	var excess int64
	for _, r := range s.regions.changed() {
		size, err := s.tableBytes(r)
		if err != nil {
			return false
		}
		excess += r.excess(size)
	}
	if excess <= s.slack {
		return true
	}
	levels, err := s.db.pebble.SSTables()
	if err != nil {
		return false
	}
	s.regions.resize(levels, s.slack/2)
	finished := true
	for _, r := range s.regions.changed() {
		size, err := s.tableBytes(r)
		if err == nil && r.excess(size) == 0 {
			continue
		}
		began := time.Now()
		if err != nil || !s.shrink(ctx, r, size) {
			finished = false
		}
		if !s.pace(ctx, time.Since(began)) || s.db.Err() != nil || s.db.Damage() != nil {
			return false
		}
	}
	return finished
}

// tableBytes returns the space that r takes in tables. Pebble counts whole blocks, which can be as large as a message.
// The blocks at the end of r count only toward the next region, or they would look like garbage in one of the two.
func (s *shrinker) tableBytes(r region) (uint64, error) {
	size, err := s.db.pebble.EstimateDiskUsage(r.start, r.end)
	if err != nil {
		return 0, err
	}
	shared, err := s.db.pebble.EstimateDiskUsage(r.end, r.end)
	return size - min(size, shared), err
}

// shrink measures a region that takes size bytes of tables, and compacts it if necessary. It reports whether it
// succeeded. Pebble reports damage and failed compactions to the event listener.
func (s *shrinker) shrink(ctx context.Context, r region, size uint64) bool {
	d := s.db
	r = s.regions.at(r.start)
	measured, err := s.measure(ctx, r, 2*int64(size))
	if err != nil {
		return false
	}
	if measured.excess(size) > s.slack/minExcessShare {
		// A compaction would keep the deleted data that a snapshot can still read.
		if d.pebble.Metrics().Snapshots.Count > 0 || !d.awaitRotation(ctx) ||
			d.pebble.Compact(ctx, r.start, r.end, false) != nil {
			return false
		}
	}
	s.regions.update(r, measured)
	return true
}

// measure counts the live data in r. It stops at limit bytes, which bounds the work for data that compresses well.
func (s *shrinker) measure(ctx context.Context, r region, limit int64) (region, error) {
	m := region{start: r.start, end: r.end}
	it, err := s.db.pebble.NewIter(&pebble.IterOptions{LowerBound: r.start, UpperBound: r.end})
	if err != nil {
		return m, err
	}
	for ok := it.First(); ok && m.measured < limit && ctx.Err() == nil; ok = it.Next() {
		value := it.LazyValue()
		n := int64(len(it.Key()) + value.Len())
		m.measured = m.measured + n
		m.largest = max(m.largest, n)
	}
	if err := it.Close(); err != nil {
		return m, err
	}
	return m, ctx.Err()
}

// pace pauses for as long as the last step took, and longer while the store is busy. It returns false if ctx is canceled.
func (s *shrinker) pace(ctx context.Context, took time.Duration) bool {
	pause := max(took, minShrinkPause)
	for left := busyPauseFactor * took; left > 0; left -= pause {
		before := s.db.committedBytes.Load()
		if !wait.For(ctx.Done(), pause) {
			break
		}
		if float64(s.db.committedBytes.Load()-before) <= busyBytesPerSecond*pause.Seconds() {
			break
		}
	}
	return ctx.Err() == nil
}
