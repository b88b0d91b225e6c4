package storage

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/leasemq/broker/core/change"
)

// Newest implements change.Store.
func (d *DB) Newest(ctx context.Context, q change.QID, tailFrom, before change.Seq, n int) ([]change.Ref, error) {
	top := newestRefs{limit: n, before: before}
	read := func(it *pebble.Iterator) error { return top.read(ctx, it) }
	s := d.scan()
	defer s.release()
	s.lower = appendMessageKey(s.lower, change.Ref{QID: q, Seq: tailFrom})
	s.upper = append(appendQID(s.upper, spaceMessage, q), byte(change.PlaceDelayed)) // after the last lane
	if err := s.iterate("messages", read); err != nil {
		return nil, err
	}
	s.lower = appendQID(s.lower[:0], spaceDelayed, q)
	s.upper = successor(appendQID(s.upper[:0], spaceDelayed, q))
	if err := s.iterate("delayed messages", read); err != nil {
		return nil, err
	}
	top.trim()
	return top.refs, ctx.Err()
}

// newestRefs collects the messages with the highest sequence numbers below a bound.
type newestRefs struct {
	limit  int
	before change.Seq
	refs   []change.Ref // fewer than twice the limit
	floor  change.Seq   // no message below it can be part of the result
}

// read walks each lane backward, and leaves it as soon as the rest is too old. It stops early if ctx is canceled.
func (t *newestRefs) read(ctx context.Context, it *pebble.Iterator) error {
	var key []byte
	var lane change.Place
	seen := 0 // messages of that lane below the bound
	for ok := it.Last(); ok && ctx.Err() == nil; {
		r, err := parseRef(it.Key())
		if err != nil {
			return fmt.Errorf("key %x: %w", it.Key(), err)
		}
		if r.Place != lane {
			lane = r.Place
			seen = 0
		}
		switch {
		case r.Seq >= t.before:
			r.Seq = t.before
		case seen >= t.limit, seen > 0 && r.Seq < t.floor: // a step is cheaper than a seek if a lane has one message
			r.Seq = 0
		default:
			t.add(r)
			seen++
			ok = it.Prev()
			continue
		}
		key = appendMessageKey(key[:0], r)
		ok = it.SeekLT(key)
	}
	return it.Error()
}

func (t *newestRefs) add(r change.Ref) {
	if r.Seq >= t.floor {
		t.refs = append(t.refs, r)
	}
	if len(t.refs) == 2*t.limit {
		t.trim()
		t.floor = t.refs[t.limit-1].Seq
	}
}

func (t *newestRefs) trim() {
	slices.SortFunc(t.refs, func(a, b change.Ref) int { return cmp.Compare(b.Seq, a.Seq) })
	t.refs = t.refs[:min(len(t.refs), t.limit)]
}
