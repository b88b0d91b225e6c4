package core

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/access"
)

// ReservedQueue tells whether a name is that of a queue that a frontend keeps for its
// sessions and subscriptions. No client can write one as the name of its own, and what
// is done with one is for its frontend to allow.
func ReservedQueue(name string) bool {
	for _, prefix := range [...]string{"mqtt/", "share/", "dsub/", "temp/"} {
		if strings.HasPrefix(name, prefix) {
			return true
		}
	}
	return false
}

// ReservedQueue reports whether name belongs to a frontend's internal queue, such as that of a session. The
// ACL does not apply to these queues, so a frontend must reject such names from its clients.
func (c *Client) ReservedQueue(name string) bool {
	return ReservedQueue(name) || slices.ContainsFunc(c.engine.reservedPrefixes, func(p string) bool { return strings.HasPrefix(name, p) })
}

// reservedTopics begins the topics that frontends keep for replies to one client. Who
// has been told one may publish to it.
const reservedTopics = "$temp/"

// cachedRights are the rights of a client under one policy.
type cachedRights struct {
	policy *access.Policy
	rights *access.Rights
}

// rights returns what c may do; nil: everything.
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
		held = &cachedRights{p, p.Of(c.principal.Name, c.principal.ClientID)}
		c.cached.Store(held)
	}
	return held.rights
}

// AuthorizeQueue answers ErrForbidden if c may not do all of v with a queue, or, with v 0,
// nothing at all.
func (c *Client) AuthorizeQueue(v access.Verb, name string) error {
	if r := c.rights(); r != nil && !r.Queue(v, name) {
		return fmt.Errorf("%w: user %q, queue %q", ErrForbidden, c.principal.Name, name)
	}
	return nil
}

// AuthorizeTopic answers ErrForbidden if c may not do all of v with all topics that a filter
// matches. A topic is a filter too.
func (c *Client) AuthorizeTopic(v access.Verb, filter string) error {
	reply := v == access.Write && strings.HasPrefix(filter, reservedTopics)
	if r := c.rights(); r != nil && !reply && !r.Topic(v, filter) {
		return fmt.Errorf("%w: user %q, topics %q", ErrForbidden, c.principal.Name, filter)
	}
	return nil
}

// authorize is AuthorizeQueue for the operations of c, which leave reserved queues to the
// frontends.
func (c *Client) authorize(v access.Verb, name string) error {
	if c.rights() == nil || c.ReservedQueue(name) {
		return nil
	}
	return c.AuthorizeQueue(v, name)
}

// Who has messages go on by themselves could do the same by hand: they read where the
// messages leave, and write where they come.

// authorizeBind tells whether c may have a queue get what a filter matches.
func (c *Client) authorizeBind(filter, name string) error {
	if err := c.authorize(access.Manage|access.Write, name); err != nil {
		return err
	}
	return c.AuthorizeTopic(access.Read, filter)
}

// authorizeMove tells whether c may have messages moved. Back to where they came from they
// may go without more.
func (c *Client) authorizeMove(o *MoveOptions) error {
	if o.Destination == "" {
		return c.authorize(access.Manage, o.Source)
	}
	if err := c.authorize(access.Manage|access.Read, o.Source); err != nil {
		return err
	}
	return c.authorize(access.Write, o.Destination)
}

// authorizeConfigure tells whether c may have the queue called name, of one configuration, get
// another.
func (c *Client) authorizeConfigure(name string, from, to *QueueConfig) error {
	if c.rights() == nil {
		return nil
	}
	targets := func(cfg *QueueConfig) []string {
		return append(slices.Clone(cfg.Routes.CopyTo), cfg.Routes.MoveTo, cfg.Redelivery.DeadLetterQueue)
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
	err := c.authorize(access.Read, name)
	for _, target := range fresh {
		if err == nil {
			err = c.authorize(access.Write, target)
		}
	}
	if err == nil && topic != "" {
		err = c.AuthorizeTopic(access.Write, coveringFilter(topic))
	}
	return err
}

// coveringFilter returns a filter of all topics that Routes.PublishTopic can come to.
func coveringFilter(pattern string) string {
	const any = "\x00"
	levels, err := expand(pattern, func(string) (string, error) { return any, nil })
	if err != nil {
		return "#"
	}
	all := strings.Split(levels, "/")
	for i := range all {
		if strings.Contains(all[i], any) {
			all[i] = "+"
		}
	}
	return strings.Join(all, "/")
}

// authorizeDeclare tells whether c may create a queue. One that is there already is returned,
// if c may know of it.
func (c *Client) authorizeDeclare(ctx context.Context, name string, cfg *QueueConfig, bindings []Binding) (exists Queue, err error) {
	if c.rights() == nil {
		return Queue{}, nil
	}
	err = c.authorize(access.Manage, name)
	if err == nil {
		err = c.authorizeConfigure(name, new(QueueConfig), cfg)
	}
	for i := range bindings {
		if err == nil {
			err = c.authorizeBind(bindings[i].Filter, name)
		}
	}
	if err == nil {
		return Queue{}, nil
	}
	exists, missing := c.Queue(ctx, name)
	if errors.Is(missing, ErrNoQueue) || errors.Is(missing, ErrForbidden) {
		return Queue{}, err
	}
	return exists, missing
}
