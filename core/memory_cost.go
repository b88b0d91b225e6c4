package core

import (
	"fmt"
	"strings"

	"github.com/leasemq/broker/core/budget"
)

// Estimates of the memory that the core and a frontend together use for each object, in bytes.
const (
	leaseBytes       = 256
	timedLeaseBytes  = 160 // a lease with a visibility timeout, for which frontends keep no state
	groupBytes       = 512
	queuedBytes      = 64 // a message in a memory queue, not counting its record
	memoryQueueBytes = 2 << 10
	bindingBytes     = 256
	filterLevelBytes = 128

	largeBindingBytes = 2 << 10 // an ordinary binding needs less than this
)

// memoryBytes estimates the memory that the binding uses. Frontends keep their own copy of the filter.
func (b *binding) memoryBytes() int {
	return bindingBytes + 2*len(b.Filter) + filterLevelBytes*strings.Count(b.Filter, "/") +
		len(b.Options.NoLocal) + len(b.Options.Data) + b.sel.MemoryBytes()
}

// charge records that a binding was added (sign 1) or removed (sign -1).
func (t *bindingTable) charge(b *binding, sign int) {
	if b.session != nil {
		b.session.Account.Add(sign * b.memoryBytes())
	} else {
		t.storedBytes.Add(int64(sign * b.memoryBytes()))
	}
}

// admitStored fails if there is no memory for more stored bindings. Unusually large bindings may fill only half of the
// budget, so that they cannot crowd out ordinary ones.
func (m *memoryBudget) admitStored(t *bindingTable, bindings ...*binding) error {
	used := t.storedBytes.Load()
	for _, b := range bindings {
		size, limit := int64(b.memoryBytes()), m.bindingMax
		if size > largeBindingBytes {
			limit /= 2
		}
		if used += size; limit > 0 && used > limit {
			return m.refuse()
		}
	}
	return nil
}

// admitTransient fails if a session must not add another binding to one of its memory queues.
func (m *memoryBudget) admitTransient(session *budget.Account, b *binding) error {
	if session.Evicted() || b.memoryBytes() > largeBindingBytes && session.OverShare() {
		return m.refuse()
	}
	return nil
}

func (m *memoryBudget) refuse() error { return fmt.Errorf("%w: %w", ErrQuota, m.pool.Refuse()) }

// pageBytes returns how much to read from storage at once. Pages shrink when the cache is full, because every lane
// that is being read keeps one.
func (m *memoryBudget) pageBytes() int {
	if m.hasCapacity() {
		return pageBytes
	}
	return pageBytes / 32
}

// queueShare is a queue's part of the node's memory for message groups and for leases with a visibility timeout.
type queueShare struct {
	owner          budget.Owner
	groups, leases budget.Entry
}

func newQueueShare(rec *queueRecord) queueShare {
	if rec.Creator != nil && *rec.Creator != "" {
		return queueShare{owner: budget.Owner{User: *rec.Creator}}
	}
	return queueShare{owner: budget.Owner{Queue: rec.Name}}
}

// countGroups records that the queue has n lanes in memory.
func (ls *laneSet) countGroups(n int) {
	if ls.closed {
		n = 0
	}
	ls.budget.groups.Set(&ls.share.groups, ls.share.owner, n)
}

// admitGroup fails if d starts a message group for which there is no memory. The counter holds the number of groups
// that earlier messages of the same publish may start.
func (ls *laneSet) admitGroup(d *pendingMessage, started *int) error {
	if d.lane.Kind != PlaceGroup || d.original != nil || d.sameAs != nil || ls.byPlace[d.lane] != nil {
		return nil
	}
	if *started++; ls.budget.groups.Allows(&ls.share.groups, ls.share.owner, len(ls.byPlace)+*started) {
		return nil
	}
	return fmt.Errorf("too many message groups: %w", ls.budget.refuse())
}

// admitLease reports whether a receive with a visibility timeout may take another message.
//
// The lease table does not shrink until it is empty, so the queue is charged for its highest number of leases until then.
func (ls *laneSet) admitLease() bool {
	held := int(ls.leases.held())
	ls.budget.leases.Grow(&ls.share.leases, ls.share.owner, held)
	return ls.leases.inFlight < MaxInFlight && ls.budget.leases.Allows(&ls.share.leases, ls.share.owner, held+1)
}

// releaseLeases ends the charge that admitLease made.
func (ls *laneSet) releaseLeases() { ls.budget.leases.Set(&ls.share.leases, ls.share.owner, 0) }
