package transcode

import (
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
	amqp "github.com/leasemq/broker/frontends/amqp/wire"
	openwire "github.com/leasemq/broker/frontends/openwire/wire"
)

// Kind is a JMS message type. The values are those of KindAnnotation.
type Kind uint8

// The JMS message types.
const (
	Message Kind = iota // has no body
	Object
	Map
	Bytes
	Stream
	Text
)

// KindAnnotation is the message annotation of the AMQP JMS Mapping that holds a Kind.
const KindAnnotation = "x-opt-jms-msg-type"

// ObjectContentType is the content type of an object message.
const ObjectContentType = "application/x-java-serialized-object"

// NullObject is Java's serialization of null, which stands for the missing body of an object message in AMQP.
const NullObject = "\xac\xed\x00\x05\x70"

// OpenWire returns the OpenWire type of a message.
func (k Kind) OpenWire() openwire.Type {
	return [...]openwire.Type{
		Message: openwire.TypeMessage, Object: openwire.TypeObjectMessage, Map: openwire.TypeMapMessage,
		Bytes: openwire.TypeBytesMessage, Stream: openwire.TypeStreamMessage, Text: openwire.TypeTextMessage,
	}[k]
}

// Form says how an AMQP sender encoded a stored body. The values are persisted.
type Form byte

// The forms of a body.
const (
	FormSections Form = iota // zero or more sections, which are stored as they are
	FormData
	FormString
	FormBinary
	FormNull // a null value
)

// Body describes the body of a JMS message.
type Body struct {
	Kind Kind
	Null bool // the sender set no body; a map or stream is then empty
}

// Describe returns the JMS type of a stored message with the given envelope. It returns false for plain text or bytes,
// which need no translation.
//
// Describe reads the first fields of the envelope's private part. Only the OpenWire and AMQP frontends write that part, so
// the senders of other protocols cannot choose a type.
func Describe(s *message.Stored, e *message.Envelope) (Body, bool) {
	r := change.Reader{Rest: e.Private}
	switch {
	case len(e.Private) == 0:
	case s.Origin == core.OriginOpenWire:
		kind := openwire.Type(r.Byte())
		return describeOpenWire(kind, r.Byte() == 1, s.Body)
	case s.Origin == core.OriginAMQP:
		form := Form(r.Byte())
		r.Byte() // the priority
		annotations, _, _ := amqp.Cut(r.Bytes())
		return DescribeAMQP(form, annotations, s.ContentType, s.Body)
	}
	return Body{}, false
}

func describeOpenWire(kind openwire.Type, null bool, body []byte) (Body, bool) {
	empty := len(body) == 0 // an interceptor may have added a body
	switch kind {
	case openwire.TypeMessage:
		return Body{Kind: Message, Null: true}, empty
	case openwire.TypeTextMessage:
		return Body{Kind: Text, Null: true}, empty && null
	case openwire.TypeObjectMessage:
		return Body{Kind: Object, Null: empty}, true
	case openwire.TypeMapMessage:
		return Body{Kind: Map, Null: empty}, true
	case openwire.TypeStreamMessage:
		return Body{Kind: Stream, Null: empty}, true
	}
	return Body{}, false
}

// DescribeAMQP is like [Describe] for the parts of an AMQP message. If the message annotations lack KindAnnotation, the
// section and the content type decide.
func DescribeAMQP(form Form, annotations amqp.Value, contentType, body []byte) (Body, bool) {
	missing := len(body) == 0 && (form == FormSections || form == FormNull)
	serialized := string(contentType) == ObjectContentType
	if !missing && form == FormSections {
		kind, _ := collection(body)
		return Body{Kind: kind}, kind != Bytes
	}
	if !missing && (!serialized || form == FormString) {
		return Body{}, false
	}
	annotation := annotations.Lookup(KindAnnotation)
	declared, isNumber := annotation.Int()
	switch {
	case missing && isNumber && declared >= 0 && declared <= int64(Text):
		return Body{Kind: Kind(declared), Null: true}, true
	case missing && form == FormNull:
		return Body{Kind: Text, Null: true}, true
	case serialized && annotation.IsNull(), serialized && isNumber && declared == int64(Object):
		return Body{Kind: Object, Null: len(body) == 0 || string(body) == NullObject}, true
	}
	return Body{Kind: Message, Null: true}, missing
}

// collection returns the map or list in an encoded AMQP body. The kind is Bytes for any other body.
func collection(sections []byte) (Kind, amqp.Value) {
	section, rest, err := amqp.Cut(sections)
	descriptor, v := section.Described()
	switch {
	case err != nil || len(rest) > 0:
	case descriptor == amqp.TypeValue && v.Type() == amqp.CodeMap:
		return Map, v
	case (descriptor == amqp.TypeValue || descriptor == amqp.TypeSequence) && v.Type() == amqp.CodeList:
		return Stream, v
	}
	return Bytes, nil
}
