package sns

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
)

var _ core.UserService = (*service)(nil)

// allSubscriptions returns the current subscriptions. The caller does not hold s.mu.
func (s *service) allSubscriptions() []*subscription {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.subscriptions))
}

// describe names the subscription without the secrets of its URL.
func (s *subscription) describe() string {
	kind := "subscription of"
	if s.isHTTP() {
		kind = "webhook"
	}
	return fmt.Sprintf("the %s %.200q to SNS topic %q", kind, s.loggedEndpoint(), s.Topic)
}

// unattributed reports whether the subscription's author is unknown. Declaring or importing it adopts it.
func (r *subscriptionRecord) unattributed() bool { return r.User == nil && !r.Declared && !r.Imported }

// adopts reports whether importing r makes the operator the owner of old, which has no owner or is an anonymous webhook.
func (r *subscriptionRecord) adopts(old *subscription) bool {
	anonymousWebhook := old.isHTTP() && old.User != nil && old.User.Name == ""
	ownerless := old.unattributed() || anonymousWebhook
	return ownerless && r.Imported && r.User == nil
}

// Webhooks implements [core.UserService].
func (s *service) Webhooks(user string) (found []string) {
	for _, sub := range s.allSubscriptions() {
		if sub.isHTTP() && sub.User != nil && sub.User.Name == user {
			found = append(found, sub.describe())
		}
	}
	return found
}

// Unattributed implements [core.UserService].
func (s *service) Unattributed(c *core.Client) (found []string) {
	for _, sub := range s.allSubscriptions() {
		if !sub.unattributed() {
			continue
		}
		err := c.Check(core.OnTopic(access.Read, prefix+sub.Topic))
		if err == nil && sub.Protocol == protocolSQS {
			err = c.Check(core.OnQueue(access.Write, sub.queue))
		}
		refused := sub.isHTTP() && c.RefusedAsAnonymous()
		if err != nil || refused {
			found = append(found, sub.describe())
		}
	}
	return found
}

// ReplaceUsers implements [core.UserService]. It releases the lock between subscriptions, to let requests run.
func (s *service) ReplaceUsers(ctx context.Context, replace func(access.User) access.User) (errs error) {
	for _, sub := range s.allSubscriptions() {
		errs = errors.Join(errs, s.replaceUsersOf(ctx, sub.ID, replace))
	}
	return errors.Join(errs, awaitChanges(ctx, s.broker))
}

func (s *service) replaceUsersOf(ctx context.Context, id string, replace func(access.User) access.User) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	sub := s.subscriptions[id]
	if sub == nil {
		return nil
	}
	replaced := func(u *access.User) *access.User {
		if u == nil || replace(*u).Equal(*u) {
			return u
		}
		return new(replace(*u))
	}
	r := sub.subscriptionRecord
	r.User = replaced(r.User)
	r.DeadLetterUser = replaced(r.DeadLetterUser)
	switch {
	case r.User == sub.User && r.DeadLetterUser == sub.DeadLetterUser:
		return nil
	case r.isHTTP() && r.User != nil && r.User.Retired():
		return s.deleteSubscription(ctx, s.broker, sub)
	}
	return s.saveSubscription(ctx, s.broker, r, "")
}
