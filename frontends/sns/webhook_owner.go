package sns

import (
	"context"
	"errors"
	"net/http"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
)

// webhook returns the authors of an HTTP subscription.
func (r *subscriptionRecord) webhook() core.Webhook {
	w := core.Webhook{Topic: prefix + r.Topic, User: r.User, Unattributed: r.unattributed()}
	if r.User == nil && !r.Declared {
		w.Operator = r.Operator
	}
	return w
}

// pauseReason returns why a subscription's messages must wait, or "".
func (s *service) pauseReason(sub *subscription) string {
	if !sub.isHTTP() {
		return ""
	}
	return s.broker.WebhookPause(sub.webhook())
}

// setOperator records that the subscription comes from the admin API. The operator is nil for a token.
func (r *subscriptionRecord) setOperator(operator *access.User) {
	r.Imported = true
	if r.isHTTP() {
		r.Operator = operator
	}
}

// Webhooks implements [core.UserService].
func (s *service) Webhooks() (all []core.Webhook) {
	for _, sub := range s.allSubscriptions() {
		if sub.isHTTP() {
			w := sub.webhook()
			w.Description = sub.describe()
			all = append(all, w)
		}
	}
	return all
}

// DeleteWebhooks implements [core.UserService].
func (s *service) DeleteWebhooks(ctx context.Context, user string) error {
	return s.editSubscriptions(ctx, func(sub *subscription) error {
		if !sub.isHTTP() || sub.User == nil || sub.User.Name != user {
			return nil
		}
		return s.deleteSubscription(ctx, s.broker, sub)
	})
}

// TransferWebhooks implements [core.UserService].
func (s *service) TransferWebhooks(ctx context.Context, operator string, to *access.User) error {
	return s.editSubscriptions(ctx, func(sub *subscription) error {
		if sub.Operator == nil || sub.Operator.Name != operator {
			return nil
		}
		r := sub.subscriptionRecord
		r.Operator = to
		return s.saveSubscription(ctx, s.broker, r, "")
	})
}

// editSubscriptions calls edit for each subscription with s.mu held, and waits until the changes are durable. It releases the
// lock between subscriptions, to let requests run.
func (s *service) editSubscriptions(ctx context.Context, edit func(*subscription) error) (errs error) {
	for _, listed := range s.allSubscriptions() {
		s.mu.Lock()
		if sub := s.subscriptions[listed.ID]; sub != nil {
			errs = errors.Join(errs, edit(sub))
		}
		s.mu.Unlock()
	}
	return errors.Join(errs, awaitChanges(ctx, s.broker))
}

func (a *adminRequest) resumeSubscription() (any, error) {
	if err := a.decode(new(struct{})); err != nil {
		return nil, err
	}
	return nil, a.changeSubscription("SetSubscriptionAttributes", func(sub *subscription) error {
		if a.pauseReason(sub) == "" {
			return fail(http.StatusConflict, "definition_changed", "the subscription is not a paused webhook")
		}
		return a.adopt(sub)
	})
}

// adopt makes the caller the operator of a paused webhook, which then gets the messages that have waited.
func (a *adminRequest) adopt(sub *subscription) error {
	r := sub.subscriptionRecord
	if r.DeadLetterUser != nil && r.User != nil && r.DeadLetterUser.Name == r.User.Name {
		r.DeadLetterUser = nil
	}
	r.User = nil
	r.setOperator(access.OperatorOf(a.ctx))
	if other := sub.topic.find(&r); other != nil && other.ID != r.ID {
		return fail(http.StatusConflict, "definition_exists", "the topic has another subscription of that URL")
	}
	return a.saveSubscription(a.ctx, a.broker, r, "")
}
