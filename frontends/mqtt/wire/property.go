package wire

import "encoding/binary"

// Property identifiers (MQTT 5, section 2.2.2.2).
const (
	propFormat          = 1
	propExpiry          = 2
	propContentType     = 3
	propResponseTopic   = 8
	propCorrelation     = 9
	propSubscriptionID  = 11
	propSessionExpiry   = 17
	propAssignedID      = 18
	propServerKeepAlive = 19
	propAuthMethod      = 21
	propAuthData        = 22
	propProblemInfo     = 23
	propWillDelay       = 24
	propResponseInfo    = 25
	propReasonString    = 31
	propReceiveMax      = 33
	propAliasMax        = 34
	propAlias           = 35
	propUser            = 38
	propMaxPacket       = 39
)

// will is a made-up packet type that stands for a will message. It lets a will's properties be validated like those of
// a real packet.
const will Type = 16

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
	const publishes = 1<<PUBLISH | 1<<will
	const acks = 1<<PUBACK | 1<<PUBREC | 1<<PUBREL | 1<<PUBCOMP
	switch id {
	case propFormat:
		return typeByte, publishes
	case propExpiry:
		return typeUint32, publishes
	case propContentType, propResponseTopic:
		return typeString, publishes
	case propCorrelation:
		return typeBinary, publishes
	case propSubscriptionID:
		return typeVarint, 1<<PUBLISH | 1<<SUBSCRIBE
	case propSessionExpiry:
		return typeUint32, 1<<CONNECT | 1<<DISCONNECT
	case propAuthMethod:
		return typeString, 1<<CONNECT | 1<<AUTH
	case propAuthData:
		return typeBinary, 1<<CONNECT | 1<<AUTH
	case propProblemInfo, propResponseInfo:
		return typeByte, 1 << CONNECT
	case propWillDelay:
		return typeUint32, 1 << will
	case propReasonString:
		return typeString, acks | 1<<DISCONNECT | 1<<AUTH
	case propReceiveMax, propAliasMax:
		return typeUint16, 1 << CONNECT
	case propAlias:
		return typeUint16, 1 << PUBLISH
	case propUser:
		return typeStringPair, publishes | acks | 1<<CONNECT | 1<<SUBSCRIBE | 1<<UNSUBSCRIBE | 1<<DISCONNECT | 1<<AUTH
	case propMaxPacket:
		return typeUint32, 1 << CONNECT
	}
	return typeNone, 0
}

// scanner iterates over encoded properties.
type scanner struct {
	packetType Type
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
func properties(b []byte, packetType Type) (scanner, []byte, error) {
	n, size, err := cutVarint(b)
	if err != nil {
		return scanner{}, nil, err
	}
	if n > len(b)-size {
		return scanner{}, nil, Errorf(MalformedPacket, "truncated properties")
	}
	return scanner{packetType: packetType, all: b[size : size+n]}, b[size+n:], nil
}

// checkProperties validates the properties in b and checks that no bytes follow them.
func checkProperties(b []byte, packetType Type) error {
	s, rest, err := properties(b, packetType)
	if err != nil {
		return err
	}
	if len(rest) > 0 {
		return Errorf(MalformedPacket, "trailing bytes after properties")
	}
	for s.next() {
	}
	return s.err
}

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
		s.err = Errorf(MalformedPacket, "property %d is not allowed in this packet", s.id)
		return false
	}
	if s.seen&(1<<s.id) != 0 && s.id != propUser && (s.id != propSubscriptionID || s.packetType != PUBLISH) {
		s.err = Errorf(ProtocolError, "duplicate property %d", s.id)
		return false
	}
	s.seen |= 1 << s.id
	s.err = s.read(f)
	if s.err == nil {
		s.err = s.validate()
	}
	switch {
	case s.id == propFormat && s.number == 0:
		s.zeros |= ZeroFormat
	case s.id == propContentType && len(s.value) == 0:
		s.zeros |= ZeroContentType
	case s.id == propExpiry && s.number == 0:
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
		return Errorf(MalformedPacket, "truncated property")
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
		s.number, rest = uint32(n), b[size:]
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
	case propFormat, propProblemInfo, propResponseInfo:
		bad = s.number > 1
	case propReceiveMax, propMaxPacket, propSubscriptionID:
		bad = s.number == 0
	case propResponseTopic:
		bad = len(s.value) == 0
		for _, c := range s.value {
			bad = bad || c == '+' || c == '#'
		}
	}
	if bad {
		return Errorf(ProtocolError, "invalid value for property %d", s.id)
	}
	return nil
}

// cutVarint decodes a Variable Byte Integer, which must be minimally encoded in at most four bytes.
func cutVarint(b []byte) (n, size int, err error) {
	for size < 4 {
		if size == len(b) {
			return 0, 0, Errorf(MalformedPacket, "truncated packet")
		}
		c := b[size]
		n |= int(c&0x7f) << (7 * size)
		size++
		if c < 0x80 {
			if c == 0 && size > 1 {
				return 0, 0, Errorf(MalformedPacket, "variable byte integer is not minimally encoded")
			}
			return n, size, nil
		}
	}
	return 0, 0, Errorf(MalformedPacket, "variable byte integer exceeds four bytes")
}
