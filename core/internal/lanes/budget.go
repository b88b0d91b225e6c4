package lanes

import (
	"fmt"
	"sync/atomic"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/quota"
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

// Budget accounts for the messages that all queues of a node keep in memory.
type Budget struct {
	windowMax   int64
	WindowBytes atomic.Int64 // total size of the messages that durable queues have cached
	Pool        *budget.Pool // may be nil
	// ReturnedMax limits how many requeued messages per lane keep their leases in memory. Further leases are spilled:
	// they exist only in storage.
	ReturnedMax atomic.Int64

	groups, leases budget.Counter // count message groups and timed leases

	// NoDelays is an empty delayed lane that is never modified. Memory queues share it instead of allocating their own.
	NoDelays delayedLane
}

// HasCapacity reports whether more messages may be cached.
func (m *Budget) HasCapacity() bool { return m.WindowBytes.Load() < m.windowMax }

// Init sets the limits, in bytes, on cached messages, message groups and leases with a visibility timeout. A limit of 0
// on groups or leases means none. The pool may be nil.
func (m *Budget) Init(pool *budget.Pool, windows, groups, leases int64) {
	m.Pool, m.windowMax = pool, windows
	m.groups.Capacity, m.leases.Capacity = int(groups/groupBytes), int(leases/timedLeaseBytes)
	m.ReturnedMax.Store(maxReturned)
}

// Refuse counts a request that is refused for lack of memory, and returns the error for it.
func (m *Budget) Refuse() error { return fmt.Errorf("%w: %w", quota.ErrQuota, m.Pool.Refuse()) }

// pageBytes returns the size of a page, that is, how many bytes of messages to read from storage at once. Every lane
// that is being read keeps one page in memory. To limit that memory, pageBytes returns a smaller size while the message
// cache is full.
func (m *Budget) pageBytes() int {
	if m.HasCapacity() {
		return pageBytes
	}
	return pageBytes / 32
}

// queueShare records how much one queue uses of two node-wide memory budgets: one for message groups, and one for
// leases with a visibility timeout.
type queueShare struct {
	payer          budget.Payer
	groups, leases budget.Entry
}

// NewQueueShare returns the usage of a queue that holds nothing yet. It is charged to the queue's creator, if known.
func NewQueueShare(rec *record.Queue) queueShare {
	if rec.Creator != nil && *rec.Creator != "" {
		return queueShare{payer: budget.Payer{User: *rec.Creator}}
	}
	return queueShare{payer: budget.Payer{Queue: rec.Name}}
}

// countGroups tells the node's memory budget that the queue now has n message groups or priorities in memory.
func (ls *Set) countGroups(n int) {
	if ls.Closed {
		n = 0
	}
	ls.Budget.groups.Set(&ls.Usage.groups, ls.Usage.payer, n)
}

// AdmitGroup returns an error if a message for the lane at p would start a new message group and there is no memory for
// another group. One publish can start several groups, so the caller passes the same counter, started, for all of its
// messages. AdmitGroup increments the counter for each new group.
func (ls *Set) AdmitGroup(p change.Place, started *int) error {
	if p.Kind != change.PlaceGroup || ls.ByPlace[p] != nil {
		return nil
	}
	if *started++; ls.Budget.groups.Allows(&ls.Usage.groups, ls.Usage.payer, len(ls.ByPlace)+*started) {
		return nil
	}
	return fmt.Errorf("too many message groups: %w", ls.Budget.Refuse())
}

// AdmitLease reports whether a receive with a visibility timeout may take another message.
//
// AdmitLease also charges the queue's leases to the node's memory budget. It charges the highest number of leases that
// the queue has held, not the current number, because the lease table frees its memory only when it becomes empty.
func (ls *Set) AdmitLease() bool {
	held := int(ls.Leases.Held())
	ls.Budget.leases.Grow(&ls.Usage.leases, ls.Usage.payer, held)
	return ls.Leases.InFlight < MaxInFlight && ls.Budget.leases.Allows(&ls.Usage.leases, ls.Usage.payer, held+1)
}

// ReleaseLeases undoes AdmitLease: it removes this queue's leases from the node's memory budget.
func (ls *Set) ReleaseLeases() { ls.Budget.leases.Set(&ls.Usage.leases, ls.Usage.payer, 0) }
