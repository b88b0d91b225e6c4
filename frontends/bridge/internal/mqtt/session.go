package mqtt

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/frontends/mqtt/wire"
	"github.com/leasemq/broker/internal/wait"
)

// Resumed implements [driver.Session].
func (c *conn) Resumed() bool { return c.resumed }

// Subscribe implements [driver.Session]. It sends a packet for each subscription, because some remotes accept only a few
// filters in one.
func (c *conn) Subscribe(ctx context.Context, subscriptions ...driver.Subscription) ([]error, error) {
	const sendNoRetained = 2
	responses := make([]<-chan *packets.ControlPacket, len(subscriptions))
	for i, s := range subscriptions {
		if c.level != level5 && !s.Retained {
			continue
		}
		options := packets.SubOptions{Topic: s.Filter, QoS: s.QoS, NoLocal: true, RetainAsPublished: true}
		if !s.Retained {
			options.RetainHandling = sendNoRetained
		}
		p := &packets.Subscribe{Subscriptions: []packets.SubOptions{options}, Properties: &packets.Properties{}}
		var err error
		if responses[i], err = c.request(p, &p.PacketID); err != nil {
			return nil, err
		}
	}
	refusals := make([]error, len(subscriptions))
	for i := range responses {
		if responses[i] == nil {
			continue
		}
		select {
		case response := <-responses[i]:
			refusals[i] = subscribeResult(response, subscriptions[i].QoS)
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
	return refusals, nil
}

func subscribeResult(response *packets.ControlPacket, qos byte) error {
	ack, ok := response.Content.(*packets.Suback)
	switch {
	case !ok || len(ack.Reasons) != 1:
		return errors.New("the remote sent an invalid response to the subscription")
	case ack.Reasons[0] >= firstFailure:
		return fmt.Errorf("the remote refused the subscription: %s",
			reason(ack.Reasons[0], ack.Properties.ReasonString))
	case ack.Reasons[0] < qos:
		return driver.ErrDowngraded
	}
	return nil
}

// Unsubscribe implements [driver.Session].
func (c *conn) Unsubscribe(ctx context.Context, filters ...string) (missing bool, _ error) {
	responses := make([]<-chan *packets.ControlPacket, len(filters))
	for i, filter := range filters {
		p := &packets.Unsubscribe{Topics: []string{filter}, Properties: &packets.Properties{}}
		var err error
		if responses[i], err = c.request(p, &p.PacketID); err != nil {
			return false, err
		}
	}
	for _, response := range responses {
		select {
		case p := <-response:
			ack, ok := p.Content.(*packets.Unsuback)
			if ok && slices.Contains(ack.Reasons, packets.UnsubackNoSubscriptionFound) {
				missing = true
			}
		case <-ctx.Done():
			return false, context.Cause(ctx)
		}
	}
	return missing, nil
}

// request sets a packet's ID, sends the packet, and returns the channel that gets the response.
func (c *conn) request(p packets.Packet, id *uint16) (_ <-chan *packets.ControlPacket, err error) {
	response := make(chan *packets.ControlPacket, 1)
	if *id, err = c.register(func(p *packets.ControlPacket) { response <- p }); err != nil {
		return nil, err
	}
	return response, c.write(p)
}

// AwaitBacklog implements [driver.Session].
//
// MQTT does not mark the end of a backlog. But a remote that has one keeps its window full, so the backlog has ended if
// the remote had room in its window when it responded to a ping. A remote that reads its backlog from a disk may lag, so
// that must happen several times in a row.
func (c *conn) AwaitBacklog(ctx context.Context) {
	const rounds, interval = 4, 50 * time.Millisecond
	for streak := 0; streak < rounds; {
		if !wait.For(ctx.Done(), interval) {
			return
		}
		full, err := c.windowFull(ctx)
		if err != nil {
			return
		}
		streak++
		if full {
			streak = 0
		}
	}
	c.checkBacklogSize()
}

// Replaying implements [driver.Session].
func (c *conn) Replaying(ctx context.Context) (bool, error) {
	if c.trust == message.Foreign {
		return c.windowFull(ctx)
	}
	ended, err := c.Unsubscribe(ctx, wire.ReplayFilter)
	return !ended, err
}

// windowFull sends a ping, and reports whether the remote may have had no room in its window when it responded.
func (c *conn) windowFull(ctx context.Context) (bool, error) {
	const smallestWindow = 10 // that remotes commonly have, whatever the bridge allows
	c.mu.Lock()
	acked := c.acked
	c.mu.Unlock()
	if err := c.ping(ctx); err != nil {
		return false, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.received-acked >= min(c.o.Window, smallestWindow), nil
}

// checkBacklogSize reports a backlog of about the size at which Mosquitto and EMQX drop messages by default. They do not
// notify the client. The limit does not count the messages in flight, and a few more may have arrived since.
func (c *conn) checkBacklogSize() {
	const commonLimit, latecomers = 1000, 100
	c.mu.Lock()
	n := c.received
	c.mu.Unlock()
	if c.trust == message.Foreign && n >= commonLimit && n <= commonLimit+c.o.Window+latecomers {
		c.o.Missed("",
			fmt.Errorf("the remote had kept %d messages, which is about Mosquitto's default max_queued_messages; "+
				"unless its limit is higher, it has dropped the rest", n))
	}
}
