package mqtt

import (
	"cmp"

	"github.com/mochi-mqtt/server/v2/packets"
	"golang.org/x/sync/errgroup"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/frontends/mqtt/state"
	"github.com/leasemq/broker/frontends/mqtt/wire"
)

// unsubscribeBatch lets consecutive UNSUBSCRIBE packets that were read together share a commit.
type unsubscribeBatch struct {
	commits       *core.CommitGroup
	unbinds       errgroup.Group // on another shard, only concurrent calls share a commit
	recordChanged bool
	responses     []byte // the UNSUBACK packets, which are smaller than the packets that were read
}

// batchUnsubscribe starts to remove the subscriptions of an UNSUBSCRIBE packet. It uses codes, which has a zero for each
// filter, for the response. Messages already queued are still delivered.
func (c *conn) batchUnsubscribe(in *wire.Subscribe, codes []byte) error {
	if c.unsubscribes == nil {
		c.unsubscribes = &unsubscribeBatch{commits: c.Client.GroupCommits()}
		c.unsubscribes.unbinds.SetLimit(maxConcurrentBinds)
	}
	b := c.unsubscribes
	for i, f := range in.Filters {
		existed, err := c.unsubscribe(b, f.Filter)
		if err != nil {
			return coreError("unsubscribe", err)
		}
		if !existed {
			codes[i] = packets.CodeNoSubscriptionExisted.Code
		}
		c.Activity().Report(activity.Event{Kind: activity.Unsubscribe, Topic: f.Filter})
	}
	b.responses = wire.AppendSuback(b.responses, c.version, packets.Unsuback, in.ID, codes, "")
	return nil
}

// unsubscribe removes one subscription, and leaves it to b to make that durable.
func (c *conn) unsubscribe(b *unsubscribeBatch, filter string) (existed bool, _ error) {
	if c.session.removeSub(filter) {
		b.recordChanged = true
	}
	if s := c.shared[filter]; s != nil {
		s.stop()
		c.server.sessions.groups.leave(s.shared.sharedQueue, c.session.key)
		return true, nil
	}
	sub := c.subs.find(filter)
	if sub == nil {
		return false, nil
	}
	if err := c.removeSubscription(sub); err != nil {
		return true, err
	}
	if sub.Bound {
		b.unbinds.Go(func() error {
			return ignore(b.commits.Unbind(c.Context(), filter, c.reliableQueue), core.ErrNoBinding)
		})
	}
	return true, nil
}

// removeSubscription undoes addSubscription and cancels the replay of retained messages.
func (c *conn) removeSubscription(sub *state.Sub) error {
	c.subs.remove(sub.Filter)
	err := c.replayer.cancel(c.Context(), sub.Filter)
	if err == nil && sub.QoS == 2 {
		err = c.session.saveUnconfirmed(c.unconfirmed())
	}
	unbindErr := c.unbind(sub.Filter, c.qos0Queue)
	return cmp.Or(err, unbindErr)
}

// flushUnsubscribes sends the responses of c.unsubscribes once the removals are durable. Call it before handling another
// type of packet, and before reading.
func (c *conn) flushUnsubscribes() error {
	b := c.unsubscribes
	if b == nil {
		return nil
	}
	c.unsubscribes = nil
	err := b.unbinds.Wait()
	if err == nil && b.recordChanged {
		err = c.session.save()
	}
	if err == nil {
		err = b.commits.Wait(c.Context())
	}
	if err != nil {
		return coreError("unsubscribe", err)
	}
	c.recountSubscriptions()
	c.Announce()
	if len(b.responses) > 0 { // there are none if the first packet has failed
		c.respond(b.responses)
	}
	return nil
}
