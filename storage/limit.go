package storage

import (
	"sync/atomic"
	"time"
)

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
