package wire

import (
	"encoding/binary"

	"github.com/mochi-mqtt/server/v2/packets"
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
	return append(b, o.Payload...)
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

// AppendSuback appends a SUBACK or an UNSUBACK. An MQTT 3 UNSUBACK omits the codes.
func AppendSuback(b []byte, v Version, t byte, id uint16, codes []byte) []byte {
	if t == packets.Unsuback && v != V5 {
		codes = nil
	}
	n := 2 + len(codes)
	if v == V5 {
		n++
	}
	b = binary.BigEndian.AppendUint16(appendVarint(append(b, t<<4), n), id)
	if v == V5 {
		b = append(b, 0)
	}
	return append(b, codes...)
}

// AppendPingresp appends a PINGRESP.
func AppendPingresp(b []byte) []byte { return append(b, packets.Pingresp<<4, 0) }

// Connack is a CONNACK packet. Unset properties are omitted.
type Connack struct {
	Present       bool // Session Present flag
	Reason        packets.Code
	Text          string
	AssignedID    string
	HasExpiry     bool
	SessionExpiry uint32
	HasKeepAlive  bool
	KeepAlive     uint16
	ReceiveMax    uint16
	AliasMax      uint16
	MaxPacket     uint32
}

// Append appends the encoded packet to b.
func (c *Connack) Append(b []byte, v Version) []byte {
	present := byte(0)
	if c.Present && v != V31 { // MQTT 3.1 has no Session Present flag; the byte is reserved
		present = 1
	}
	if v != V5 {
		return append(b, packets.Connack<<4, 2, present, v3ReturnCode(c.Reason))
	}
	var p []byte
	if c.HasExpiry {
		p = binary.BigEndian.AppendUint32(append(p, packets.PropSessionExpiryInterval), c.SessionExpiry)
	}
	if c.ReceiveMax > 0 {
		p = binary.BigEndian.AppendUint16(append(p, packets.PropReceiveMaximum), c.ReceiveMax)
	}
	if c.MaxPacket > 0 {
		p = binary.BigEndian.AppendUint32(append(p, packets.PropMaximumPacketSize), c.MaxPacket)
	}
	if c.AssignedID != "" {
		p = appendBytes(append(p, packets.PropAssignedClientID), c.AssignedID)
	}
	if c.AliasMax > 0 {
		p = binary.BigEndian.AppendUint16(append(p, packets.PropTopicAliasMaximum), c.AliasMax)
	}
	if c.HasKeepAlive {
		p = binary.BigEndian.AppendUint16(append(p, packets.PropServerKeepAlive), c.KeepAlive)
	}
	if c.Text != "" {
		p = appendBytes(append(p, packets.PropReasonString), c.Text)
	}
	b = appendVarint(append(b, packets.Connack<<4), 2+varintLen(len(p))+len(p))
	b = append(b, present, c.Reason.Code)
	return append(appendVarint(b, len(p)), p...)
}

// v3ReturnCode maps a reason code to the closest MQTT 3 CONNACK return code. It does not use packets.V5CodesToV3, which
// reports a wrong password as "not authorized".
func v3ReturnCode(r packets.Code) byte {
	switch r.Code {
	case packets.CodeSuccess.Code:
		return r.Code
	case packets.ErrUnsupportedProtocolVersion.Code:
		return packets.Err3UnsupportedProtocolVersion.Code
	case packets.ErrClientIdentifierNotValid.Code:
		return packets.Err3ClientIdentifierNotValid.Code
	case packets.ErrBadUsernameOrPassword.Code:
		return packets.ErrMalformedUsernameOrPassword.Code
	case packets.ErrNotAuthorized.Code, packets.ErrBadAuthenticationMethod.Code:
		return packets.Err3NotAuthorized.Code
	}
	return packets.Err3ServerUnavailable.Code
}

// AppendFailure appends a DISCONNECT, PUBACK or PUBREC with a reason code and an optional reason string. The packet ID
// is unused for DISCONNECT.
//
// MQTT 3 cannot report failures, so for that version nothing is appended.
func AppendFailure(b []byte, v Version, t byte, id uint16, r packets.Code, text string) []byte {
	if v != V5 {
		return b
	}
	var body []byte
	if t != packets.Disconnect {
		body = binary.BigEndian.AppendUint16(body, id)
	}
	if body = append(body, r.Code); text != "" {
		body = appendBytes(append(appendVarint(body, 3+len(text)), packets.PropReasonString), text)
	}
	return append(appendVarint(append(b, t<<4), len(body)), body...)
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
