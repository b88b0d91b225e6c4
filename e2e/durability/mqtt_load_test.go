package durability

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
)

// mqttSubscriber is a client that acknowledges messages in random order and checks its deliveries across reconnects.
// Messages are numbered in publish order, and the body of each is its number.
type mqttSubscriber struct {
	r               *rand.Rand
	window          int  // maximum number of unacknowledged deliveries (MQTT Receive Maximum)
	allowDuplicates bool // publishers may resend QoS 1 messages

	newest     int // highest message number received so far
	counts     map[int]int
	packetIDs  map[int]uint16 // packet IDs of deliveries that the broker may resend, by message number
	firstIDs   map[int]uint16 // packet ID of each message's first delivery, by message number
	unreleased map[uint16]int // message numbers of QoS 2 deliveries that await PUBREL, by packet ID
	violations []string

	// Per-connection state.
	unacked    []mqttDelivery
	pubrecSent map[uint16]bool // packet IDs for which PUBREC has been sent but PUBCOMP has not
	resent     int             // message number of the latest redelivery, for checking the order
	sawNew     bool            // whether this connection has received a message that was not a redelivery
}

// mqttDelivery is an unacknowledged delivery.
type mqttDelivery struct {
	body int
	id   uint16
	qos  byte
}

func newMQTTSubscriber(r *rand.Rand, window int) *mqttSubscriber {
	return &mqttSubscriber{r: r, window: window, counts: map[int]int{}, packetIDs: map[int]uint16{}, firstIDs: map[int]uint16{}, unreleased: map[uint16]int{}}
}

func (k *mqttSubscriber) violate(format string, args ...any) {
	k.violations = append(k.violations, fmt.Sprintf(format, args...))
}

// resetConnection clears the per-connection state.
func (k *mqttSubscriber) resetConnection() {
	k.unacked, k.pubrecSent, k.resent, k.sawNew = nil, map[uint16]bool{}, 0, false
}

// serve runs the subscriber on connection p for the given number of steps. In each step, it either reads a packet or
// acknowledges a message. It stops early once done returns true and every delivery is fully acknowledged.
func (k *mqttSubscriber) serve(p *harness.MQTTClient, steps int, done func() bool) error {
	k.resetConnection()
	for range steps {
		if done() && len(k.unacked) == 0 && len(k.pubrecSent) == 0 {
			return nil
		}
		if len(k.unacked) >= k.window || len(k.unacked) > 0 && k.r.IntN(2) == 0 {
			if err := k.ack(p); err != nil {
				return err
			}
			continue
		}
		ok, err := p.Ready(10 * time.Millisecond)
		if err != nil {
			return err
		}
		if !ok {
			if len(k.unacked) > 0 {
				err = k.ack(p)
			}
			if err != nil {
				return err
			}
			continue
		}
		c, err := p.Read()
		if err == nil {
			err = k.handlePacket(p, c)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// ack acknowledges a random outstanding delivery.
func (k *mqttSubscriber) ack(p *harness.MQTTClient) error {
	i := k.r.IntN(len(k.unacked))
	o := k.unacked[i]
	k.unacked = slices.Delete(k.unacked, i, i+1)
	if o.qos == 1 {
		delete(k.packetIDs, o.body) // The delivery is complete, so a duplicate of the message may use a new packet ID.
		return p.Write(harness.MQTTAck(packets.PUBACK, o.id))
	}
	k.pubrecSent[o.id] = true
	return p.Write(harness.MQTTAck(packets.PUBREC, o.id))
}

func (k *mqttSubscriber) handlePacket(p *harness.MQTTClient, c *packets.ControlPacket) error {
	switch m := c.Content.(type) {
	case *packets.Publish:
		k.handlePublish(m)
	case *packets.Pubrel:
		if body, ok := k.unreleased[m.PacketID]; ok {
			delete(k.unreleased, m.PacketID)
			delete(k.packetIDs, body)
		}
		delete(k.pubrecSent, m.PacketID)
		return p.Write(harness.MQTTAck(packets.PUBCOMP, m.PacketID))
	default:
		k.violate("unexpected packet %v", c)
	}
	return nil
}

func (k *mqttSubscriber) handlePublish(m *packets.Publish) {
	body, err := strconv.Atoi(string(m.Payload))
	if err != nil || m.QoS == 0 {
		k.violate("unexpected message %.100q with QoS %d", m.Payload, m.QoS)
		return
	}
	for _, o := range k.unacked {
		if o.id == m.PacketID {
			k.violate("message %d has packet ID %d, which message %d still uses", body, m.PacketID, o.body)
		}
	}
	k.unacked = append(k.unacked, mqttDelivery{body, m.PacketID, m.QoS})
	if n := len(k.unacked) + len(k.pubrecSent); n > k.window {
		k.violate("%d unacknowledged messages exceed Receive Maximum %d", n, k.window)
	}
	if m.QoS == 2 {
		if had, ok := k.unreleased[m.PacketID]; ok {
			if had != body {
				k.violate("message %d has packet ID %d, which message %d uses until its PUBREL", body, m.PacketID, had)
			}
			k.checkRedelivery(m, body)
			return // the broker resent a QoS 2 PUBLISH before its PUBREL, which is not a second delivery
		}
		k.unreleased[m.PacketID] = body
	}
	k.counts[body]++
	if k.counts[body] > 1 {
		if m.QoS == 2 {
			k.violate("QoS 2 message %d was duplicated: packet ID %d, DUP %v, original packet ID %d", body, m.PacketID, m.Duplicate, k.firstIDs[body])
		}
		k.checkRedelivery(m, body)
		return
	}
	if body < k.newest {
		k.violate("message %d arrived after message %d", body, k.newest)
	}
	k.newest, k.sawNew = max(k.newest, body), true
	k.packetIDs[body], k.firstIDs[body] = m.PacketID, m.PacketID
}

// checkRedelivery verifies the packet ID, DUP flag and order of a redelivered message.
func (k *mqttSubscriber) checkRedelivery(m *packets.Publish, body int) {
	id, open := k.packetIDs[body]
	if !open {
		// The client has already acknowledged this message, so there is nothing to check. A duplicate is allowed at QoS
		// 1: either the broker lost the PUBACK, or the publisher sent the message twice.
		return
	}
	switch {
	case id != m.PacketID && m.QoS == 1 && k.allowDuplicates:
		return
	case id != m.PacketID:
		k.violate("message %d was redelivered with packet ID %d, want %d", body, m.PacketID, id)
	case !m.Duplicate:
		k.violate("message %d was redelivered without DUP", body)
	case k.sawNew || body < k.resent:
		k.violate("message %d was redelivered after later messages", body)
	}
	k.resent = body
}

// mqttPublisher publishes on a persistent session. It numbers messages from 1 and alternates QoS 1 and 2.
type mqttPublisher struct {
	window     int
	next       int // number that identifies the next message to publish
	inflight   []mqttPublish
	acked      map[int]bool // messages confirmed by PUBACK or PUBREC
	violations []string
}

// mqttPublish is an in-flight publish.
type mqttPublish struct {
	body     int
	id       uint16
	qos      byte
	received bool // PUBREC received
}

func (g *mqttPublisher) packet(m *mqttPublish, duplicate bool) *packets.ControlPacket {
	if m.received {
		return harness.MQTTAck(packets.PUBREL, m.id)
	}
	return harness.Publication{Topic: "k/x", Body: strconv.Itoa(m.body), QoS: m.qos, ID: m.id, Duplicate: duplicate}.Packet()
}

// serve resends the unacknowledged packets and then publishes new messages. It returns when either limit is reached:
//   - last: every message up to this number has been published and fully acknowledged.
//   - acks: the broker has acknowledged this many messages.
func (g *mqttPublisher) serve(p *harness.MQTTClient, last, acks int) error {
	for i := range g.inflight {
		if err := p.Write(g.packet(&g.inflight[i], true)); err != nil {
			return err
		}
	}
	for acks > 0 && (g.next <= last || len(g.inflight) > 0) {
		for g.next <= last && len(g.inflight) < g.window {
			m := mqttPublish{body: g.next, id: g.freeID(), qos: byte(1 + g.next%2)}
			g.inflight = append(g.inflight, m)
			g.next++
			if err := p.Write(g.packet(&m, false)); err != nil {
				return err
			}
		}
		c, err := p.Read()
		if err != nil {
			return err
		}
		counts, err := g.handleAck(p, c)
		if err != nil {
			return err
		}
		if counts {
			acks--
		}
	}
	return nil
}

// freeID returns a packet ID that is not in flight.
func (g *mqttPublisher) freeID() uint16 {
	for id := uint16(g.next%1000 + 1); ; id++ {
		if !slices.ContainsFunc(g.inflight, func(m mqttPublish) bool { return m.id == id }) {
			return id
		}
	}
}

// handleAck processes one acknowledgement packet from the broker. It reports whether the packet confirms that the
// broker has stored a message, as a PUBACK or PUBREC does.
func (g *mqttPublisher) handleAck(p *harness.MQTTClient, c *packets.ControlPacket) (bool, error) {
	i := slices.IndexFunc(g.inflight, func(m mqttPublish) bool { return m.id == c.PacketID() })
	if i < 0 {
		g.violations = append(g.violations, fmt.Sprintf("%v matches no in-flight message", c))
		return false, nil
	}
	m := &g.inflight[i]
	switch a := c.Content.(type) {
	case *packets.Puback:
		if m.qos != 1 || a.ReasonCode >= 0x80 {
			g.violations = append(g.violations, fmt.Sprintf("unexpected %v for %+v", c, *m))
		}
		g.acked[m.body] = true
		g.inflight = slices.Delete(g.inflight, i, i+1)
		return true, nil
	case *packets.Pubrec:
		if m.qos != 2 || a.ReasonCode >= 0x80 {
			g.violations = append(g.violations, fmt.Sprintf("unexpected %v for %+v", c, *m))
		}
		m.received, g.acked[m.body] = true, true
		return true, p.Write(g.packet(m, false))
	case *packets.Pubcomp:
		g.inflight = slices.Delete(g.inflight, i, i+1)
	}
	return false, nil
}
