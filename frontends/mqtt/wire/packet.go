package wire

import (
	"encoding/binary"
	"fmt"
	"unicode/utf8"
)

// Version identifies an MQTT version by the Protocol Level byte of the CONNECT packet.
type Version byte

// Supported protocol versions.
const (
	V31  Version = 3
	V311 Version = 4
	V5   Version = 5
)

// Type is the type of a packet.
type Type byte

// Control packet types.
const (
	CONNECT     Type = 1
	CONNACK     Type = 2
	PUBLISH     Type = 3
	PUBACK      Type = 4
	PUBREC      Type = 5
	PUBREL      Type = 6
	PUBCOMP     Type = 7
	SUBSCRIBE   Type = 8
	SUBACK      Type = 9
	UNSUBSCRIBE Type = 10
	UNSUBACK    Type = 11
	PINGREQ     Type = 12
	PINGRESP    Type = 13
	DISCONNECT  Type = 14
	AUTH        Type = 15
)

// Reason is an MQTT 5 reason code.
type Reason byte

// Reason codes used by the broker (MQTT 5, section 2.4).
const (
	Success              Reason = 0x00
	DisconnectWithWill   Reason = 0x04
	NoMatchingSubscriber Reason = 0x10
	NoSubscription       Reason = 0x11
	Unspecified          Reason = 0x80
	MalformedPacket      Reason = 0x81
	ProtocolError        Reason = 0x82
	ImplementationError  Reason = 0x83
	UnsupportedVersion   Reason = 0x84
	BadClientID          Reason = 0x85
	BadUserOrPassword    Reason = 0x86
	NotAuthorized        Reason = 0x87
	ServerUnavailable    Reason = 0x88
	ServerBusy           Reason = 0x89
	ServerShuttingDown   Reason = 0x8B
	BadAuthentication    Reason = 0x8C
	KeepAliveTimeout     Reason = 0x8D
	SessionTakenOver     Reason = 0x8E
	BadFilter            Reason = 0x8F
	BadTopic             Reason = 0x90
	IDNotFound           Reason = 0x92
	ReceiveMaxExceeded   Reason = 0x93
	BadAlias             Reason = 0x94
	PacketTooLarge       Reason = 0x95
	QuotaExceeded        Reason = 0x97
	AdministrativeAction Reason = 0x98
	PayloadFormatInvalid Reason = 0x99
)

// Failed reports whether r indicates an error.
func (r Reason) Failed() bool { return r >= Unspecified }

// Error describes a malformed or refused packet, with the reason code to send to the client.
type Error struct {
	Reason Reason
	Text   string
}

// Error returns the text followed by the reason code.
func (e *Error) Error() string { return fmt.Sprintf("%s (0x%02X)", e.Text, byte(e.Reason)) }

// Errorf returns an Error with formatted text.
func Errorf(r Reason, format string, args ...any) *Error {
	return &Error{Reason: r, Text: fmt.Sprintf(format, args...)}
}

// Packet is an undecoded packet. Body is valid until the next [Reader.Fill].
type Packet struct {
	Type  Type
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
		return Errorf(MalformedPacket, "invalid QoS 3 in PUBLISH")
	case p.QoS == 0 && p.Dup && v != V31:
		return Errorf(MalformedPacket, "DUP flag set in a QoS 0 PUBLISH")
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
		return Errorf(ProtocolError, "PUBLISH has no topic")
	}
	for _, c := range p.Topic {
		if c == '+' || c == '#' {
			return Errorf(BadTopic, "topic name contains a wildcard")
		}
	}
	return nil
}

// parseProperties decodes the properties at the start of b and returns the remaining bytes.
func (p *Publish) parseProperties(b []byte) ([]byte, error) {
	s, rest, err := properties(b, PUBLISH)
	if err != nil {
		return nil, err
	}
	for s.next() {
		switch s.id {
		case propFormat:
			p.Format = s.number == 1
		case propExpiry:
			p.Expiry, p.HasExpiry = s.number, true
		case propContentType:
			p.ContentType = s.value
		case propResponseTopic:
			p.ResponseTopic = s.value
		case propCorrelation:
			p.Correlation = s.value
		case propAlias:
			if s.number == 0 {
				return nil, Errorf(BadAlias, "topic alias must not be 0")
			}
			p.Alias = uint16(s.number)
		case propSubscriptionID:
			return nil, Errorf(ProtocolError, "clients must not send a subscription identifier in PUBLISH")
		case propUser:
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
	s := scanner{packetType: PUBLISH, all: p.users}
	for s.next() {
		if s.id == propUser {
			visit(s.value, s.second)
		}
	}
}

// Ack is a PUBACK, PUBREC, PUBREL or PUBCOMP.
type Ack struct {
	ID     uint16
	Reason Reason
}

// ParseAck reads an acknowledgement.
func ParseAck(pk *Packet, v Version) (Ack, error) {
	id, b, err := cutID(pk.Body)
	a := Ack{ID: id}
	if err != nil || len(b) == 0 {
		return a, err
	}
	if v != V5 {
		return a, Errorf(MalformedPacket, "trailing bytes in acknowledgement")
	}
	a.Reason = Reason(b[0])
	if !a.Reason.validFor(pk.Type) {
		return a, Errorf(ProtocolError, "invalid reason code 0x%02X for packet type %d", b[0], pk.Type)
	}
	if len(b) == 1 {
		return a, nil
	}
	return a, checkProperties(b[1:], pk.Type)
}

// validFor reports whether r is allowed in an acknowledgement of type t.
func (r Reason) validFor(t Type) bool {
	if t == PUBREL || t == PUBCOMP {
		return r == Success || r == IDNotFound
	}
	switch r {
	case Success, NoMatchingSubscriber, Unspecified, ImplementationError, NotAuthorized, BadTopic, 0x91, QuotaExceeded, PayloadFormatInvalid:
		return true
	}
	return false
}

func cutID(b []byte) (uint16, []byte, error) {
	if len(b) < 2 {
		return 0, nil, Errorf(MalformedPacket, "truncated packet")
	}
	id := binary.BigEndian.Uint16(b)
	if id == 0 {
		return 0, nil, Errorf(ProtocolError, "packet identifier must not be 0")
	}
	return id, b[2:], nil
}

func cutBytes(b []byte) (value, rest []byte, err error) {
	if len(b) < 2 {
		return nil, nil, Errorf(MalformedPacket, "truncated packet")
	}
	n := int(binary.BigEndian.Uint16(b))
	if len(b) < 2+n {
		return nil, nil, Errorf(MalformedPacket, "truncated packet")
	}
	return b[2 : 2+n : 2+n], b[2+n:], nil
}

func cutText(b []byte) (value, rest []byte, err error) {
	if value, rest, err = cutBytes(b); err == nil && !ValidText(value) {
		err = Errorf(MalformedPacket, "string contains invalid UTF-8 or a null character")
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
