package core

import (
	"encoding/binary"
	"fmt"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/fairshare"
)

// publisherShares keeps one user from filling a queue in which the messages of all publishers wait for another server. It
// is stored in record.QueueState.Publishers with every publish.
type publisherShares struct{ messages, bytes budget.PublisherUsage }

// encode writes, for the messages and then for the bytes: each part's size and user, a zero, and the total.
func (s *publisherShares) encode() string {
	b := make([]byte, 0, 1024)
	for _, usage := range []*budget.PublisherUsage{&s.messages, &s.bytes} {
		for user, size := range usage.Parts() {
			b = change.AppendString(binary.AppendUvarint(b, uint64(size)), user)
		}
		b = binary.AppendUvarint(append(b, 0), uint64(usage.Total()))
	}
	return string(b)
}

// decodePublisherShares returns no parts if the value is empty or damaged, because they are only estimates.
func decodePublisherShares(stored string) *publisherShares {
	s := new(publisherShares)
	r := change.Reader{Rest: []byte(stored)}
	for _, usage := range []*budget.PublisherUsage{&s.messages, &s.bytes} {
		for size := r.Uvarint(); size > 0 && !r.Failed; size = r.Uvarint() {
			usage.Add(string(r.Bytes()), int64(size))
		}
		usage.Resize(int64(r.Uvarint()))
	}
	if r.Failed {
		return new(publisherShares)
	}
	return s
}

// feedsRemote reports whether q, which gets a copy for b, is the queue of a link or the internal queue of a Subscription.
func (b *binding) feedsRemote(q *queue) bool {
	feedsSubscription := b.subscribed != nil && q.internal
	return b.feedsLink() || feedsSubscription
}

// publishersLocked returns the publishers' shares, without the messages that have left the queue.
func (q *queue) publishersLocked() *publisherShares {
	if q.publishers == nil {
		q.publishers = decodePublisherShares(q.journal.State.Publishers)
	}
	s := q.publishers
	st := &q.journal.State
	s.messages.Resize(st.Messages)
	s.bytes.Resize(st.Bytes)
	if q.rec.Config.Overflow == settings.OverflowDropOldest {
		// Track when messages arrived, so that those that a flood pushes out are subtracted from their own publishers.
		s.messages.Age()
		s.bytes.Age()
	}
	return s
}

// add counts a message that is about to enter the queue.
func (s *publisherShares) add(user string, size int64) {
	s.messages.Add(user, 1)
	s.bytes.Add(user, size)
}

// check returns ErrQuota if n more messages of the given total size exceed the user's share of MaxMessages or MaxBytes.
// A user's only message is exempt, so that every message that fits the queue can be sent.
func (s *publisherShares) check(rec *record.Queue, user string, n, size int64) error {
	if s.messages.Of(user)+n == 1 {
		return nil
	}
	cfg := rec.Config
	exceeds := func(b *budget.PublisherUsage, more, limit int64) bool {
		if cfg.Overflow == settings.OverflowDropOldest {
			// The queue must keep turning over when it is full, so refuse only a user who would push out everyone else.
			return limit > 0 && s.messages.OfOthers(user) > 0 && b.Of(user)+more > fairshare.OfTotal(limit)
		}
		return b.Exceeds(user, more, limit)
	}
	if exceeds(&s.messages, n, rec.PartitionLimit(cfg.MaxMessages)) ||
		exceeds(&s.bytes, size, rec.PartitionLimit(cfg.MaxBytes)) {
		return fmt.Errorf("%w: the messages of %v have used their share of the queue's max_messages or max_size",
			ErrQuota, budget.Payer{User: user})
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
// many users publish.
func (s *publisherShares) exemptBytes(user string) int64 {
	others := record.QueueState{Messages: s.messages.OfOthers(user), Bytes: s.bytes.OfOthers(user)}
	return others.StoredBytes() / 5 * 4
}
