package wire

import (
	"cmp"
	"encoding/binary"

	"github.com/mochi-mqtt/server/v2/packets"
)

// will is a made-up packet type that stands for a will message. It lets a will's properties be validated like those of
// a real packet.
const will byte = 16

// dataType is the encoding of a property value.
type dataType uint8

const (
	typeNone dataType = iota
	typeByte
	typeUint16
	typeUint32
	typeVarint
	typeString
	typeBinary
	typeStringPair
)

// propertyType returns a property's encoding and a bit mask of the client packet types that may carry it.
func propertyType(id byte) (dataType, uint32) {
	const publishes = 1<<packets.Publish | 1<<will
	const acks = 1<<packets.Puback | 1<<packets.Pubrec | 1<<packets.Pubrel | 1<<packets.Pubcomp
	switch id {
	case packets.PropPayloadFormat:
		return typeByte, publishes
	case packets.PropMessageExpiryInterval:
		return typeUint32, publishes
	case packets.PropContentType, packets.PropResponseTopic:
		return typeString, publishes
	case packets.PropCorrelationData:
		return typeBinary, publishes
	case packets.PropSubscriptionIdentifier:
		return typeVarint, 1<<packets.Publish | 1<<packets.Subscribe
	case packets.PropSessionExpiryInterval:
		return typeUint32, 1<<packets.Connect | 1<<packets.Disconnect
	case packets.PropAuthenticationMethod:
		return typeString, 1<<packets.Connect | 1<<packets.Auth
	case packets.PropAuthenticationData:
		return typeBinary, 1<<packets.Connect | 1<<packets.Auth
	case packets.PropRequestProblemInfo, packets.PropRequestResponseInfo:
		return typeByte, 1 << packets.Connect
	case packets.PropWillDelayInterval:
		return typeUint32, 1 << will
	case packets.PropReasonString:
		return typeString, acks | 1<<packets.Disconnect | 1<<packets.Auth
	case packets.PropReceiveMaximum, packets.PropTopicAliasMaximum:
		return typeUint16, 1 << packets.Connect
	case packets.PropTopicAlias:
		return typeUint16, 1 << packets.Publish
	case packets.PropUser:
		return typeStringPair, publishes | acks | 1<<packets.Connect | 1<<packets.Subscribe | 1<<packets.Unsubscribe |
			1<<packets.Disconnect | 1<<packets.Auth
	case packets.PropMaximumPacketSize:
		return typeUint32, 1 << packets.Connect
	}
	return typeNone, 0
}

// scanner iterates over encoded properties.
type scanner struct {
	packetType byte
	all        []byte
	pos        int
	seen       uint64
	// zeros has a bit, such as ZeroExpiry, for each property read so far that has a zero value.
	zeros byte
	err   error

	// The current property, set by next.
	id     byte
	at     int // offset of the property in scanner.all
	number uint32
	value  []byte
	second []byte // for a user property, s.value holds the name and s.second holds the value
}

// properties returns a scanner for the properties at the start of b. It also returns the bytes that follow them.
func properties(b []byte, packetType byte) (scanner, []byte, error) {
	n, size, err := cutVarint(b)
	if err != nil {
		return scanner{}, nil, err
	}
	if n > len(b)-size {
		return scanner{}, nil, Errorf(packets.ErrMalformedPacket, "truncated properties")
	}
	return scanner{packetType: packetType, all: b[size : size+n]}, b[size+n:], nil
}

// skipProperties validates the properties at the start of b. It returns their scanner.zeros and the bytes that follow.
func skipProperties(b []byte, packetType byte) (zeros byte, rest []byte, err error) {
	s, rest, err := properties(b, packetType)
	for s.next() {
	}
	return s.zeros, rest, cmp.Or(err, s.err)
}

// checkProperties validates the properties in b and checks that no bytes follow them.
func checkProperties(b []byte, packetType byte) error {
	s, rest, err := properties(b, packetType)
	if err != nil {
		return err
	}
	if len(rest) > 0 {
		return Errorf(packets.ErrMalformedPacket, "trailing bytes after properties")
	}
	for s.next() {
	}
	return s.err
}

// has reports whether the scanner has read a property with the given identifier.
func (s *scanner) has(id byte) bool { return s.seen&(1<<id) != 0 }

// next advances to the next property. It returns false at the end, or after setting s.err.
func (s *scanner) next() bool {
	if s.err != nil || s.pos == len(s.all) {
		return false
	}
	s.at = s.pos
	s.id = s.all[s.pos]
	s.pos++
	f, packetType := propertyType(s.id)
	if packetType&(1<<s.packetType) == 0 {
		s.err = Errorf(packets.ErrMalformedPacket, "property %d is not allowed in this packet", s.id)
		return false
	}
	repeatable := s.id == packets.PropUser ||
		(s.id == packets.PropSubscriptionIdentifier && s.packetType == packets.Publish)
	if s.has(s.id) && !repeatable {
		s.err = Errorf(packets.ErrProtocolViolation, "duplicate property %d", s.id)
		return false
	}
	s.seen |= 1 << s.id
	s.err = s.read(f)
	if s.err == nil {
		s.err = s.validate()
	}
	switch {
	case s.id == packets.PropPayloadFormat && s.number == 0:
		s.zeros |= ZeroFormat
	case s.id == packets.PropContentType && len(s.value) == 0:
		s.zeros |= ZeroContentType
	case s.id == packets.PropMessageExpiryInterval && s.number == 0:
		s.zeros |= ZeroExpiry
	}
	return s.err == nil
}

func (s *scanner) read(f dataType) (err error) {
	b := s.all[s.pos:]
	size := 0
	switch f {
	case typeByte:
		size = 1
	case typeUint16:
		size = 2
	case typeUint32:
		size = 4
	}
	if len(b) < size {
		return Errorf(packets.ErrMalformedPacket, "truncated property")
	}
	rest := b[size:]
	switch f {
	case typeByte:
		s.number = uint32(b[0])
	case typeUint16:
		s.number = uint32(binary.BigEndian.Uint16(b))
	case typeUint32:
		s.number = binary.BigEndian.Uint32(b)
	case typeVarint:
		n, size, err := cutVarint(b)
		if err != nil {
			return err
		}
		s.number = uint32(n)
		rest = b[size:]
	case typeString:
		s.value, rest, err = cutText(b)
	case typeBinary:
		s.value, rest, err = cutBytes(b)
	case typeStringPair:
		if s.value, rest, err = cutText(b); err == nil {
			s.second, rest, err = cutText(rest)
		}
	}
	s.pos = len(s.all) - len(rest)
	return err
}

// validate checks the value of the current property.
func (s *scanner) validate() error {
	bad := false
	switch s.id {
	case packets.PropPayloadFormat, packets.PropRequestProblemInfo, packets.PropRequestResponseInfo:
		bad = s.number > 1
	case packets.PropReceiveMaximum, packets.PropMaximumPacketSize, packets.PropSubscriptionIdentifier:
		bad = s.number == 0
	case packets.PropResponseTopic:
		bad = len(s.value) == 0
		for _, c := range s.value {
			bad = bad || c == '+' || c == '#'
		}
	}
	if bad {
		return Errorf(packets.ErrProtocolViolation, "invalid value for property %d", s.id)
	}
	return nil
}

// cutVarint decodes a Variable Byte Integer, which must be minimally encoded in at most four bytes.
func cutVarint(b []byte) (n, size int, err error) {
	for size < 4 {
		if size == len(b) {
			return 0, 0, Errorf(packets.ErrMalformedPacket, "truncated packet")
		}
		c := b[size]
		n |= int(c&0x7f) << (7 * size)
		size++
		if c < 0x80 {
			if c == 0 && size > 1 {
				return 0, 0, Errorf(packets.ErrMalformedPacket, "variable byte integer is not minimally encoded")
			}
			return n, size, nil
		}
	}
	return 0, 0, Errorf(packets.ErrMalformedPacket, "variable byte integer exceeds four bytes")
}
