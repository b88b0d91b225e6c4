package mqtt

import (
	"errors"
	"slices"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/frontends/mqtt/wire"
)

// announcement returns the user properties of CONNECT, with which a LeaseMQ remote recognizes the bridge.
func announcement() []packets.User {
	return []packets.User{{Key: wire.BridgeProperty, Value: wire.BridgeVersion}}
}

// recognize learns the remote's trust from the properties of its CONNACK.
func (c *conn) recognize(ack *packets.Properties) {
	if i := slices.IndexFunc(ack.User, func(u packets.User) bool { return u.Key == wire.BridgeProperty }); i >= 0 {
		c.trust = message.ParseTrust(ack.User[i].Value)
	}
	if c.trust == message.Trusted { // a payload then also holds the attributes
		c.input.maxBodyBytes += core.MaxAttributeBytes
	}
	c.o.Recognized(c.trust)
	if slices.ContainsFunc(ack.User, func(u packets.User) bool { return u.Key == wire.SessionFullProperty }) {
		c.o.Missed("",
			errors.New("the bridge's session at the remote is full, so it may have dropped its oldest messages"))
	}
}

// label adapts a packet to a LeaseMQ remote.
func (c *conn) label(p *packets.Publish, m *driver.Outgoing) {
	switch c.trust {
	case message.Trusted:
		p.Payload = m.Carry(c.o.Now())
		p.Properties = &packets.Properties{
			User: []packets.User{{Key: wire.BridgeProperty, Value: message.CarriedLabel}},
		}
	case message.Untrusted:
		p.Properties.User = slices.Insert(p.Properties.User, 0, packets.User{
			Key:   wire.BridgeProperty,
			Value: message.PathLabel(m.Path),
		})
	}
}

// cutLabel removes and returns the label of a received packet. Only a LeaseMQ remote labels packets; any other passes on the
// properties that its clients have sent.
func (c *conn) cutLabel(p *packets.Publish) string {
	users := p.Properties.User
	if c.trust == message.Foreign || len(users) == 0 || users[0].Key != wire.BridgeProperty {
		return ""
	}
	p.Properties.User = users[1:]
	return users[0].Value
}
