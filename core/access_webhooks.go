package core

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/inspect"
)

// Webhook describes a subscription of a [UserService] that sends messages out of the broker. It runs only while the person who
// chose its endpoint has access. One that no field attributes to anyone belongs to the broker, and always runs.
type Webhook struct {
	Topic string
	// User is the client that subscribed; see Subscription.User.
	User *access.User
	// Operator is the user of the admin API who subscribed. The ACL does not apply to that user.
	Operator *access.User
	// Unattributed means that the author is unknown, and may have been an anonymous client.
	Unattributed bool
	// Description names the webhook without revealing secrets. Only [UserService.Webhooks] must set it.
	Description string
}

// WebhookPause returns why a webhook is paused, or "" if it is not. Its service must then send nothing, and keep the messages.
func (c *Client) WebhookPause(w Webhook) string { return c.engine.webhookPause(w, nil) }

// webhookPause is like Client.WebhookPause after a change, which may be nil.
func (e *Engine) webhookPause(w Webhook, change *AccessChange) string {
	switch {
	case w.User != nil:
		user := e.actAfter(*w.User, change)
		switch {
		case user.Disabled():
			return "the user is disabled"
		case user.removed():
			return "the user was removed"
		case user.RefusedAsAnonymous():
			return "an anonymous client subscribed, and the broker now requires a login"
		}
	case w.Unattributed:
		anonymous := e.actAfter(access.User{}, change)
		if anonymous.RefusedAsAnonymous() || !anonymous.mayRead(w.Topic) {
			return "an anonymous client may have subscribed, and no longer could"
		}
	case w.Operator == nil:
	case w.Operator.Retired():
		return "the operator who subscribed was removed"
	case !e.isOperator(*w.Operator, change):
		return "the operator who subscribed is disabled or removed, or has lost the role"
	}
	return ""
}

func (e *Engine) isOperator(u access.User, change *AccessChange) bool {
	if change != nil && change.IsOperator != nil {
		return change.IsOperator(u)
	}
	return e.users.IsOperator(u)
}

// describe adds the operator, if there is one, to the description.
func (w Webhook) describe() string {
	switch {
	case w.Unattributed:
		return w.Description + " (no owner)"
	case w.Operator != nil:
		return w.Description + OperatorSuffix(w.Operator.Name)
	}
	return w.Description
}

// OperatorSuffix returns the text with which the descriptions of an operator's webhooks end.
func OperatorSuffix(name string) string { return fmt.Sprintf(" (operator %.100q)", name) }

func (e *Engine) visitWebhooks(visit func(Webhook)) error {
	services, err := e.userServices()
	for _, s := range services {
		for _, w := range s.Webhooks() {
			visit(w)
		}
	}
	return err
}

// Webhooks lists the webhooks that [Engine.RetireUser] would delete, and those that it would pause.
func (e *Engine) Webhooks(user string) (asClient, asOperator inspect.Stopped, _ error) {
	err := e.visitWebhooks(func(w Webhook) {
		switch {
		case w.User != nil && w.User.Name == user:
			asClient.Add(w.describe())
		case w.Operator != nil && w.Operator.Name == user:
			asOperator.Add(w.describe())
		}
	})
	return asClient, asOperator, err
}

// TransferWebhooks gives the webhooks of one operator to another, or to the broker if to is nil.
func (e *Engine) TransferWebhooks(ctx context.Context, operator string, to *access.User) error {
	services, errs := e.userServices()
	for _, s := range services {
		errs = errors.Join(errs, s.TransferWebhooks(ctx, operator, to))
	}
	return errs
}

// visitWebhook adds a paused webhook that has no user. The others are listed with their subscriptions.
func (s *stoppedScan) visitWebhook(w Webhook) {
	if w.User != nil || s.engine.webhookPause(w, s.change) == "" {
		return
	}
	if s.change == nil || s.engine.webhookPause(w, nil) == "" {
		s.found.Add(w.describe())
	}
}
