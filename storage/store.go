package storage

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/bulk"
)

// readError translates an error from a Pebble read. On corruption, it marks the database as damaged and returns an
// error that wraps change.ErrCorrupt.
//
// The wrapping is needed because errors.Is cannot recognize Pebble's own corruption errors.
func (d *DB) readError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, change.ErrCorrupt):
		d.events.corruptions.Add(1)
	case isCorruption(err):
		err = corruptf("%w", err)
	default:
		return err
	}
	d.markDamaged(err)
	return err
}

// get looks up the key that the caller has put in s.lower. If the key exists, get passes its value to the callback.
func (s *scan) get(use func(v []byte) error) (found bool, err error) {
	d := s.db
	if !d.beginRead() {
		return false, change.ErrStopped
	}
	defer d.endRead()
	v, closer, err := d.pebble.Get(s.lower)
	if errors.Is(err, pebble.ErrNotFound) {
		return false, nil
	}
	if err == nil {
		err = errors.Join(use(v), closer.Close())
	}
	return true, err
}

// copyOf looks up the key that the caller has put in s.lower. It returns a copy of the value, or nil if there is none.
func (s *scan) copyOf(what string) ([]byte, error) {
	var out []byte
	_, err := s.get(func(v []byte) error {
		out = bulk.Clone(v)
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", what, s.db.readError(err))
	}
	return out, nil
}

// QueueID implements change.Index.
func (d *DB) QueueID(name string) (q change.QID, err error) {
	s := d.scan()
	defer s.release()
	s.lower = append(append(s.lower, spaceName), name...)
	_, err = s.get(func(v []byte) (err error) {
		q, err = decodeName(v)
		return err
	})
	if err != nil {
		return 0, fmt.Errorf("read name %q: %w", name, d.readError(err))
	}
	return q, nil
}

// QueueRecord implements change.Index.
func (d *DB) QueueRecord(q change.QID) ([]byte, error) {
	s := d.scan()
	defer s.release()
	s.lower = appendQID(s.lower, spaceQueue, q)
	return s.copyOf("queue record")
}

// QueueState implements change.Store.
func (d *DB) QueueState(q change.QID) ([]byte, error) {
	s := d.scan()
	defer s.release()
	s.lower = appendQueueStateKey(s.lower, q)
	return s.copyOf("queue state")
}

// Message implements change.Bodies.
func (d *DB) Message(r change.Ref) ([]byte, error) {
	if err := checkPlace(r.Place); err != nil {
		return nil, err
	}
	s := d.scan()
	defer s.release()
	s.lower = appendMessageKey(s.lower, r)
	return s.copyOf("message")
}

// Body implements change.Bodies.
func (d *DB) Body(segment change.QID, seq change.Seq) ([]byte, error) {
	s := d.scan()
	defer s.release()
	s.lower = appendSeq(appendQID(s.lower, spaceBody, segment), seq)
	return s.copyOf("body")
}

// SegmentBodies implements change.Bodies.
func (d *DB) SegmentBodies(segment change.QID, visit func(s change.Seq) bool) error {
	s := d.scan()
	defer s.release()
	s.lower = appendQID(s.lower, spaceBody, segment)
	s.upper = successor(append(s.upper, s.lower...))
	return s.walk("bodies", func(key, _ []byte) (bool, error) {
		seq, err := parseSeq(key[len(s.lower):])
		return err == nil && visit(seq), err
	})
}

// Segments implements change.Bodies.
func (d *DB) Segments(visit func(segment change.QID, value []byte) bool) error {
	s := d.scan()
	defer s.release()
	s.lower = append(s.lower, spaceSegment)
	s.upper = append(s.upper, spaceSegment+1)
	return s.walk("body segments", func(key, v []byte) (bool, error) {
		segment, err := parseQID(key, spaceSegment)
		if err != nil {
			return false, err
		}
		return visit(segment, v), nil
	})
}

// State implements change.Store.
func (d *DB) State(r change.Ref) (st change.MessageState, ok bool, err error) {
	if err := checkPlace(r.Place); err != nil {
		return st, false, err
	}
	s := d.scan()
	defer s.release()
	s.lower = appendStateKey(s.lower, r)
	ok, err = s.get(func(v []byte) (err error) {
		st, err = decodeState(v)
		return err
	})
	if err != nil {
		return change.MessageState{}, false, fmt.Errorf("read state of %s: %w", r, d.readError(err))
	}
	return st, ok, nil
}

// Dedup implements change.Index. Duplicate messages are rare, so most calls find no entry.
func (d *DB) Dedup(minute uint32, q change.QID, hash [16]byte) ([]byte, error) {
	s := d.scan()
	defer s.release()
	s.lower = appendDedupKey(s.lower, minute, q, hash[:])
	return s.copyOf("deduplication entry")
}

// Record implements change.Index.
func (d *DB) Record(name string) ([]byte, error) {
	s := d.scan()
	defer s.release()
	s.lower = append(append(s.lower, spaceRecord), name...)
	return s.copyOf("record " + name)
}

// Messages implements change.Store.
func (d *DB) Messages(
	q change.QID, lane change.Place, from, to change.Seq, visit func(s change.Seq, record []byte) bool,
) error {
	if err := checkPlace(lane); err != nil {
		return err
	}
	if from >= to {
		return nil
	}
	s := d.scan()
	defer s.release()
	s.lower = appendLanePrefix(s.lower, q, lane)
	prefix := len(s.lower)
	s.lower = appendSeq(s.lower, from)
	if to == from+1 { // a lookup uses the Bloom filters, whereas an iterator reads a block from every level
		_, err := s.get(func(v []byte) error {
			visit(from, v)
			return nil
		})
		if err != nil {
			return fmt.Errorf("read messages: %w", d.readError(err))
		}
		return nil
	}
	s.upper = appendSeq(appendLanePrefix(s.upper, q, lane), to)
	return s.walk("messages", func(key, v []byte) (bool, error) {
		seq, err := parseSeq(key[prefix:]) // the scan bounds guarantee that the key has this prefix
		if err != nil {
			return false, err
		}
		return visit(seq, v), nil
	})
}

// Delayed implements change.Store.
func (d *DB) Delayed(
	q change.QID, due uint64, seq change.Seq, dueEnd uint64, visit func(due uint64, s change.Seq, record []byte) bool,
) error {
	if due >= dueEnd || due > maxDue {
		return nil
	}
	s := d.scan()
	defer s.release()
	place := change.Place{Kind: change.PlaceDelayed, N: due}
	s.lower = appendMessageKey(s.lower, change.Ref{QID: q, Place: place, Seq: seq})
	if dueEnd <= maxDue {
		s.upper = appendLanePrefix(s.upper, q, change.Place{Kind: change.PlaceDelayed, N: dueEnd})
	} else {
		s.upper = successor(appendQID(s.upper, spaceDelayed, q))
	}
	return s.walk("delayed messages", func(key, v []byte) (bool, error) {
		r, err := parseRef(key)
		if err != nil {
			return false, err
		}
		return visit(r.Place.N, r.Seq, v), nil
	})
}

// States implements change.Store.
func (d *DB) States(from change.Ref, visit func(r change.Ref, st change.MessageState) bool) error {
	if err := checkPlace(from.Place); err != nil {
		return err
	}
	s := d.scan()
	defer s.release()
	s.lower = appendStateKey(s.lower, from)
	s.upper = successor(appendQID(s.upper, spaceState, from.QID))
	return s.walk("state records", func(key, v []byte) (bool, error) {
		r, err := parseRef(key)
		if err != nil {
			return false, err
		}
		st, err := decodeState(v)
		if err != nil {
			return false, err
		}
		return visit(r, st), nil
	})
}

// Lanes implements change.Store. It starts after the given lane. Pass the zero Place to visit all lanes.
func (d *DB) Lanes(q change.QID, after change.Place, visit func(p change.Place, value []byte) bool) error {
	if err := checkPlace(after); err != nil {
		return err
	}
	s := d.scan()
	defer s.release()
	s.lower = appendLaneKey(s.lower, q, after)
	if after != (change.Place{}) {
		s.lower = append(s.lower, 0) // start at the first possible key after this lane's key
	}
	s.upper = appendLaneEntryKey(s.upper, q, nil)
	return s.walk("lanes", func(key, v []byte) (bool, error) {
		_, p, err := parseLane(key)
		if err != nil {
			return false, err
		}
		return visit(p, v), nil
	})
}

// Lane implements change.Store.
func (d *DB) Lane(q change.QID, p change.Place) ([]byte, error) {
	if err := checkPlace(p); err != nil {
		return nil, err
	}
	s := d.scan()
	defer s.release()
	s.lower = appendLaneKey(s.lower, q, p)
	return s.copyOf("lane")
}

// LaneEntries implements change.Store.
func (d *DB) LaneEntries(q change.QID, from, to []byte, visit func(key, value []byte) bool) error {
	s := d.scan()
	defer s.release()
	s.lower = appendLaneEntryKey(s.lower, q, from)
	s.upper = appendLaneEntryKey(s.upper, q, to)
	prefix := len(s.lower) - len(from)
	return s.walk("lane index", func(key, v []byte) (bool, error) { return visit(key[prefix:], v), nil })
}

// Names implements change.Index.
func (d *DB) Names(prefix, after string, visit func(name string, q change.QID) bool) error {
	s := d.scan()
	defer s.release()
	s.within(spaceName, prefix, after)
	return s.walk("names", func(key, v []byte) (bool, error) {
		q, err := decodeName(v)
		if err != nil {
			return false, err
		}
		return visit(string(key[1:]), q), nil
	})
}

// Reaps implements change.Index.
func (d *DB) Reaps(visit func(q change.QID) bool) error {
	s := d.scan()
	defer s.release()
	s.lower = append(s.lower, spaceReap)
	s.upper = append(s.upper, spaceReap+1)
	return s.walk("removal marks", func(key, _ []byte) (bool, error) {
		q, err := parseQID(key, spaceReap)
		if err != nil {
			return false, err
		}
		return visit(q), nil
	})
}

// DedupFrom implements change.Index.
func (d *DB) DedupFrom() (minute uint32, ok bool, err error) {
	s := d.scan()
	defer s.release()
	s.lower = append(s.lower, spaceDedup)
	s.upper = append(s.upper, spaceDedup+1)
	err = s.walk("deduplication entries", func(key, _ []byte) (more bool, err error) {
		minute, _, _, err = parseDedup(key)
		ok = err == nil
		return false, err
	})
	return minute, ok, err
}

// Records implements change.Index.
func (d *DB) Records(prefix, after string, visit func(name string, value []byte) bool) error {
	s := d.scan()
	defer s.release()
	s.within(spaceRecord, prefix, after)
	return s.walk("records", func(key, v []byte) (bool, error) {
		return visit(string(key[1:]), v), nil
	})
}

const (
	// stepsPerSeek is about how many steps of an iterator take as long as one seek; see BenchmarkRetainedSearch in core.
	stepsPerSeek = 10
	// A step counts once more for each bytesPerStep of the value, because it may load a block that a seek would skip.
	bytesPerStep = 512
)

// SeekRecords implements change.Index.
func (d *DB) SeekRecords(prefix, from string, visit func(name string, value []byte) (next string, more bool)) error {
	s := d.scan()
	defer s.release()
	s.within(spaceRecord, prefix, "")
	s.lower = append(s.lower[:1], max(prefix, from)...)
	return s.iterate("records", func(it *pebble.Iterator) error {
		key := []byte{spaceRecord}
		steps := stepsPerSeek
		for ok := it.First(); ok; {
			v, err := it.ValueAndErr()
			if err != nil {
				return err
			}
			next, more := visit(string(it.Key()[1:]), v)
			// A step is much cheaper than a seek, and often goes far enough.
			ok = more && it.Next()
			for left := steps; left > 0 && ok && string(it.Key()[1:]) < next; {
				skipped := it.LazyValue()
				left -= 1 + skipped.Len()/bytesPerStep
				if left >= 0 {
					ok = it.Next()
				}
			}
			if ok && string(it.Key()[1:]) < next {
				steps = 0 // the other gaps are probably as wide
				key = append(key[:1], next...)
				ok = it.SeekGE(key)
			}
		}
		return nil
	})
}

// scan holds the reusable buffers of one read. A range read sets both scan.lower and scan.upper. A read of a single key
// puts that key in scan.lower.
type scan struct {
	db           *DB
	lower, upper []byte
	options      pebble.IterOptions
}

func (d *DB) scan() *scan {
	s := d.scans.Get().(*scan)
	s.lower = s.lower[:0]
	s.upper = s.upper[:0]
	return s
}

// within limits the scan to the keys that consist of the given key space byte and a name that starts with prefix. To
// resume an earlier scan, pass the last name that it visited as "after". The scan then skips all names up to and
// including that name. An empty "after" skips nothing.
func (s *scan) within(space byte, prefix, after string) {
	s.lower = append(append(s.lower, space), prefix...)
	s.upper = successor(append(s.upper, s.lower...))
	if after >= prefix && after != "" {
		s.lower = append(append(s.lower[:1], after...), 0)
	}
}

func (s *scan) release() { s.db.scans.Put(s) }

// walk visits the records in [lower, upper) in order, until visit returns false or an error. The key and
// value are valid only during the call.
func (s *scan) walk(what string, visit func(key, value []byte) (more bool, err error)) error {
	return s.iterate(what, func(it *pebble.Iterator) error { return visitAll(it, visit) })
}

// iterate calls read with an iterator over [lower, upper), unless that range is empty.
func (s *scan) iterate(what string, read func(*pebble.Iterator) error) error {
	d := s.db
	if string(s.lower) >= string(s.upper) {
		return nil
	}
	if !d.beginRead() {
		return change.ErrStopped
	}
	defer d.endRead()
	s.options.LowerBound = s.lower
	s.options.UpperBound = s.upper
	it, err := d.pebble.NewIter(&s.options)
	if err != nil {
		return fmt.Errorf("read %s: %w", what, d.readError(err))
	}
	err = read(it)
	if closeErr := it.Close(); err == nil {
		err = closeErr // Close also returns any iteration error
	}
	if err != nil {
		if errors.Is(err, errKey) {
			err = fmt.Errorf("%w: %w", change.ErrCorrupt, err)
		}
		return fmt.Errorf("read %s: %w", what, d.readError(err))
	}
	return nil
}

func visitAll(it *pebble.Iterator, visit func(key, value []byte) (bool, error)) error {
	for ok := it.First(); ok; ok = it.Next() {
		v, err := it.ValueAndErr()
		if err != nil {
			return err
		}
		more, err := visit(it.Key(), v)
		if err != nil {
			return fmt.Errorf("key %x: %w", it.Key(), err)
		}
		if !more {
			return nil
		}
	}
	return it.Error()
}
