package storage

import (
	"bytes"
	"context"
	"sync"
	"time"

	"github.com/leasemq/broker/core/change"
)

// reclaimer compacts where messages were deleted while the disk is full. Pebble finds
// no reason to: it waits for more tables, which do not come while producers are refused.
type reclaimer struct {
	db *DB

	mu      sync.Mutex
	dropped keySpans

	// Of the watcher.
	ripe   keySpans      // dropped before the last look: that is in the tables, or the log
	tookAt time.Duration // when that was, since the open
	ended  chan struct{} // closed when the last run is over; nil: none is under way
	cancel context.CancelFunc
}

// keySpans are of keys that were deleted, by what they belong to, in maxReclaimSpans
// spans at most: where there are more, neighbours share one.
type keySpans struct {
	shift uint // numbers that differ in so many of their last bits share a span
	of    map[spanID]keySpan
}

// spanID names a span: the space of its keys, and the number of a queue or of an epoch
// without its last bits.
type spanID struct {
	space  byte
	number uint64
}

// keySpan is from the first to the last of some keys.
type keySpan struct{ first, last []byte }

// note remembers what c deletes.
func (r *reclaimer) note(c *change.Change) {
	if !r.db.watch.full.Load() {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := range c.Edits {
		switch e := &c.Edits[i]; e.Kind {
		case change.EditDropMessage:
			key := appendMessageKey(nil, e.Ref)
			r.dropped.add(uint64(e.QID), keySpan{key, key})
		case change.EditReapQueue:
			for _, space := range [...]byte{spaceMessage, spaceDelayed} {
				r.dropped.add(uint64(e.QID), wholeSpan(space, e.QID, e.QID))
			}
		case change.EditReapSegments:
			r.dropped.add(uint64(e.QID), wholeSpan(spaceBody, e.QID, change.QID(e.Seq)))
		}
	}
}

// wholeSpan is of all keys of a space from one number to another.
func wholeSpan(space byte, from, to change.QID) keySpan {
	return keySpan{appendQID(nil, space, from), successor(appendQID(nil, space, to))}
}

func (s *keySpans) add(number uint64, span keySpan) {
	if s.of == nil {
		s.of = make(map[spanID]keySpan)
	}
	s.join(spanID{span.first[0], number >> s.shift}, span)
	for len(s.of) > maxReclaimSpans {
		narrow := s.of
		s.shift, s.of = s.shift+1, make(map[spanID]keySpan)
		for id, span := range narrow {
			s.join(spanID{id.space, id.number >> 1}, span)
		}
	}
}

func (s *keySpans) join(id spanID, span keySpan) {
	if has, ok := s.of[id]; ok {
		if bytes.Compare(has.first, span.first) < 0 {
			span.first = has.first
		}
		if bytes.Compare(has.last, span.last) > 0 {
			span.last = has.last
		}
	}
	s.of[id] = span
}

// take returns what was dropped up to now, and forgets it.
func (r *reclaimer) take() keySpans {
	r.mu.Lock()
	defer r.mu.Unlock()
	dropped := r.dropped
	r.dropped = keySpans{}
	return dropped
}

// look begins a run if one is due. The watcher calls it.
func (r *reclaimer) look() {
	if r.ended != nil {
		select {
		case <-r.ended:
			r.ended = nil
		default:
			return
		}
	}
	full, now := r.db.watch.full.Load(), time.Since(r.db.openedAt)
	if full && now-r.tookAt < reclaimDelay {
		return
	}
	due := r.ripe
	r.ripe, r.tookAt = r.take(), now
	if !full || len(due.of) == 0 {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	r.ended, r.cancel = make(chan struct{}), cancel
	go func(ended chan struct{}) {
		defer close(ended)
		defer cancel()
		r.compact(ctx, due)
	}(r.ended)
}

// compact compacts each span. What fails, for want of space as a rule, is tried again
// in the next run.
func (r *reclaimer) compact(ctx context.Context, due keySpans) {
	may := true
	for id, span := range due.of {
		may = may && r.db.awaitRotation(ctx)
		if may && r.db.pebble.Compact(ctx, span.first, append(span.last, 0), false) == nil {
			continue
		}
		r.mu.Lock()
		r.dropped.add(id.number<<due.shift, span)
		r.mu.Unlock()
	}
}

// close ends the run, but for a compaction that has begun: Pebble's close waits for it.
func (r *reclaimer) close() {
	if r.ended != nil {
		r.cancel()
		<-r.ended
	}
}
