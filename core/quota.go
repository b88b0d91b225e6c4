package core

import (
	"cmp"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/settings"
)

// chargedResource returns the quota that a queue with the given settings counts toward.
func chargedResource(cfg *settings.QueueConfig) quota.Resource {
	if cfg.Charge == settings.ChargeSubscription {
		return quota.Subscriptions
	}
	return quota.Queues
}

// Quotas returns the usage of all users.
func (e *Engine) Quotas() *quota.Ledger { return &e.quotas }

// countExternal returns how many of the messages come from a client. It skips messages with Internal set, which the
// broker generated itself or copied from an earlier publish.
func countExternal(msgs []Message) (n int) {
	for i := range msgs {
		if !msgs[i].Internal {
			n++
		}
	}
	return n
}

// payerOf returns the party that is charged for a queue's message groups, leases and stored messages. That is the
// queue's creator. A queue of the operator is its own payer, and so is one of an anonymous client if there is no ACL.
func (e *Engine) payerOf(rec *record.Queue) budget.Payer {
	hasUser := rec.Creator != nil && (*rec.Creator != "" || e.users.ACL() != nil)
	if !hasUser {
		return budget.Payer{Queue: rec.Name}
	}
	return budget.Payer{User: *rec.Creator}
}

// queueUsage counts stored queues toward the quotas of their creators. If there is an ACL, it also charges the creators
// for the queues' memory. The initial count has to read every queue's
// record, so it is postponed until the first time that a limit is checked.
type queueUsage struct {
	engine *Engine
	// changing keeps the set of queues stable while load counts them. Creating, changing or deleting a queue takes
	// the read lock, and counting takes the write lock. In either mode, take this mutex before any other engine lock.
	changing sync.RWMutex
	loaded   atomic.Bool
	withACL  atomic.Bool // the count includes the queues' memory
	started  sync.Once   // see startLoad
}

// current reports whether load has nothing to do.
func (u *queueUsage) current() bool {
	return u.loaded.Load() && (u.withACL.Load() || u.engine.users.ACL() == nil)
}

// startLoad runs load in the background, the first time that it is called.
func (u *queueUsage) startLoad() {
	u.started.Do(func() {
		u.engine.life.Background("count stored queues", func() {
			if err := u.load(); err != nil && !errors.Is(err, ErrNotPrimary) {
				u.engine.life.LogError("failed to count the stored queues", err)
			}
		})
	})
}

// loadFor calls load if client c has a limit on resource r, or on the memory of its queues.
func (u *queueUsage) loadFor(c *Client, r quota.Resource) error {
	if u.current() {
		return nil
	}
	if !c.Account().Limited(r) && c.rights() == nil {
		return nil
	}
	return u.load()
}

// load scans the stored queues to count what each user has. The scan runs once, and again if an ACL is turned on later.
func (u *queueUsage) load() error {
	u.changing.Lock()
	defer u.changing.Unlock()
	e := u.engine
	if err := e.life.CheckServing(); err != nil || u.current() {
		return err
	}

	e.seq.Flush()
	type usage struct {
		queues                     [quota.NumResources]int64
		memory, space, sharedSpace int64
	}
	users := make(map[string]usage)
	var readErr error
	err := e.store.Names("", "", func(_ string, qid QID) bool {
		var b []byte
		b, readErr = e.store.QueueRecord(qid)
		// Skip a damaged queue record or state, so that it does not prevent the creation of other queues. The error is
		// reported when that queue is used.
		if rec, err := record.DecodeQueue(b); err == nil && rec.Creator != nil {
			st, _ := record.ReadQueueState(e.store, qid)
			used := users[*rec.Creator]
			if rec.Charged() {
				used.queues[chargedResource(rec.Config)]++
			}
			used.memory += int64(u.estimateMemory(rec))
			if !e.isSubscription(rec.Name) {
				used.space += st.StoredBytes()
				used.sharedSpace += st.SharedBytes
			}
			users[*rec.Creator] = used
		}
		return readErr == nil && !e.life.Stopped()
	})
	if err = cmp.Or(err, readErr); err != nil {
		return err
	}

	withACL := e.users.ACL() != nil
	for name, used := range users {
		if !u.loaded.Load() {
			for r, n := range used.queues {
				e.quotas.Add(name, quota.Resource(r), n)
			}
		}
		if withACL {
			e.stored.Add(budget.Payer{User: name}, int(used.memory))
		}
		e.space.Of(name).Shared.Store(used.sharedSpace)
		e.space.Of(name).Total.Store(used.space) // misses the traffic during the scan, which is small next to the store
	}
	u.withACL.Store(withACL)
	u.loaded.Store(true)
	return nil
}

// offlineQueueBytes replaces record.LoadedQueueBytes for the queue of a session or subscription, which is not loaded while
// its client is offline. It covers the queue's meter and timers, and the frontend's state.
const offlineQueueBytes = 1 << 10

// memoryBytes returns the memory to charge to the creator of a stored queue.
func (u *queueUsage) memoryBytes(rec *record.Queue) int {
	if rec.Creator == nil || !u.withACL.Load() {
		return 0
	}
	return u.estimateMemory(rec)
}

func (u *queueUsage) estimateMemory(rec *record.Queue) int {
	n := rec.WithoutPolicies().MemoryBytes()
	if u.engine.names.reservedQueue(rec.Name) {
		n -= record.LoadedQueueBytes - offlineQueueBytes
	}
	return n
}

// take counts a new queue toward its creator's limits, or returns ErrQuota. The caller holds the u.changing lock.
func (u *queueUsage) take(rec *record.Queue) (err error) {
	if !u.loaded.Load() || rec.Creator == nil {
		return nil
	}
	if rec.Charged() {
		err = u.engine.quotas.Check(*rec.Creator, chargedResource(rec.Config), 1)
	}
	if err == nil {
		err = u.engine.stored.Admit(budget.Payer{User: *rec.Creator}, u.memoryBytes(rec))
	}
	if err == nil {
		u.add(rec, 1)
	}
	return err
}

// add adds a queue to its creator's usage (n = 1) or removes it (n = -1), without checking the limits. The caller holds
// the u.changing lock.
func (u *queueUsage) add(rec *record.Queue, n int) {
	if !u.loaded.Load() || rec.Creator == nil {
		return
	}
	if rec.Charged() {
		u.engine.quotas.Add(*rec.Creator, chargedResource(rec.Config), int64(n))
	}
	u.engine.stored.Add(budget.Payer{User: *rec.Creator}, n*u.memoryBytes(rec))
}

// resize charges the creator of a stored queue for a change of its settings, or returns ErrQuota. The caller holds the
// u.changing lock.
func (u *queueUsage) resize(old, rec *record.Queue) error {
	more := u.memoryBytes(rec) - u.memoryBytes(old)
	if more == 0 || !u.loaded.Load() {
		return nil
	}
	payer := budget.Payer{User: *rec.Creator}
	err := u.engine.stored.Admit(payer, more)
	if err == nil {
		u.engine.stored.Add(payer, more)
	}
	return err
}
