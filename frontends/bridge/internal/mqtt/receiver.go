package mqtt

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/eclipse/paho.golang/packets"
	"github.com/eclipse/paho.golang/paho"
	"github.com/zeebo/xxh3"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
)

// receiver implements [driver.Receiver].
type receiver struct {
	conn      *conn
	o         driver.ReceiverOptions
	unsettled int // guarded by conn.mu
}

// Receiver implements [driver.Conn]. The receiver gets the messages that match its filter, but does not subscribe to it;
// see [driver.Session].
func (c *conn) Receiver(_ context.Context, o driver.ReceiverOptions, _ func(error)) (driver.Receiver, error) {
	r := &receiver{conn: c, o: o}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.receivers[o.Address] = r
	c.changed.Broadcast()
	return r, nil
}

// receive passes a message to the receiver whose filter it matches.
func (c *conn) receive(p *packets.Publish, raw rawPublish) error {
	if p.Properties.TopicAlias != nil {
		return errors.New("the remote sent a topic alias, which the bridge did not allow")
	}
	token, err := c.track(p)
	if err != nil {
		return err
	}
	label := c.cutLabel(p)
	if raw.err == nil && label == message.CarriedLabel {
		raw.err = driver.CheckCarriedSize(p.Payload, c.o.MaxBodyBytes)
	}
	i := slices.IndexFunc(c.o.Filters, func(filter string) bool { return match.Matches(filter, p.Topic) })
	switch {
	case i < 0: // the session has a subscription from an earlier configuration
		c.o.Dropped("", discard.NoQueue,
			fmt.Errorf("a message on the topic %.200q matched no link, and was dropped", p.Topic))
	case raw.err != nil:
		return c.deliverParts(c.o.Filters[i], p, raw, token)
	case c.level == level311 && c.dialer.echoes.take(p, time.Now()):
	default:
		in := convert(paho.PublishFromPacketPublish(p))
		in.Label = label
		in.Token = token
		return c.deliver(c.o.Filters[i], in)
	}
	c.settle(token)
	return nil
}

// deliverParts passes on a packet that cannot become a message, because MQTT cannot leave it at the remote and continue.
// Accepting the last part acknowledges it.
func (c *conn) deliverParts(filter string, p *packets.Publish, raw rawPublish, token *receipt) error {
	cause := fmt.Errorf("%w; the parts hold an MQTT packet whose last %d bytes are the payload",
		raw.err, raw.payloadBytes)
	fingerprint, id := c.fingerprint(raw)
	return driver.Split(raw.content, raw.size, c.o.MaxBodyBytes, func(part driver.Part, body []byte) error {
		part.Fingerprint = fingerprint
		in := driver.Incoming{
			Message: core.Message{ID: id, Body: body}, Topic: p.Topic, Retain: p.Retain, Unreliable: p.QoS == 0,
			Err: cause, Part: &part, Bytes: len(body) + len(p.Topic),
		}
		if part.Number == part.Count {
			in.Token = token
		}
		return c.deliver(filter, in)
	})
}

// fingerprint returns a hash that is the same whenever the remote sends a message again, without reading all of it. It also
// returns the message's ID, which is zero unless the remote has carried it.
func (c *conn) fingerprint(raw rawPublish) (uint64, core.MessageID) {
	const sampleBytes = 32 << 10
	sample := raw.payloadStart
	size := raw.payloadBytes
	if c.trust == message.Trusted { // the head of the carried form differs in each delivery
		if carried, err := message.DecodeCarried(sample); err == nil {
			return xxh3.Hash(carried.ID[:]), carried.ID
		}
	}
	return xxh3.HashSeed(sample[:min(len(sample), sampleBytes)], uint64(size)), core.MessageID{}
}

// track returns the receipt of a message, which is nil for QoS 0.
func (c *conn) track(p *packets.Publish) (*receipt, error) {
	if p.QoS == 0 {
		return nil, nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.unacked) > math.MaxUint16 {
		return nil, errors.New("the remote has sent more unacknowledged messages than there are packet IDs")
	}
	r := &receipt{id: p.PacketID}
	c.unacked = append(c.unacked, r)
	c.received++
	return r, nil
}

// deliver waits for the filter's receiver, because a resumed session delivers before the links have started.
func (c *conn) deliver(filter string, in driver.Incoming) error {
	c.mu.Lock()
	for c.receivers[filter] == nil && c.closed.Err() == nil {
		c.changed.Wait()
	}
	r := c.receivers[filter]
	if r == nil {
		c.mu.Unlock()
		return c.closed.Err()
	}
	r.unsettled++
	c.mu.Unlock()
	return r.o.Deliver(in)
}

// Grant implements [driver.Receiver]. The connection's Receive Maximum is the only limit that MQTT has.
func (*receiver) Grant(int) error { return nil }

// Accept implements [driver.Receiver].
func (r *receiver) Accept(batch []driver.Incoming) error {
	receipts := make([]*receipt, len(batch))
	for i := range batch {
		receipts[i], _ = batch[i].Token.(*receipt)
	}
	r.conn.settle(receipts...)
	r.conn.mu.Lock()
	defer r.conn.mu.Unlock()
	r.unsettled -= len(batch)
	return nil
}

// Close implements [driver.Receiver]. The subscription stays in the remote's session.
func (r *receiver) Close() {
	c := r.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.receivers, r.o.Address)
	if r.unsettled > 0 {
		c.fail(errors.New("reconnecting, because the remote repeats unacknowledged messages only on a new connection"))
	}
}
