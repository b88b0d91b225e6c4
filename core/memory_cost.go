package core

import (
	"fmt"
	"strings"

	"github.com/leasemq/broker/core/budget"
)

// Estimates of the memory that the core and a frontend together use for each object, in bytes.
const (
	leaseBytes = 256
	// timedLeaseBytes is the memory counted for a lease with a visibility timeout. It is less than leaseBytes because
	// frontends keep no state for timed leases.
	timedLeaseBytes  = 160
	groupBytes       = 512
	queuedBytes      = 64 // overhead per message in a memory queue, in addition to the encoded message
	memoryQueueBytes = 2 << 10
	bindingBytes     = 256
	filterLevelBytes = 128

	// largeBindingBytes is the size above which a binding may be refused when memory is short. Typical bindings are
	// smaller.
	largeBindingBytes = 2 << 10
)

// memoryBytes estimates the memory that the binding uses. It counts the filter twice, because the frontend keeps its
// own copy.
func (b *binding) memoryBytes() int {
	return bindingBytes + 2*len(b.Filter) + filterLevelBytes*strings.Count(b.Filter, "/") +
		len(b.Options.NoLocal) + len(b.Options.Data) + b.sel.MemoryBytes()
}

// charge updates the memory usage when binding b is added (sign = 1) or removed (sign = -1).
func (t *bindingTable) charge(b *binding, sign int) {
	if b.session != nil {
		b.session.Account.Add(sign * b.memoryBytes())
	} else {
		t.storedBytes.Add(int64(sign * b.memoryBytes()))
	}
}

// admitStored returns an error if the given bindings do not fit in the memory budget for stored bindings. A stricter
// limit applies to a binding larger than largeBindingBytes: half of the budget must still be free after adding it. This
// keeps large bindings from crowding out ordinary ones.
func (e *Engine) admitStored(bindings ...*binding) error {
	used := e.bindings.storedBytes.Load()
	for _, b := range bindings {
		size, limit := int64(b.memoryBytes()), e.bindings.maxBytes
		if size > largeBindingBytes {
			limit /= 2
		}
		if used += size; limit > 0 && used > limit {
			return e.budget.refuse()
		}
	}
	return nil
}

// admitTransient checks that a session has enough memory to add binding b to one of its memory queues.
func (e *Engine) admitTransient(session *budget.Account, b *binding) error {
	if session.Evicted() || b.memoryBytes() > largeBindingBytes && session.OverShare() {
		return e.budget.refuse()
	}
	return nil
}

// refuse counts a request that is refused for lack of memory, and returns the error for it.
func (m *memoryBudget) refuse() error { return fmt.Errorf("%w: %w", ErrQuota, m.pool.Refuse()) }

// pageBytes returns the size of a page, that is, how many bytes of messages to read from storage at once. Every lane
// that is being read keeps one page in memory. To limit that memory, pageBytes returns a smaller size while the message
// cache is full.
func (m *memoryBudget) pageBytes() int {
	if m.hasCapacity() {
		return pageBytes
	}
	return pageBytes / 32
}

// queueShare records how much one queue uses of two node-wide memory budgets: one for message groups, and one for
// leases with a visibility timeout.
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

// countGroups tells the node's memory budget that the queue now has n message groups or priorities in memory.
func (ls *laneSet) countGroups(n int) {
	if ls.closed {
		n = 0
	}
	ls.budget.groups.Set(&ls.share.groups, ls.share.owner, n)
}

// admitGroup returns an error if a message for the lane at p would start a new message group and there is no memory for another group.
// One publish can start several groups, so the caller passes the same counter, started, for all of its messages.
// admitGroup increments the counter for each new group.
func (ls *laneSet) admitGroup(p Place, started *int) error {
	if p.Kind != PlaceGroup || ls.byPlace[p] != nil {
		return nil
	}
	if *started++; ls.budget.groups.Allows(&ls.share.groups, ls.share.owner, len(ls.byPlace)+*started) {
		return nil
	}
	return fmt.Errorf("too many message groups: %w", ls.budget.refuse())
}

// admitLease reports whether a receive with a visibility timeout may take another message.
//
// admitLease also charges the queue's leases to the node's memory budget. It charges the highest number of leases that
// the queue has held, not the current number, because the lease table frees its memory only when it becomes empty.
func (ls *laneSet) admitLease() bool {
	held := int(ls.leases.held())
	ls.budget.leases.Grow(&ls.share.leases, ls.share.owner, held)
	return ls.leases.inFlight < MaxInFlight && ls.budget.leases.Allows(&ls.share.leases, ls.share.owner, held+1)
}

// releaseLeases undoes admitLease: it removes this queue's leases from the node's memory budget.
func (ls *laneSet) releaseLeases() { ls.budget.leases.Set(&ls.share.leases, ls.share.owner, 0) }
