package storage

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/leasemq/broker/core/change"
)

// Snapshot is a copy of a small database in memory. The zero value stands for an empty database.
type Snapshot struct {
	entries []snapshotEntry
	size    int
}

type snapshotEntry struct{ key, value []byte }

// stateBounds returns the range of all keys but the node-local metadata.
func stateBounds() (lower, upper []byte) { return []byte{spaceMetadata + 1}, []byte{0xff} }

// Snapshot returns a consistent copy of the database. It fails with change.ErrInvalidArgument if that exceeds maxBytes.
func (d *DB) Snapshot(maxBytes int) (s Snapshot, err error) {
	lower, upper := stateBounds()
	err = d.copyRange(&s, lower, upper, maxBytes)
	return s, err
}

func (d *DB) copyRange(to *Snapshot, lower, upper []byte, maxBytes int) error {
	if !d.beginRead() {
		return change.ErrStopped
	}
	defer d.endRead()
	it, err := d.pebble.NewIter(&pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return err
	}
	for ok := it.First(); ok && err == nil; ok = it.Next() {
		e := snapshotEntry{bytes.Clone(it.Key()), bytes.Clone(it.Value())}
		to.entries = append(to.entries, e)
		to.size += len(e.key) + len(e.value)
		if to.size > maxBytes {
			err = fmt.Errorf("%w: the store holds more than %d bytes", change.ErrInvalidArgument, maxBytes)
		}
	}
	return errors.Join(err, it.Close())
}

// Revert atomically replaces the contents of a standalone database with s. The named records that start with a prefix in keep
// stay as they are now, and those with a prefix in drop are deleted. No Submit may be running.
func (d *DB) Revert(s Snapshot, keep, drop []string) error {
	if d.opts.Replicated {
		return ErrReplicated
	}
	d.pipe.drain()
	b := d.pebble.NewBatch()
	if err := d.replaceState(b, s, keep, drop); err != nil {
		return errors.Join(err, b.Close())
	}
	done := make(chan error, 1)
	report := func(_ change.Pos, err error) { done <- err }
	d.pipe.push(pending{batch: b, ranges: true, pos: d.pos, at: time.Now(), done: report})
	if err := <-done; err != nil {
		return err
	}
	lower, upper := stateBounds()
	d.reclaim.freeNow(keySpan{lower, upper})
	return nil
}

// replaceState adds to b the writes that replace the stored state by s. Named records that start with a prefix in keep
// stay as they are, and those that start with one in drop are deleted.
func (d *DB) replaceState(b *pebble.Batch, s Snapshot, keep, drop []string) error {
	lower, upper := stateBounds()
	if err := b.DeleteRange(lower, upper, nil); err != nil {
		return err
	}
	if err := s.addTo(b, keep, drop); err != nil {
		return err
	}
	var kept Snapshot
	for _, prefix := range keep {
		first := append([]byte{spaceRecord}, prefix...)
		if err := d.copyRange(&kept, first, successor(bytes.Clone(first)), math.MaxInt); err != nil {
			return err
		}
	}
	return kept.addTo(b)
}

// addTo writes the entries to b, except for the named records that start with one of the given prefixes.
func (s Snapshot) addTo(b *pebble.Batch, except ...[]string) error {
	prefixes := slices.Concat(except...)
	for _, e := range s.entries {
		matches := func(prefix string) bool { return bytes.HasPrefix(e.key[1:], []byte(prefix)) }
		if e.key[0] != spaceRecord || !slices.ContainsFunc(prefixes, matches) {
			if err := b.Set(e.key, e.value, nil); err != nil {
				return err
			}
		}
	}
	return nil
}
