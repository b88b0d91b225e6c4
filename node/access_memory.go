package node

import (
	"context"
	"fmt"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/failures"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/internal/wait"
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
	if err != nil {
		engine.Failures().Fail(failures.Configuration, "reused names", func() failures.Failure {
			return failures.Failure{
				Problem: failures.Problem{
					Subject: "a user with a reused name",
					Cause:   "cannot log in, because the work of the name's former user cannot be stopped",
					Detail:  fmt.Sprintf("%.200q: %v", users[0], err),
					Remedy:  "remove that cause, such as a full disk; the broker keeps trying",
				},
				Check: func(time.Duration) failures.State { return failures.OngoingIf(n.definitions.CountReused() > 0) },
			}
		})
	}
	return err
}

// retireInterval is how long a new user stays locked out after the cause of a failed retirement has gone.
const retireInterval = 5 * time.Second

// retryRetirements admits the reused names that a failure has left blocked, until ctx is canceled.
func (n *Node) retryRetirements(ctx context.Context) {
	for wait.Tick(ctx.Done(), retireInterval) {
		n.definitions.RetireFormerHolders(ctx)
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
