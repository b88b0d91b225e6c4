package node

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/leasemq/broker/internal/definitions"
)

// checkSuccession returns why a single broker that waits to replace another could not admit the same clients.
func (n *Node) checkSuccession() error {
	if !n.definitions.Loaded() {
		return errors.New("loading the users and permissions")
	}
	if slices.ContainsFunc(n.definitions.Problems(), func(p definitions.Problem) bool { return p.Unreadable }) {
		return errors.New("this broker cannot decrypt the stored access keys; give it the cluster secret of the running broker")
	}
	return nil
}

// applyOwnFiles gives the cluster of a single broker the access rules in that broker's files, as 'broker definitions apply'
// would. Its policies and quotas follow with the other declarations. Deploying such a broker is the operator's command; see ADR 41.
//
// Only the first term of a process does so. A later one could undo what a newer deployment or a command has revoked.
func (t *term) applyOwnFiles(ctx context.Context) error {
	n := t.node
	if n.replica == nil || !n.replica.Single() || n.appliedOwnFiles {
		return nil
	}
	plan := n.definitions.PlanOwnFiles()
	for _, effect := range n.access.plan(entriesOf(plan.Ops)).effects(ctx) {
		n.log.Warn("edited files restrict access", "effect", effect)
	}
	if _, err := n.definitions.ApplyFiles(ctx, "", plan); err != nil {
		return fmt.Errorf("apply the definitions in this broker's files: %w", err)
	}
	for _, op := range plan.Ops {
		if op.Value == nil {
			n.log.Warn("definition removed, because this broker's files no longer list it", "kind", op.Kind, "name", op.Name)
		}
	}
	if len(plan.Ops) > 0 {
		n.log.Info("applied the definitions in this broker's files", "changes", len(plan.Ops))
	}
	n.appliedOwnFiles = true
	return nil
}

// entriesOf returns the entries that ops would store.
func entriesOf(ops []definitions.Op) []definitions.Entry {
	entries := make([]definitions.Entry, len(ops))
	for i, op := range ops {
		entries[i] = definitions.Entry{Key: op.Key, Value: op.Value}
	}
	return entries
}
