package lanes

import (
	"cmp"
	"math"
	"sync/atomic"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
)

// Estimates of the memory that the core and a frontend together use for each object, in bytes.
const (
	leaseBytes = 256 // charged to the session that holds the lease
	// timedLeaseBytes is the memory counted for any other lease. It is less than leaseBytes because frontends keep no
	// state for those leases.
	timedLeaseBytes = 160
	groupBytes      = 512
	queuedBytes     = 64 // overhead per message in a memory queue, in addition to the encoded message
)

// Budget accounts for the messages that all queues of a node keep in memory.
type Budget struct {
	Cache Cache
	Pool  *budget.Pool // may be nil
	// ReturnedMax limits how many requeued messages per lane keep their leases in memory. Further leases are spilled:
	// they exist only in storage.
	ReturnedMax atomic.Int64

	// MaxLanes is the number of lanes above which a queue pages out its idle message groups.
	MaxLanes  atomic.Int64
	lanes     atomic.Int64 // group and priority lanes of all queues
	softLimit atomic.Int64 // see overSoftLimit

	groups budget.Counter // counts message groups and selector cursors
	leases budget.Counter // counts the leases that no session holds
	// Turns limits each user to one costly operation at a time: a scan by a selector, or a large publish.
	Turns budget.Turns

	// NoDelays is an empty delayed lane that is never modified. Memory queues share it instead of allocating their own.
	NoDelays delayedLane
}

// Init sets the limits, in bytes, on cached messages, on message groups and selector cursors, and on leases. A limit
// of 0 on groups or leases means none. The pool may be nil.
func (m *Budget) Init(pool *budget.Pool, windows, groups, leases int64) {
	m.Pool = pool
	m.Cache.init(windows)
	m.groups = budget.Counter{Capacity: int(groups), Purpose: "message groups and selectors", Pool: pool}
	m.leases = budget.Counter{Capacity: int(leases), Purpose: "messages in flight", Pool: pool}
	m.ReturnedMax.Store(maxReturned)
	m.MaxLanes.Store(DefaultMaxLanes)
	m.updateSoftLimit()
}

// Numbers of lanes above which a queue pages out its idle message groups.
const (
	DefaultMaxLanes = record.MaxUnindexedLanes
	// minLanes applies to unused queues, and while the node is short of lanes. It exceeds the number of priorities.
	minLanes = 16
)

// overSoftLimit reports whether the lanes of all queues fill a quarter of their budget. The rest is for selectors, and
// for groups with messages in flight.
func (m *Budget) overSoftLimit() bool { return m.lanes.Load() > m.softLimit.Load() }

func (m *Budget) updateSoftLimit() {
	m.softLimit.Store(int64(cmp.Or(m.groups.CurrentCapacity(), math.MaxInt) / 4 / groupBytes))
}

// overHardLimit reports whether the lanes have kept growing after overSoftLimit became true.
func (m *Budget) overHardLimit() bool { return m.lanes.Load() > m.softLimit.Load()/4*5 }

// laneLimit returns the number of lanes above which a queue now pages out its idle groups.
func (m *Budget) laneLimit() int {
	if m.overSoftLimit() {
		return min(minLanes, int(m.MaxLanes.Load()))
	}
	return int(m.MaxLanes.Load())
}

// Close returns the memory that the budget has borrowed from its pool.
func (m *Budget) Close() {
	m.groups.Close()
	m.leases.Close()
}

// QueueUsage records how much one queue uses of two node-wide memory budgets: one for message groups, and one for
// leases.
type QueueUsage struct {
	Payer          budget.Payer // must not change
	groups, leases budget.Entry
	lanes          int
}

// countGroups tells the node's memory budget that the queue now has n message groups or priorities in memory.
func (ls *Set) countGroups(n int) {
	if ls.Closed {
		n = 0
	}
	const checkInterval = 64
	if total := ls.Budget.lanes.Add(int64(n - ls.Usage.lanes)); total%checkInterval == checkInterval-1 {
		ls.Budget.updateSoftLimit()
	}
	ls.Usage.lanes = n
	ls.Budget.groups.Set(&ls.Usage.groups, ls.Usage.Payer, n*groupBytes)
}

// StartsGroup reports whether a message for the lane at p would bring another message group into memory, or may have
// done so through Pin.
func (ls *Set) StartsGroup(p change.Place) bool {
	return p.Kind == change.PlaceGroup && (ls.ByPlace[p] == nil || ls.ByPlace[p].batch == 0)
}

// AdmitGroups returns an error if one operation may not bring n message groups into memory. They can be paged out once the
// operation is durable, so only a very large transaction needs room in the budget.
func (ls *Set) AdmitGroups(n int) error {
	if n <= DefaultMaxLanes || ls.Budget.groups.Allows(&ls.Usage.groups, ls.Usage.Payer, n*groupBytes) {
		return nil
	}
	return ls.Budget.groups.Refuse(ls.Usage.Payer)
}

// AdmitLoad returns an error if the queue must not load stored leases and their groups now, because its payer's other
// queues have already loaded more than the whole budget.
func (ls *Set) AdmitLoad() error {
	for _, c := range [...]*budget.Counter{&ls.Budget.groups, &ls.Budget.leases} {
		if c.Overdrawn(ls.Usage.Payer) {
			return c.Exhausted(ls.Usage.Payer)
		}
	}
	return nil
}

// CountLeases charges the queue's leases to the node's memory budget, except for those that sessions hold, and returns
// their size. It charges the highest number that the queue has had, not the current number, because the lease table
// frees its memory only when it becomes empty.
func (ls *Set) CountLeases() int {
	bytes := (ls.Leases.Len() - ls.Leases.InSessions) * timedLeaseBytes
	ls.Budget.leases.Grow(&ls.Usage.leases, ls.Usage.Payer, bytes)
	return bytes
}

// AdmitLease reports whether there is memory to lease a message that has no lease yet. A queue in which no message is
// in flight or hidden may always lease one, because nothing else would let it continue.
func (ls *Set) AdmitLease() bool {
	if ls.Config.Kind == settings.KindMemory {
		return true // its messages are charged to its session
	}
	c := &ls.Budget.leases
	bytes := ls.CountLeases()
	held := ls.Leases.Held()
	if held == 0 {
		return true
	}
	if !c.Allows(&ls.Usage.leases, ls.Usage.Payer, bytes+timedLeaseBytes) {
		return false
	}
	// A session's leases are charged here only once the session has ended. Check now and then that they would not add to
	// an excess, and likewise for the message groups that leases keep in memory.
	const checkInterval = 32
	if held%checkInterval != 0 {
		return true
	}
	return c.Room(ls.Usage.Payer) >= 0 && (ls.paged == nil || ls.Budget.groups.Room(ls.Usage.Payer) >= 0)
}

// ReleaseLeases undoes CountLeases: it removes this queue's leases from the node's memory budget.
func (ls *Set) ReleaseLeases() { ls.Budget.leases.Set(&ls.Usage.leases, ls.Usage.Payer, 0) }
