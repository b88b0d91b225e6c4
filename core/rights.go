package core

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/settings"
)

// ReservedQueue reports whether name is reserved for a frontend's internal queues, such as the queue of a session.
//
// Operations on such a queue fail with ErrForbidden unless the client's plugin owns the name; see Principal.OwnedPrefixes.
// The ACL does not apply to these queues, so their owner must reject any request in which a client names one.
func (c *Client) ReservedQueue(name string) bool { return c.engine.reservedQueue(name) }

func (e *Engine) reservedQueue(name string) bool { return hasAnyPrefix(name, e.reservedPrefixes) }

// reservedTopic reports whether a topic or filter falls under one of Options.ReservedTopicPrefixes. The engine emits no
// events for activity on reserved topics.
//
// Reserving the prefix "a/" also reserves the topic "a", because the filter "a/#" matches that topic too.
func (e *Engine) reservedTopic(topic string) bool {
	return slices.ContainsFunc(e.reservedTopics, func(prefix string) bool {
		return strings.HasPrefix(topic, prefix) || topic == strings.TrimSuffix(prefix, "/")
	})
}

func hasAnyPrefix(name string, prefixes []string) bool {
	return slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(name, p) })
}

// cachedRights caches a client's rights under one version of the ACL.
type cachedRights struct {
	policy *access.Policy
	rights *access.Rights
}

// rights returns the client's rights, or nil if it is unrestricted.
func (c *Client) rights() *access.Rights {
	if c.engine.access == nil || c.principal.Broker {
		return nil
	}
	p := c.engine.access()
	if p == nil {
		return nil
	}
	held := c.cached.Load()
	if held == nil || held.policy != p {
		held = &cachedRights{p, p.Of(c.principal.Name, c.principal.ClientID, c.principal.Groups...)}
		c.cached.Store(held)
	}
	return held.rights
}

// AuthorizeQueue returns ErrForbidden unless the client has every permission in v on the queue. If v is 0,
// any one permission is enough. A denial is recorded in the audit log.
func (c *Client) AuthorizeQueue(v access.Verb, name string) error {
	return c.auditDenial(c.CheckQueue(v, name))
}

// CheckQueue returns ErrForbidden unless the client has every permission in v on the queue. Unlike AuthorizeQueue, it
// does not record a denial in the audit log. Use it where a denial does not fail the client's request.
func (c *Client) CheckQueue(v access.Verb, name string) error {
	if r := c.rights(); r != nil && !r.Queue(v, name) {
		return &denial{c.principal.Name, "queue", v, name}
	}
	return nil
}

// AuthorizeTopic returns ErrForbidden unless c has every permission in v on every topic that the filter matches. A
// denial is recorded in the audit log. Topics that a plugin has reserved are a special case: the Write permission on
// them is always denied, whatever the ACL says.
func (c *Client) AuthorizeTopic(v access.Verb, filter string) error {
	return c.auditDenial(c.CheckTopic(v, filter))
}

// CheckTopic returns ErrForbidden unless the client has every permission in v on every topic that the filter matches.
// Unlike AuthorizeTopic, it does not record a denial in the audit log.
func (c *Client) CheckTopic(v access.Verb, filter string) error {
	if r := c.rights(); r != nil && !r.Topic(v, filter) || v&access.Write != 0 && c.engine.reservedTopic(filter) {
		return &denial{c.principal.Name, "topic", v, filter}
	}
	return nil
}

// authorize checks the client's permissions on a queue, and records any denial in the audit log. For an internal queue
// (see ReservedQueue), it checks ownership instead, because the queue's frontend does its own access checks.
func (c *Client) authorize(v access.Verb, name string) error { return c.auditDenial(c.check(v, name)) }

// check returns ErrForbidden if the client lacks any of the permissions in v on the queue. A denial
// is not recorded in the audit log.
func (c *Client) check(v access.Verb, name string) error {
	if c.ReservedQueue(name) {
		return c.checkOwner(v, name)
	}
	return c.CheckQueue(v, name)
}

// checkOwner returns ErrForbidden if name is reserved and the client may not use it in the way that v says. Any Broker
// principal may see that an internal queue exists.
func (c *Client) checkOwner(v access.Verb, name string) error {
	switch p := &c.principal; {
	case hasAnyPrefix(name, p.OwnedPrefixes), p.Broker && (v == 0 || p.Operator && v&access.Write == 0), !c.ReservedQueue(name):
		return nil
	}
	return fmt.Errorf("%w: the name is reserved for internal queues", &denial{c.principal.Name, "queue", v, name})
}

// Bindings, routes and move tasks forward messages on a client's behalf. Setting one up therefore requires the
// permissions needed to forward by hand: Read on the source and Write on the destination.

// authorizeBind checks that c may bind the queue to the given topic filter. If permission is denied, the caller must
// record that in the audit log.
func (c *Client) authorizeBind(filter, name string) error {
	if err := c.check(access.Manage|access.Write, name); err != nil {
		return err
	}
	return c.checkSubscribe(filter)
}

// authorizeMove checks that c may start a move task. A task without a destination returns dead letters to their
// original queues, and needs only the Manage permission on the source queue. Any other task also needs Read on the
// source and Write on the destination.
func (c *Client) authorizeMove(o *MoveOptions) error {
	if o.Destination == "" {
		return c.authorize(access.Manage, o.Source)
	}
	if err := c.authorize(access.Manage|access.Read, o.Source); err != nil {
		return err
	}
	return c.authorize(access.Write, o.Destination)
}

// authorizeConfigure checks a configuration change that adds a route or a dead-letter queue. The client needs the Read
// permission on the named queue and the Write permission on each new destination. If permission is denied, the caller
// must record that in the audit log.
func (c *Client) authorizeConfigure(name string, from, to *settings.QueueConfig) error {
	targets := func(cfg *settings.QueueConfig) []string {
		return append(slices.Clone(cfg.Routes.CopyTo), cfg.Routes.MoveTo, settings.DeadLetterName(cfg.Redelivery.DeadLetterQueue, name))
	}
	had := targets(from)
	fresh := slices.DeleteFunc(targets(to), func(target string) bool { return target == "" || slices.Contains(had, target) })
	topic := to.Routes.PublishTopic
	if topic == from.Routes.PublishTopic {
		topic = ""
	}
	if len(fresh) == 0 && topic == "" {
		return nil
	}
	err := c.check(access.Read, name)
	for _, target := range fresh {
		if err == nil {
			err = c.check(access.Write, target)
		}
	}
	if err == nil && topic != "" {
		err = c.CheckTopic(access.Write, to.Routes.TopicFilter())
	}
	return err
}

// authorizeDeclare checks that the client may create the queue. Declaring a queue that already exists needs less
// permission: the queue only has to be visible to the client. If the client may see the existing queue but may not
// create it, authorizeDeclare returns that queue and a nil error.
func (c *Client) authorizeDeclare(ctx context.Context, name string, cfg *settings.QueueConfig, bindings []Binding) (exists Queue, err error) {
	if err := c.checkOwner(access.Manage|access.Write, name); err != nil {
		return Queue{}, c.auditDenial(err)
	}
	err = c.check(access.Manage, name)
	if err == nil {
		err = c.authorizeConfigure(name, new(settings.QueueConfig), cfg)
	}
	// Creating a subscription requires the Manage permission if the subscription could make other clients' publishes
	// fail. There are two such cases:
	//   - Its queue uses settings.OverflowReject, so publishes fail once the queue is full.
	//   - Its queue is FIFO. FIFO queues do not share message bodies, so a publish to many such queues can exceed
	//     maxFanoutBytes.
	if err == nil && cfg.Charge == settings.ChargeSubscription && (cfg.Overflow == settings.OverflowReject || cfg.Kind == settings.KindFIFO) {
		err = c.AuthorizeQueue(access.Manage, name)
	}
	for i := range bindings {
		if err == nil {
			err = c.authorizeBind(bindings[i].Filter, name)
		}
	}
	if err == nil {
		return Queue{}, nil
	}
	if c.check(0, name) != nil {
		return Queue{}, c.auditDenial(err)
	}
	exists, missing := c.Touch(ctx, name)
	if errors.Is(missing, ErrNoQueue) {
		return Queue{}, c.auditDenial(err)
	}
	return exists, missing
}
