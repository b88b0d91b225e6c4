package core

import (
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/quota"
)

// Users tells an engine who the users are and what they may do. Its methods must be cheap and safe for concurrent use.
// Call [Engine.Reauthorize] whenever the result of ACL, RefusesAnonymous, Removed or Disabled may have changed.
type Users interface {
	// ACL returns the current permissions. Nil allows everything.
	ACL() *access.Policy
	// Quotas returns the current limits per user. Nil means no limits.
	Quotas() *quota.Policy
	// Authenticates reports whether clients can log in as users. Only the ACL can then authorize one as a bridge.
	Authenticates() bool
	// RefusesAnonymous reports whether every listener requires a login. The webhooks of anonymous clients then stop.
	RefusesAnonymous() bool
	// Listed reports whether the name has a password or an access key; see Principal.Listed.
	Listed(name string) bool
	// Removed reports whether a user who was once listed no longer exists.
	// The broker then stops acting for the user, as it does for bindings and delayed messages.
	Removed(name string) bool
	// Disabled reports whether an operator has disabled a user. The broker then stops acting for the user, but keeps
	// the user's messages. The engine does not close the user's connections.
	Disabled(name string) bool
	// IsOperator reports whether a user of the admin API may still read messages there. The user's webhooks pause otherwise.
	IsOperator(access.User) bool
}

// noUsers is the default of Options.Users.
type noUsers struct{}

func (noUsers) ACL() *access.Policy         { return nil }
func (noUsers) Quotas() *quota.Policy       { return nil }
func (noUsers) Authenticates() bool         { return false }
func (noUsers) RefusesAnonymous() bool      { return false }
func (noUsers) Listed(string) bool          { return false }
func (noUsers) Removed(string) bool         { return false }
func (noUsers) Disabled(string) bool        { return false }
func (noUsers) IsOperator(access.User) bool { return true }
