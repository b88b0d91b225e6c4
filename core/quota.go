package core

import (
	"bytes"
	"cmp"
	"hash/maphash"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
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

// The name of the user who published a retained message is stored in a record of its own, next to the message. This
// publisher record holds a version byte, the message ID and the user name. A publisher that no quota applies to
// can replace the message without updating the publisher record (see putRetainedBy). The record is therefore valid only
// if its ID matches the topic's current retained message.
const (
	retainedByPrefix  = "retained-by/"
	retainedByVersion = 1
	retainedByHeader  = 1 + len(MessageID{})
)

// retainedOverhead is added to the size of each retained message, so that the quota also limits the number of topics.
const retainedOverhead = 128

// retainedUsage counts retained messages toward the quotas of their publishers. It tracks only the messages of users
// who have a quota, so the quotas also bound its memory use. When the quotas change, it counts the stored messages
// again.
type retainedUsage struct {
	ledger *quota.Ledger
	seed   maphash.Seed
	// This lock keeps the retained messages from changing while they are counted. Counting takes the write lock,
	// whereas storing or deleting a retained message takes the read lock. Acquire it before any other engine lock.
	changing sync.RWMutex
	policy   atomic.Pointer[quota.Policy] // the limits at the time of the last count
	// topics holds the cost of each topic's retained message, keyed by a hash of the topic. There are two ways to lock
	// this map: hold the write lock of u.changing, or hold both its read lock and the sequencer lock.
	topics map[uint64]retainedCharge
}

// retainedCharge is the cost of one retained message. The zero value means that the message is not counted.
type retainedCharge struct {
	user  string
	bytes int64
}

func chargeFor(user, topic string, rec []byte) retainedCharge {
	return retainedCharge{user, int64(len(topic) + len(rec) + retainedOverhead)}
}

// loadFor scans the stored retained messages to compute each user's usage. It does so only if c has a quota on retained
// bytes and no scan has run since the quotas last changed.
func (u *retainedUsage) loadFor(c *Client) error {
	if u.policy.Load() == u.ledger.Policy() || !c.Account().Limited(quota.RetainedBytes) {
		return nil
	}
	u.changing.Lock()
	defer u.changing.Unlock()
	e, policy := c.engine, u.ledger.Policy()
	if err := e.life.checkServing(); err != nil || u.policy.Load() == policy {
		return err
	}
	e.seq.flush()
	for key := range u.topics {
		u.set(key, retainedCharge{})
	}
	var readErr error
	err := walkRecords(e.store, retainedByPrefix, "", func(name string, v []byte) bool {
		if len(v) < retainedByHeader || v[0] != retainedByVersion {
			return true
		}
		topic, user := name[len(retainedByPrefix):], string(v[retainedByHeader:])
		var rec []byte
		if policy.Limit(user, quota.RetainedBytes) > 0 {
			rec, readErr = e.store.Record(retainedPrefix + topic)
		}
		if rec != nil && message.CheckRecord(rec) == nil {
			if id := message.RecordID(rec); bytes.Equal(id[:], v[1:retainedByHeader]) {
				u.set(u.key(topic), chargeFor(user, topic, rec))
			}
		}
		return readErr == nil && !e.life.stopped()
	})
	if err = cmp.Or(err, readErr); err == nil {
		u.policy.Store(policy)
	}
	return err
}

func (u *retainedUsage) key(topic string) uint64 { return maphash.String(u.seed, topic) }

// set records who owns a topic's retained message and how large it is, and updates the quota usage of the old and new
// owners. It does not check the limit.
func (u *retainedUsage) set(key uint64, next retainedCharge) {
	if old, ok := u.topics[key]; ok {
		u.ledger.Add(old.user, quota.RetainedBytes, -old.bytes)
		delete(u.topics, key)
	}
	if next.bytes > 0 {
		u.ledger.Add(next.user, quota.RetainedBytes, next.bytes)
		u.topics[key] = next
	}
}

// take counts the retained messages of one publish or transaction toward their publishers' quotas. If any message would
// exceed a quota, none are counted and the result is ErrQuota.
//
// The exception is a message published on behalf of a disconnected client, such as an MQTT will, because nobody could
// handle the error. If such a message exceeds the quota, it is delivered but not retained.
func (u *retainedUsage) take(c *Client, publishes []*fanout) error {
	policy := u.policy.Load()
	if policy == nil {
		return nil
	}
	previous := make([]retainedCharge, 0, 1)
	for _, f := range publishes {
		key, by := u.key(f.publish.Topic), &f.publisher(c).principal
		old, next := u.topics[key], retainedCharge{}
		if previous = append(previous, old); len(f.msgs) == 0 {
			continue
		}
		if rec := f.retainedRecord(); rec != nil && !by.Broker && policy.Limit(by.Name, quota.RetainedBytes) > 0 {
			next = chargeFor(by.Name, f.publish.Topic, rec)
		}
		growth := next.bytes
		if old.user == next.user {
			growth -= old.bytes
		}
		switch err := u.ledger.Check(next.user, quota.RetainedBytes, growth); {
		case err == nil:
			u.set(key, next)
		case f.publisher(c) != c:
			f.publish.Retain = false
		default:
			for i, old := range slices.Backward(previous) {
				u.set(u.key(publishes[i].publish.Topic), old)
			}
			return err
		}
	}
	return nil
}

// putRetainedBy stores the name of the user who published a retained message, so that the message can be counted toward
// that user's quota. It stores nothing for an anonymous client that has no quota on retained bytes. This saves a write
// on brokers without authentication.
func (batch *commitBatch) putRetainedBy(c *Client, topic string, id MessageID) {
	if p := &c.principal; p.Name != "" && !p.Broker || c.Account().Limited(quota.RetainedBytes) {
		value := slices.Concat([]byte{retainedByVersion}, id[:], []byte(p.Name))
		batch.put(change.Edit{Kind: change.EditPutRecord, Key: []byte(retainedByPrefix + topic), Value: value})
	}
}

// dropRetained deletes a retained message and the record of its publisher.
func (batch *commitBatch) dropRetained(topic string) {
	batch.put(change.Edit{Kind: change.EditDropRecord, Key: []byte(retainedPrefix + topic)})
	batch.put(change.Edit{Kind: change.EditDropRecord, Key: []byte(retainedByPrefix + topic)})
}
