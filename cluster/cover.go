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

// Confirm returns nil if no other node had been promoted when it was called. Call it after deciding a response or
// delivery, and before writing it to the client. Any error wraps change.ErrNotPrimary.
//
// Within the cover of an acknowledged record, Confirm returns at once. Otherwise it waits for the log, so it must not
// be called from a commit callback, or with a lock that such a callback needs. Concurrent calls share one heartbeat.
func (l *Lease) Confirm() error {
	if l.covered() {
		return nil
	}
	// The records in flight and then the heartbeat may each take one validity period. A slower log ends the lease, so
	// this timeout matters only if the member itself is stalled, for example by its disk.
	timeout := time.NewTimer(2 * l.member.validity())
	defer timeout.Stop()
	l.mu.Lock()
	// A record that is already in flight may have been stored just before a failover, so it counts only through its
	// cover. The next record is proof however late its acknowledgement arrives.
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

// coverStatement returns the body of the batch record that states this node's cover for the epoch that r begins.
//
// The statement is an ordinary change for two reasons. Earlier versions reject any addition to the epoch record itself,
// and a change is still in the store after a restart or in a snapshot.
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
