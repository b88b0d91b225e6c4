package amqp

import (
	"context"
	"errors"
	"maps"
	"time"

	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/destination"
)

// replyCheckTimeout limits how long one connection's reply links can delay the sweep while the home shard is unreachable.
const replyCheckTimeout = 100 * time.Millisecond

// attachReplies prepares a link on which a bridge sends the replies for a temporary destination. An authorized bridge learns
// who owns the destination.
func (l *link) attachReplies(ours *wire.Attach) error {
	c := l.session.conn
	t, err := destination.FindTemporary(c.Context(), c.Client, l.name)
	if err != nil {
		return err
	}
	if c.Client.IsBridge() {
		ours.Properties = wire.Map(wire.Symbol(convert.OwnerProperty), wire.AppendBytes(nil, wire.CodeString, t.Owner))
	}
	l.repliesTo = &t
	return nil
}

// checkReplyLinks detaches the links whose temporary destination has ended, so that the bridge ends its stand-in.
func (c *conn) checkReplyLinks() {
	c.Lock()
	links := maps.Clone(c.replyLinks)
	c.Unlock()
	if len(links) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(c.Context(), replyCheckTimeout)
	defer cancel()
	for l := range links {
		t, err := destination.FindTemporary(ctx, c.Client, l.name)
		replaced := err == nil && t != *l.repliesTo
		if errors.Is(err, destination.ErrNotFound) || replaced {
			c.Lock()
			if c.replyLinks[l] {
				l.detachLocked(fail(wire.ResourceDeleted, "%.300s was deleted", l.address))
			}
			c.Unlock()
		}
	}
}

// subscribeStandIn subscribes a bridge to the replies for a temporary destination of its own site.
func (l *link) subscribeStandIn(node *wire.Terminus, owner string) (*destination.Subscription, error) {
	if node.Dynamic {
		return nil, fail(wire.InvalidField, "a link with the property %s needs an address", convert.OwnerProperty)
	}
	if _, err := l.resolve(node); err != nil {
		return nil, err
	}
	return l.session.conn.destinations.SubscribeStandIn(l.name, owner)
}
