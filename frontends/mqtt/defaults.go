package mqtt

import (
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/mqtt/state"
)

// QueueDefaults implements [plugins.QueueDefaulter]. It applies the configured limits to every stored session, even if
// the session is offline or was created with other limits. Limits that an operator set on one session are kept.
func (p *Plugin) QueueDefaults(q *core.Queue) {
	cfg, defaults := &q.Config, core.DefaultQueueConfig(core.KindStandard)
	switch {
	case strings.HasPrefix(q.Name, sharePrefix) && cfg.Defaults == nil: // a group that an older version created
		defaults.Retention, defaults.Overflow = groupRetention, core.OverflowDropOldest
		defaults.MaxMessages, defaults.MaxBytes = p.config.SessionMessages, p.config.SessionSize
	case strings.HasPrefix(q.Name, state.Queue("")):
		defaults.Retention = 0
		p.config.applySessionLimits(&defaults)
		if !slices.Contains(cfg.Explicit, "max_messages") {
			cfg.MaxMessages = defaults.MaxMessages
		}
		if !slices.Contains(cfg.Explicit, "max_size") {
			cfg.MaxBytes = defaults.MaxBytes
		}
		// Older versions rejected by default. The new default must not discard the messages that they stored.
		if q.Creator == nil && cfg.Overflow == core.OverflowReject {
			defaults.Overflow = core.OverflowReject
		}
		if !slices.Contains(cfg.Explicit, "overflow") {
			cfg.Overflow = defaults.Overflow
		}
	default:
		return
	}
	cfg.Defaults = &defaults
}
