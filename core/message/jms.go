package message

import (
	"bytes"
	"encoding/binary"
	"unsafe"

	"github.com/leasemq/broker/core/change"
)

// Names of the attributes that hold JMS headers. They are the names of the corresponding STOMP headers.
const (
	HeaderCorrelationID = "correlation-id"
	HeaderReplyTo       = "reply-to" // a destination in STOMP syntax, such as "/queue/replies"
	HeaderType          = "type"
	HeaderPersistent    = "persistent"
	HeaderGroupSeq      = "JMSXGroupSeq"
	HeaderContentType   = "content-type"
)

// IsSchedulerHeader reports whether a header or JMS property instructs the scheduler of ActiveMQ, Artemis or this broker.
// A delivery has none of these, because a consumer that forwards it would have the instruction carried out again.
func IsSchedulerHeader(name string) bool {
	switch name {
	case "AMQ_SCHEDULED_DELAY", "AMQ_SCHEDULED_TIME", "AMQ_SCHEDULED_PERIOD", "AMQ_SCHEDULED_REPEAT",
		"AMQ_SCHEDULED_CRON", "AMQ_SCHEDULER_ACTION", "_AMQ_SCHED_DELIVERY":
		return true
	}
	return false
}

// TypeBoolean is the attribute type of a JMS boolean property. The value is "true" or "false".
const TypeBoolean = "String.Boolean"

// EncodedProperty names each system attribute that holds a property, such as a null or a list, that only the sender's
// protocol can represent. The property's own name is part of the attribute's value, so a sender cannot choose the name of
// a system attribute.
const EncodedProperty = "jms.property"

// SubjectAttribute names the system attribute in which an advisory carries the message that it is about, as a result of
// [RecordHeaders].
const SubjectAttribute = "jms.subject"

// JMSRole says how a JMS consumer receives an attribute.
type JMSRole uint8

// Roles of an attribute.
const (
	JMSHidden   JMSRole = iota // not delivered
	JMSProperty                // an application property
	JMSCorrelationID
	JMSReplyTo
	JMSType
	JMSUserID
	JMSGroupSeq
)

// JMSRole returns the role that an attribute from [Stored.Headers] has in JMS.
func (s *Stored) JMSRole(a *Attribute) JMSRole {
	switch {
	case a.Kind == AttributeProperty && a.Name == PropertyOriginalExpiration:
		return JMSProperty
	case a.Kind != AttributeUser || a.Name == "":
		return JMSHidden
	case s.UnverifiedIdentity(a.Name):
		return JMSHidden
	case s.typedJMSProperty(a):
		return JMSProperty
	}
	switch a.Name {
	case HeaderCorrelationID, "JMSCorrelationID":
		return JMSCorrelationID
	case HeaderReplyTo:
		return JMSReplyTo
	case "JMSType":
		return JMSType
	case HeaderType:
		if s.Style() == StyleHeaders { // in SQS and MQTT, "type" is an ordinary name
			return JMSType
		}
	case HeaderJMSUserID:
		return JMSUserID
	case HeaderGroupSeq:
		return JMSGroupSeq
	}
	return JMSProperty
}

// typedJMSProperty reports whether a is an application property of an OpenWire or AMQP message. Such a property always
// has a type, whereas a header has none. A property named "type" therefore stays distinct from the header JMSType.
func (s *Stored) typedJMSProperty(a *Attribute) bool {
	return s.Origin.encoding().jms && a.Type != ""
}

// Internal reports whether a system attribute has a meaning only for the sender's frontend or for the broker.
func (s *Stored) Internal(a *Attribute) bool {
	if a.Kind != AttributeSystem {
		return false
	}
	switch a.Name {
	case SubjectAttribute, PathAttribute, RenamedAttribute, CopiedAttribute:
		return true
	}
	return s.Origin.encoding().jms
}

// An Envelope is stored in a system attribute, whose type says whether the body is text.
const (
	envelopeAttribute = "jms"
	envelopeType      = "Binary"
	textEnvelopeType  = "Binary.text"
)

// envelopeIDBytes is the length of the message ID prefix with which a stored Envelope starts.
const envelopeIDBytes = 8

// Envelope holds the parts of an OpenWire or AMQP message that have no equivalent in other protocols.
type Envelope struct {
	MessageID []byte // the JMSMessageID that the sender assigned
	Timestamp int64  // the JMSTimestamp, in Unix milliseconds
	// Transaction numbers the transaction in which the message was sent, within the connection that MessageID names. It
	// is 0 outside a transaction.
	Transaction int64
	Text        bool   // the sender gave the body as a string, not as bytes
	Private     []byte // further fields, which only the frontend of the message's Origin interprets
	Reissued    bool   // the message has another ID than the one that it was sent with; set by [Stored.Envelope]
}

// Attribute encodes e for the message with the given ID.
func (e *Envelope) Attribute(id ID) Attribute {
	b := make([]byte, 0, envelopeIDBytes+8+binary.MaxVarintLen64+len(e.MessageID)+len(e.Private))
	b = binary.BigEndian.AppendUint64(append(b, id[:envelopeIDBytes]...), uint64(e.Timestamp))
	b = append(binary.AppendUvarint(change.AppendBytes(b, e.MessageID), uint64(e.Transaction)), e.Private...)
	a := Attribute{Kind: AttributeSystem, Name: envelopeAttribute, Type: envelopeType, Value: b}
	if e.Text {
		a.Type = textEnvelopeType
	}
	return a
}

// Envelope returns the envelope of a message that was sent over OpenWire or AMQP. For any other message, it returns
// false and an envelope that holds only the enqueue time.
//
// A redrive or a scheduled repetition gives a message a new ID. The envelope's MessageID is then nil, because JMS
// clients would discard a message with the old JMSMessageID as a duplicate.
func (s *Stored) Envelope() (Envelope, bool) {
	if !s.Origin.encoding().jms {
		return Envelope{Timestamp: s.EnqueuedAt}, false
	}
	for a := range s.AttributeViews {
		if a.Kind != AttributeSystem || a.Name != envelopeAttribute {
			continue
		}
		r := change.Reader{Rest: a.Value}
		id := r.Take(envelopeIDBytes)
		e := Envelope{
			Timestamp:   int64(r.Uint64()),
			MessageID:   r.Bytes(),
			Transaction: int64(r.Uvarint()),
			Text:        a.Type == textEnvelopeType,
		}
		e.Private = r.Rest
		e.Reissued = !bytes.Equal(id, s.ID[:envelopeIDBytes])
		if len(e.MessageID) == 0 || e.Reissued {
			e.MessageID = nil
		}
		if !r.Failed {
			return e, true
		}
	}
	return Envelope{Timestamp: s.EnqueuedAt}, false
}

// AppendJMS appends the JMSMessageID of a message that has no sender-assigned one. It has ActiveMQ's form: connection,
// session, producer and sequence number. Each message appears to come from its own connection, so clients never mistake
// two messages for duplicates.
func (id ID) AppendJMS(b []byte) []byte {
	b, _ = id.AppendText(append(b, "ID:"...)) // never fails
	return append(b, ":1:1:1"...)
}

// AttributeViews is like Attributes but does not allocate. The names and types point into the record, so visit must not
// keep them.
func (s *Stored) AttributeViews(visit func(a Attribute) bool) {
	view := func(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }
	r := change.Reader{Rest: s.attributes}
	for range s.attributeCount {
		a := Attribute{Kind: AttributeKind(r.Byte()), Name: view(r.Bytes()), Type: view(r.Bytes()), Value: r.Bytes()}
		if r.Failed || !visit(a) {
			return
		}
	}
}
