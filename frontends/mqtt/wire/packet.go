package wire

import (
	"encoding/binary"
	"fmt"
	"unicode/utf8"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/internal/printable"
)

// Version identifies an MQTT version by the Protocol Level byte of the CONNECT packet.
type Version byte

// Supported protocol versions.
const (
	V31  Version = 3
	V311 Version = 4
	V5   Version = 5
)

// Failed reports whether a reason code indicates an error.
func Failed(code byte) bool { return code >= packets.ErrUnspecifiedError.Code }

// Error describes a malformed or refused packet, with the reason code to send to the client.
type Error struct {
	Reason packets.Code
	Text   string
	Cause  error // for the log; never sent to the client
}

// Error returns the text followed by the reason code and the cause, if any.
func (e *Error) Error() string {
	text := fmt.Sprintf("%s (0x%02X)", e.Text, e.Reason.Code)
	if e.Cause != nil {
		text += ": " + e.Cause.Error()
	}
	return text
}

// Errorf returns an Error with formatted text. It escapes control characters, which may come from a client.
func Errorf(r packets.Code, format string, args ...any) *Error {
	return &Error{Reason: r, Text: printable.Escape(fmt.Sprintf(format, args...), "")}
}

// Packet is an undecoded packet. Body is valid until the next [Reader.Fill].
type Packet struct {
	Type  byte // packet type, such as packets.Publish
	Flags byte
	Body  []byte
	Size  int // bytes, including the fixed header
}

// These are the bits of Publish.Zeros and Will.Zeros. A set bit means that the client sent the property with a zero
// value instead of omitting it. The bits are stored on disk, so they must not be renumbered.
const (
	ZeroFormat = 1 << iota
	ZeroContentType
	ZeroExpiry
)

// Publish is a PUBLISH from a client. Its slices alias the packet body.
type Publish struct {
	ID          uint16
	QoS         byte
	Dup, Retain bool
	HasExpiry   bool
	Format      bool   // the payload is declared to be UTF-8
	Zeros       byte   // bit set of the properties that were sent with a zero value
	Alias       uint16 // topic alias, or 0
	Expiry      uint32 // Message Expiry Interval, in seconds
	Users       int    // number of user properties
	Topic       []byte
	Payload     []byte

	ContentType   []byte
	ResponseTopic []byte // nil if absent
	Correlation   []byte // nil if absent
	users         []byte // encoded properties, starting at the first user property
}

// ParsePublish reads a PUBLISH into p.
func ParsePublish(pk *Packet, v Version, p *Publish) error {
	*p = Publish{QoS: pk.Flags >> 1 & 3, Dup: pk.Flags&8 != 0, Retain: pk.Flags&1 != 0}
	switch {
	case p.QoS == 3:
		return Errorf(packets.ErrMalformedPacket, "invalid QoS 3 in PUBLISH")
	case p.QoS == 0 && p.Dup && v != V31:
		return Errorf(packets.ErrMalformedPacket, "DUP flag set in a QoS 0 PUBLISH")
	}
	b := pk.Body
	var err error
	if p.Topic, b, err = cutText(b); err != nil {
		return err
	}
	if p.QoS > 0 {
		if p.ID, b, err = cutID(b); err != nil {
			return err
		}
	}
	if v == V5 {
		if b, err = p.parseProperties(b); err != nil {
			return err
		}
	}
	p.Payload = b
	if len(p.Topic) == 0 && p.Alias == 0 {
		return Errorf(packets.ErrProtocolViolation, "PUBLISH has no topic")
	}
	for _, c := range p.Topic {
		if c == '+' || c == '#' {
			return Errorf(packets.ErrTopicNameInvalid, "topic name contains a wildcard")
		}
	}
	return nil
}

// parseProperties decodes the properties at the start of b and returns the remaining bytes.
func (p *Publish) parseProperties(b []byte) ([]byte, error) {
	s, rest, err := properties(b, packets.Publish)
	if err != nil {
		return nil, err
	}
	for s.next() {
		switch s.id {
		case packets.PropPayloadFormat:
			p.Format = s.number == 1
		case packets.PropMessageExpiryInterval:
			p.Expiry = s.number
			p.HasExpiry = true
		case packets.PropContentType:
			p.ContentType = s.value
		case packets.PropResponseTopic:
			p.ResponseTopic = s.value
		case packets.PropCorrelationData:
			p.Correlation = s.value
		case packets.PropTopicAlias:
			if s.number == 0 {
				return nil, Errorf(packets.ErrTopicAliasInvalid, "topic alias must not be 0")
			}
			p.Alias = uint16(s.number)
		case packets.PropSubscriptionIdentifier:
			return nil, Errorf(packets.ErrProtocolViolation,
				"clients must not send a subscription identifier in PUBLISH")
		case packets.PropUser:
			if p.Users == 0 {
				p.users = s.all[s.at:]
			}
			p.Users++
		}
	}
	p.Zeros = s.zeros
	return rest, s.err
}

// EachUser calls visit with the user properties in order.
func (p *Publish) EachUser(visit func(name, value []byte)) {
	s := scanner{packetType: packets.Publish, all: p.users}
	for s.next() {
		if s.id == packets.PropUser {
			visit(s.value, s.second)
		}
	}
}

// Ack is a PUBACK, PUBREC, PUBREL or PUBCOMP.
type Ack struct {
	ID     uint16
	Reason byte
}

// ParseAck reads an acknowledgement.
func ParseAck(pk *Packet, v Version) (Ack, error) {
	id, b, err := cutID(pk.Body)
	a := Ack{ID: id}
	if err != nil || len(b) == 0 {
		return a, err
	}
	if v != V5 {
		return a, Errorf(packets.ErrMalformedPacket, "trailing bytes in acknowledgement")
	}
	a.Reason = b[0]
	if a.Reason != packets.CodeSuccess.Code && !validAckReason(pk.Type, a.Reason) {
		return a, Errorf(packets.ErrProtocolViolation, "invalid reason code 0x%02X for packet type %d", b[0], pk.Type)
	}
	if len(b) == 1 {
		return a, nil
	}
	return a, checkProperties(b[1:], pk.Type)
}

// validAckReason reports whether a reason code is allowed in an acknowledgement of type t.
func validAckReason(t, code byte) bool {
	if t == packets.Puback {
		t = packets.Pubrec // both have the same codes, but mochi-mqtt lists them only for PUBREC
	}
	pk := packets.Packet{FixedHeader: packets.FixedHeader{Type: t}, ReasonCode: code}
	return pk.ReasonCodeValid()
}

func cutID(b []byte) (uint16, []byte, error) {
	if len(b) < 2 {
		return 0, nil, Errorf(packets.ErrMalformedPacket, "truncated packet")
	}
	id := binary.BigEndian.Uint16(b)
	if id == 0 {
		return 0, nil, Errorf(packets.ErrProtocolViolation, "packet identifier must not be 0")
	}
	return id, b[2:], nil
}

func cutBytes(b []byte) (value, rest []byte, err error) {
	if len(b) < 2 {
		return nil, nil, Errorf(packets.ErrMalformedPacket, "truncated packet")
	}
	n := int(binary.BigEndian.Uint16(b))
	if len(b) < 2+n {
		return nil, nil, Errorf(packets.ErrMalformedPacket, "truncated packet")
	}
	return b[2 : 2+n : 2+n], b[2+n:], nil
}

func cutText(b []byte) (value, rest []byte, err error) {
	if value, rest, err = cutBytes(b); err == nil && !ValidText(value) {
		err = Errorf(packets.ErrMalformedPacket, "string contains invalid UTF-8 or a null character")
	}
	return value, rest, err
}

// ValidText reports whether b is UTF-8 without null characters, as MQTT requires of strings.
func ValidText(b []byte) bool {
	ascii := true
	for _, c := range b {
		if c == 0 {
			return false
		}
		ascii = ascii && c < utf8.RuneSelf
	}
	return ascii || utf8.Valid(b)
}
