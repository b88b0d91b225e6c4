package amqp

import (
	"context"
	"encoding/binary"
	"fmt"
	"strings"

	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
)

// maxWriteBytes is the size from which the frames that have been encoded are written.
const maxWriteBytes = 256 << 10

// sender implements [driver.Sender].
type sender struct {
	link
	relay     bool   // each message names its topic
	temporary string // the address, if the sender carries replies
	encoder   convert.Encoder
	unsettled map[uint32]*driver.Outgoing // by delivery ID; guarded by conn.mu
}

// Sender implements [driver.Conn].
func (c *conn) Sender(ctx context.Context, address string, fail func(error)) (driver.Sender, error) {
	return c.attachSender(ctx, address, nil, fail)
}

// OrderedSender implements [driver.Orderer].
func (c *conn) OrderedSender(ctx context.Context, address string, fail func(error)) (driver.Sender, bool, error) {
	var desired []string
	if c.peer == convert.LeaseMQ {
		desired = []string{convert.OrderedCapability}
	}
	s, err := c.attachSender(ctx, address, desired, fail)
	c.mu.Lock()
	defer c.mu.Unlock()
	return s, s.ordered, err
}

func (c *conn) attachSender(ctx context.Context, address string, desired []string, fail func(error)) (*sender, error) {
	s := &sender{
		link:      link{conn: c, ctx: ctx, fail: fail},
		relay:     address == "",
		unsettled: map[uint32]*driver.Outgoing{},
	}
	s.onDisposition = s.disposition
	source := wire.Terminus{Type: wire.TypeSource, Outcomes: outcomes()}
	a := &wire.Attach{
		SenderMode:           wire.Some(wire.ModeUnsettled),
		Source:               source,
		Target:               terminus(wire.TypeTarget, address),
		InitialDeliveryCount: wire.Some(0),
		Desired:              desired,
	}
	if c.peer == convert.RabbitMQ && s.relay {
		s.onEnd = s.blameTopicLocked
	}
	return s, s.attach(a)
}

// blameTopicLocked refuses the messages whose topic is named in the error that has ended the session. RabbitMQ has no other
// way to report a forbidden topic.
func (s *sender) blameTopicLocked(reason *wire.Error) {
	if reason.Condition != wire.UnauthorizedAccess {
		return
	}
	for id, m := range s.unsettled {
		key := match.Unescape(m.To[strings.LastIndexByte(m.To, '/')+1:])
		if strings.Contains(reason.Description, "topic '"+key+"' in exchange") {
			delete(s.unsettled, id)
			m.Done(driver.Refused("%.500s", reason.Error()))
		}
	}
}

func outcomes() []string {
	return []string{"amqp:accepted:list", "amqp:rejected:list", "amqp:released:list", "amqp:modified:list"}
}

// Send implements [driver.Sender].
func (s *sender) Send(batch []*driver.Outgoing) error {
	c := s.conn
	var transfer wire.Transfer // More is set while batch[0] is partly sent
	var message, rest []byte   // batch[0] in encoded form, and its unsent part
	canSendFrame := func() bool {
		hasCredit := s.credit > 0 || transfer.More // only a message's first frame takes credit
		return s.window > 0 && hasCredit
	}

	for len(batch) > 0 {
		if err := s.await(canSendFrame); err != nil {
			return err
		}
		err := c.write(func(b []byte) []byte {
			for len(batch) > 0 && len(b) < maxWriteBytes && canSendFrame() {
				if !transfer.More {
					m := batch[0]
					var err error
					if message, err = s.encode(message[:0], m); err != nil {
						m.Done(err)
						batch = batch[1:]
						continue
					}
					transfer = s.beginDeliveryLocked(m)
					rest = message
				}
				b, rest = c.encoder.AppendTransfer(b, s.channel, &transfer, rest, c.frameLimit)
				s.window--
				s.nextOutgoing++
				if !transfer.More {
					batch = batch[1:]
				}
			}
			return b
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// beginDeliveryLocked records m as unsettled, takes one credit, and returns the transfer for its first frame.
func (s *sender) beginDeliveryLocked(m *driver.Outgoing) wire.Transfer {
	id := s.deliveryCount // the session has no other link
	s.unsettled[id] = m
	s.deliveryCount = id + 1
	s.credit--
	return wire.Transfer{
		ID:     wire.Some(id),
		Tag:    binary.BigEndian.AppendUint32(nil, id),
		Format: wire.Some(0),
	}
}

// encode encodes a message for the remote. It returns a poison error if the remote cannot take it.
func (s *sender) encode(b []byte, m *driver.Outgoing) (_ []byte, err error) {
	if now := s.conn.o.Now(); s.conn.trust == message.Trusted {
		b = convert.AppendCarried(b, &m.Stored, m.Path, m.To, now)
	} else if b, err = s.encoder.Forward(b, &m.Delivery, now, s.hop(m)); err != nil {
		return b, driver.Poison("%v", err)
	}
	if limit := s.maxMessageBytes; limit > 0 && uint64(len(b)) > limit {
		return b, driver.Poison("the message has %d bytes, but the remote accepts only %d", len(b), limit)
	}
	return b, nil
}

// hop describes what changes in a message that is not carried.
func (s *sender) hop(m *driver.Outgoing) *convert.Hop {
	hop := &convert.Hop{Topic: m.To, Peer: s.conn.peer}
	switch hop.Peer {
	case convert.LeaseMQ:
		hop.Key = m.Key
	case convert.Artemis:
		hop.Topic = strings.TrimPrefix(hop.Topic, "topic://") // it would take the prefix for a part of the name
		hop.DuplicateID = m.Key
	}
	if s.conn.trust == message.Untrusted {
		hop.Path = m.Path
	}
	return hop
}

// disposition reports the results of the deliveries in a disposition frame.
func (s *sender) disposition(d *wire.Disposition) {
	if d.State.Outcome < wire.TypeAccepted && !d.Settled {
		return
	}
	err := s.result(&d.State)
	span := d.Last.Or(d.First) - d.First
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	settle := func(id uint32) {
		if m := s.unsettled[id]; m != nil && id-d.First <= span {
			delete(s.unsettled, id)
			m.Done(err)
		}
	}
	if int64(span) < int64(len(s.unsettled)) {
		for i := range span + 1 {
			settle(d.First + i)
		}
		return
	}
	for id := range s.unsettled {
		settle(id)
	}
}

func (s *sender) result(state *wire.State) error {
	switch e := &state.Error; {
	case state.Outcome == wire.TypeAccepted:
		return nil
	case state.Outcome == wire.TypeReleased && s.relay && s.conn.peer == convert.RabbitMQ:
		// To other brokers, "released" means that the message was not processed.
		return driver.ErrUnrouted
	case state.Outcome != wire.TypeRejected:
		return driver.Refused("the remote returned the message without accepting it; check that its queue exists")
	case s.temporary != "" && e.Description == s.temporary: // see replyError
		return driver.ErrGone
	case s.conn.peer == convert.ActiveMQ && strings.HasPrefix(e.Description, "Missing to field"):
		return driver.Poison("ActiveMQ cannot convert the message's properties, and so finds no topic in it")
	case e.Condition == "":
		return driver.Refused("the remote rejected the message without a reason; its queue may be full")
	case e.Condition == wire.UnauthorizedAccess && !s.relay:
		return fmt.Errorf("%w: %.500s", driver.ErrForbidden, e.Error())
	case convert.Permanent(e.Condition):
		return driver.Poison("%.500s", e.Error())
	}
	return driver.Refused("the remote rejected the message: %.500s", state.Error.Error())
}
