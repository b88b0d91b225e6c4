package core

import (
	"context"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/record"
)

// A binding remembers the users who created it. A message is copied to the bound queue only if at least one of those
// users may read the message's topic.

// maxBindingUsers limits how many users one binding remembers.
const maxBindingUsers = 64

// bindingUsers returns the users to record in a new binding that c creates. It returns nil if the binding needs no ACL
// checks: c is the broker itself, or c is anonymous and there is no ACL.
func (c *Client) bindingUsers() []record.BindingUser {
	p, e := &c.principal, c.engine
	if p.Broker || p.Name == "" && e.acl() == nil {
		return nil
	}
	// If a user marked as "listed" is removed, the user's bindings are disabled. A user is marked in two cases:
	//   - Options.HasUser knows the user. The removal of any other user cannot be detected.
	//   - The user's credential is no longer valid, so the user may have been removed just before this call.
	listed := e.hasUser != nil && p.Valid != nil && (e.hasUser(p.Name) || !p.Valid())
	return []record.BindingUser{{Name: p.Name, ClientID: p.ClientID, Groups: p.Groups, Listed: listed}}
}

// inheritUsers is called when client c replaces the old binding with b. It copies the old binding's users to b. A queue
// gets only messages that one of the binding's users may read. If c became the only user, the queue would stop getting
// the messages that only the earlier users may read.
func (b *binding) inheritUsers(c *Client, old *binding) {
	switch {
	case old == nil || b.users == nil:
	case b.Options.Selector != old.Options.Selector || b.Options.Accept != old.Options.Accept:
		// The client changed which messages the binding selects, so drop the earlier users. Otherwise the client could
		// use those users' permissions to get messages that its own permissions forbid.
	case old.users == nil:
		b.users = nil
	default:
		b.users = old.withUser(c, b.users[0])
	}
}

// withUser returns b's users, with u added or updated.
func (b *binding) withUser(c *Client, u record.BindingUser) []record.BindingUser {
	policy := c.engine.acl()
	users := slices.Clone(b.users)
	for i, have := range users {
		if have.Name == u.Name && (have.ClientID == u.ClientID || policy == nil || !policy.UsesClientID()) {
			users[i].Groups, users[i].Listed = u.Groups, u.Listed
			return users
		}
	}
	switch {
	case len(users) < maxBindingUsers:
		return append(users, u)
	case c.ReservedQueue(b.Queue):
		// The list of users is full. For an internal queue, return no users, which lets the binding copy all topics.
		// That is safe because the frontend checks the ACL for each delivery from such a queue.
		return nil
	}
	return append(users[1:], u)
}

// bindingAccess caches an ACL decision: the topics whose messages a binding may copy to its queue.
type bindingAccess struct {
	version *aclVersion
	rights  []*access.Rights // one entry for each user who may read some topics of the filter
}

// authorized reports whether the ACL allows b to copy the messages of publish p to its queue.
func (b *binding) authorized(e *Engine, p *TopicPublish) bool {
	// authorizePublish sets ownerOnly for a reply topic. Check the topic's prefix again, because an interceptor may
	// have changed the topic since then.
	if p.ownerOnly && strings.HasPrefix(p.Topic, replyTopicPrefix) {
		return b.ownsReplyTopic(p.Topic)
	}
	if b.users == nil {
		return true
	}
	epoch, a := e.aclVersion.Load(), b.access.Load()
	if a == nil || a.version != epoch {
		a = b.evaluate(e, epoch)
		b.access.Store(a)
	}
	if a == &epoch.unlimited {
		return true
	}
	for _, r := range a.rights {
		if r.Topic(access.Read, p.Topic) {
			return true
		}
	}
	e.refused[refusedDenied].Add(int64(len(p.Messages)))
	return false
}

// evaluate works out which topics b may copy under the current ACL. It combines the permissions of b's users, ignoring
// any user who has been removed.
func (b *binding) evaluate(e *Engine, epoch *aclVersion) *bindingAccess {
	var rights []*access.Rights
	for _, u := range b.users {
		if u.Listed && e.hasUser != nil && !e.hasUser(u.Name) {
			continue
		}
		c := Client{engine: e, principal: Principal{Name: u.Name, ClientID: u.ClientID, Groups: u.Groups}}
		r := c.rights()
		if r != nil && !c.ReservedQueue(b.Queue) && !r.Queue(access.Write, b.Queue) {
			continue
		}
		if r == nil || r.Topic(access.Read, b.Filter) {
			return &epoch.unlimited
		}
		if r = r.Subscription(b.Filter); r != nil {
			rights = append(rights, r)
		}
	}
	return &bindingAccess{version: epoch, rights: rights}
}

// ResumeBindings records c as a user of every binding of the named internal queue. Call it when a client resumes a
// stored subscription. The stored user may be outdated, because the user's groups can change. It may also be missing,
// because the subscription was created anonymously while there was no ACL.
func (c *Client) ResumeBindings(ctx context.Context, name string) error {
	if err := c.checkOwner(access.Write, name); err != nil {
		return c.auditDenial(err)
	}
	if r := c.homeRouter(); r != nil {
		return r.ResumeBindings(ctx, c, name)
	}
	return c.engine.resumeBindings(ctx, c, name)
}

// resumeBindings implements Client.ResumeBindings on the home shard.
func (e *Engine) resumeBindings(ctx context.Context, c *Client, name string) error {
	self := c.bindingUsers()
	if self == nil || !c.ReservedQueue(name) {
		return nil
	}
	// At startup, loading all bindings can be slow. Do not wait for the load if this user is already recorded.
	if !isClosed(e.bindings.ready) && hasStoredUser(e.store, name, self[0]) {
		return nil
	}
	if err := e.awaitBindings(name); err != nil {
		return err
	}
	var done *commit
	err := e.withQueue(name, func(q *queue) (err error) {
		for _, old := range e.bindings.list(q.id) {
			if slices.ContainsFunc(old.users, self[0].Equal) {
				continue
			}
			b := &binding{Binding: old.Binding, sel: old.sel, users: old.withUser(c, self[0])}
			if done, err = q.bindLocked(b); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	return wait(ctx, done)
}

// hasStoredUser reports whether u is already recorded in storage as a user of the queue's bindings. The result is true
// if at least one binding lists users and u is in all such lists.
func hasStoredUser(store change.Catalog, queue string, u record.BindingUser) (found bool) {
	err := store.Records(record.BindingName(queue, ""), "", func(name string, value []byte) bool {
		stored, err := record.DecodeBinding(name, value)
		if err == nil && stored.Users == nil {
			return true
		}
		found = slices.ContainsFunc(stored.Users, u.Equal)
		return found
	})
	return err == nil && found
}
