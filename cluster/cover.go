package cluster

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/leasemq/broker/core/change"
)

// CoverRecord is the store's key for the latest cover that a primary has stated. The cover is how long the primary
// responds to clients without consulting the log, counted from when it sent its last acknowledged record.
//
// The value is big-endian: log generation (4 bytes), epoch (4) and cover in nanoseconds (8).
const CoverRecord = "lease-cover"

// Confirm keeps a deposed primary from sending stale responses. It returns nil only if no other node had been promoted
// when the call began. Call it after preparing a response or delivery, and before writing to the client. Any error
// wraps change.ErrNotPrimary.
//
// For a short time after each acknowledged record (the cover), Confirm returns at once. Otherwise it waits for the log,
// so it must not be called from a commit callback, or with a lock that such a callback needs. Concurrent calls share
// one heartbeat.
func (l *Lease) Confirm() error {
	if l.covered() {
		return nil
	}
	// Allow one validity period for the records in flight, and another for the heartbeat that follows them. If the log
	// is slower than that, the lease ends first. This timeout therefore fires only if the member itself is stalled, for
	// example by its disk.
	timeout := time.NewTimer(2 * l.member.validity())
	defer timeout.Stop()
	l.mu.Lock()
	// If the log accepts a record that is sent after this point, no failover can have happened before this call,
	// however late the acknowledgement arrives. A record that is already in flight does not prove that, because it may
	// have been stored just before a failover. Such a record helps only by extending the cover.
	proof := l.seq + 1
	if l.member.o.confirmEarly && l.inFlight > 0 {
		proof--
	}
	for l.renewedBy < proof && !l.covered() {
		if l.err != nil || l.leaving {
			l.mu.Unlock()
			return change.ErrNotPrimary
		}
		if l.renewed == nil {
			l.renewed = make(chan struct{})
			l.wakeMember()
		}
		renewed := l.renewed
		l.mu.Unlock()
		select {
		case <-renewed:
		case <-timeout.C:
			return fmt.Errorf("%w: %w", change.ErrNotPrimary, ErrUnknown)
		}
		l.mu.Lock()
	}
	l.mu.Unlock()
	return nil
}

func (l *Lease) covered() bool { return int64(l.member.clock()) < l.coveredUntil.Load() }

// setExpiryLocked sets the ends of the lease's validity and cover, and wakes the callers of Confirm.
func (l *Lease) setExpiryLocked(valid, covered time.Duration) {
	l.validUntil.Store(int64(valid))
	l.coveredUntil.Store(int64(covered))
	if l.renewed != nil {
		close(l.renewed)
		l.renewed = nil
	}
}

// coverStatement returns the body of a batch record that tells the standbys how long this node's cover is, in the epoch
// that r begins.
//
// The cover is written as an ordinary change, and not as a field of the epoch record, for two reasons. Earlier versions
// reject an epoch record with extra fields. Also, a change ends up in the store, where a standby can still find it
// after a restart or a snapshot restore.
func (m *Member) coverStatement(r *Record) ([]byte, error) {
	value := binary.BigEndian.AppendUint32(nil, m.chain.At().Generation)
	value = binary.BigEndian.AppendUint32(value, r.Epoch)
	value = binary.BigEndian.AppendUint64(value, uint64(m.leaseShare(m.o.statedPerMille)))
	return appendBatch([]byte{partFirst | partLast}, &change.Change{Time: r.Time, Edits: []change.Edit{
		{Kind: change.EditPutRecord, Key: []byte(CoverRecord), Value: value},
	}})
}

// loadCover passes the current epoch's cover from the store to the failover timer. There is no cover if the epoch is
// vacant or its primary runs an earlier version.
func (m *Member) loadCover() error {
	b, err := m.o.Store.Record(CoverRecord)
	if err != nil {
		return fmt.Errorf("read the primary's cover: %w", err)
	}
	if at := m.chain.At(); len(b) == 16 && binary.BigEndian.Uint32(b) == at.Generation && binary.BigEndian.Uint32(b[4:]) == at.Epoch {
		m.failover.setCover(at.Epoch, time.Duration(binary.BigEndian.Uint64(b[8:])))
	}
	return nil
}
