package mqtt

import (
	"encoding/base64"
	"io"
	"math"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/eclipse/paho.golang/packets"
	"github.com/eclipse/paho.golang/paho"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/plugins/bridge/internal/driver"
)

// propertyBytes estimates the memory of a user property, not counting its name and value.
const propertyBytes = 128

// validText reports whether every broker accepts s as a string (MQTT 5, section 1.5.4).
func validText(s string) bool {
	return len(s) <= math.MaxUint16 && utf8.ValidString(s) &&
		!strings.ContainsFunc(s, func(r rune) bool { return unicode.IsControl(r) || unicode.Is(unicode.Noncharacter_Code_Point, r) })
}

// packet converts a message. Like the MQTT frontend, it encodes a property that is not text as base64, and leaves out what
// MQTT cannot represent.
func (c *conn) packet(m *driver.Outgoing) (*packets.Publish, error) {
	if !validText(m.To) || match.CheckTopic(m.To) != nil {
		return nil, driver.Poison("%.200q is not a valid MQTT topic", m.To)
	}
	if !validText(m.Path) {
		return nil, driver.Poison("the attribute %s is not valid text", driver.PathAttribute)
	}
	properties := &packets.Properties{User: []packets.User{{Key: driver.PathAttribute, Value: m.Path}}}
	p := &packets.Publish{Topic: m.To, Payload: m.Body, QoS: 1, Retain: m.Retain() && c.retainAvailable(), Properties: properties}
	if text := string(m.ContentType); validText(text) {
		properties.ContentType = text
	}
	if m.ExpiresAt > 0 {
		properties.MessageExpiry = new(uint32(min(max(m.ExpiresAt-c.o.Now()+999, 1000)/1000, math.MaxUint32)))
	}
	m.Attributes(func(a core.Attribute) bool {
		m.Normalize(&a)
		switch value := string(a.Value); {
		case a.Kind == core.AttributeUser && a.Name != driver.PathAttribute:
			if !validText(value) {
				value = base64.StdEncoding.EncodeToString(a.Value)
			}
			if validText(a.Name) && validText(value) {
				properties.User = append(properties.User, packets.User{Key: a.Name, Value: value})
			}
		case a.Kind != core.AttributeProperty:
		case a.Name == message.PropertyReplyTo && validText(value) && match.CheckTopic(value) == nil:
			properties.ResponseTopic = value
		case a.Name == message.PropertyCorrelationID && len(value) <= math.MaxUint16:
			properties.CorrelationData = a.Value
		case a.Name == propertyFormat:
			properties.PayloadFormat = new(byte(1))
		}
		return true
	})
	if limit := c.limits.MaximumPacketSize; limit != nil {
		if size, _ := p.WriteTo(io.Discard); size > int64(*limit) {
			return nil, driver.Poison("the packet has %d bytes, but the remote accepts only %d", size, *limit)
		}
	}
	return p, nil
}

func convert(p *paho.Publish) driver.Incoming {
	in := driver.Incoming{Topic: p.Topic, Retain: p.Retain, Unreliable: p.QoS == 0, Bytes: len(p.Payload) + len(p.Topic), Token: p}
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
		add(core.AttributeProperty, propertyFormat, "", []byte("1"))
	}
	for _, u := range p.Properties.User {
		add(core.AttributeUser, u.Key, "String", []byte(u.Value))
	}
	if seconds := p.Properties.MessageExpiry; seconds != nil {
		m.TTL = max(time.Duration(*seconds)*time.Second, time.Millisecond)
	}
	in.Message = m
	return in
}

// propertyFormat is the property in which the MQTT frontend stores that a payload is UTF-8.
const propertyFormat = "mqtt.payloadFormat"
