package core

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/internal/record"
)

// A UserService is a [CallHandler] whose subscriptions have users. Its descriptions must not reveal secrets.
type UserService interface {
	// ReplaceUsers replaces each user and operator of each subscription with the result of replace. Like the other changes, it
	// waits until that is durable.
	ReplaceUsers(ctx context.Context, replace func(access.User) access.User) error
	// Webhooks returns the subscriptions that send messages out of the broker.
	Webhooks() []Webhook
	// DeleteWebhooks deletes the webhooks whose User has the given name.
	DeleteWebhooks(ctx context.Context, user string) error
	// TransferWebhooks implements [Engine.TransferWebhooks].
	TransferWebhooks(ctx context.Context, operator string, to *access.User) error
	// Unattributed describes the other subscriptions whose author is unknown, and which the client could not create.
	Unattributed(*Client) []string
}

func (e *Engine) userServices() (all []UserService, _ error) {
	for _, service := range e.services {
		h, err := service.open(e)
		if err != nil {
			return nil, err
		}
		if s, ok := h.(UserService); ok {
			all = append(all, s)
		}
	}
	return all, nil
}

// RetireUser keeps a later user with the same name from restarting what a removed user has set up. It deletes the schedules
// and webhooks that the user made as a client. It gives the other subscriptions, the bindings and the rules a user without
// permissions, which pauses the webhooks that the user made as an operator. It leaves sessions and delayed messages, whose
// permissions are checked at delivery. Call it on the home shard.
func (e *Engine) RetireUser(ctx context.Context, user string) error {
	defer e.ReauthorizeStored() // renews the list of what is stopped
	services, errs := e.userServices()
	for _, s := range services {
		errs = errors.Join(errs, s.DeleteWebhooks(ctx, user))
	}
	err := e.replaceUsers(ctx, func(u access.User) access.User {
		if u.Name == user {
			return u.Retire()
		}
		return u
	})
	errs = errors.Join(errs, err, e.retireJobs(ctx, []string{user}, func(string) {}))
	return errors.Join(errs, e.actAs(access.User{Name: user}).RemoveSchedules(ctx))
}

// RetireNames is like RetireUser for listed users whose names now belong to others. Nobody has confirmed that, so it deletes
// nothing, and [Engine.Adopt] can undo it. The names must be sorted. It returns those that had set something up.
func (e *Engine) RetireNames(ctx context.Context, users []string) ([]string, error) {
	found := map[string]bool{}
	err := e.replaceUsersAndSchedules(ctx, users, func(u access.User) access.User {
		if _, retires := slices.BinarySearch(users, u.Name); !retires || !u.Listed {
			return u
		}
		found[u.Name] = true
		return u.Retire()
	})
	err = errors.Join(err, e.retireJobs(ctx, users, func(user string) { found[user] = true }))
	return slices.Sorted(maps.Keys(found)), err
}

// retireJobs keeps later users with these names from cancelling the delayed messages in queues as their own.
func (e *Engine) retireJobs(ctx context.Context, users []string, renamed func(user string)) error {
	names := map[string]string{}
	for _, user := range users {
		names[user] = access.User{Name: user}.Retire().Name
	}
	return e.jobs.renameSenders(ctx, names, renamed)
}

// Adopt gives a listed user what the retired users with that name have set up, and reports whether there was anything. It
// then runs with that user's permissions. Call Adopt on the home shard.
func (e *Engine) Adopt(ctx context.Context, user string) (found bool, _ error) {
	adopter := access.User{Name: user, Listed: true}
	err := e.replaceUsersAndSchedules(ctx, []string{user}, func(u access.User) access.User {
		if !u.Equal(adopter.Retire()) {
			return u
		}
		found = true
		return adopter
	})
	names := map[string]string{adopter.Retire().Name: user}
	err = errors.Join(err, e.jobs.renameSenders(ctx, names, func(string) { found = true }))
	return found, err
}

// replaceUsersAndSchedules is like replaceUsers, and also covers the schedules and the delayed topic messages that are stored
// under the given names.
func (e *Engine) replaceUsersAndSchedules(
	ctx context.Context, users []string, replace func(access.User) access.User,
) error {
	defer e.ReauthorizeStored()
	errs := e.replaceUsers(ctx, replace)
	for _, user := range users {
		for _, base := range []string{scheduleQueue, delayedPublishQueue} {
			if err := e.scheduler.replaceSenders(ctx, userQueueName(base, user), replace); !errors.Is(err, ErrNoQueue) {
				errs = errors.Join(errs, err)
			}
		}
	}
	return errs
}

// ActsFor reports whether [Engine.RetireUser] would change anything.
func (e *Engine) ActsFor(ctx context.Context, user string) (found bool, _ error) {
	schedules, err := e.actAs(access.User{Name: user}).Schedules(ctx)
	if err != nil || len(schedules) > 0 {
		return err == nil, err
	}
	err = e.replaceUsers(ctx, func(u access.User) access.User {
		found = found || u.Name == user
		return u
	})
	return found, err
}

// MarkListed sets access.User.Listed in what the chosen users have set up, so that it stops when they are removed. Release
// 0.1.0 did not set it for users who had only access keys. MarkListed works in the background, and only on the home shard.
func (e *Engine) MarkListed(chosen func(user string) bool) {
	if e.shard != HomeShard {
		return
	}
	e.life.Background("mark listed users", func() {
		err := e.replaceUsers(e.life.Hooks, func(u access.User) access.User {
			u.Listed = u.Listed || chosen(u.Name)
			return u
		})
		if err != nil && e.life.CheckServing() == nil {
			e.life.LogError("failed to update the users of subscriptions", err)
		}
	})
}

// replaceUsers replaces the users of the subscriptions, of the rules, and of the bindings of ordinary queues.
func (e *Engine) replaceUsers(ctx context.Context, replace func(access.User) access.User) error {
	changes := func(u access.User) bool { return !replace(u).Equal(u) }
	var bindings []*binding
	var queues []string
	visitBinding := func(b *binding) {
		if b.stored() && !e.names.reservedQueue(b.Queue) && slices.ContainsFunc(b.users, changes) {
			bindings = append(bindings, b)
		}
	}
	visitQueue := func(rec *record.Queue) {
		if slices.ContainsFunc(rec.Grants, func(g *record.Grant) bool { return changes(g.By) }) {
			queues = append(queues, rec.Name)
		}
	}
	if err := e.walkRevocable(ctx, visitBinding, visitQueue); err != nil {
		return err
	}

	services, errs := e.userServices()
	for _, s := range services {
		errs = errors.Join(errs, s.ReplaceUsers(ctx, replace))
	}
	for _, b := range bindings {
		errs = errors.Join(errs, e.replaceBindingUsers(ctx, b.Queue, b.Filter, replace))
	}
	for _, name := range queues {
		errs = errors.Join(errs, e.replaceRuleUsers(ctx, name, replace))
	}
	return errs
}

func (e *Engine) replaceBindingUsers(
	ctx context.Context, name, filter string, replace func(access.User) access.User,
) error {
	if err := e.deferred.awaitBinding(ctx, name, filter, nil); err != nil && !errors.Is(err, ErrNoQueue) {
		return err
	}
	return e.editIfExists(ctx, name, func(q *queue) (*commit.Result, error) {
		old, _ := e.bindings.find(q.id, filter)
		if old == nil {
			return nil, nil
		}
		var users []access.User
		for _, u := range old.users {
			users = append(users, replace(u))
		}
		b := &binding{Binding: old.Binding, sel: old.sel, operator: old.operator}
		return q.bindLocked(nil, b.setUsers(users))
	})
}

func (e *Engine) replaceRuleUsers(ctx context.Context, name string, replace func(access.User) access.User) error {
	return e.editIfExists(ctx, name, func(q *queue) (*commit.Result, error) {
		rec := *q.rec.WithoutPolicies()
		rec.ModifiedAt = max(e.clock.Now(), rec.ModifiedAt+1) // other shards copy only a newer record
		rec.Grants = slices.Clone(rec.Grants)
		for i, g := range rec.Grants {
			rec.Grants[i] = &record.Grant{To: g.To, By: replace(g.By)}
		}
		return q.storeRecordLocked(&rec)
	})
}

// editIfExists calls edit with the named queue locked, and waits for the commit that it returns, which may be nil.
func (e *Engine) editIfExists(ctx context.Context, name string, edit func(*queue) (*commit.Result, error)) error {
	var done *commit.Result
	err := e.withQueue(name, func(q *queue) (err error) {
		done, err = edit(q)
		return err
	})
	if errors.Is(err, ErrNoQueue) {
		return nil
	}
	if err != nil {
		return err
	}
	return done.Await(ctx)
}
