package mqtt

import (
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/mqtt/state"
)

// sessionQueueConfig returns the default settings of a persistent session's queue. It has no limit. A new limit must state
// an overflow, so the default applies only to those that earlier releases have stored.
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

// removeObsoleteLimits removes the limits that an earlier version gave c by default, and keeps those that someone has chosen.
func removeObsoleteLimits(c *settings.QueueConfig) {
	old := c.Defaults
	if old == nil {
		old = c // a session is stored without its defaults until someone changes a setting
	}
	if c.MaxMessages == old.MaxMessages && !slices.Contains(c.Explicit, "max_messages") {
		c.MaxMessages = 0
	}
	if c.MaxBytes == old.MaxBytes && !slices.Contains(c.Explicit, "max_size") {
		c.MaxBytes = 0
	}
	if c.Retention == old.Retention && !slices.Contains(c.Explicit, "retention") {
		c.Retention = 0
	}
}
