package core

import (
	"cmp"
	"strings"
	"sync"
	"sync/atomic"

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

// Account returns the quota account of the client's user. If the client acts as the broker itself, the result is the
// zero Account, which has no limits.
func (c *Client) Account() quota.Account {
	if c.principal.Broker {
		return quota.Account{}
	}
	return c.engine.quotas.Account(c.principal.Name)
}

// TakeQuota counts one subscription or temporary queue toward the user's quota, or returns ErrQuota. To give the quota
// back, the frontend uses [Client.Account].
//
// The core itself counts the other resources: stored queues, retained messages and publishes.
func (c *Client) TakeQuota(r quota.Resource) error {
	if c.principal.Broker {
		return nil
	}
	if err := c.engine.queueUsage.loadFor(c, r); err != nil {
		return err
	}
	return c.engine.quotas.Take(c.principal.Name, r)
}

// limitRate counts n published messages toward the user's publish rate. It returns ErrQuota if they exceed the user's
// rate limit.
func (c *Client) limitRate(n int) error {
	if c.principal.Broker {
		return nil
	}
	return c.engine.quotas.Publish(c.principal.Name, n)
}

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

func (t *Tx) countExternal() (n int) {
	for i := range t.ops {
		if op := &t.ops[i]; op.topic != nil {
			n += countExternal(op.topic.Messages)
		} else if op.msg != nil && !op.msg.Internal {
			n++
		}
	}
	return n
}

// BindingCounts returns how many bindings each internal queue has, for the queues whose names start with prefix. It
// does not load the queues into memory.
func (c *Client) BindingCounts(prefix string) (map[string]int, error) {
	return c.engine.bindingCounts(prefix)
}

// bindingCounts implements Client.BindingCounts.
func (e *Engine) bindingCounts(prefix string) (map[string]int, error) {
	t := &e.bindings
	if err := t.awaitLoaded(); err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	counts := make(map[string]int)
	for _, bindings := range t.byQueue {
		if name := bindings[0].Queue; strings.HasPrefix(name, prefix) && e.reservedQueue(name) {
			counts[name] = len(bindings)
		}
	}
	return counts, nil
}

// queueUsage counts stored queues toward the quotas of their creators. The initial count has to read every queue's
// record, so it is postponed until the first time that a limit is checked.
type queueUsage struct {
	ledger *quota.Ledger
	// changing keeps the set of queues stable while loadFor counts them. Creating, purging or deleting a queue takes
	// the read lock, and counting takes the write lock. In either mode, take this mutex before any other engine lock.
	changing sync.RWMutex
	loaded   atomic.Bool
}

// loadFor scans the stored queues to count how many each user has. The scan runs only once, on the first call in which
// client c has a limit on resource r.
func (u *queueUsage) loadFor(c *Client, r quota.Resource) error {
	if u.loaded.Load() || !c.Account().Limited(r) {
		return nil
	}
	u.changing.Lock()
	defer u.changing.Unlock()
	e := c.engine
	if err := e.life.checkServing(); err != nil || u.loaded.Load() {
		return err
	}
	e.seq.flush()
	type key struct {
		user     string
		resource quota.Resource
	}
	counts := make(map[key]int64)
	var readErr error
	err := e.store.Names("", "", func(_ string, qid QID) bool {
		var b []byte
		b, readErr = e.store.QueueRecord(qid)
		// Skip a damaged queue record, so that it does not prevent the creation of other queues. The error is reported
		// when that queue is used.
		if rec, err := record.DecodeQueue(b); err == nil && rec.Charged() {
			counts[key{*rec.Creator, chargedResource(rec.Config)}]++
		}
		return readErr == nil && !e.life.stopped()
	})
	if err = cmp.Or(err, readErr); err != nil {
		return err
	}
	for k, n := range counts {
		u.ledger.Add(k.user, k.resource, n)
	}
	u.loaded.Store(true)
	return nil
}

// take counts a new queue toward its creator's quota, or returns ErrQuota. The caller holds the u.changing lock.
func (u *queueUsage) take(rec *record.Queue) error {
	if !u.loaded.Load() || !rec.Charged() {
		return nil
	}
	return u.ledger.Take(*rec.Creator, chargedResource(rec.Config))
}

// add adds n to the quota usage of a queue's creator, without checking the limit. The caller holds the u.changing lock.
func (u *queueUsage) add(rec *record.Queue, n int64) {
	if u.loaded.Load() && rec.Charged() {
		u.ledger.Add(*rec.Creator, chargedResource(rec.Config), n)
	}
}
