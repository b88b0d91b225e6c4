package router

import (
	"errors"
	"fmt"

	"github.com/leasemq/broker/core"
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

// errOutdatedShard refuses a shard that lacks store format 8. It would ignore some conditions of a filter, and delete too much.
var errOutdatedShard = errors.New("it runs v0.1.0: upgrade it to v0.2.0, or stop all nodes and then upgrade them")

// outdated reports whether the latest attempt to connect to a shard ended with errOutdatedShard.
func (ps *peerSet) outdated(shard int) bool {
	p := ps.all()[shard]
	return p != nil && p.outdated.Load()
}

// checkUnderstood returns core.ErrUpgradePending if the shard would ignore or misread a part of a call's argument, which
// is given by its address.
func (k *conn) checkUnderstood(argument any) error {
	if k.hello.Revision < revisionEscapes && matchesLooseText(argument) {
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
