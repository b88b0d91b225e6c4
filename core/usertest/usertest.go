// Package usertest lets a test give an engine permissions, quotas and users.
package usertest

import (
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/quota"
)

// Users implements core.Users with functions. A nil function restricts nothing.
type Users struct {
	Access     func() *access.Policy
	Limits     func() *quota.Policy
	HasUser    func(name string) bool
	KeepsUser  func(name string) bool // the user exists although HasUser returns false
	IsDisabled func(name string) bool
}

// Of returns o.Users, which it creates if necessary.
func Of(o *core.Options) *Users {
	if o.Users == nil {
		o.Users = new(Users)
	}
	return o.Users.(*Users)
}

// ACL implements core.Users.
func (u *Users) ACL() *access.Policy {
	if u.Access == nil {
		return nil
	}
	return u.Access()
}

// Quotas implements core.Users.
func (u *Users) Quotas() *quota.Policy {
	if u.Limits == nil {
		return nil
	}
	return u.Limits()
}

// Authenticates implements core.Users.
func (*Users) Authenticates() bool { return false }

// RefusesAnonymous implements core.Users.
func (*Users) RefusesAnonymous() bool { return false }

// Listed implements core.Users.
func (u *Users) Listed(name string) bool { return u.HasUser != nil && u.HasUser(name) }

// Removed implements core.Users.
func (u *Users) Removed(name string) bool {
	kept := u.KeepsUser != nil && u.KeepsUser(name)
	return u.HasUser != nil && !u.HasUser(name) && !kept
}

// Disabled implements core.Users.
func (u *Users) Disabled(name string) bool { return u.IsDisabled != nil && u.IsDisabled(name) }

// IsOperator implements core.Users.
func (*Users) IsOperator(access.User) bool { return true }
