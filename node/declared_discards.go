package node

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/internal/declared"
	"github.com/leasemq/broker/internal/definitions"
)

// keepMessages removes from undo the departures whose undoing would discard stored messages. That happens when a line has
// protected a queue from a policy, or from a default.
func (p *provisioner) keepMessages(ctx context.Context, undo map[declared.Key]bool) {
	if p.policies != nil {
		p.policies.withheld = p.checkPolicies(ctx, undo)
	}
	if p.policies != nil && p.policies.refusal() != nil {
		maps.DeleteFunc(undo, func(k declared.Key, _ bool) bool { return k.Section == sectionPolicies })
	}
	if p.queues != nil && len(p.queues.departed) > 0 {
		p.keepQueueSettings(ctx, undo)
	}
}

// checkPolicies returns an error if the edit of the policies needs a confirmation.
func (p *provisioner) checkPolicies(ctx context.Context, undo map[declared.Key]bool) error {
	// A single broker may have been deployed with any file, so even a value that its policies state needs a confirmation.
	anyEdit := p.term.node.config.Clustered() && len(p.policies.pending) > 0
	if !anyEdit && !p.policies.takesBack() {
		return nil
	}
	next := p.policiesAfter(undo)
	base, err := p.losses(ctx, p.term.node.compilePolicies(nil), nil)
	if err != nil {
		return err
	}
	alone, err := p.losses(ctx, next, nil)
	if err != nil {
		return err
	}
	together, err := p.losses(ctx, next, undo) // undoing a queue's setting may prevent the loss
	if err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(alone)) {
		if min(alone[name], together[name]) > base[name] {
			return fmt.Errorf("they would discard messages of the queue %q; "+
				"correct them, or run 'broker reload' and confirm the loss", name)
		}
	}
	return nil
}

// keepQueueSettings is the part of keepMessages for the settings of queues. In a queue that would lose messages, it keeps only
// the settings that cause the loss, because another one may be what discards or copies messages now.
func (p *provisioner) keepQueueSettings(ctx context.Context, undo map[declared.Key]bool) {
	policies := p.policiesAfter(undo)
	base, baseErr := p.losses(ctx, policies, nil)
	harmed := func(undo map[declared.Key]bool) map[string]bool {
		losses, err := p.losses(ctx, policies, undo)
		names := map[string]bool{}
		for name := range p.queues.departed {
			uncounted := baseErr != nil || err != nil
			names[name] = uncounted || losses[name] > base[name] || p.mayLoseUncounted(name, policies, undo)
		}
		return names
	}

	// The settings of a section such as dead_letter depend on each other.
	groups := map[string][]declared.Key{}
	suspects := harmed(undo)
	for k := range undo {
		if k.Section == sectionQueues && suspects[k.Name] {
			group, _, _ := strings.Cut(k.Part, ".")
			groups[group] = append(groups[group], k)
			delete(undo, k)
		}
	}
	for _, group := range slices.Sorted(maps.Keys(groups)) {
		for _, k := range groups[group] {
			undo[k] = true
		}
		suspects = harmed(undo)
		for _, k := range groups[group] {
			if suspects[k.Name] {
				delete(undo, k)
			}
		}
	}
}

// mayLoseUncounted reports whether undoing could make a queue discard messages that this shard cannot count: those that
// will fail, and those on other shards.
func (p *provisioner) mayLoseUncounted(name string, policies settings.Policies, undo map[declared.Key]bool) bool {
	q := p.queues.departed[name].queue
	u := p.queues.updateOf(name, undo)
	if u.Undo == nil {
		return false
	}
	after := u.Predict(name, q.Config, policies).Redelivery
	if q.Config.Redelivery.DeadLetterQueue != "" && after.DeadLetterQueue == "" && after.MaxReceives > 0 {
		return true
	}
	if q.Placement.HomeOnly() {
		return false
	}
	loss, err := p.term.engine.PreviewConfigure(name, u.Apply)
	return err != nil || loss.Setting != ""
}

// losses estimates how many messages each queue loses under the policies, with its declared settings and the given undoing.
func (p *provisioner) losses(
	ctx context.Context, policies settings.Policies, undo map[declared.Key]bool,
) (map[string]int64, error) {
	edits := map[string]func(*settings.QueueConfig) error{}
	if p.queues != nil {
		for name, u := range p.queues.updates(undo) {
			edits[name] = func(c *settings.QueueConfig) error {
				if before := c.Clone(); u.Apply(c) != nil { // the pass is refused, and changes nothing in this queue
					*c = before
				}
				return nil
			}
		}
	}
	all, err := p.term.engine.PreviewPolicies(ctx, policies, edits)
	byQueue := map[string]int64{}
	for _, loss := range all {
		byQueue[loss.Queue] = loss.Messages
	}
	return byQueue, err
}

// policyChanges returns the changes that the pass makes to the policies if the given departures are undone.
func (p *provisioner) policyChanges(undo map[declared.Key]bool) []definitions.Entry {
	if p.policies == nil {
		return nil
	}
	return p.policies.changes(undo)
}

// policiesAfter returns the policies that policyChanges would leave.
func (p *provisioner) policiesAfter(undo map[declared.Key]bool) settings.Policies {
	return p.term.node.compilePolicies(p.policyChanges(undo))
}

// compilePolicies returns the policies that the changes would leave, which may be nil.
func (n *Node) compilePolicies(changes []definitions.Entry) settings.Policies {
	// As in destinationPolicies.set, the valid settings apply despite any error.
	list, _ := decodePolicies(n.definitions.Policies(changes...))
	compiled, _ := queuesettings.CompilePolicies(list, n.plugins.Policy().SetAttributes)
	return compiled
}
