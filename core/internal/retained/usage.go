package retained

import (
	"hash/maphash"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/quota"
)

// The user name of a retained message's publisher is stored in a separate record, next to the message. This
// publisher record holds a version byte, the message ID and the user name. A publisher that no quota applies to
// can replace the message without updating the publisher record (see Store.putPublisher). The record is therefore valid only
// if its ID matches the topic's current retained message.
const (
	publisherPrefix  = "retained-by/"
	publisherVersion = 1
	publisherHeader  = 1 + len(message.ID{})
)

const (
	// messageOverhead is added to the size of each retained message, so that the quota also limits the number of topics.
	messageOverhead = 128
	topicBytes      = 64 // memory of an entry in usage.topics
)

// usage counts retained messages toward the quotas of their publishers. It tracks only the messages of users
// who have a quota, and charges them for the memory. When the quotas change, it counts the stored messages again.
//
// Store.mu guards it, except that count may be read without the lock.
type usage struct {
	space  *budget.Space
	stored *budget.Counter
	ledger *quota.Ledger
	seed   maphash.Seed
	count  atomic.Pointer[count] // the latest count, or nil
	// topics holds the cost of each topic's retained message, keyed by a hash of the topic.
	topics map[uint64]charge
}

// countWait is how long a count can delay users whose retained messages are limited only by their share of the node.
const countWait = 20 * time.Millisecond

// count is a background scan that charges the stored retained messages to their publishers.
type count struct {
	policy  *quota.Policy
	started time.Time
	// written holds the topics that have changed since the start. They are already charged, and the scan may have read an
	// older message. It is nil after the scan. Store.mu guards it.
	written map[uint64]bool
	done    chan struct{}
	err     error // valid once done is closed
}

func (n *count) finished() bool {
	select {
	case <-n.done:
		return true
	default:
		return false
	}
}

// covers reports whether n is a running or successful count for the policy.
func (n *count) covers(policy *quota.Policy) bool {
	if n == nil || n.policy != policy {
		return false
	}
	return !n.finished() || n.err == nil
}

// charge is the cost of one retained message. The zero value means that the message is not counted.
type charge struct {
	user  string
	bytes int64
}

func chargeFor(user, topic string, rec []byte) charge {
	return charge{user, int64(len(topic) + len(rec) + messageOverhead)}
}

// LoadUsage must precede Admit for a user who is not exempt. It starts a count if the user has a quota on retained
// bytes and none has run since the quotas last changed. It waits for the result, but only briefly if the quota is
// math.MaxInt64, which cannot be exceeded.
func (s *Store) LoadUsage(user string) error {
	u := &s.usage
	for u.limited(user) {
		n := s.startCount()
		if !n.finished() {
			var timeout <-chan time.Time
			if n.policy.Limit(user, quota.RetainedBytes) == math.MaxInt64 {
				timeout = time.After(countWait - time.Since(n.started))
			}
			select {
			case <-n.done:
			case <-timeout:
				return nil
			case <-s.life.Closing:
				return change.ErrStopped
			}
		}
		if n == u.count.Load() {
			return n.err
		}
	}
	return nil
}

// startCount returns the count for the current quotas, and starts it if necessary.
func (s *Store) startCount() *count {
	u := &s.usage
	if n := u.count.Load(); n.covers(u.ledger.Policy()) {
		return n
	}
	s.mu.Lock()
	n := u.count.Load()
	policy := u.ledger.Policy()
	if n.covers(policy) {
		s.mu.Unlock()
		return n
	}
	n = &count{policy: policy, started: time.Now(), written: make(map[uint64]bool), done: make(chan struct{})}
	u.count.Store(n)
	s.mu.Unlock()
	s.life.Background("count retained messages", func() {
		defer close(n.done)
		n.err = s.runCount(n)
		s.mu.Lock()
		defer s.mu.Unlock()
		n.written = nil
	})
	return n
}

// runCount charges the stored messages page by page. It stops early if another count replaces n.
func (s *Store) runCount(n *count) error {
	u := &s.usage
	s.seq.Flush()
	for after := ""; u.count.Load() == n; {
		if s.life.Stopped() {
			return change.ErrStopped
		}
		page, err := readPublishers(s.index, n.policy, after)
		if err != nil || len(page) == 0 {
			return err
		}
		s.mu.Lock()
		for _, o := range page {
			if key := u.key(o.topic); !n.written[key] && u.count.Load() == n {
				u.set(key, o.charge)
			}
		}
		s.mu.Unlock()
		after = page[len(page)-1].topic
	}
	return nil
}

// publisher is a decoded publisher record, with the cost of the message that it refers to.
type publisher struct {
	topic, user string
	id          message.ID
	charge      charge
}

// readPublishers returns a page of publisher records, starting after the given topic.
func readPublishers(store change.Index, policy *quota.Policy, after string) ([]publisher, error) {
	page := make([]publisher, 0, pageSize)
	user := ""
	err := store.Records(publisherPrefix, publisherPrefix+after, func(name string, v []byte) bool {
		if len(v) >= publisherHeader && v[0] == publisherVersion {
			if user != string(v[publisherHeader:]) { // consecutive charges share one copy of the name
				user = string(v[publisherHeader:])
			}
			page = append(page, publisher{
				topic: name[len(publisherPrefix):],
				user:  user,
				id:    message.ID(v[1:publisherHeader]),
			})
		}
		return len(page) < pageSize
	})
	if err != nil || len(page) == 0 {
		return nil, err
	}

	// Both kinds of record are sorted by topic, so one pass finds the message of each publisher. A publisher is charged
	// only if its message is still the retained one.
	rest := page
	err = store.SeekRecords(Prefix, Prefix+rest[0].topic, func(name string, rec []byte) (string, bool) {
		topic := name[len(Prefix):]
		for ; len(rest) > 0; rest = rest[1:] {
			pub := &rest[0]
			if pub.topic > topic {
				return Prefix + pub.topic, true
			}
			current := pub.topic == topic && message.CheckRecord(rec) == nil && message.RecordID(rec) == pub.id
			if current && policy.Limit(pub.user, quota.RetainedBytes) > 0 {
				pub.charge = chargeFor(pub.user, topic, rec)
			}
		}
		return "", false
	})
	return page, err
}

// noteWrite notifies a running count that the topic's retained message has changed.
func (u *usage) noteWrite(topic string) {
	if n := u.count.Load(); n != nil && n.written != nil {
		n.written[u.key(topic)] = true
	}
}

func (u *usage) key(topic string) uint64 { return maphash.String(u.seed, topic) }

// set records the owner and size of a topic's retained message, and updates the quota usage of the old and new
// owners. It does not check the limit.
func (u *usage) set(key uint64, next charge) {
	if old, ok := u.topics[key]; ok {
		u.ledger.Add(old.user, quota.RetainedBytes, -old.bytes)
		u.stored.Add(budget.Payer{User: old.user}, -topicBytes)
		delete(u.topics, key)
	}
	if next.bytes > 0 {
		u.ledger.Add(next.user, quota.RetainedBytes, next.bytes)
		u.stored.Add(budget.Payer{User: next.user}, topicBytes)
		u.topics[key] = next
	}
}

// limited reports whether the user has a quota on retained bytes.
func (u *usage) limited(user string) bool { return u.ledger.Account(user).Limited(quota.RetainedBytes) }

// take charges the updates to their users, and marks the optional ones that exceed a limit as skipped. If any other
// update exceeds a limit, take charges none.
func (u *usage) take(updates []Update) error {
	n := u.count.Load()
	if n == nil {
		return nil
	}
	for i := range updates {
		update := &updates[i]
		key := u.key(update.Topic)
		update.replaced = u.topics[key]
		var next charge
		if update.Record != nil && !update.Exempt && n.policy.Limit(update.User, quota.RetainedBytes) > 0 {
			next = chargeFor(update.User, update.Topic, update.Record)
		}
		switch err := u.check(update.replaced, next); {
		case err == nil:
			u.set(key, next)
		case update.Optional:
			update.skipped = true
		default:
			for _, undone := range slices.Backward(updates[:i]) {
				u.set(u.key(undone.Topic), undone.replaced)
			}
			return err
		}
	}
	return nil
}

// check returns an error if replacing a topic's charge would exceed a limit of the new user.
func (u *usage) check(old, next charge) error {
	growth := next.bytes
	if old.user == next.user {
		growth -= old.bytes
	}
	if growth <= 0 {
		return nil
	}
	if err := u.ledger.Check(next.user, quota.RetainedBytes, growth); err != nil {
		return err
	}
	payer := budget.Payer{User: next.user}
	if err := u.space.Check(payer, u.ledger.Used(next.user, quota.RetainedBytes)+growth); err != nil {
		return err
	}
	return u.stored.Admit(payer, topicBytes)
}

// ExceedsShare reports whether the user's share of the store or of memory has no room for another retained message of the
// given size. It counts no refusal.
func (s *Store) ExceedsShare(user string, size int64) bool {
	u := &s.usage
	if !u.limited(user) {
		return false
	}
	payer := budget.Payer{User: user}
	wanted := u.ledger.Used(user, quota.RetainedBytes) + size + messageOverhead
	return u.space.Check(payer, wanted) != nil || u.stored.Room(payer) < topicBytes
}

// putPublisher stores the name of the user who published a retained message, so that a later count can charge it. It
// stores nothing for an anonymous client that has no quota, which saves a write on brokers without authentication.
func (s *Store) putPublisher(batch *commit.Batch, u *Update) {
	uncounted := u.User == "" && !s.usage.limited(u.User)
	if u.Exempt || uncounted {
		return
	}
	id := message.RecordID(u.Record)
	value := slices.Concat([]byte{publisherVersion}, id[:], []byte(u.User))
	batch.Put(change.Edit{Kind: change.EditPutRecord, Key: []byte(publisherPrefix + u.Topic), Value: value})
}
