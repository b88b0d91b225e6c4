package cluster

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
)

// mixedMQTT is a client of MQTT in TestProtocolsShareQueues.
type mixedMQTT struct {
	*mixedTest
	mixedConn
	name   string
	peer   *harness.MQTTClient
	keeps  bool                    // its session outlives the connection
	next   int                     // number of its next message
	subs   map[string]*mixedHolder // by queue
	unread []mixedPublish          // that are not acknowledged

	// What the answer to a later packet confirms.
	unconfirmed []func()
}

// mixedPublish is a message that was delivered.
type mixedPublish struct {
	*mixedHold
	id uint16
}

// mixedUnfit is the reason of a PUBACK that rejects a message.
const mixedUnfit = packets.PubackImplementationSpecificError

func (s *mixedMQTT) open() error { return s.connect(true, true) }

// connect goes on with the session, or begins another.
func (s *mixedMQTT) connect(fresh, keep bool) (err error) {
	session := harness.MQTTSession{ID: s.name, CleanStart: fresh, ReceiveMax: uint16(1 + s.next%20)}
	if keep {
		session.Expiry = 300
	}
	if s.peer, err = harness.TryDialMQTT(s.t, s.n.MQTT, session); err != nil {
		return fmt.Errorf("%s: connect: %w", s.name, err)
	}
	if want := s.keeps && !fresh; s.peer.SessionPresent != want {
		return fmt.Errorf("%s: the broker has the session: %v, want %v", s.name, s.peer.SessionPresent, want)
	}
	if !s.peer.SessionPresent {
		s.subs = nil
	}
	had := s.subs
	s.mixedConn, s.subs, s.keeps, s.unread, s.unconfirmed = mixedConn{}, make(map[string]*mixedHolder), keep, nil, nil
	for queue := range had {
		s.hold(queue)
	}
	return nil
}

// hold notes that messages of a queue will come.
func (s *mixedMQTT) hold(queue string) {
	s.subs[queue] = &mixedHolder{name: s.name}
	s.holds(s.book, queue, s.subs[queue])
}

func (s *mixedMQTT) step(r *rand.Rand) error {
	queue := oneOf(r, s.from)
	if s.deletes && some(r, 10) {
		queue = mixedDoomed
	}
	switch n := r.IntN(100); {
	case n < 15:
		return s.publish(r)
	case n < 25:
		return s.subscribe(queue)
	case n < 30:
		return s.unsubscribe(queue)
	case n < 32:
		if err := s.close(r); err != nil {
			return err
		}
		return s.connect(some(r, 20), some(r, 80))
	case n < 40:
		return s.ping()
	case n < 60 && len(s.unread) > 0:
		return s.settle(r)
	}
	return s.read(r.IntN(10))
}

// read takes some messages, if they are there soon.
func (s *mixedMQTT) read(most int) error {
	for range most {
		there, err := s.peer.Ready(5 * time.Millisecond)
		if err != nil || !there {
			return err
		}
		c, err := s.peer.Read()
		if err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
		m, ok := c.Content.(*packets.Publish)
		if !ok {
			return fmt.Errorf("%s: %v came", s.name, c)
		}
		s.peer.Buffered = append(s.peer.Buffered, m)
		if err := s.take(); err != nil {
			return err
		}
	}
	return nil
}

// stay consumes a queue, and is slow.
func (s *mixedMQTT) stay(r *rand.Rand, queue string) error {
	s.next = r.IntN(5) // the receive maximum follows from it
	err := s.open()
	if err == nil {
		err = s.subscribe(queue)
	}
	for err == nil && !s.done.Load() {
		time.Sleep(time.Duration(r.IntN(10)) * time.Millisecond)
		if err = s.read(1); err == nil && len(s.unread) > 0 {
			err = s.settle(r)
		}
	}
	return err
}

// ask sends a packet, waits for the answer, and books the messages that came before.
func (s *mixedMQTT) ask(c *packets.ControlPacket, kind byte) (*packets.ControlPacket, error) {
	err := s.peer.Write(c)
	if err == nil {
		c, err = s.peer.Await(kind)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: an answer of type %d: %w", s.name, kind, err)
	}
	return c, s.take()
}

// take books the messages that came.
func (s *mixedMQTT) take() error {
	for _, m := range s.peer.Buffered {
		queue := mixedDoomed
		if id := m.Properties.SubscriptionIdentifier; id != nil && *id <= len(s.from) {
			queue = s.from[*id-1]
		}
		if s.subs[queue] == nil || m.QoS != 1 {
			return fmt.Errorf("%s: %v came for no subscription", s.name, m)
		}
		var name, colour string
		for _, u := range m.Properties.User {
			switch u.Key {
			case mixedName:
				name = u.Value
			case mixedColour:
				colour = u.Value
			}
		}
		a := s.mixedTest.read(queue, string(m.Payload), name, colour)
		a.by = s.subs[queue]
		if h := s.book.arrived(a); h != nil {
			s.unread = append(s.unread, mixedPublish{h, m.PacketID})
		}
	}
	s.peer.Buffered = nil
	return nil
}

// publish publishes to the topic that all queues are bound to.
func (s *mixedMQTT) publish(r *rand.Rand) error {
	s.next++
	topic := "mix/" + s.name
	var keys []mixedKey
	for _, queue := range s.to {
		keys = append(keys, mixedKey{queue, topic, s.next})
	}
	s.book.sending(keys...)
	m := harness.Publication{Topic: topic, Body: s.body(topic, s.next), QoS: byte(1 + r.IntN(2)), ID: s.peer.NextPacketID(), Edit: func(p *packets.Properties) {
		p.User = []packets.User{{Key: mixedName, Value: fmt.Sprint(topic, s.next)}, {Key: mixedColour, Value: colourOf(s.next)}}
	}}
	kind := byte(packets.PUBACK)
	if m.QoS == 2 {
		kind = packets.PUBREC
	}
	c, err := s.ask(m.Packet(), kind)
	if err != nil {
		return err
	}
	if c.PacketID() != m.ID {
		return fmt.Errorf("%s: PUBLISH %d was answered by %v", s.name, m.ID, c)
	}
	s.book.sent("", keys...)
	if m.QoS == 2 {
		_, err = s.ask(harness.MQTTAck(packets.PUBREL, m.ID), packets.PUBCOMP)
	}
	return err
}

func (s *mixedMQTT) subscribe(queue string) error {
	if s.subs[queue] != nil {
		return nil
	}
	s.hold(queue)
	c := packets.NewControlPacket(packets.SUBSCRIBE)
	p := c.Content.(*packets.Subscribe)
	id := slices.Index(s.from, queue) + 1
	if id == 0 {
		id = len(s.from) + 1 // mixedDoomed
	}
	p.PacketID, p.Properties.SubscriptionIdentifier = s.peer.NextPacketID(), &id
	p.Subscriptions = []packets.SubOptions{{Topic: "$queue/" + queue, QoS: 1}}
	c, err := s.ask(c, packets.SUBACK)
	if err == nil && queue == mixedDoomed && c.Content.(*packets.Suback).Reasons[0] >= 0x80 {
		delete(s.subs, queue)
		return nil
	}
	if err == nil && c.Content.(*packets.Suback).Reasons[0] != 1 {
		err = fmt.Errorf("%s: subscribe to %s: %v", s.name, queue, c)
	}
	return err
}

// unsubscribe ends a subscription. What came by it can still be acknowledged.
func (s *mixedMQTT) unsubscribe(queue string) error {
	if s.subs[queue] == nil {
		return nil
	}
	c := packets.NewControlPacket(packets.UNSUBSCRIBE)
	p := c.Content.(*packets.Unsubscribe)
	p.PacketID, p.Topics = s.peer.NextPacketID(), []string{"$queue/" + queue}
	_, err := s.ask(c, packets.UNSUBACK)
	delete(s.subs, queue)
	return err
}

// ping confirms the acknowledgements before it.
func (s *mixedMQTT) ping() error {
	if _, err := s.ask(packets.NewControlPacket(packets.PINGREQ), packets.PINGRESP); err != nil {
		return err
	}
	for _, f := range s.unconfirmed {
		f()
	}
	s.unconfirmed = nil
	return nil
}

// settle acknowledges a message, or rejects it.
func (s *mixedMQTT) settle(r *rand.Rand) error {
	i := r.IntN(len(s.unread))
	m := s.unread[i]
	s.unread = slices.Delete(s.unread, i, i+1)
	c := harness.MQTTAck(packets.PUBACK, m.id)
	switch {
	case some(r, 5):
		c.Content.(*packets.Puback).ReasonCode = mixedUnfit
		s.book.letGo(m.mixedHold)
		s.unconfirmed = append(s.unconfirmed, func() { s.book.failed(m.mixedHold) })
	case s.kills == 0:
		s.book.settling(m.mixedHold)
		s.unconfirmed = append(s.unconfirmed, func() { s.book.settled(m.mixedHold) })
	default:
		s.book.settling(m.mixedHold) // no answer tells that it is on disk
	}
	return s.peer.Write(c)
}

// again reads up to the DISCONNECT that comes when a queue has gone.
func (s *mixedMQTT) again(err error) error {
	for harness.IsDisconnect(err) {
		_, e := s.peer.Read()
		switch {
		case errors.Is(e, harness.ErrMQTTDisconnect):
			err = e
		case e != nil:
			return fmt.Errorf("%s: no DISCONNECT before the end: %w", s.name, e)
		}
	}
	if !errors.Is(err, harness.ErrMQTTDisconnect) || s.subs[mixedDoomed] == nil {
		return err
	}
	s.ended(s.book)
	return errors.Join(s.peer.Conn.Close(), s.connect(true, true))
}

// close says DISCONNECT, or nothing.
func (s *mixedMQTT) close(r *rand.Rand) (err error) {
	s.ended(s.book)
	switch r.IntN(3) {
	case 0:
		err = s.peer.Write(packets.NewControlPacket(packets.DISCONNECT))
	case 1:
		err = s.peer.Conn.(*net.TCPConn).SetLinger(0) // a RST instead of a FIN
	}
	return errors.Join(err, s.peer.Conn.Close())
}
