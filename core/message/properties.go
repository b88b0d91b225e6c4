package message

import (
	"strings"
	"unicode"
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

// UnverifiedIdentity reports whether the named user attribute could be used to impersonate another sender.
//
// Consumers trust HeaderJMSUserID and HeaderUserID, but only the STOMP frontend verifies both. The OpenWire and AMQP
// frontends control HeaderJMSUserID only. Any other attribute with one of those names can have any value. Such an attribute is
// hidden from selectors and consumers; see [Stored.Withheld]. The real PropertyClientID is never a user attribute.
func (s *Stored) UnverifiedIdentity(name string) bool {
	// Some clients trim header names, so a name padded with spaces or control characters could pass for a trusted
	// header.
	bare := strings.TrimFunc(name, func(r rune) bool { return r <= ' ' || unicode.IsSpace(r) })
	switch bare {
	case PropertyClientID:
		return true
	case HeaderJMSUserID:
		return bare != name || !s.Origin.encoding().verifiedJMSUserID
	case HeaderUserID:
		return bare != name || !s.Origin.encoding().verifiedUserID
	}
	return false
}

// MetadataStyle says how to interpret a message's attributes, for example as JMS-like headers.
//
// A frontend reads the messages of all styles through [Stored.Properties] or [Stored.Headers].
type MetadataStyle uint8

const (
	// StyleAttributes means that the message has typed user attributes. Those with a [ReservedName], and
	// HeaderContentType, HeaderCorrelationID and HeaderReplyTo, stand for other parts of the message.
	StyleAttributes MetadataStyle = iota
	// StyleHeaders means that the message has JMS-like text headers, including the content type. The following
	// headers stand for standard properties:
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

// deliveryProperty returns the last value of PropertyQoS or PropertyRetain, or nil.
func (s *Stored) deliveryProperty(name string) (value []byte) {
	for a := range s.AttributeViews {
		if a.Kind != AttributeProperty {
			continue
		}
		toDeliveryProperty(&a)
		if a.Name == name {
			value = a.Value
		}
	}
	return value
}

// Retain reports whether the message was published as its topic's retained message.
func (s *Stored) Retain() bool { return string(s.deliveryProperty(PropertyRetain)) == "true" }

// QoS returns the delivery guarantee that the publisher requested, from 0 to 2. The default is 1.
func (s *Stored) QoS() byte {
	if v := s.deliveryProperty(PropertyQoS); len(v) == 1 && v[0] >= '0' && v[0] <= '2' {
		return v[0] - '0'
	}
	return 1
}
