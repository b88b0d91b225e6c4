package wire

import (
	"encoding/binary"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/internal/bulk"
)

// Outgoing is a PUBLISH to a client.
type Outgoing struct {
	Topic       []byte // empty if the client already knows which topic Alias stands for
	Alias       uint16 // topic alias, or 0
	ID          uint16
	QoS         byte
	Dup, Retain bool
	Properties  []byte // encoded MQTT 5 properties, excluding the topic alias
	Payload     []byte
}

// Len returns the encoded size of o in bytes.
func (o *Outgoing) Len(v Version) int {
	n := o.remaining(v)
	return 1 + varintLen(n) + n
}

func (o *Outgoing) remaining(v Version) int {
	n := 2 + len(o.Topic) + len(o.Payload)
	if o.QoS > 0 {
		n += 2
	}
	if v == V5 {
		p := o.propertiesLen()
		n += varintLen(p) + p
	}
	return n
}

func (o *Outgoing) propertiesLen() int {
	if o.Alias != 0 {
		return len(o.Properties) + 3
	}
	return len(o.Properties)
}

// Append appends the encoded packet to b.
func (o *Outgoing) Append(b []byte, v Version) []byte {
	return bulk.Append(o.AppendHeader(b, v), o.Payload)
}

// AppendHeader appends the part of the packet that precedes the payload.
func (o *Outgoing) AppendHeader(b []byte, v Version) []byte {
	head := packets.Publish<<4 | o.QoS<<1
	if o.Dup {
		head |= 8
	}
	if o.Retain {
		head |= 1
	}
	b = appendVarint(append(b, head), o.remaining(v))
	b = appendBytes(b, o.Topic)
	if o.QoS > 0 {
		b = binary.BigEndian.AppendUint16(b, o.ID)
	}
	if v == V5 {
		b = appendVarint(b, o.propertiesLen())
		if o.Alias != 0 {
			b = binary.BigEndian.AppendUint16(append(b, packets.PropTopicAlias), o.Alias)
		}
		b = append(b, o.Properties...)
	}
	return b
}

// AppendExpiry appends a Message Expiry Interval property.
func AppendExpiry(b []byte, seconds uint32) []byte {
	return binary.BigEndian.AppendUint32(append(b, packets.PropMessageExpiryInterval), seconds)
}

// AppendFormat appends a Payload Format Indicator property that declares UTF-8.
func AppendFormat(b []byte) []byte { return append(b, packets.PropPayloadFormat, 1) }

// AppendZeros appends the properties that a publisher sent with a zero value instead of omitting them. Subscribers then
// receive the same properties that the publisher sent. The zeros argument is a bit set: ZeroFormat adds a Payload
// Format Indicator of 0, and ZeroContentType adds an empty content type.
func AppendZeros(b []byte, zeros byte) []byte {
	if zeros&ZeroFormat != 0 {
		b = append(b, packets.PropPayloadFormat, 0)
	}
	if zeros&ZeroContentType != 0 {
		b = AppendContentType(b, "")
	}
	return b
}

// AppendContentType appends a content type.
func AppendContentType[T string | []byte](b []byte, v T) []byte {
	return appendBytes(append(b, packets.PropContentType), v)
}

// AppendResponseTopic appends a response topic.
func AppendResponseTopic[T string | []byte](b []byte, v T) []byte {
	return appendBytes(append(b, packets.PropResponseTopic), v)
}

// AppendCorrelation appends correlation data.
func AppendCorrelation[T string | []byte](b []byte, v T) []byte {
	return appendBytes(append(b, packets.PropCorrelationData), v)
}

// AppendSubscriptionID appends a Subscription Identifier property.
func AppendSubscriptionID(b []byte, id uint32) []byte {
	return appendVarint(append(b, packets.PropSubscriptionIdentifier), int(id))
}

// AppendUser appends a user property.
func AppendUser[T string | []byte](b []byte, name string, v T) []byte {
	return appendBytes(appendBytes(append(b, packets.PropUser), name), v)
}

// MaxString is the longest string or binary value, in bytes.
const MaxString = 65535

// AppendAck appends a PUBACK, PUBREC, PUBREL or PUBCOMP. Only MQTT 5 carries the reason code.
func AppendAck(b []byte, v Version, t byte, id uint16, reason byte) []byte {
	head := t << 4
	if t == packets.Pubrel {
		head |= 2
	}
	if v != V5 || reason == packets.CodeSuccess.Code {
		return binary.BigEndian.AppendUint16(append(b, head, 2), id)
	}
	return append(binary.BigEndian.AppendUint16(append(b, head, 3), id), reason)
}

func appendBytes[T string | []byte](b []byte, v T) []byte {
	return append(binary.BigEndian.AppendUint16(b, uint16(len(v))), v...)
}

func appendVarint(b []byte, n int) []byte {
	for n >= 0x80 {
		b = append(b, byte(n)|0x80)
		n >>= 7
	}
	return append(b, byte(n))
}

func varintLen(n int) int {
	size := 1
	for ; n >= 0x80; n >>= 7 {
		size++
	}
	return size
}
