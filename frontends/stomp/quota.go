package stomp

import (
	"cmp"
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/quota"
)

// Default limits of a durable subscription. The auto_create_queue settings override them.
const (
	durableMessages = 1_000_000
	durableBytes    = 1 << 30
)

// configureDurable applies the default limits and the client's arguments to a new durable subscription's queue.
//
// Any user who may read a topic can create a durable subscription to it. The defaults keep such a user from filling the
// disk or making publishes fail: the queue has a size limit, and drops its oldest messages when it is full.
func (c *conn) configureDurable(name string, args *queueArguments, cfg *core.QueueConfig) error {
	messages, bytes := cmp.Or(cfg.MaxMessages, durableMessages), cmp.Or(cfg.MaxBytes, durableBytes)
	cfg.Charge, cfg.Overflow, cfg.MaxMessageBytes = core.ChargeSubscription, core.OverflowDropOldest, 0
	cfg.MaxMessages, cfg.MaxBytes = messages, bytes
	cfg.SaveDefaults()
	if err := args.apply(c.Client, name, cfg); err != nil {
		return err
	}
	cfg.MaxMessages, cfg.MaxBytes = cmp.Or(cfg.MaxMessages, messages), cmp.Or(cfg.MaxBytes, bytes)
	if cfg.MaxMessages <= messages && cfg.MaxBytes <= bytes {
		return nil
	}
	if _, err := c.Client.Queue(c.Context(), name); !isNoQueue(err) {
		// The queue already exists, or the lookup failed. An existing queue keeps its limits, so the client needs no
		// permission to change them.
		return err
	}
	return c.Client.AuthorizeQueue(access.Manage, name)
}

// QueueDefaults implements [plugins.QueueDefaulter].
//
// QueueDefaults adds the default size limits to a durable subscription that has none because an older broker version
// created it. The subscription keeps the overflow policy OverflowReject, so that the upgrade discards no messages. If
// the subscription is already over a new limit, it keeps its messages and refuses new ones.
func (*Plugin) QueueDefaults(q *core.Queue) {
	cfg := &q.Config
	old := strings.HasPrefix(q.Name, durablePrefix) && cfg.Defaults == nil && cfg.Overflow == core.OverflowReject
	limitChosen := cfg.MaxMessages > 0 || cfg.MaxBytes > 0 ||
		slices.Contains(cfg.Explicit, "max_messages") || slices.Contains(cfg.Explicit, "max_size")
	if old && !limitChosen {
		cfg.MaxMessages, cfg.MaxBytes = durableMessages, durableBytes
		cfg.Defaults = new(core.DefaultQueueConfig(cfg.Kind))
		cfg.Defaults.MaxMessages, cfg.Defaults.MaxBytes = durableMessages, durableBytes // policies may override these
	}
}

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
