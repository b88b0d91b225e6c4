package mqtt

import (
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/mqtt/state"
)

// QueueDefaults implements [plugins.QueueDefaulter]. It applies the currently configured session limits to the queue of
// each stored session. This includes offline sessions and sessions that were created when the limits were different. A
// limit that an operator set explicitly on a session's queue is not changed.
//
// It also removes the default retention period with which a $share group's queue may have been stored.
func (p *Plugin) QueueDefaults(q *core.Queue) {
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
	cfg, defaults := &q.Config, p.config.sessionQueueConfig()
	if !slices.Contains(cfg.Explicit, "max_messages") {
		cfg.MaxMessages = defaults.MaxMessages
	}
	if !slices.Contains(cfg.Explicit, "max_size") {
		cfg.MaxBytes = defaults.MaxBytes
	}
	if !slices.Contains(cfg.Explicit, "overflow") {
		cfg.Overflow = defaults.Overflow
	}
	cfg.Defaults = &defaults
}
