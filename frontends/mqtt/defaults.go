package mqtt

import (
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/mqtt/state"
)

// Release 0.1.0 stored these default limits with every persistent session and $share group.
const (
	obsoleteMaxMessages = 1_000_000
	obsoleteMaxBytes    = 1 << 30
)

// sessionQueueConfig returns the default settings of a persistent session's queue. It has no limit. If someone gives it
// one, it drops its oldest messages instead of blocking publishers.
func sessionQueueConfig() settings.QueueConfig {
	q := settings.DefaultQueueConfig(settings.KindStandard)
	q.Retention = 0
	q.Overflow = settings.OverflowDropOldest
	return q
}

// groupQueueConfig is like sessionQueueConfig for the queue of a $share group.
func groupQueueConfig() settings.QueueConfig {
	q := settings.UnlimitedQueueConfig(settings.KindStandard)
	q.Overflow = settings.OverflowDropOldest
	q.SaveDefaults()
	return q
}

// QueueDefaults implements [plugins.QueueDefaulter]. It gives each stored session and $share group the current defaults,
// which policies can override.
func (*Plugin) QueueDefaults(q *core.Queue) {
	switch {
	case strings.HasPrefix(q.Name, state.Queue("")):
		removeObsoleteLimits(&q.Config)
		q.Config.Defaults = new(sessionQueueConfig())
	case strings.HasPrefix(q.Name, sharePrefix):
		removeObsoleteLimits(&q.Config)
		q.Config.Defaults = groupQueueConfig().Defaults
	}
}

// removeObsoleteLimits removes the default limits of release 0.1.0 from c, and keeps those that someone has chosen.
func removeObsoleteLimits(c *settings.QueueConfig) {
	if c.Defaults != nil && c.Defaults.MaxMessages == 0 {
		return // stored with the current defaults
	}
	if c.MaxMessages == obsoleteMaxMessages && !slices.Contains(c.Explicit, "max_messages") {
		c.MaxMessages = 0
	}
	if c.MaxBytes == obsoleteMaxBytes && !slices.Contains(c.Explicit, "max_size") {
		c.MaxBytes = 0
	}
}
