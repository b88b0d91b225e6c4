package message

import (
	"strings"
	"unicode"

	"github.com/leasemq/broker/core/match"
)

// Names of the standard properties: attributes of kind AttributeProperty that mean the same in every protocol. The
// names start with "mqtt." because MQTT used them first. They are persisted, so they cannot change.
const (
	PropertyQoS           = "mqtt.qos"             // "0" at most once, "1" at least once, "2" exactly once
	PropertyRetain        = "mqtt.retain"          // "true" if published as the topic's retained message
	PropertyClientID      = "mqtt.clientId"        // the publisher's client ID
	PropertyReplyTo       = "mqtt.responseTopic"   // the topic for replies
	PropertyCorrelationID = "mqtt.correlationData" // opaque bytes that match a reply to its request
)

// Headers in which ActiveMQ and RabbitMQ name a message's sender. Consumers trust these headers, so the STOMP frontend
// verifies their values on every send.
const (
	HeaderJMSUserID = "JMSXUserID"
	HeaderUserID    = "user-id"
)

// UnverifiedIdentity reports whether the named attribute could be used to impersonate another sender.
//
// Consumers trust HeaderJMSUserID and HeaderUserID, but only the STOMP frontend verifies both. The OpenWire and AMQP
// frontends control HeaderJMSUserID only. Any other attribute with one of those names can have any value. Such an attribute is
// hidden from selectors and must not be delivered as a header.
func (s *Stored) UnverifiedIdentity(name string) bool {
	// Some clients trim header names, so a name padded with spaces or control characters could pass for a trusted
	// header.
	bare := strings.TrimFunc(name, func(r rune) bool { return r <= ' ' || unicode.IsSpace(r) })
	switch bare {
	case HeaderJMSUserID:
		return bare != name || !s.Origin.encoding().verifiedJMSUserID
	case HeaderUserID:
		return bare != name || !s.Origin.encoding().verifiedUserID
	}
	return false
}

// MetadataStyle says how to interpret a message's attributes, for example as JMS-like headers.
//
// A frontend must translate the attributes of messages that were published through other protocols. It chooses the
// translation by style rather than by protocol, so it needs no changes when a protocol is added.
type MetadataStyle uint8

const (
	// StyleAttributes means that the message has typed user attributes, none of which has a special meaning.
	StyleAttributes MetadataStyle = iota
	// StyleHeaders means that the message has JMS-like text headers, including the content type. Normalize converts the
	// following headers to standard properties:
	//   - "reply-to" and "correlation-id", which are stored as AttributeUser
	//   - "persistent" and "retain", which are stored as AttributeProperty
	StyleHeaders
	// StyleProperties means that the message has a binary payload, standard properties and user attributes, as in MQTT.
	// Several user attributes may have the same name.
	StyleProperties
)

// encoding describes how the frontend of one Origin stores a message's metadata in attributes.
type encoding struct {
	style MetadataStyle
	jms   bool // properties have types, and the message has an Envelope
	// These fields say whether the frontend has verified the attributes HeaderJMSUserID and HeaderUserID.
	verifiedJMSUserID, verifiedUserID bool
}

// encoding is the only function of the core that distinguishes between origins.
func (o Origin) encoding() encoding {
	switch o {
	case OriginSTOMP:
		return encoding{style: StyleHeaders, verifiedJMSUserID: true, verifiedUserID: true}
	case OriginOpenWire, OriginAMQP:
		return encoding{style: StyleHeaders, jms: true, verifiedJMSUserID: true}
	case OriginPlugin:
		return encoding{style: StyleHeaders}
	case OriginMQTT:
		return encoding{style: StyleProperties}
	}
	return encoding{style: StyleAttributes}
}

// Style returns the convention that the message's attributes follow.
func (s *Stored) Style() MetadataStyle { return s.Origin.encoding().style }

// Normalize converts an attribute to the equivalent standard property, if there is one. A frontend can then translate
// all attributes in one pass.
//
// Normalize also turns the user attributes "mqtt.qos" and "mqtt.retain" into system attributes. They are not
// application data: non-MQTT clients set them to control how a queue forwards the message to a topic.
func (s *Stored) Normalize(a *Attribute) {
	user, property := a.Kind == AttributeUser, a.Kind == AttributeProperty
	switch style := s.Style(); {
	case style == StyleProperties:
	case user && (a.Name == PropertyQoS || a.Name == PropertyRetain):
		a.Kind = AttributeSystem
	case property && a.Name == "retain":
		a.Name = PropertyRetain
	case style != StyleHeaders, s.typedJMSProperty(a):
	case property && a.Name == HeaderPersistent && string(a.Value) == "false":
		a.Name, a.Value = PropertyQoS, []byte("0")
	case user && a.Name == HeaderCorrelationID:
		a.Kind, a.Name = AttributeProperty, PropertyCorrelationID
	case user && a.Name == HeaderReplyTo:
		if topic, ok := parseTopicDestination(string(a.Value)); ok {
			a.Kind, a.Name, a.Value = AttributeProperty, PropertyReplyTo, []byte(topic)
		}
	}
}

// parseTopicDestination converts a destination such as "/topic/a.b" to a topic such as "a/b". It returns false for a
// list of destinations.
func parseTopicDestination(destination string) (topic string, ok bool) {
	topic, ok = strings.CutPrefix(destination, "/topic/")
	if topic, _, _ = strings.Cut(topic, "?"); !ok || strings.Contains(topic, ",") {
		return "", false
	}
	topic, wild, ok := match.ParseDotted(topic)
	return topic, ok && !wild
}

// property returns the value of a standard property, or nil if the message lacks it. If the property appears more than
// once, the last value wins.
func (s *Stored) property(name string) (value []byte) {
	s.Attributes(func(a Attribute) bool {
		s.Normalize(&a)
		if a.Kind == AttributeProperty && a.Name == name {
			value = a.Value
		}
		return true
	})
	return value
}

// ReplyTo returns the topic on which the publisher expects a reply, or "".
func (s *Stored) ReplyTo() string { return string(s.property(PropertyReplyTo)) }

// CorrelationID returns the value that matches a reply to its request, or nil.
func (s *Stored) CorrelationID() []byte { return s.property(PropertyCorrelationID) }

// Retain reports whether the message was published as its topic's retained message.
func (s *Stored) Retain() bool { return string(s.property(PropertyRetain)) == "true" }

// QoS returns the delivery guarantee that the publisher requested, from 0 to 2. The default is 1.
func (s *Stored) QoS() byte {
	if v := s.property(PropertyQoS); len(v) == 1 && v[0] >= '0' && v[0] <= '2' {
		return v[0] - '0'
	}
	return 1
}
