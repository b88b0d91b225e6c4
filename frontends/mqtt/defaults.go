package mqtt

import (
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/mqtt/state"
)

// Limits of a persistent session or a $share group, unless a policy sets others.
const (
	defaultSessionMessages = 1_000_000
	defaultSessionBytes    = 1 << 30
)

// sessionQueueConfig returns the default settings of a persistent session's queue.
func sessionQueueConfig() settings.QueueConfig {
	q := settings.DefaultQueueConfig(settings.KindStandard)
	q.Retention = 0
	q.MaxMessages = defaultSessionMessages
	q.MaxBytes = defaultSessionBytes
	q.Overflow = settings.OverflowDropOldest
	return q
}

// QueueDefaults implements [plugins.QueueDefaulter]. It marks the limits of each stored session as defaults, so that
// policies can override them.
func (*Plugin) QueueDefaults(q *core.Queue) {
	if strings.HasPrefix(q.Name, state.Queue("")) {
		q.Config.Defaults = new(sessionQueueConfig())
	}
}
