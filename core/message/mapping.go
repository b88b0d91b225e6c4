package message

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/leasemq/broker/core/match"
)

// A message is stored as its sender's protocol expressed it. Consumers read it through one of two views, which hide that
// protocol: [Stored.Properties] for those that have binary fields, and [Stored.Headers] for those that have only text.
// See docs/contributing/adr/0036-map-messages-through-two-views.md.

// Properties calls visit for each application property, which has the kind AttributeUser, and for each protocol property.
// Correlation data and a reply address that MQTT can express appear as the standard properties, in which case the first of
// each counts. The consumer is the protocol that gets the result.
//
// Like [Stored.AttributeViews], Properties passes names and types that point into the record.
func (s *Stored) Properties(consumer Origin, visit func(a Attribute) bool) {
	s.resolved(consumer, func(a Attribute, listed bool) bool {
		if !listed {
			s.Origin.toProperty(&a)
		}
		isTopic := a.Kind == AttributeUser && a.Name == AttributeTopic
		return a.Kind == AttributeSystem || isTopic || visit(a)
	})
}

// Headers is like [Stored.Properties], but passes correlation data and the reply address as the user attributes
// HeaderCorrelationID and HeaderReplyTo. It includes system attributes; see [Stored.Internal].
func (s *Stored) Headers(consumer Origin, visit func(a Attribute) bool) {
	s.resolved(consumer, func(a Attribute, _ bool) bool {
		toHeader(&a)
		return visit(a)
	})
}

// resolved visits the attributes for which resolve returns true. It replaces a PropertyList with its entries, which come
// last and have listed set.
func (s *Stored) resolved(consumer Origin, visit func(a Attribute, listed bool) bool) {
	list := s.propertyList()
	for a := range s.AttributeViews {
		if list != nil && a.Kind == AttributeUser {
			if a.Name == AttributePropertyList || list.repeats(&a) {
				continue
			}
			list = list.without(a.Name) // the sender has changed the separate attribute, but not the list
		}
		if s.resolve(&a, consumer) && !visit(a, false) {
			return
		}
	}
	for _, a := range list {
		if !s.Withheld(&a, consumer) && a.Name != AttributeTopic && !visit(a, true) {
			return
		}
	}
}

// resolve turns an attribute that stands for a standard property into that property. It returns false for an attribute
// that the consumer must not get, or whose meaning is already in another part of the message.
func (s *Stored) resolve(a *Attribute, consumer Origin) bool {
	if a.Kind != AttributeUser {
		return !isEncodingMarker(a) && a.Name != sentBodyAttribute
	}
	if s.Withheld(a, consumer) {
		return false
	}
	if s.Style() != StyleAttributes {
		return true
	}
	switch a.Name {
	case PropertyQoS, PropertyRetain, AttributeTopic:
		return false
	case AttributeContentType, HeaderContentType:
		return !bytes.Equal(a.Value, s.ContentType)
	case PropertyCorrelationID:
		a.Kind = AttributeProperty
		a.Type = ""
	case HeaderCorrelationID:
		if a.IsBinary() {
			a.Kind = AttributeProperty
			a.Name = PropertyCorrelationID
			a.Type = ""
		}
	case PropertyReplyTo:
		if match.CheckTopic(string(a.Value)) == nil {
			a.Kind = AttributeProperty
			a.Type = ""
		}
	}
	return true
}

// Withheld reports whether a sender's attribute is kept from a consumer of the given protocol, because it could pass for
// the sender's name or the topic, which the broker sets, or for an instruction to the scheduler.
//
// The name HeaderUserID has no meaning in SQS and MQTT, whose specifications promise that their own consumers get it.
func (s *Stored) Withheld(a *Attribute, consumer Origin) bool {
	switch {
	case a.Kind != AttributeUser:
		return false
	case a.Name == AttributeTopic:
		return len(s.Topic) > 0
	case IsSchedulerHeader(a.Name): // a frontend that knows these headers does not store its senders' values
		return s.Style() != StyleHeaders && consumer.encoding().style == StyleHeaders
	case a.Name == HeaderUserID && consumer == s.Origin && s.Style() != StyleHeaders:
		return false
	}
	return s.UnverifiedIdentity(a.Name)
}

// toProperty converts a header of a message with the origin o to the equivalent standard property, if there is one.
func (o Origin) toProperty(a *Attribute) {
	e := o.encoding()
	switch {
	case a.Kind == AttributeProperty:
		toDeliveryProperty(a)
	case a.Kind != AttributeUser || e.style == StyleProperties:
	case a.Name == PropertyQoS || a.Name == PropertyRetain: // they control how a queue forwards the message to a topic
		a.Kind = AttributeSystem
	case e.jms && a.Type != "": // see typedJMSProperty
	case a.Name == HeaderCorrelationID:
		*a = Attribute{Kind: AttributeProperty, Name: PropertyCorrelationID, Value: correlationData(a.Value)}
	case a.Name == HeaderReplyTo:
		if topic, ok := replyTopic(string(a.Value)); ok {
			*a = Attribute{Kind: AttributeProperty, Name: PropertyReplyTo, Value: []byte(topic)}
		}
	}
}

// toDeliveryProperty converts the protocol properties "persistent" and "retain" to PropertyQoS and PropertyRetain.
func toDeliveryProperty(a *Attribute) {
	switch {
	case a.Name == "retain":
		a.Name = PropertyRetain
	case a.Name == HeaderPersistent && string(a.Value) == "false":
		a.Name = PropertyQoS
		a.Value = []byte("0")
	}
}

// toHeader converts correlation data or a reply topic to the equivalent header.
func toHeader(a *Attribute) {
	switch {
	case a.Kind != AttributeProperty:
	case a.Name == PropertyCorrelationID:
		*a = Attribute{Name: HeaderCorrelationID, Value: correlationText(a.Value)}
	case a.Name == PropertyReplyTo:
		*a = Attribute{Name: HeaderReplyTo, Value: replyDestination(string(a.Value))}
	}
}

// BinaryIDPrefix, followed by hexadecimal digits, is the text form of a binary ID. It comes from the AMQP JMS Mapping.
const BinaryIDPrefix = "ID:AMQP_BINARY:"

// correlationText returns the text form of correlation data. Data that is printable text is its own text form.
func correlationText(data []byte) []byte {
	if utf8.Valid(data) && !bytes.ContainsFunc(data, notPrintable) && !bytes.HasPrefix(data, []byte(BinaryIDPrefix)) {
		return data
	}
	return fmt.Appendf(nil, "%s%X", BinaryIDPrefix, data)
}

func notPrintable(r rune) bool { return unicode.IsControl(r) || r == 0xFFFE || r == 0xFFFF }

// correlationData is the inverse of correlationText.
func correlationData(text []byte) []byte {
	if digits, ok := bytes.CutPrefix(text, []byte(BinaryIDPrefix)); ok {
		if data, err := hex.AppendDecode([]byte{}, digits); err == nil {
			return data
		}
	}
	return text
}

// Prefixes of reply addresses.
const (
	queueDestination = "/queue/"
	topicDestination = "/topic/"
	queueTopic       = "$queue/" // an MQTT client sends to a queue by publishing to this topic, followed by the name
)

// plainQueueName reports whether a queue's name has the same meaning in a destination and in a topic.
func plainQueueName(name string) bool { return name != "" && !strings.ContainsAny(name, ",?%+#") }

// replyTopic converts a destination such as "/topic/a.b" or "/queue/q" to a topic such as "a/b" or "$queue/q". It returns
// false for a temporary destination, a wildcard or a list.
func replyTopic(destination string) (topic string, ok bool) {
	destination, _, _ = strings.Cut(destination, "?")
	if name, ok := strings.CutPrefix(destination, queueDestination); ok {
		topic = queueTopic + name
		return topic, plainQueueName(name) && match.CheckTopic(topic) == nil
	}
	name, ok := strings.CutPrefix(destination, topicDestination)
	if !ok || strings.Contains(name, ",") {
		return "", false
	}
	topic, wild, ok := match.ParseDotted(name)
	return topic, ok && !wild
}

// replyDestination is the inverse of replyTopic.
func replyDestination(topic string) []byte {
	if name, ok := strings.CutPrefix(topic, queueTopic); ok && plainQueueName(name) {
		return []byte(queueDestination + name)
	}
	return match.AppendDotted([]byte(topicDestination), topic)
}

// IsText reports whether the body is text. That is the case if it is valid UTF-8, unless its sender declared it binary.
func (s *Stored) IsText() bool {
	if e, ok := s.Envelope(); ok && !e.Text {
		return false
	}
	return !s.SentEncoded() && utf8.Valid(s.Body)
}

// ReplyTo returns the topic on which the publisher expects a reply, or "". For a queue, it is "$queue/" and the name.
func (s *Stored) ReplyTo() string { return string(s.property(PropertyReplyTo)) }

// CorrelationID returns the value that matches a reply to its request, or nil.
func (s *Stored) CorrelationID() []byte { return s.property(PropertyCorrelationID) }

// property returns the first value of a standard property, or nil.
func (s *Stored) property(name string) (value []byte) {
	s.Properties(OriginCore, func(a Attribute) bool {
		if a.Kind == AttributeProperty && a.Name == name {
			value = a.Value
		}
		return value == nil
	})
	return value
}

// ReplyTo returns the topic on which the publisher expects a reply, as [Stored.ReplyTo] does.
func (m *Message) ReplyTo() string {
	s := Stored{Origin: m.Origin, attributeCount: len(m.Attributes)}
	for _, a := range m.Attributes {
		s.attributes = appendAttribute(s.attributes, &a)
	}
	return s.ReplyTo()
}
