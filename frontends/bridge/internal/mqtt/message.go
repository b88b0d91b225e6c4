package mqtt

import (
	"io"
	"math"
	"strings"
	"time"

	"github.com/eclipse/paho.golang/packets"
	"github.com/eclipse/paho.golang/paho"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	mapping "github.com/leasemq/broker/frontends/mqtt/convert"
)

// propertyBytes estimates the memory of a user property, not counting its name and value.
const propertyBytes = 128

// validText reports whether every broker accepts s as a string.
func validText(s string) bool { return mapping.SafeText([]byte(s)) }

// packet returns the packet for a message. It returns a poison error if the remote cannot take it.
func (c *conn) packet(m *driver.Outgoing) (*packets.Publish, error) {
	if !validText(m.To) || match.CheckTopic(m.To) != nil {
		return nil, driver.Poison("%.200q is not a valid MQTT topic", m.To)
	}
	if c.dialer.likeNATS && c.level == level311 && strings.Contains(m.To, " ") { // it would close the connection
		return nil, driver.Poison("nats-server does not allow the space in the topic %.200q", m.To)
	}
	p := &packets.Publish{
		Topic:      m.To,
		Payload:    m.Body,
		QoS:        1,
		Retain:     m.Retain() && c.retainAvailable(),
		Properties: new(packets.Properties),
	}
	if c.trust != message.Trusted {
		if err := c.setProperties(p.Properties, m); err != nil {
			return nil, err
		}
	}
	c.label(p, m)
	if limit := c.limits.MaximumPacketSize; limit != nil {
		if size, _ := p.WriteTo(io.Discard); size > int64(*limit) {
			return nil, driver.Poison("the packet has %d bytes, but the remote accepts only %d", size, *limit)
		}
	}
	return p, nil
}

// setProperties converts a message's metadata as the MQTT frontend does. A message that would lose something is poison.
func (c *conn) setProperties(properties *packets.Properties, m *driver.Outgoing) error {
	properties.ContentType = string(m.ContentType)
	if !validText(properties.ContentType) {
		return driver.Poison("MQTT does not allow the content type %q", m.ContentType)
	}
	if m.ExpiresAt > 0 {
		properties.MessageExpiry = new(uint32(min(max(m.ExpiresAt-c.o.Now()+999, 1000)/1000, math.MaxUint32)))
	}
	loss := mapping.Properties(&m.Stored, func(a core.Attribute) {
		switch {
		case a.Kind == core.AttributeUser:
			properties.User = append(properties.User, packets.User{Key: a.Name, Value: string(a.Value)})
		case a.Name == message.PropertyReplyTo:
			properties.ResponseTopic = string(a.Value)
		case a.Name == message.PropertyCorrelationID:
			properties.CorrelationData = a.Value
		case a.Name == mapping.PropertyFormat:
			properties.PayloadFormat = new(byte(1))
		}
	})
	if loss != nil {
		return driver.Poison("%v", loss)
	}
	return nil
}

func convert(p *paho.Publish) driver.Incoming {
	in := driver.Incoming{
		Topic:      p.Topic,
		Retain:     p.Retain,
		Unreliable: p.QoS == 0,
		Bytes:      len(p.Payload) + len(p.Topic),
		Token:      p,
	}
	m := core.Message{Body: p.Payload, Origin: core.OriginMQTT, ContentType: p.Properties.ContentType}
	add := func(kind core.AttributeKind, name, typ string, value []byte) {
		m.Attributes = append(m.Attributes, core.Attribute{Kind: kind, Name: name, Type: typ, Value: value})
		in.Bytes += propertyBytes + 2*(len(name)+len(value))
	}
	add(core.AttributeProperty, message.PropertyQoS, "", []byte{'0' + min(p.QoS, 1)})
	if p.Retain {
		add(core.AttributeProperty, message.PropertyRetain, "", []byte("true"))
	}
	if topic := p.Properties.ResponseTopic; topic != "" {
		add(core.AttributeProperty, message.PropertyReplyTo, "", []byte(topic))
	}
	if data := p.Properties.CorrelationData; len(data) > 0 {
		add(core.AttributeProperty, message.PropertyCorrelationID, "", data)
	}
	if format := p.Properties.PayloadFormat; format != nil && *format == 1 {
		add(core.AttributeProperty, mapping.PropertyFormat, "", []byte("1"))
	}
	for _, u := range p.Properties.User {
		add(core.AttributeUser, u.Key, "String", []byte(u.Value))
	}
	if seconds := p.Properties.MessageExpiry; seconds != nil {
		m.TTL = max(time.Duration(*seconds)*time.Second, time.Millisecond)
	}
	m.Attributes = message.RestoreBase64(m.Attributes)
	in.Message = m
	return in
}
