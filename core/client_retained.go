package core

import (
	"context"
	"fmt"

	"github.com/leasemq/broker/core/internal/retained"
	"github.com/leasemq/broker/core/match"
)

// Retained reads retained messages for a client. To set or clear one, use TopicPublish.Retain.
type Retained struct{ client *Client }

// AllRetained stands in for the filter of [Retained.Visit]. Unlike "#", it also selects the topics that start with "$".
const AllRetained = retained.All

// Retained returns the client's view of the retained messages.
func (c *Client) Retained() Retained { return Retained{c} }

// Visit calls visit with the retained message of each topic that matches filter and sorts after the given one, in
// order, until visit returns false. The callback runs without locks. Visit sees all earlier publishes and may see
// concurrent ones. It skips the topics that the client may not read.
//
// A client that calls Bind and then Visit cannot miss a retained message that is published at the same time. It gets
// the message through the binding, from Visit, or both.
func (v Retained) Visit(ctx context.Context, filter, after string, visit func(topic string, m *Stored) bool) error {
	return v.visit(ctx, retained.Query{Filter: filter, After: after}, visit)
}

// Revisit is like Visit, but need not wait for the disk. It may miss publishes that began after the latest Visit did.
func (v Retained) Revisit(ctx context.Context, filter, after string, visit func(topic string, m *Stored) bool) error {
	return v.visit(ctx, retained.Query{Filter: filter, After: after, Durable: true}, visit)
}

func (v Retained) visit(ctx context.Context, query retained.Query, visit func(topic string, m *Stored) bool) error {
	filter := query.Filter
	if filter == AllRetained {
		filter = "#" // each topic is authorized below
	}
	c := v.client
	if match.CheckFilter(filter) != nil {
		return invalidFilter(filter)
	}
	allowed, err := c.authorizeTopic(ToSubscribe(filter))
	if err != nil {
		return err
	}
	if r := allowed.router(onHomeShard); r != nil {
		return r.RetainedAfter(ctx, c, query.Filter, query.After, func(topic string, m *Stored) bool {
			return !c.mayRead(topic) || visit(topic, m)
		})
	}
	query.User = c.principal.Name
	query.Rights = c.rights
	return c.engine.retained.Visit(ctx, query, func(topic string, m *Stored) bool {
		c.engine.adjustExpiry(m)
		return !c.mayRead(topic) || visit(topic, m)
	})
}

// Holds reports whether a topic's retained message has the given ID. It does not wait for pending commits, but it
// does see every retained message that has already been delivered to a subscriber. It needs no permission,
// because the caller must already know the message's ID.
func (v Retained) Holds(topic string, id MessageID) (bool, error) {
	c := v.client
	if r := c.unchecked().router(onHomeShard); r != nil {
		return r.IsRetained(c, topic, id)
	}
	return c.engine.retained.Holds(topic, id)
}

// Watch makes p conditional. Publishing p fails with ErrSuperseded if an unconditional publish has set or cleared
// the retained message of p.Topic since this call. A caller can therefore read the retained message and then decide whether
// to publish. It must call stop afterward. Only the publish needs a permission.
//
// On a shard other than the home shard, Watch returns ErrCrossShard.
func (v Retained) Watch(p *TopicPublish) (stop func(), _ error) {
	c := v.client
	if c.routed(onHomeShard, "") {
		return nil, fmt.Errorf("%w: only the home shard can watch retained messages", ErrCrossShard)
	}
	p.watch, stop = c.engine.retained.Watch(p.Topic)
	return stop, nil
}
