package node

import (
	"context"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/definitions"
)

// This file connects the node to what its store remembers about earlier access: the former holders of names, and the logins
// of earlier settings.

// retireFormerHolders implements definitions.Options.Retire.
func (n *Node) retireFormerHolders(ctx context.Context, users []string) error {
	engine := n.store.currentEngine()
	if engine == nil {
		return core.ErrNotPrimary
	}
	found, err := engine.RetireNames(ctx, users)
	for _, user := range found {
		n.log.Warn("a removed name has returned with another secret; what its former user set up stays stopped",
			"user", user, "hint", "if it is the same user, run 'broker user adopt'")
	}
	return err
}

// admitReusedNames lets the new holders of names log in, after the node's files have changed.
func (n *Node) admitReusedNames(ctx context.Context) {
	if err := n.definitions.RetireFormerHolders(ctx); err != nil {
		n.log.Error("cannot admit a user", "error", err)
	}
}

// warnOfOmittedChecks logs each check that only earlier settings keep on.
func (n *Node) warnOfOmittedChecks() {
	for _, check := range definitions.Checks() {
		if !n.definitions.Omitted(check.Kind) || n.definitions.Count(check.Kind) > 0 {
			continue
		}
		hint := "restore the settings"
		if !n.config.Clustered() {
			hint += ", or see 'broker store disable-check --help'"
		}
		n.log.Warn("the settings that turned a check on are missing; it stays on", "check", check.Name, "hint", hint)
	}
}

// hasExternalLogins reports whether the node's settings let clients log in as users who are not among the definitions.
func (n *Node) hasExternalLogins() bool {
	for _, p := range n.plugins.Enabled() {
		for _, l := range p.Listeners() {
			hasOwnUsers := l.OwnAuth && p.Credentials() == ""
			if hasOwnUsers || n.config.CertificateLogin(l.Name) {
				return true
			}
		}
	}
	return n.plugins.HasExternalLogins()
}
