package router

import (
	"encoding/json"
	"fmt"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// A revision tells another shard what this one understands. Add one if a shard must treat those of the previous release
// differently: it can refuse a call in conn.checkUnderstood, or supply what a call lacks in inbound.completeCall.
type revision int

// The revisions, each of which includes the earlier ones. Releases up to v0.2.0 have revision 0.
const (
	revisionEscapes revision = 1 // a filter's LooseText also matches what JSON's escapes decode to
	revisionJobs    revision = 2 // a sender sets Message.Job

	currentRevision = revisionJobs
)

// checkUnderstood returns core.ErrUpgradePending if the shard would ignore or misread a part of a call's argument, which
// is given by its address.
func (k *conn) checkUnderstood(argument any) error {
	lacksFormat8 := !k.hello.Format8 && needsFormat8(argument)
	lacksEscapes := k.hello.Revision < revisionEscapes && matchesLooseText(argument)
	if lacksFormat8 || lacksEscapes {
		return fmt.Errorf("%w: shard %d runs an earlier version", core.ErrUpgradePending, k.shard)
	}
	return nil
}

// matchesLooseText reports whether a call makes the shard start to select messages by loose text. The calls that poll or cancel
// a task do not, so a task from before the upgrade can end.
func matchesLooseText(argument any) bool {
	switch in := argument.(type) {
	case *searchCall:
		return in.Options.Filter.LooseText != ""
	case *core.MoveOptions:
		return in.Filter.LooseText != ""
	case *runMoveCall:
		return in.Task.Filter.LooseText != "" && !in.started && in.Task.State != core.MoveCancelling
	}
	return false
}

// completeCall adds what a caller of an earlier release does not send to an argument, which is given by its address.
func (s *inbound) completeCall(argument any) {
	if caller := s.caller.Load(); caller == nil || caller.Revision >= revisionJobs {
		return
	}
	// Without the mark, this shard would confirm the removal of a job, and then deliver it.
	markJobs := func(messages []core.Message) {
		for i := range messages {
			messages[i].InferJob()
		}
	}
	switch in := argument.(type) {
	case *publishCall:
		markJobs(in.Messages)
	case *core.TopicPublish:
		markJobs(in.Messages)
	case *commitCall:
		for _, op := range in.Tx.Ops {
			if op.Message != nil {
				op.Message.InferJob()
			} else if op.Topic != nil {
				markJobs(op.Topic.Messages)
			}
		}
	}
}

// needsFormat8 reports whether the argument of a call, given by its address, uses a field that v0.1.0 would ignore.
func needsFormat8(argument any) bool {
	usesNewSetting := func(c *settings.QueueConfig) bool { return c.History != 0 || c.DeliveryRate != "" }
	switch in := argument.(type) {
	case *searchCall:
		return in.Options.Filter.NeedsFormat8()
	case *core.MoveOptions:
		return in.Filter.NeedsFormat8()
	case *runMoveCall:
		return in.Task.Filter.NeedsFormat8()
	case *declareCall:
		return usesNewSetting(&in.Config)
	case *configureCall:
		var after settings.QueueConfig
		return json.Unmarshal(in.After, &after) == nil && usesNewSetting(&after)
	}
	return false
}
