package push

import (
	"context"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/selector"
)

// watchAccess rechecks every consumer's permissions each time the ACL changes, until ctx is canceled.
//
// The core also checks permissions on each receive. However, a consumer that is out of credit does not try to receive,
// so the core never checks it. Without watchAccess, that consumer would keep its unacknowledged messages after losing
// access.
func (s *Server) watchAccess(ctx context.Context, client *core.Client) {
	for {
		changed := client.AccessChanged()
		for _, c := range s.Conns() {
			c.reauthorizeBridge()
			c.Lock()
			consumers := slices.Clone(c.consumers)
			c.Unlock()
			for _, k := range consumers {
				k.reauthorize()
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// reauthorize ends the consumer if its client no longer has permission to consume.
func (k *Consumer) reauthorize() {
	c := k.conn
	var err error
	if !k.client.ReservedQueue(k.queue) { // an internal queue is left to options.Authorize
		err = k.client.Authorize(core.OnQueue(access.Read, k.queue))
	}
	if err == nil && k.options.Authorize != nil {
		err = k.options.Authorize()
	}
	if err == nil {
		return
	}
	c.Lock()
	defer c.Unlock()
	k.denied = err
	if k.started {
		k.scheduleLocked()
	}
}

// currentSelector returns the selector for the next receive.
func (k *Consumer) currentSelector() *selector.Selector {
	if k.options.GroupFilter == "" {
		return k.options.Selector
	}
	// In a subscription that users share, select the topics that this one may read. A new channel means a new ACL.
	if changed := k.conn.Client.AccessChanged(); changed != k.readableUntil {
		k.readable = k.conn.Client.ReadableSelector(k.options.GroupFilter)
		k.readableUntil = changed
	}
	return k.readable
}

// discardDenied deletes the messages whose topics the client may not read, and returns the others.
func (k *Consumer) discardDenied(batch []core.Delivery) []core.Delivery {
	var denied []core.Settlement
	for i := range batch {
		if !k.conn.Client.AdmitDelivery(&batch[i]) {
			denied = append(denied, core.Settlement{Receipt: batch[i].Receipt, Cause: discard.Denied.String()})
		} else if len(denied) > 0 {
			batch[i-len(denied)] = batch[i]
		}
	}
	if len(denied) > 0 {
		k.conn.Settle(k.queue, denied)
	}
	return batch[:len(batch)-len(denied)]
}

// WarnIgnoredOption logs that a consumer or a message was accepted with an option that has no effect.
func (c *Conn) WarnIgnoredOption(option string) {
	c.server.ignoredOptions.Warn(c.Socket.RemoteAddr(), "option", option, "user", c.Client.Principal().Name)
}

// WarnFilter logs the result of a syntax check on a subscription's filter, unless it is nil. The subscription is not
// refused, because another protocol's wildcards are also valid in the name of a topic.
func (c *Conn) WarnFilter(err error) {
	if err != nil {
		c.server.foreignFilters.Warn(c.Socket.RemoteAddr(), "user", c.Client.Principal().Name, "reason", err)
	}
}
