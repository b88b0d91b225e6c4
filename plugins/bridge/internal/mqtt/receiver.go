package mqtt

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/eclipse/paho.golang/paho"

	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/plugins/bridge/internal/driver"
)

// receiver implements [driver.Receiver].
type receiver struct {
	conn        *conn
	o           driver.ReceiverOptions
	subscribing sync.WaitGroup
	unsettled   int // guarded by conn.mu
}

// Receiver implements [driver.Conn]. It subscribes in the background, because a resumed session delivers at once, and the
// response to the subscription can come after more messages than the bridge has room for.
func (c *conn) Receiver(ctx context.Context, o driver.ReceiverOptions, fail func(error)) (driver.Receiver, error) {
	r := &receiver{conn: c, o: o}
	c.mu.Lock()
	c.receivers[o.Address] = r
	c.changed.Broadcast()
	c.mu.Unlock()
	r.subscribing.Go(func() {
		const ifNew = 1 // ask for the retained messages only with the session's first subscription
		ack, err := c.client.Subscribe(ctx, &paho.Subscribe{
			Subscriptions: []paho.SubscribeOptions{{Topic: o.Address, QoS: 1, NoLocal: true, RetainAsPublished: true, RetainHandling: ifNew}},
		})
		if ack != nil && len(ack.Reasons) == 1 && ack.Reasons[0] >= firstFailure {
			err = fmt.Errorf("the remote refused the subscription: %s", reason(ack.Reasons[0], ack.Properties.ReasonString))
		}
		if err != nil {
			fail(err)
		} else {
			o.Working()
		}
	})
	return r, nil
}

// received passes a message to the receiver whose filter it matches. It drops a message that matches no link, which can
// come from a subscription that the session had under an earlier configuration.
func (c *conn) received(in paho.PublishReceived) (bool, error) {
	defer c.input.release()
	p := in.Packet
	i := slices.IndexFunc(c.o.Filters, func(filter string) bool { return match.Matches(filter, p.Topic) })
	if i < 0 {
		c.o.Unmatched()
		return true, c.client.Ack(p)
	}
	c.mu.Lock()
	for c.receivers[c.o.Filters[i]] == nil && c.closed.Err() == nil {
		c.changed.Wait()
	}
	r := c.receivers[c.o.Filters[i]]
	if r != nil {
		r.unsettled++
	}
	c.mu.Unlock()
	if r != nil {
		if err := r.o.Deliver(convert(p)); err != nil {
			c.fail(err)
		}
	}
	return true, nil
}

// Grant implements [driver.Receiver]. The connection's Receive Maximum is the only limit that MQTT has.
func (*receiver) Grant(int) error { return nil }

// Accept implements [driver.Receiver].
func (r *receiver) Accept(batch []driver.Incoming) (err error) {
	for _, in := range batch {
		err = errors.Join(err, r.conn.client.Ack(in.Token.(*paho.Publish)))
	}
	r.conn.mu.Lock()
	defer r.conn.mu.Unlock()
	r.unsettled -= len(batch)
	return err
}

// Close implements [driver.Receiver]. The subscription stays in the remote's session.
func (r *receiver) Close() {
	c := r.conn
	r.subscribing.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.receivers, r.o.Address)
	if r.unsettled > 0 {
		c.fail(errors.New("reconnecting, because the remote repeats unacknowledged messages only on a new connection"))
	}
}
