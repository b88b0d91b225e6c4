package core

import (
	"fmt"
	"sync/atomic"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/internal/record"
)

// Estimates of the memory that the core and a frontend together use for each object, in bytes.
const (
	leaseBytes = 256
	// timedLeaseBytes is the memory counted for a lease with a visibility timeout. It is less than leaseBytes because
	// frontends keep no state for timed leases.
	timedLeaseBytes = 160
	groupBytes      = 512
	queuedBytes     = 64 // overhead per message in a memory queue, in addition to the encoded message
)

// memoryBudget accounts for the messages that all queues of a node keep in memory.
type memoryBudget struct {
	windowMax   int64
	windowBytes atomic.Int64 // total size of the messages that durable queues have cached
	pool        *budget.Pool // may be nil
	// returnedMax limits how many requeued messages per lane keep their leases in memory. Further leases are spilled:
	// they exist only in storage.
	returnedMax atomic.Int64

	groups, leases budget.Ledger // count message groups and timed leases

	// noDelays is an empty delayed lane that is never modified. Memory queues share it instead of allocating their own.
	noDelays delayedLane
}

// hasCapacity reports whether more messages may be cached.
func (m *memoryBudget) hasCapacity() bool { return m.windowBytes.Load() < m.windowMax }

// init sets the limits, in bytes, on cached messages, message groups and leases with a visibility timeout. A limit of 0
// on groups or leases means none. The pool may be nil.
func (m *memoryBudget) init(pool *budget.Pool, windows, groups, leases int64) {
	m.pool, m.windowMax = pool, windows
	m.groups.Capacity, m.leases.Capacity = int(groups/groupBytes), int(leases/timedLeaseBytes)
	m.returnedMax.Store(maxReturned)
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

func newQueueShare(rec *record.Queue) queueShare {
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
