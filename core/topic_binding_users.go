package core

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/change"
)

// A binding remembers the users who created it. A message is copied to the bound queue only if at least one of those
// users may read the message's topic.
//
// The users are stored in a separate record, because older broker versions reject a binding record with extra fields.
// Those versions leave the separate record behind when they delete the queue. To keep a leftover record from applying
// to a new queue with the same name, the record includes the queue's ID.
const (
	bindingUsersPrefix  = "binders/"
	bindingUsersVersion = 1
	maxBindingUsers     = 64
)

// bindingUser identifies a client that created a binding. It holds enough of the client's Principal to check the ACL
// while the client is offline.
type bindingUser struct {
	name, clientID string
	groups         []string
	// listed is set if Options.HasUser knew the user when the binding was created. If HasUser later returns false for
	// such a user, the user has been removed.
	listed bool
}

func (u bindingUser) equal(o bindingUser) bool {
	return u.name == o.name && u.clientID == o.clientID && u.listed == o.listed && slices.Equal(u.groups, o.groups)
}

// bindingUsers returns the users to record in a new binding that c creates. It returns nil if the binding needs no ACL
// checks: c is the broker itself, or c is anonymous and there is no ACL.
func (c *Client) bindingUsers() []bindingUser {
	p, e := &c.principal, c.engine
	if p.Broker || p.Name == "" && e.policy() == nil {
		return nil
	}
	// If a user marked as "listed" is removed, the user's bindings are disabled. A user is marked in two cases:
	//   - Options.HasUser knows the user. The removal of any other user cannot be detected.
	//   - The user's credential is no longer valid, so the user may have been removed just before this call.
	listed := e.hasUser != nil && p.Valid != nil && (e.hasUser(p.Name) || !p.Valid())
	return []bindingUser{{name: p.Name, clientID: p.ClientID, groups: p.Groups, listed: listed}}
}

// inheritUsers is called when client c replaces the old binding with b. It copies the old binding's users to b. A queue
// gets only messages that one of the binding's users may read. If c became the only user, the queue would stop getting
// the messages that only the earlier users may read.
func (b *binding) inheritUsers(c *Client, old *binding) {
	if old != nil && old.users == nil && old.Origin != OriginSTOMP && b.Origin == OriginSTOMP && !c.principal.Broker {
		// A STOMP client is replacing a binding that has no ACL restrictions, such as an operator's. Keep the old
		// origin. With OriginSTOMP and no users, hasUnknownUser would mistake it for a client's binding from an older
		// version.
		b.Origin = old.Origin
	}
	switch {
	case old == nil || b.users == nil:
	case old.hasUnknownUser(c):
		// The old binding's creator was never recorded, so c becomes its only user.
	case b.Options.Selector != old.Options.Selector || b.Options.Accept != old.Options.Accept:
		// The client changed which messages the binding selects, so drop the earlier users. Otherwise the client could
		// use those users' permissions to get messages that its own permissions forbid.
	case old.users == nil:
		b.users = nil
	default:
		b.users = old.withUser(c, b.users[0])
	}
}

// hasUnknownUser reports whether b was created by a client whose identity was not recorded. Such bindings come from
// older versions, which let STOMP clients bind a topic to an ordinary queue without recording the user.
func (b *binding) hasUnknownUser(c *Client) bool {
	return b.users == nil && b.Origin == OriginSTOMP && b.session == nil && !c.ReservedQueue(b.Queue)
}

// withUser returns b's users, with u added or updated.
func (b *binding) withUser(c *Client, u bindingUser) []bindingUser {
	policy := c.engine.policy()
	users := slices.Clone(b.users)
	for i, have := range users {
		if have.name == u.name && (have.clientID == u.clientID || policy == nil || !policy.UsesClientID()) {
			users[i].groups, users[i].listed = u.groups, u.listed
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
	epoch  *accessEpoch
	rights []*access.Rights // one entry for each user who may read some topics of the filter
}

// authorized reports whether the ACL allows b to copy the messages of publish p to its queue.
func (b *binding) authorized(e *Engine, p *TopicPublish) bool {
	// authorizePublish sets ownerOnly for a reply topic. Check the topic's prefix again, because an interceptor may
	// have changed the topic since then.
	if p.ownerOnly && strings.HasPrefix(p.Topic, replyTopicPrefix) {
		return b.ownsReplyTopic(p.Topic)
	}
	if b.users == nil && b.Origin != OriginSTOMP {
		return true
	}
	epoch, a := e.epoch.Load(), b.access.Load()
	if a == nil || a.epoch != epoch {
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
func (b *binding) evaluate(e *Engine, epoch *accessEpoch) *bindingAccess {
	if b.users == nil {
		return b.evaluateUnknownUser(e, epoch)
	}
	var rights []*access.Rights
	for _, u := range b.users {
		if u.listed && e.hasUser != nil && !e.hasUser(u.name) {
			continue
		}
		c := Client{engine: e, principal: Principal{Name: u.name, ClientID: u.clientID, Groups: u.groups}}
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
	return &bindingAccess{epoch: epoch, rights: rights}
}

// evaluateUnknownUser works out which topics b may copy if an older broker version stored b without recording its
// creator. Any user with the Write permission on b's queue could be the creator, so a topic is allowed if one of those
// users may read it. If those users cannot all be determined, every topic is allowed, so that an upgrade loses no
// messages.
func (b *binding) evaluateUnknownUser(e *Engine, epoch *accessEpoch) *bindingAccess {
	policy := e.policy()
	if policy == nil || !b.hasUnknownUser(e.resolver.broker) {
		return &epoch.unlimited
	}
	writers, complete := policy.Writers(b.Queue)
	if !complete || slices.ContainsFunc(writers, func(r *access.Rights) bool { return r.Topic(access.Read, b.Filter) }) {
		return &epoch.unlimited
	}
	a := &bindingAccess{epoch: epoch}
	for _, r := range writers {
		if r = r.Subscription(b.Filter); r != nil {
			a.rights = append(a.rights, r)
		}
	}
	return a
}

// ResumeBindings records c as a user of every binding of the named internal queue. Call it when a client resumes a
// stored subscription. The stored user may be outdated, because the user's groups can change. It may also be missing,
// because older versions did not record users.
func (c *Client) ResumeBindings(ctx context.Context, name string) error {
	if r := c.homeRouter(); r != nil {
		return r.ResumeBindings(ctx, c, name)
	}
	e, self := c.engine, c.bindingUsers()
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
			if slices.ContainsFunc(old.users, self[0].equal) {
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

// hasStoredUser reports whether u is already recorded in storage as a user of the queue's bindings. Each binding may
// have a stored list of users. The result is true if at least one list exists and u is in all of them.
func hasStoredUser(store change.Catalog, queue string, u bindingUser) (found bool) {
	err := store.Records((&Binding{Queue: queue}).usersRecord(), "", func(name string, value []byte) bool {
		stored, err := decodeBindingUsers(name, value)
		found = err == nil && slices.ContainsFunc(stored.users, u.equal)
		return found
	})
	return err == nil && found
}

// usersRecord returns the name under which b's users are stored.
func (b *Binding) usersRecord() string { return bindingUsersPrefix + b.After() }

// storedUsers is the content of a record under bindingUsersPrefix.
type storedUsers struct {
	queue QID
	users []bindingUser
}

func (s storedUsers) encode() []byte {
	v := binary.AppendUvarint([]byte{bindingUsersVersion}, uint64(s.queue))
	for _, u := range s.users {
		var listed byte
		if u.listed {
			listed = 1
		}
		v = change.AppendString(change.AppendString(append(v, listed), u.name), u.clientID)
		v = binary.AppendUvarint(v, uint64(len(u.groups)))
		for _, g := range u.groups {
			v = change.AppendString(v, g)
		}
	}
	return v
}

func decodeBindingUsers(name string, v []byte) (storedUsers, error) {
	r := change.Reader{Rest: v}
	version := r.Byte()
	s := storedUsers{queue: QID(r.Uvarint())}
	for len(r.Rest) > 0 && !r.Failed {
		u := bindingUser{listed: r.Byte() == 1, name: string(r.Bytes()), clientID: string(r.Bytes())}
		for n := r.Uvarint(); n > 0 && !r.Failed; n-- {
			u.groups = append(u.groups, string(r.Bytes()))
		}
		s.users = append(s.users, u)
	}
	if r.Failed || version != bindingUsersVersion || s.users == nil {
		return s, fmt.Errorf("decode record %q: %w", name, ErrCorrupt)
	}
	return s, nil
}

// loadBindingUsers returns the users of all stored bindings. The keys are the record names without their prefix.
func loadBindingUsers(store change.Catalog, life *lifecycle) (map[string]storedUsers, error) {
	all := make(map[string]storedUsers)
	var bad error
	err := store.Records(bindingUsersPrefix, "", func(name string, value []byte) bool {
		all[name[len(bindingUsersPrefix):]], bad = decodeBindingUsers(name, value)
		return bad == nil && !life.stopped()
	})
	return all, cmp.Or(err, bad)
}
