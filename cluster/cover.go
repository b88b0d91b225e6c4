package cluster

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/wait"
)

// CoverRecord is the storage key under which each new primary announces the length of its cover to the standbys. The
// cover is the period during which the primary may respond to clients without consulting the log. A new cover begins
// whenever the log acknowledges a record. It is measured from the time at which the primary sent that record.
//
// The value is big-endian: log generation (4 bytes), epoch (4) and cover in nanoseconds (8).
const CoverRecord = "lease-cover"

// Confirm keeps a deposed primary from sending stale responses. Call it after preparing a response or delivery, and
// before writing to the client. A nil result guarantees that no other node was promoted before the call began. Any
// error wraps change.ErrNotPrimary.
//
// For a short time after each acknowledged record (the cover), Confirm returns at once. At other times, it has the
// primary write a heartbeat record, and waits until the log acknowledges it or the lease ends. Concurrent calls share
// one heartbeat. Never call Confirm from a commit callback, or while holding a lock that such a callback needs.
func (l *Lease) Confirm() error {
	if l.covered() {
		return nil
	}
	l.mu.Lock()
	// To prove that this node is still the primary, use a record that has not been sent yet. If the log accepts that
	// record, no failover happened before this call, however late the acknowledgement arrives.
	//
	// A record that is already in flight is no proof, because it may have been stored just before a failover. Such a
	// record can still end the wait below in another way. Its acknowledgement starts a new cover, measured from when
	// the record was sent. If that cover has not ended yet, no proof is needed.
	proof := l.seq + 1
	if l.member.o.confirmEarly && len(l.inFlight) > 0 {
		proof--
	}
	for l.renewedBy < proof && !l.covered() {
		if l.err != nil || l.leaving {
			l.mu.Unlock()
			return change.ErrNotPrimary
		}
		if l.renewed == nil {
			l.renewed = make(chan struct{})
			wait.Signal(l.renewNeeded)
		}
		renewed := l.renewed
		l.mu.Unlock()
		<-renewed
		l.mu.Lock()
	}
	l.mu.Unlock()
	return nil
}

func (l *Lease) covered() bool { return int64(l.member.clock()) < l.coveredUntil.Load() }

// setExpiryLocked sets when the grace period, the lease and its cover end, and wakes the callers of Confirm. The cover is
// the first part of the lease, during which the primary responds without waiting for the log.
func (l *Lease) setExpiryLocked(held, valid, covered time.Duration) {
	l.heldUntil.Store(int64(held))
	l.validUntil.Store(int64(valid))
	l.coveredUntil.Store(int64(covered))
	if l.renewed != nil {
		close(l.renewed)
		l.renewed = nil
	}
}

// coverStatement returns the body of a batch record that announces the length of this node's cover to the standbys; see
// CoverRecord. The argument is the record that starts the epoch.
//
// The length is written as an ordinary change, and not as a field of the epoch record. A change is saved in the store,
// so it survives a standby's restart or snapshot restore.
func (m *Member) coverStatement(r *Record) ([]byte, error) {
	value := binary.BigEndian.AppendUint32(nil, m.chain.At().Generation)
	value = binary.BigEndian.AppendUint32(value, r.Epoch)
	value = binary.BigEndian.AppendUint64(value, uint64(m.leaseShare(m.o.statedPerMille)))
	return appendBatch([]byte{partFirst | partLast}, &change.Change{Time: r.Time, Edits: []change.Edit{
		{Kind: change.EditPutRecord, Key: []byte(CoverRecord), Value: value},
	}})
}

// loadCover reads the cover that the current primary announced (see CoverRecord) and passes it to the failover timer.
// It does nothing if no cover was announced for the current epoch. That happens if the epoch has no primary.
func (m *Member) loadCover() error {
	b, err := m.o.Store.Record(CoverRecord)
	if err != nil {
		return fmt.Errorf("read the primary's cover: %w", err)
	}
	at := m.chain.At()
	if len(b) == 16 && binary.BigEndian.Uint32(b) == at.Generation && binary.BigEndian.Uint32(b[4:]) == at.Epoch {
		m.failover.setCover(at.Epoch, time.Duration(binary.BigEndian.Uint64(b[8:])))
	}
	return nil
}
