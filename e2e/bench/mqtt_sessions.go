package main

import (
	"bytes"
	"context"
	"fmt"

	"github.com/mochi-mqtt/server/v2/packets"
)

// sessionStarter takes the place of an MQTT publisher with --filters. For each batch, it starts a new session, adds one
// subscription per message, and disconnects.
type sessionStarter struct {
	ctx      context.Context
	d        *mqttDriver
	producer *producer
}

func (s *sessionStarter) send(slot int, batch []message) error {
	session := int(s.d.sessions.Add(1)) - 1
	filters := make([]string, len(batch))
	for i := range filters {
		filters[i] = fmt.Sprintf("%s/%d/%d/+", s.d.o.prefix, session, i)
	}
	err := s.d.visit(s.ctx, session, s.d.Persistent, func(c *mqttConn) error { return c.subscribe(filters...) })
	if err != nil {
		return err
	}
	return s.producer.ack(slot)
}

func (*sessionStarter) flush() error { return nil }
func (*sessionStarter) close()       {}

// subscribe adds subscriptions with the connection's QoS. It sends a SUBSCRIBE packet for each filter, all at once, and
// checks that the server grants them in order.
func (c *mqttConn) subscribe(filters ...string) error {
	var b bytes.Buffer
	for i, filter := range filters {
		subscribe := packets.Packet{
			FixedHeader: packets.FixedHeader{Type: packets.Subscribe, Qos: 1}, ProtocolVersion: byte(c.version),
			PacketID: uint16(i + 1), Filters: packets.Subscriptions{{Filter: filter, Qos: c.qos}},
		}
		if err := subscribe.SubscribeEncode(&b); err != nil {
			return err
		}
	}
	c.replies = append(c.replies, b.Bytes()...)
	for i, filter := range filters {
		ack, err := c.response(packets.Suback, (*packets.Packet).SubackDecode)
		if err != nil {
			return fmt.Errorf("subscribe: %w", err)
		}
		if int(ack.PacketID) != i+1 {
			return fmt.Errorf("server acknowledged subscription %d, expected %d", ack.PacketID, i+1)
		}
		if !bytes.Equal(ack.ReasonCodes, []byte{c.qos}) {
			return refusalf("server did not grant QoS %d for %q: code %#x", c.qos, filter, ack.ReasonCodes)
		}
	}
	return nil
}
