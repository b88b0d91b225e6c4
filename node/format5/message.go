package format5

import (
	"encoding/binary"
	"slices"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
)

// Flags of a message record. Both formats have the same ones.
const (
	hasDeadLetter = 1 << iota
	hasExpiry
	hasNames
	hasAttributes
	hasTopic
	hasSharedBody
	firstUnknownFlag
)

// message converts a message record from version 5 to 6. Its counted size stays, because the queue's total includes it.
func (c *converter) message(value []byte) ([]byte, error) {
	r := change.Reader{Rest: value}
	version := r.Byte()
	flags := r.Byte()
	if version != 5 || flags >= firstUnknownFlag {
		return nil, errUnsupported
	}
	out := append(make([]byte, 0, len(value)), 6, flags)
	keep := func(n int) { out = append(out, r.Take(n)...) }
	keepString := func() { out = change.AppendBytes(out, r.Bytes()) }
	keep(1 + 6 + 16) // priority and origin, enqueue time, ID
	if flags&^hasExpiry != 0 {
		keep(4) // counted size
	}
	if flags&hasExpiry != 0 {
		keep(6)
	}
	if flags&hasSharedBody != 0 {
		keep(8 + 8 + 4)
	}
	var traceParent []byte
	if flags&hasNames != 0 {
		keepString() // group
		keepString() // deduplication ID
		keepString() // content type
		traceParent = r.Bytes()
	}
	if flags&hasTopic != 0 {
		keepString()
	}
	if flags&hasDeadLetter != 0 {
		keep(1 + 8) // reason, first time
		out = binary.AppendUvarint(out, r.Uvarint())
		out = change.AppendString(out, c.queueName(string(r.Bytes())))
	}
	var count uint64
	if flags&hasAttributes != 0 {
		count = r.Uvarint()
	}
	if len(traceParent) > 0 {
		out[1] |= hasAttributes
		out = append(binary.AppendUvarint(out, count+1), byte(message.AttributeUser))
		out = change.AppendString(change.AppendString(out, message.AttributeTraceParent), "")
		out = change.AppendBytes(out, traceParent)
	} else if flags&hasAttributes != 0 {
		out = binary.AppendUvarint(out, count)
	}
	for ; count > 0 && !r.Failed; count-- {
		kind := r.Byte()
		name := r.Bytes()
		valueType := string(r.Bytes())
		value := r.Bytes()
		switch system := message.AttributeKind(kind) == message.AttributeSystem; {
		case system && string(name) == "scheduled-publish":
			value = scheduledPublish(value)
		case system && string(name) == "jms":
			valueType, value = envelope(value)
		}
		out = change.AppendBytes(append(out, kind), name)
		out = change.AppendBytes(change.AppendString(out, valueType), value)
	}
	keep(len(r.Rest)) // body
	return out, finish(&r)
}

// envelope converts the envelope of an OpenWire message. It gains a transaction number of 0, and a type that says whether
// the body is text.
func envelope(value []byte) (valueType string, converted []byte) {
	const textMessage = 28 // the OpenWire type, with which the frontend's own fields start
	r := change.Reader{Rest: value}
	r.Take(8 + 8) // start of the message ID, timestamp
	r.Bytes()     // JMSMessageID
	converted = slices.Concat(value[:len(value)-len(r.Rest)], []byte{0}, r.Rest)
	if r.Byte() == textMessage {
		return "Binary.text", converted
	}
	return "Binary", converted
}

// scheduledPublish converts the options of a delayed publish. The result names no user. Format 5 lacks the groups that
// another check of the ACL would need, and the publish was authorized when it was sent.
func scheduledPublish(value []byte) []byte {
	const retain, unreliable = 1, 2
	r := change.Reader{Rest: value}
	flags := r.Byte()
	from := string(r.Bytes())
	user := string(r.Bytes())
	out := change.AppendBool(change.AppendBool(nil, flags&retain != 0), flags&unreliable != 0)
	return change.AppendString(out, publisherID(from, user))
}
