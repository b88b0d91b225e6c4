package core

import (
	"fmt"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/internal/record"
)

// publisherShares keeps one user from filling a queue in which the messages of all publishers wait for another server. It
// exists only in memory, so such a queue stays loaded while it has messages.
type publisherShares struct {
	messages, bytes budget.Backlog
	stored          budget.Backlog // see record.QueueState.StoredBytes
}

// feedsRemote reports whether q, which gets a copy for b, is the queue of a link or the internal queue of a Subscription.
func (b *binding) feedsRemote(q *queue) bool {
	return b.feedsLink() || b.subscribed != nil && q.internal
}

// publishersLocked returns the publishers' shares, without the messages that have left the queue.
func (q *queue) publishersLocked() *publisherShares {
	if q.publishers == nil {
		q.publishers = new(publisherShares)
	}
	s, st := q.publishers, &q.journal.state
	s.messages.Resize(st.Messages)
	s.bytes.Resize(st.Bytes)
	s.stored.Resize(st.StoredBytes())
	return s
}

// add counts a message that is about to enter the queue.
func (s *publisherShares) add(user string, size int64) {
	added := record.QueueState{Messages: 1, Bytes: size}
	s.messages.Add(user, 1)
	s.bytes.Add(user, size)
	s.stored.Add(user, added.StoredBytes())
}

// check returns ErrQuota if n more messages of the given total size exceed the user's share of MaxMessages or MaxBytes.
// A user's only message is exempt, so that every message that fits the queue can be sent.
func (s *publisherShares) check(rec *record.Queue, user string, n, size int64) error {
	cfg := rec.Config
	if !mayRefuse(cfg) || s.messages.Of(user)+n == 1 {
		return nil
	}
	if s.messages.Exceeds(user, n, rec.PartitionLimit(cfg.MaxMessages)) || s.bytes.Exceeds(user, size, rec.PartitionLimit(cfg.MaxBytes)) {
		return fmt.Errorf("%w: the messages of %v have used their share of the queue's max_messages or max_size", ErrQuota, budget.Payer{User: user})
	}
	return nil
}

// checkLargest checks a message of the given size for the users with the most messages and the most bytes.
func (s *publisherShares) checkLargest(rec *record.Queue, size int64) error {
	byMessages, _ := s.messages.Largest()
	if err := s.check(rec, byMessages, 1, size); err != nil {
		return err
	}
	byBytes, _ := s.bytes.Largest()
	return s.check(rec, byBytes, 1, size)
}

// exemptBytes returns how much of the queue does not count toward its share of the store when the user publishes: four fifths
// of the messages that are not known to be the user's. The remaining fifth limits the queue to 15/16 of the store, however
// many users publish and however often the parts are forgotten in a restart.
func (s *publisherShares) exemptBytes(user string) int64 {
	return s.stored.OfOthers(user) / 5 * 4
}
