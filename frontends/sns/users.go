package sns

import (
	"context"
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

// Unattributed implements [core.UserService].
func (s *service) Unattributed(c *core.Client) (found []string) {
	for _, sub := range s.allSubscriptions() {
		if !sub.unattributed() || sub.isHTTP() {
			continue
		}
		err := c.Check(core.OnTopic(access.Read, prefix+sub.Topic))
		if err == nil && sub.Protocol == protocolSQS {
			err = c.Check(core.OnQueue(access.Write, sub.queue))
		}
		if err != nil {
			found = append(found, sub.describe())
		}
	}
	return found
}

// ReplaceUsers implements [core.UserService].
func (s *service) ReplaceUsers(ctx context.Context, replace func(access.User) access.User) error {
	replaced := func(u *access.User) *access.User {
		if u == nil || replace(*u).Equal(*u) {
			return u
		}
		return new(replace(*u))
	}
	return s.editSubscriptions(ctx, func(sub *subscription) error {
		r := sub.subscriptionRecord
		r.User = replaced(r.User)
		r.DeadLetterUser = replaced(r.DeadLetterUser)
		// An operator is listed only by a password, so an access key must not change that flag.
		if next := replaced(r.Operator); next != nil && next.Name != r.Operator.Name {
			r.Operator = next
		}
		if r.User == sub.User && r.DeadLetterUser == sub.DeadLetterUser && r.Operator == sub.Operator {
			return nil
		}
		return s.saveSubscription(ctx, s.broker, r, "")
	})
}
