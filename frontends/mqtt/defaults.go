package mqtt

import (
	"cmp"
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/mqtt/state"
)

// QueueDefaults implements [plugins.QueueDefaulter]. It applies the currently configured session limits to the queue of
// each stored session. This includes offline sessions and sessions that were created when the limits were different. A
// limit that an operator set explicitly on a session's queue is not changed.
func (p *Plugin) QueueDefaults(q *core.Queue) {
	cfg, defaults := &q.Config, core.DefaultQueueConfig(core.KindStandard)
	switch {
	case strings.HasPrefix(q.Name, sharePrefix) && cfg.Defaults == nil: // the queue of a $share group, created by an older broker version
		defaults.Retention, defaults.Overflow = groupRetention, cfg.Overflow
		defaults.MaxMessages, defaults.MaxBytes = p.config.SessionMessages, p.config.SessionSize
		// Add the limits only if the queue rejects new messages when it is full. With another overflow policy, a new
		// limit could drop messages that are already stored.
		if cfg.Overflow == core.OverflowReject {
			cfg.MaxMessages, cfg.MaxBytes = cmp.Or(cfg.MaxMessages, defaults.MaxMessages), cmp.Or(cfg.MaxBytes, defaults.MaxBytes)
		}
	case strings.HasPrefix(q.Name, state.Queue("")):
		defaults.Retention = 0
		p.config.applySessionLimits(&defaults)
		if !slices.Contains(cfg.Explicit, "max_messages") {
			cfg.MaxMessages = defaults.MaxMessages
		}
		if !slices.Contains(cfg.Explicit, "max_size") {
			cfg.MaxBytes = defaults.MaxBytes
		}
		cfg.OverflowConfigured = p.config.SessionOverflow != ""
		// In older versions, a full session queue rejected new messages by default. The default is now to drop the
		// oldest messages. Queues created with the old default continue to reject, so that an upgrade discards no
		// stored messages.
		if rejectsByOldDefault(q) {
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

// rejectsByOldDefault reports whether a session's queue uses OverflowReject only because that was the default in an
// older broker version. It returns false if a setting or a policy chose OverflowReject.
func rejectsByOldDefault(q *core.Queue) bool {
	cfg := &q.Config
	return q.Creator == nil && cfg.Overflow == core.OverflowReject && !cfg.OverflowConfigured &&
		!slices.Contains(cfg.Explicit, "overflow") && cfg.InheritedFrom("overflow") == ""
}
