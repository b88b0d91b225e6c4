package convert

import (
	"bytes"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/internal/transcode"
)

// Peer is the kind of broker at the other end of a bridge. Each converts AMQP messages for its other protocols in its own
// way.
type Peer uint8

// The kinds of brokers.
const (
	LeaseMQ Peer = iota
	ActiveMQ
	Artemis
	RabbitMQ
	OtherPeer
)

// PeerOf returns the kind of broker for the connection property "product".
func PeerOf(product string) Peer {
	switch {
	case product == "LeaseMQ":
		return LeaseMQ
	case product == "ActiveMQ":
		return ActiveMQ
	case strings.HasSuffix(product, "artemis"):
		return Artemis
	case product == "RabbitMQ":
		return RabbitMQ
	}
	return OtherPeer
}

// servesJMS reports whether the peer converts AMQP messages to JMS messages.
func (p Peer) servesJMS() bool { return p == ActiveMQ || p == Artemis }

// adapt changes the encoding of a message so that the peer keeps its JMS type. Other brokers ignore the annotation that
// names the type, and decide by the section and the content type.
func (e *Encoder) adapt(d *core.Delivery, envelope *message.Envelope, native bool) {
	body, typed := transcode.Describe(&d.Stored, envelope)
	plainBody := !typed || body.Kind == transcode.Message || body.Kind == transcode.Text || body.Kind == transcode.Bytes
	if plainBody && len(d.ContentType) > 0 {
		// An OpenWire sender has set the content type as a property, which its consumers expect to find. ActiveMQ also keeps the
		// content type of a STOMP message there.
		openWireToJMS := d.Origin == core.OriginOpenWire && e.peer.servesJMS()
		stompToActiveMQ := d.Origin == core.OriginSTOMP && e.peer == ActiveMQ
		omitted := !native && e.fields[fieldContentType].IsNull()
		if openWireToJMS || stompToActiveMQ || omitted || suggestsObject(d.ContentType) {
			e.moveContentType(d.ContentType)
		}
	}

	if e.peer == ActiveMQ && !native {
		e.adaptToActiveMQ(d)
	} else if e.peer == RabbitMQ && !native {
		e.adaptToRabbitMQ()
	}

	switch {
	case e.peer == RabbitMQ && !native && e.form == formString:
		e.form = formData // its other protocols deliver any other kind of body in its AMQP encoding
	case e.peer == RabbitMQ && e.form == formSections && len(e.body) == 0:
		e.form = formNull // it refuses a message without a body
	case e.peer.servesJMS() && !native && typed && body.Kind == transcode.Message:
		// A null value would become a text message, and no body without a content type a bytes message.
		e.form = formSections
		e.fields[fieldContentType] = wire.Symbol("")
	}
}

// adaptToActiveMQ lets ActiveMQ's STOMP and MQTT consumers acknowledge a message that was not sent over AMQP.
func (e *Encoder) adaptToActiveMQ(d *core.Delivery) {
	// ActiveMQ refuses a STOMP client's ACK for a message that came with an ID, and disconnects the client. Only a JMS
	// request needs its ID, which the responder may copy to the correlation ID.
	if d.Origin != core.OriginOpenWire || e.fields[fieldReplyTo].IsNull() {
		e.fields[fieldMessageID] = nil
	}
	// ActiveMQ's own MQTT connector sets this property. Without it, a durable message is delivered with QoS 0.
	if d.Origin == core.OriginMQTT && e.addName("ActiveMQ.MQTT.QoS") {
		e.application = wire.AppendNumber(e.application, wire.CodeInt, uint64(d.QoS()))
	}
}

// annotationRabbitType is the message annotation in which RabbitMQ keeps the header "type" of its other protocols.
const annotationRabbitType = "x-basic-type"

// adaptToRabbitMQ puts the type where RabbitMQ's STOMP clients find it. It writes the reply address as /queue/NAME or
// /topic/KEY, which its STOMP and AMQP clients can both use.
func (e *Encoder) adaptToRabbitMQ() {
	if subject := e.fields[fieldSubject]; !subject.IsNull() {
		e.annotate(annotationRabbitType, subject)
	}
	address, _ := e.fields[fieldReplyTo].Bytes()
	n, options, err := ParseAddress(string(address), false)
	if len(address) > 0 && options == "" && err == nil && n.Kind <= destination.Topic {
		e.fields[fieldReplyTo] = nil
		e.fill(fieldReplyTo, wire.AppendBytes(e.values, wire.CodeString, n.ReplyTo()))
	}
}

// suggestsObject reports whether any broker or client might deserialize a body that has the content type.
func suggestsObject(contentType []byte) bool {
	return bytes.Contains(bytes.ToLower(contentType), []byte(transcode.ObjectContentType))
}

// moveContentType sends the content type as an application property, where it cannot change the type of the message.
func (e *Encoder) moveContentType(contentType []byte) {
	e.fields[fieldContentType] = nil
	if !utf8.Valid(contentType) || !e.addName(message.HeaderContentType) {
		e.fail(fmt.Errorf("the content type %.100q cannot be sent as the property %s",
			contentType, message.HeaderContentType))
		return
	}
	e.application = wire.AppendBytes(e.application, wire.CodeString, contentType)
}

// checkProperty fails if the peer would damage an application property, or take it for an instruction.
func (e *Encoder) checkProperty(name string, v wire.Value, native bool) {
	switch {
	case e.peer.servesJMS() && strings.HasPrefix(name, "JMS_AMQP_"): // these can turn bytes into an object message
		e.fail(fmt.Errorf("the remote reserves the property %.100q", name))
	case e.peer == ActiveMQ && !native && v.Type() == wire.CodeBinary:
		e.fail(fmt.Errorf("ActiveMQ would replace the binary property %.100q with a text", name))
	}
}

// AdaptFrom prepares a message from another broker for [Sections.ToCore]. It makes the JMS type explicit where the section
// and the content type would mislead a consumer. A delay or a schedule that the other broker has left in the message has
// no effect.
func (s *Sections) AdaptFrom(peer Peer) {
	s.peer = peer
	s.delivered = true
	if peer == RabbitMQ {
		s.unwrapSTOMPReplyTo()
		v := s.annotations.Lookup(annotationRabbitType)
		if v.Type() == wire.CodeString && s.fields[fieldSubject].IsNull() {
			s.setField(fieldSubject, v)
		}
	}
	contentType, _ := s.fields[fieldContentType].Bytes()
	body, typed := transcode.DescribeAMQP(s.form, s.annotations, contentType, s.body)
	switch {
	case !typed || !s.annotations.Lookup(transcode.KindAnnotation).IsNull():
	case peer == ActiveMQ && !s.annotations.Lookup(annotationTo).IsNull():
		// ActiveMQ has converted a JMS message. Qpid JMS would take a map or stream for an object.
		s.annotations = withKind(s.annotations, body.Kind)
	case body.Kind == transcode.Object && peer != LeaseMQ && !peer.servesJMS():
		// A STOMP or MQTT client may have chosen the content type.
		s.annotations = withKind(s.annotations, transcode.Bytes)
	}
}

// unwrapSTOMPReplyTo restores the reply address of a STOMP sender. RabbitMQ takes the whole header for the name of a queue, so
// that /topic/a arrives as /queues/%2Ftopic%2Fa.
func (s *Sections) unwrapSTOMPReplyTo() {
	wrapped, _, err := s.address(fieldReplyTo, annotationReplyTo)
	if err != nil || wrapped.Kind != destination.Queue || !wrapped.Literal || !strings.HasPrefix(wrapped.Text, "/") {
		return
	}
	if n, ok := destination.ParseReplyTo(wrapped.Text); ok {
		s.setField(fieldReplyTo, wire.AppendBytes(nil, wire.CodeString, Address(n)))
	}
}

// appendRabbitHeaders appends the headers whose names start with "x-", which RabbitMQ sends as message annotations. It leaves
// out RabbitMQ's own annotations.
func (s *Sections) appendRabbitHeaders(attributes []core.Attribute) []core.Attribute {
	e := s.annotations.Elements(wire.CodeMap)
	for e.Left > 0 && e.Err == nil && len(attributes) <= message.MaxStoredAttributes {
		name := string(e.Next().Content())
		v := e.Next()
		own := name == annotationRabbitType || name == "x-exchange" || name == "x-routing-key" ||
			strings.HasPrefix(name, "x-opt-")
		custom := !own && strings.HasPrefix(name, "x-")
		if custom && v.Type() == wire.CodeString && s.applicationProperties.Lookup(name).IsNull() {
			if a, ok := destination.PropertyAttribute(name, string(v.Content())); ok {
				attributes = append(attributes, a)
			}
		}
	}
	return attributes
}

// setField replaces a field of the properties section. A nil value removes it.
func (s *Sections) setField(field int, v wire.Value) {
	s.fields[field] = v
	_, s.properties = wire.Value(appendList(nil, wire.TypeProperties, s.fields[:])).Described()
}

// withKind returns a copy of message annotations in which transcode.KindAnnotation has the given value.
func withKind(annotations wire.Value, kind transcode.Kind) wire.Value {
	elements := []wire.Value{wire.Symbol(transcode.KindAnnotation), {byte(wire.CodeByte), byte(kind)}}
	for e := annotations.Elements(wire.CodeMap); e.Left > 0; {
		key := e.Next()
		v := e.Next()
		if e.Err == nil && string(key.Content()) != transcode.KindAnnotation {
			elements = append(elements, key, v)
		}
	}
	return wire.Map(elements...)
}
