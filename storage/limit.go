package storage

import (
	"sync/atomic"
	"time"
)

// compactAllRate decides how long a store stays at its limit before all of it is compacted: one second for this many
// bytes. The larger the store, the more that compaction costs, and the smaller the share of space that it frees.
const compactAllRate = 32 << 20

// sizeLimit enforces Options.MaxBytes. Except for the reached flag, only the watcher goroutine uses it.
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
		// The reclaimer knows only the deletions made since the limit was reached. Earlier ones may also hold space.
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
