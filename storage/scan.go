package storage

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/leasemq/broker/core/change"
)

// scan holds the reusable buffers of one read. A range read sets both scan.lower and scan.upper. A read of a single key
// puts that key in scan.lower.
type scan struct {
	db           *DB
	lower, upper []byte
	options      pebble.IterOptions
}

func (d *DB) scan() *scan {
	s := d.scans.Get().(*scan)
	s.lower, s.upper = s.lower[:0], s.upper[:0]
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
	d := s.db
	if string(s.lower) >= string(s.upper) {
		return nil
	}
	if !d.beginRead() {
		return change.ErrStopped
	}
	defer d.endRead()
	s.options.LowerBound, s.options.UpperBound = s.lower, s.upper
	it, err := d.pebble.NewIter(&s.options)
	if err != nil {
		return fmt.Errorf("read %s: %w", what, d.readError(err))
	}
	err = visitAll(it, visit)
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
