package mqtt

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/internal/transcode"
	"github.com/leasemq/broker/frontends/mqtt/state"
	"github.com/leasemq/broker/frontends/mqtt/wire"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/internal/bulk"
)

// minBridgePacketBytes is the smallest maximum packet size with which a client is recognized as a bridge. It has room for
// the longer CONNACK.
const minBridgePacketBytes = 1 << 10

// recognizeBridge tells a client that has announced itself as a LeaseMQ bridge whether it is trusted.
func (c *conn) recognizeBridge(in *wire.Connect, ack *wire.Connack) {
	if in.Carries && (in.MaxPacket == 0 || in.MaxPacket >= minBridgePacketBytes) {
		c.RecognizeBridge()
		ack.User = append(ack.User, packets.UserProperty{Key: wire.BridgeProperty, Val: string(c.Trust)})
		if ack.Present && c.sessionDrops() {
			ack.User = append(ack.User, packets.UserProperty{Key: wire.SessionFullProperty, Val: "true"})
		}
	}
}

// sessionDrops reports whether the session's queue is full, and makes room by dropping messages. Since the size of the
// dropped messages is unknown, nine tenths of the size limit count as full.
func (c *conn) sessionDrops() bool {
	name := state.Queue(c.session.key)
	q, err := c.Client.Queue(c.Context(), name)
	if err != nil || q.Config.Overflow != settings.OverflowDropOldest {
		return false
	}
	stats, err := c.Client.Stats(c.Context(), name)
	if err != nil {
		return false
	}
	atMessageLimit := q.Config.MaxMessages > 0 && stats.Messages >= q.Config.MaxMessages
	nearByteLimit := q.Config.MaxBytes > 0 && stats.Bytes >= q.Config.MaxBytes-q.Config.MaxBytes/10
	return atMessageLimit || nearByteLimit
}

// asksAboutReplay reports whether an UNSUBSCRIBE packet is a bridge's for wire.ReplayFilter.
func (c *conn) asksAboutReplay(in *wire.Subscribe) bool {
	return c.Trust != message.Foreign && len(in.Filters) == 1 && in.Filters[0].Filter == wire.ReplayFilter
}

// reportReplay responds to such a packet, after the UNSUBSCRIBE packets that precede it.
func (c *conn) reportReplay(id uint16) error {
	if err := c.flushUnsubscribes(); err != nil {
		return err
	}
	reason := packets.CodeNoSubscriptionExisted
	if c.order.replaying() {
		reason = packets.CodeSuccess
	}
	c.respond(wire.AppendSuback(nil, c.version, packets.Unsuback, id, []byte{reason.Code}, ""))
	return nil
}

// applyLabel completes a bridge's message for the queue, or for its topic if the queue is empty. An error is either a
// *wire.Error, which must end the connection, or wraps core.ErrRejected.
func (c *conn) applyLabel(label, queue string, p *core.TopicPublish) error {
	m := &p.Messages[0]
	if label != message.CarriedLabel {
		return rejection(m.SetPath(label))
	}
	carried, err := transcode.Unpack(c.Client, m.Body)
	if errors.Is(err, core.ErrNotBridge) { // a PUBACK would blame the message or its topic
		return wire.Errorf(packets.ErrNotAuthorized, "%v", push.ErrTrustChanged)
	} else if err != nil {
		return rejection(err)
	}
	if queue == "" {
		carried.Readdress(p.Topic)
		carried.Downgrade(p.Unreliable, p.Retain)
	}
	if m.DedupID != "" { // the queue is a FIFO queue
		carried.Group = cmp.Or(carried.Group, m.Group)
		carried.DedupID = m.DedupID
	}
	*m = carried.Message
	return nil
}

func rejection(reason error) error {
	if reason == nil {
		return nil
	}
	return fmt.Errorf("%w: %.400q", core.ErrRejected, reason.Error())
}

// labelForBridge adapts a converted delivery to a subscriber that is a recognized bridge.
func (p *outgoing) labelForBridge(d *core.Delivery, trust message.Trust, now int64) {
	if trust == message.Trusted {
		p.Payload = bulk.Append(d.AppendCarried(nil, d.Path(), now), d.Body)
		p.Properties = wire.AppendUser(p.Properties[:0], wire.BridgeProperty, message.CarriedLabel)
		return
	}
	p.Properties = append(wire.AppendUser(nil, wire.BridgeProperty, message.PathLabel(d.Path())), p.Properties...)
}
