package storage

import (
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/leasemq/broker/core/change"
)

// applied tracks how much of the replication log the database has applied.
type applied struct {
	began atomic.Int64 // when the current Apply call began, relative to DB.openedAt; 0 if there is none

	mu      sync.Mutex
	at      change.LogPosition
	durable change.LogPosition
	digests digests
}

// checkMode returns an error if a replicated database is being opened as standalone, or a standalone database with data
// is being opened as replicated. Either mistake could leave the database with data that the replication log does not
// have.
func (d *DB) checkMode(last position) error {
	switch {
	case last.log != nil && !d.opts.Replicated:
		return ErrReplicated
	case last.log == nil && d.opts.Replicated && last.pos > 0:
		return ErrStandalone
	case last.log != nil:
		d.applied.at = *last.log
		d.applied.durable = *last.log
	}
	return nil
}

// Apply atomically applies the changes and records their log position, which must be greater than the previous
// position. With no changes, it only advances the position.
//
// It must not be called concurrently. It does not wait for fsync, and keeps no reference to the changes.
//
// Any error other than change.ErrInvalidArgument or ErrStandalone means that the database has failed.
func (d *DB) Apply(at change.LogPosition, changes []*change.Change) error {
	if !d.opts.Replicated {
		return fmt.Errorf("apply log record: %w", ErrStandalone)
	}
	if err := d.Err(); err != nil {
		return err
	}
	last := d.Applied()
	repeated := at.Generation == last.Generation && at.Seq <= last.Seq
	if at.Generation < last.Generation || repeated {
		return fmt.Errorf("apply log record %d.%d: database is already at position %d.%d: %w",
			at.Generation, at.Seq, last.Generation, last.Seq, change.ErrInvalidArgument)
	}
	b, err := d.encodeAt(at, changes)
	if err == nil && (at.Epoch != last.Epoch || at.Generation != last.Generation) {
		err = recordTransition(b, change.Transition{From: last, To: at})
	}
	if err != nil {
		d.fail(fmt.Errorf("encode record %d: %w", at.Seq, err))
		return d.Err()
	}
	d.applied.began.Store(max(int64(time.Since(d.openedAt)), 1))
	defer d.applied.began.Store(0)
	// After a fatal WAL error, guardFS blocks the writing goroutine forever. Write from a separate goroutine, so that
	// Apply can still return the error to its caller.
	done := make(chan error, 1)
	ranges := d.encoder.ranges
	go func() { done <- d.apply(b, ranges) }()
	select {
	case err = <-done:
	case <-d.failed:
		return d.failure
	}
	if err != nil {
		d.fail(err)
		return d.Err()
	}
	d.applied.mu.Lock()
	d.applied.at = at
	d.snapshotForDigestsLocked()
	d.applied.mu.Unlock()
	if err := b.Close(); err != nil {
		d.fail(fmt.Errorf("close batch: %w", err))
		return d.Err()
	}
	return nil
}

func (d *DB) encodeAt(at change.LogPosition, changes []*change.Change) (*pebble.Batch, error) {
	b := d.newBatch(changes...)
	d.encoder.begin(b)
	for _, c := range changes {
		if err := d.encoder.change(c); err != nil {
			return nil, err
		}
		d.reclaim.record(c)
		d.backlogs.record(c)
	}
	return b, d.encoder.position(position{pos: change.Pos(at.Seq), time: at.Time, log: &at})
}

// Applied returns the position of the latest applied batch.
func (d *DB) Applied() change.LogPosition {
	d.applied.mu.Lock()
	defer d.applied.mu.Unlock()
	return d.applied.at
}

// Durable returns the latest position known to survive a power failure.
func (d *DB) Durable() change.LogPosition {
	d.applied.mu.Lock()
	defer d.applied.mu.Unlock()
	return d.applied.durable
}

// SyncApplied makes all applied changes durable and returns their position. In memory mode it only returns
// the position.
func (d *DB) SyncApplied() (change.LogPosition, error) {
	if !d.opts.Replicated {
		return change.LogPosition{}, fmt.Errorf("sync applied log records: %w", ErrStandalone)
	}
	if !d.beginRead() {
		return change.LogPosition{}, change.ErrStopped
	}
	defer d.endRead()
	at := d.Applied()
	done := make(chan error, 1)
	go func() { done <- d.syncLog() }()
	select {
	case err := <-done:
		if err != nil {
			return change.LogPosition{}, err
		}
	case <-d.failed:
		return change.LogPosition{}, d.failure
	}
	d.applied.mu.Lock()
	defer d.applied.mu.Unlock()
	if at.Generation > d.applied.durable.Generation || at.Seq > d.applied.durable.Seq {
		d.applied.durable = at
	}
	return at, nil
}

// syncLog fsyncs the WAL.
func (d *DB) syncLog() error {
	if d.opts.Memory {
		return nil
	}
	if err := d.pauseWrites(); err != nil {
		return err
	}
	defer d.resumeWrites()
	if d.guard.deferSync.Swap(false) {
		defer d.guard.deferSync.Store(true)
	}
	// Force an fsync of all earlier writes by appending an empty record to the WAL. LogData changes no keys.
	if err := d.pebble.LogData(nil, pebble.Sync); err != nil {
		d.fail(err)
		return d.Err()
	}
	return nil
}

// Adopt durably converts a standalone database to a replicated one. The conversion takes effect at the next Open, and
// the caller must not commit anything before then.
//
// The converted database has log generation 0, which no replication log uses, so it cannot follow an existing log. The
// cluster must be reseeded, which starts a new log from this database and continues after the given epoch.
func (d *DB) Adopt(epoch uint32) error {
	if d.opts.Replicated {
		return fmt.Errorf("convert to replicated: %w", ErrReplicated)
	}
	at, err := d.positionIn(d.pebble)
	if err != nil {
		return fmt.Errorf("convert to replicated: %w", err)
	}
	log := change.LogPosition{Epoch: epoch, Seq: max(at.Seq, 1), Time: at.Time}
	if _, err := rand.Read(log.Hash[:]); err != nil {
		return fmt.Errorf("convert to replicated: %w", err)
	}
	p := position{pos: change.Pos(log.Seq), time: log.Time, log: &log}
	if err := d.pebble.Set([]byte(keyPosition), p.append(nil), pebble.NoSync); err != nil {
		return fmt.Errorf("convert to replicated: %w", err)
	}
	return d.syncLog()
}

// MakeStandalone durably converts a replicated database to a standalone one. The conversion takes effect at the next
// Open, and the caller must not call Apply again.
//
// The next Open reports an unclean shutdown, even if Close is called first. The data may have been copied from a
// running primary, and such a copy is in the same state as a store after a crash.
func (d *DB) MakeStandalone() error {
	if !d.opts.Replicated {
		return fmt.Errorf("convert to standalone: %w", ErrStandalone)
	}
	at := d.Applied()
	p := position{pos: change.Pos(max(at.Seq, 1)), time: at.Time}
	if err := d.pebble.Set([]byte(keyPosition), p.append(nil), d.syncOptions()); err != nil {
		return fmt.Errorf("convert to standalone: %w", err)
	}
	d.unclean = true
	return nil
}

// historySlots is the number of transitions (changes of epoch or generation) that a database remembers.
const historySlots = 1024

// recordTransition records that the epoch or the log generation has changed. It writes to b, which must be the batch
// that moves the database to the new epoch or generation.
//
// Only the latest historySlots transitions are kept. Each is stored in the slot numbered (epoch + generation) %
// historySlots, and overwrites an older transition there. The sum grows by one with each transition, so consecutive
// transitions use consecutive slots.
func recordTransition(b *pebble.Batch, t change.Transition) error {
	key := binary.BigEndian.AppendUint16([]byte(keyHistory), uint16((t.To.Generation+t.To.Epoch)%historySlots))
	var value []byte
	for _, at := range []change.LogPosition{t.From, t.To} {
		value = position{pos: change.Pos(at.Seq), time: at.Time, log: &at}.append(value)
	}
	return b.Set(key, value, nil)
}

// History returns the last log position that a replicated database has applied. It also lists the earlier positions at
// which a new epoch or log generation began.
func (d *DB) History() (h change.History, err error) {
	s := d.scan()
	defer s.release()
	s.within(spaceMetadata, "", "") // use one scan, so that the position and the transitions come from the same moment
	err = s.walk("history", func(key, v []byte) (_ bool, err error) {
		if string(key) == keyPosition {
			h.At, err = decodeLogPosition(v)
		} else if strings.HasPrefix(string(key), keyHistory) {
			var t change.Transition
			if t.From, err = decodeLogPosition(v[:len(v)/2]); err == nil {
				t.To, err = decodeLogPosition(v[len(v)/2:])
			}
			h.Transitions = append(h.Transitions, t)
		}
		return true, err
	})
	return h, err
}

func decodeLogPosition(v []byte) (change.LogPosition, error) {
	p, err := decodePosition(v)
	switch {
	case err != nil:
		return change.LogPosition{}, err
	case p.log == nil:
		return change.LogPosition{}, fmt.Errorf("decode log position: %w", ErrStandalone)
	}
	return *p.log, nil
}
