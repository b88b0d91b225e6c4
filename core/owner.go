package core

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/internal/lanes"
)

// Owner holds the leases of one session, such as a STOMP connection. Session leases have no deadline: they
// end when they are settled or the owner is released.
type Owner struct {
	// Account, if set, records the memory used by the session's leases and memory queues. Set it before using the
	// Owner.
	Account *budget.Account

	queued atomic.Int64 // total size of the messages in the session's memory queues

	mu       sync.Mutex
	leases   map[*queue]*lanes.SessionLeases
	queues   []*queue // memory queues that are deleted when the session ends
	released bool
}

// NewOwner returns an owner for one session.
func (c *Client) NewOwner() *Owner { return &Owner{} }

// lock locks the owner so that leases can be added. If the owner was already released, lock returns false
// without holding the lock.
func (o *Owner) lock() bool {
	o.mu.Lock()
	if o.released {
		o.mu.Unlock()
		return false
	}
	return true
}

// Released reports whether the session has ended.
func (o *Owner) Released() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.released
}

// leasesIn returns the session's leases in q. The caller holds o.mu.
func (o *Owner) leasesIn(q *queue) *lanes.SessionLeases {
	held := o.leases[q]
	if held == nil {
		if o.leases == nil {
			o.leases = make(map[*queue]*lanes.SessionLeases)
		}
		held = lanes.NewSessionLeases(o.Account)
		o.leases[q] = held
	}
	return held
}

// forget removes the owner's references to a memory queue that Client.Delete has deleted.
func (o *Owner) forget(q *queue) {
	q.mu.Lock()
	defer q.mu.Unlock()
	o.mu.Lock()
	defer o.mu.Unlock()
	o.queues = slices.DeleteFunc(o.queues, func(have *queue) bool { return have == q })
	if held := o.leases[q]; held != nil {
		held.Forget()
		delete(o.leases, q)
	}
}

// ReleaseOwner ends a session. It requeues the session's leased messages at their original positions and deletes the
// session's memory queues.
//
// The "failed" argument is an optional callback. It is given the key of each requeued message, and reports
// whether that message's delivery counts as a failure.
func (c *Client) ReleaseOwner(o *Owner, failed func(MessageKey) bool) error {
	if r := c.router(); r != nil {
		defer r.ReleaseOwner(o, failed)
	}
	return o.release(failed)
}

// release ends the session on this shard; see Client.ReleaseOwner.
func (o *Owner) release(failed func(MessageKey) bool) error {
	o.mu.Lock()
	leases, queues := o.leases, o.queues
	o.leases, o.queues, o.released = nil, nil, true
	o.mu.Unlock()
	for _, q := range queues {
		q.deleteMemory()
	}
	for q, held := range leases {
		if err := q.release(held, failed); err != nil {
			return err
		}
	}
	return nil
}

// release requeues the leases of a session that has ended.
func (q *queue) release(held *lanes.SessionLeases, failed func(MessageKey) bool) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	seqs := held.Sorted()
	if len(seqs) == 0 || q.deleted || q.evicted {
		return nil
	}
	return q.requeueLocked(seqs, func(le *lanes.Lease) bool {
		if le.Session != held {
			return false
		}
		if failed != nil && failed(MessageKey{Shard: uint16(q.engine.shard), Seq: le.Seq}) {
			le.Failures++
		}
		return true
	})
}

// requeueLocked returns the leased messages in seqs to their original positions in the queue. It skips any lease for
// which selected returns false.
func (q *queue) requeueLocked(seqs []Seq, selected func(*lanes.Lease) bool) error {
	batch, err := q.engine.seq.begin()
	if err != nil {
		return err
	}
	now := q.engine.clock.Now()
	n := 0
	for _, s := range seqs {
		i, le := q.leases.Find(s)
		if le == nil || !selected(le) {
			continue
		}
		q.journal.putState(batch, le, le.StateAt(now)) // call before detachLocked, because stateAt reads le.Session
		q.detachLocked(i)
		q.returnLeaseLocked(i)
		q.journal.touchLane(batch, le.Lane)
		n++
	}
	q.journal.snapshot(batch)
	q.engine.seq.end()
	q.dispatch.Wake(n)
	return nil
}

// leaseToSessionLocked gives lease i to the session o.
//
// It also makes sure that the message is found after a restart. That requires either a delivery record, or a stored
// cursor that has not passed the message. Normally the engine postpones the delivery record and holds back the lane's
// cursor until the record is written. The cursor of the delayed lane cannot be held back, so a delayed message gets its
// delivery record immediately.
func (q *queue) leaseToSessionLocked(i int32, o *Owner, now int64, p *pick) {
	le := &q.leases.Slab[i]
	o.leasesIn(q).Add(le)
	p.state = le.StateAt(0)
	if q.memory != nil {
		return
	}
	if le.Lane == nil {
		p.setState = true
		return
	}
	q.journal.deferRecord(le, now)
}
