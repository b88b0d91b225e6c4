package mqtt

import (
	"slices"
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
// policies can override them. A session that was stored with higher limits, or that rejects messages when it is full,
// keeps those defaults, because the usual ones could discard its messages.
//
// It also removes the default retention period with which a $share group's queue may have been stored.
func (*Plugin) QueueDefaults(q *core.Queue) {
	if cfg := &q.Config; strings.HasPrefix(q.Name, sharePrefix) && cfg.Defaults != nil && cfg.Defaults.Retention != 0 {
		cfg.Defaults = new(*cfg.Defaults)
		cfg.Defaults.Retention = 0
		if !slices.Contains(cfg.Explicit, "retention") {
			cfg.Retention = 0
		}
	}
	if !strings.HasPrefix(q.Name, state.Queue("")) {
		return
	}
	cfg := &q.Config
	defaults := sessionQueueConfig()
	if !slices.Contains(cfg.Explicit, "max_messages") {
		defaults.MaxMessages = max(defaults.MaxMessages, cfg.MaxMessages)
		cfg.MaxMessages = defaults.MaxMessages
	}
	if !slices.Contains(cfg.Explicit, "max_size") {
		defaults.MaxBytes = max(defaults.MaxBytes, cfg.MaxBytes)
		cfg.MaxBytes = defaults.MaxBytes
	}
	if !slices.Contains(cfg.Explicit, "overflow") {
		defaults.Overflow = cfg.Overflow
	}
	cfg.Defaults = &defaults
}
