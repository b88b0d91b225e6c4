package stomp

import (
	"github.com/leasemq/broker/core/quota"
)

// takeQuota counts the subscription toward its user's quota.
func (s *subscription) takeQuota() *fault {
	err := s.conn.Client.TakeQuota(quota.Subscriptions)
	s.charged = err == nil
	return coreFault(err, "")
}

// releaseQuota stops counting the subscription toward the user's quota. It does nothing if the subscription is not
// currently counted.
func (s *subscription) releaseQuota() {
	if s.charged {
		s.charged = false
		s.conn.Client.Account().Add(quota.Subscriptions, -1)
	}
}

// takeTopicQuota charges the user's quota for a topic subscription that has a stored queue.
//
// The core already counts a durable subscription's queue toward the quota. To avoid counting the subscription twice,
// takeTopicQuota does not charge for its first consumer on this connection.
func (s *subscription) takeTopicQuota() *fault {
	s.conn.Lock()
	free := s.kind == kindDurable && s.conn.durableLocked(s.queue) == nil
	s.conn.Unlock()
	if free {
		return nil
	}
	return s.takeQuota()
}
