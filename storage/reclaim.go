package storage

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/crash"
)

// reclaimer frees space on a full disk by compacting the key ranges of deleted messages.
//
// Pebble would not start these compactions by itself, because it compacts only after writing new tables. On a full
// disk, publishes are rejected and no new tables are written.
type reclaimer struct {
	db *DB

	mu      sync.Mutex
	dropped keySpans
	earlier keySpans // the ranges that have left dropped since the last DB.Reclaim
	key     []byte   // buffer for record

	// Only the goroutine that monitors the disk (see watcher) uses the following fields.

	// ready holds the key ranges to compact next. They wait here for one round first. The delay is needed because a
	// range may be recorded before its deletions have committed, and compacting it that early would free nothing.
	ready       keySpans
	collectedAt time.Duration // when r.dropped was last moved to r.ready, relative to DB.openedAt
	roomThen    int64         // the store's room at that time
	done        chan struct{} // closed when the current compaction run ends; nil if there is none
	cancel      context.CancelFunc
}

// keySpans tracks one range of deleted keys per queue or per segment of shared message bodies. If there are more than
// maxReclaimSpans ranges, those with neighboring IDs are merged.
type keySpans struct {
	shift uint // queue or segment IDs with the same value of ID>>shift share one key range
	spans map[spanID]*keySpan
}

// spanID identifies one key range in keySpans. Its number is a queue or segment ID, shifted right by keySpans.shift.
// For example, with a shift of 1, queues 4 and 5 share a range.
type spanID struct {
	space  byte
	number uint64
}

// keySpan is an inclusive key range.
type keySpan struct{ first, last []byte }

// record remembers the keys that c deletes, so that they can be compacted if space runs short. It does so even while
// there is space, because the watcher may not have noticed yet that another process has filled the disk.
func (r *reclaimer) record(c *change.Change) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := range c.Edits {
		switch e := &c.Edits[i]; e.Kind {
		case change.EditDropMessage:
			r.key = appendMessageKey(r.key[:0], e.Ref)
			r.dropped.add(uint64(e.QID), keySpan{r.key, r.key})
		case change.EditReapQueue:
			for _, space := range [...]byte{spaceMessage, spaceDelayed} {
				r.dropped.add(uint64(e.QID), wholeSpan(space, e.QID, e.QID))
			}
		case change.EditDropBody:
			r.dropped.add(uint64(e.QID), wholeSpan(spaceBody, e.QID, e.QID))
		case change.EditReapSegments:
			r.dropped.add(uint64(e.QID), wholeSpan(spaceBody, e.QID, change.QID(e.Seq)))
		}
	}
}

// compactAllSteps limits the number of key ranges into which recordAll divides the store.
const compactAllSteps = 100

// recordAll requests a compaction of the whole store. It divides the store into key ranges, which are compacted one at
// a time. A single large compaction could double the store's disk usage, and Close would have to wait for it to finish.
func (r *reclaimer) recordAll() {
	// The error can be ignored. SSTables can fail only when asked to read table properties, which this call does not
	// do.
	levels, _ := r.db.pebble.SSTables()
	tables := slices.Concat(levels...)
	slices.SortFunc(tables, func(a, b pebble.SSTableInfo) int {
		return bytes.Compare(a.Largest.UserKey, b.Largest.UserKey)
	})
	r.mu.Lock()
	defer r.mu.Unlock()
	first := []byte{0}
	number := uint64(0)
	for step := range slices.Chunk(tables, 1+len(tables)/compactAllSteps) {
		last := step[len(step)-1].Largest.UserKey
		r.dropped.add(number, keySpan{first, last})
		first = last
		number = number + 1
	}
}

// wholeSpan returns the range of all keys in one key space that belong to the queue or segment IDs in [from, to].
func wholeSpan(space byte, from, to change.QID) keySpan {
	return keySpan{appendQID(nil, space, from), successor(appendQID(nil, space, to))}
}

func (s *keySpans) add(number uint64, span keySpan) {
	if s.spans == nil {
		s.spans = make(map[spanID]*keySpan)
	}
	s.join(spanID{span.first[0], number >> s.shift}, span)
	for len(s.spans) > maxReclaimSpans {
		narrow := s.spans
		s.shift = s.shift + 1
		s.spans = make(map[spanID]*keySpan)
		for id, span := range narrow {
			s.join(spanID{id.space, id.number >> 1}, *span)
		}
	}
}

// addAll adds the ranges of other.
func (s *keySpans) addAll(other keySpans) {
	for id, span := range other.spans {
		s.add(id.number<<other.shift, *span)
	}
}

// join extends the range with the given ID so that it covers span. It copies the keys.
func (s *keySpans) join(id spanID, span keySpan) {
	has := s.spans[id]
	if has == nil {
		s.spans[id] = &keySpan{bytes.Clone(span.first), bytes.Clone(span.last)}
		return
	}
	if bytes.Compare(span.first, has.first) < 0 {
		has.first = append(has.first[:0], span.first...)
	}
	if bytes.Compare(span.last, has.last) > 0 {
		has.last = append(has.last[:0], span.last...)
	}
}

// take returns the ranges of deleted keys recorded so far, and starts a new set.
func (r *reclaimer) take() keySpans {
	r.mu.Lock()
	defer r.mu.Unlock()
	dropped := r.dropped
	r.dropped = keySpans{}
	r.earlier.addAll(dropped)
	return dropped
}

// maybeStart starts a compaction run if one is due. It runs on the goroutine that monitors the disk (see watcher).
func (r *reclaimer) maybeStart() {
	if r.done != nil {
		select {
		case <-r.done:
			r.done = nil
		default:
			return
		}
	}
	// Histories drop their entries as the store fills, and that space must be free before live messages need it.
	// A store that fills quickly therefore cannot wait for reclaimDelay.
	w := r.db.watch
	now := time.Since(r.db.openedAt)
	room := w.room.Load()
	filling := !w.needsSpace() && room < r.roomThen/4*3
	if now-r.collectedAt < reclaimDelay && !filling {
		return
	}
	due := r.ready
	r.ready = r.take()
	r.collectedAt = now
	r.roomThen = room
	tight := w.needsSpace() || w.used.Load() > 3*room
	if filling {
		tight = w.used.Load() > room
	}
	if !tight || len(due.spans) == 0 {
		return // with enough space, the shrinker decides what is worth a compaction
	}
	ctx, cancel := context.WithCancel(context.Background())
	r.done = make(chan struct{})
	r.cancel = cancel
	go func(done chan struct{}) {
		defer close(done)
		defer cancel()
		r.compact(ctx, due)
	}(r.done)
}

// compact compacts the given key ranges. If a compaction fails, usually for lack of space, its range is retried later.
func (r *reclaimer) compact(ctx context.Context, due keySpans) {
	may := true
	for id, span := range due.spans {
		may = may && r.db.awaitRotation(ctx)
		if may && r.db.pebble.Compact(ctx, span.first, append(span.last, 0), false) == nil {
			continue
		}
		r.mu.Lock()
		r.dropped.add(id.number<<due.shift, *span)
		r.mu.Unlock()
	}
}

// freeNow compacts a deleted key range if space is short, and waits up to maxFreeWait until the store accepts publishes again.
func (r *reclaimer) freeNow(deleted keySpan) {
	w := r.db.watch
	if used, free := r.db.Space(); used <= free && !w.needsSpace() {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), maxFreeWait)
	defer cancel()
	var due keySpans
	due.add(0, deleted)
	r.compact(ctx, due)
	for w.needsSpace() && ctx.Err() == nil {
		w.wake()
		time.Sleep(spaceRetryDelay)
	}
}

// reclaimSlackBytes allows for the tables at both ends of a range, which also hold other keys.
const reclaimSlackBytes = 64 << 20

// Reclaim compacts the ranges of the keys that have been deleted since its last call, and updates the result of Space. The
// caller expects to free about the given bytes, so Reclaim skips a range that is far larger: it consists mostly of live data.
// It returns early if cancel is closed.
func (d *DB) Reclaim(cancel <-chan struct{}, bytes int64) {
	if !d.beginRead() {
		return
	}
	defer d.endRead()
	ctx, stop := context.WithCancel(context.Background())
	var canceler sync.WaitGroup
	defer crash.Wait(&canceler)
	defer stop()
	canceler.Go(func() {
		select {
		case <-cancel:
			stop()
		case <-ctx.Done():
		}
	})

	r := &d.reclaim
	r.mu.Lock()
	due := r.earlier
	due.addAll(r.dropped)
	r.earlier = keySpans{}
	r.mu.Unlock()
	maps.DeleteFunc(due.spans, func(_ spanID, span *keySpan) bool {
		size, err := d.pebble.EstimateDiskUsage(span.first, span.last)
		return err != nil || int64(size) > 2*bytes+reclaimSlackBytes
	})
	r.compact(ctx, due)
	d.watch.checkNow(ctx)
}

// close stops the reclaimer from starting more compactions. A running compaction is not interrupted: Pebble's Close
// waits for it.
func (r *reclaimer) close() {
	if r.done != nil {
		r.cancel()
		<-r.done
	}
}
