package mqttspec

import (
	"encoding/binary"
	"slices"
	"strings"
)

// Control packet types.
const (
	mqCONNECT     = 1
	mqCONNACK     = 2
	mqPUBLISH     = 3
	mqPUBACK      = 4
	mqPUBREC      = 5
	mqPUBREL      = 6
	mqPUBCOMP     = 7
	mqSUBSCRIBE   = 8
	mqSUBACK      = 9
	mqUNSUBSCRIBE = 10
	mqUNSUBACK    = 11
	mqPINGREQ     = 12
	mqPINGRESP    = 13
	mqDISCONNECT  = 14
	mqAUTH        = 15
)

// MQTT 5 property identifiers.
const (
	mqPayloadFormat   = 0x01
	mqMessageExpiry   = 0x02
	mqContentType     = 0x03
	mqResponseTopic   = 0x08
	mqCorrelationData = 0x09
	mqSubscriptionID  = 0x0b
	mqSessionExpiry   = 0x11
	mqAssignedID      = 0x12
	mqServerKeepAlive = 0x13
	mqAuthMethod      = 0x15
	mqAuthData        = 0x16
	mqRequestProblem  = 0x17
	mqWillDelay       = 0x18
	mqRequestResponse = 0x19
	mqResponseInfo    = 0x1a
	mqReasonString    = 0x1f
	mqReceiveMax      = 0x21
	mqAliasMaximum    = 0x22
	mqAlias           = 0x23
	mqMaximumQoS      = 0x24
	mqRetainAvailable = 0x25
	mqUserProperty    = 0x26
	mqMaxPacket       = 0x27
)

// mqPacket is a received packet.
type mqPacket struct {
	head byte
	body []byte
	size int // total bytes, including the fixed header
}

func (p mqPacket) kind() byte { return p.head >> 4 }

// pid returns the packet identifier, for packet types whose body starts with that field.
func (p mqPacket) pid() uint16 {
	if len(p.body) < 2 {
		return 0
	}
	return binary.BigEndian.Uint16(p.body)
}

// reason returns the reason code of a PUBACK, PUBREC, PUBREL, PUBCOMP or DISCONNECT.
func (p mqPacket) reason() byte {
	at := 2
	if p.kind() == mqDISCONNECT || p.kind() == mqAUTH {
		at = 0
	}
	if len(p.body) <= at {
		return 0
	}
	return p.body[at]
}

// mqProps is a list of encoded properties, each starting with its identifier.
type mqProps []string

// value returns the encoded value of the first property with the given identifier.
func (ps mqProps) value(id byte) (string, bool) {
	for _, p := range ps {
		if p[0] == id {
			return p[1:], true
		}
	}
	return "", false
}

// number returns the value of a two- or four-byte integer property, or the given default if it is absent.
func (ps mqProps) number(id byte, missing int) int {
	v, ok := ps.value(id)
	if !ok {
		return missing
	}
	n := 0
	for _, b := range []byte(v) {
		n = n<<8 | int(b)
	}
	return n
}

func (ps mqProps) all(id byte) mqProps {
	return slices.DeleteFunc(slices.Clone(ps), func(p string) bool { return p[0] != id })
}

// mqMessage holds the fields of a PUBLISH packet.
type mqMessage struct {
	topic, payload string
	qos            byte
	retain, dup    bool
	pid            uint16
	props          mqProps
}

// Encoders for packet fields and properties.
func mq16(n uint16) string             { return string(binary.BigEndian.AppendUint16(nil, n)) }
func mq32(n uint32) string             { return string(binary.BigEndian.AppendUint32(nil, n)) }
func mqString(s string) string         { return mq16(uint16(len(s))) + s }
func mqPair(k, v string) string        { return "\x26" + mqString(k) + mqString(v) }
func mqText(id byte, s string) string  { return string([]byte{id}) + mqString(s) }
func mqByte(id, b byte) string         { return string([]byte{id, b}) }
func mqShort(id byte, n uint16) string { return string([]byte{id}) + mq16(n) }
func mqLong(id byte, n uint32) string  { return string([]byte{id}) + mq32(n) }
func mqSubID(n int) string             { return "\x0b" + mqVar(n) }

// mqVar encodes n as an MQTT Variable Byte Integer.
func mqVar(n int) string {
	var b []byte
	for ; n >= 128; n >>= 7 {
		b = append(b, byte(n)|0x80)
	}
	return string(append(b, byte(n)))
}

// mqRaw encodes a packet from its first byte and its body. It inserts MQTT's Remaining Length field between them.
func mqRaw(head byte, parts ...string) string {
	body := strings.Join(parts, "")
	return string([]byte{head}) + mqVar(len(body)) + body
}

// block encodes a property block. It returns "" in MQTT 3.1.1, which has no properties.
func (s *spec) block(props ...string) string {
	if s.v < 5 {
		return ""
	}
	all := strings.Join(props, "")
	return mqVar(len(all)) + all
}

// publish encodes a PUBLISH packet.
func (s *spec) publish(m mqMessage) string {
	head := byte(mqPUBLISH<<4) | m.qos<<1
	if m.retain {
		head |= 1
	}
	if m.dup {
		head |= 8
	}
	id := ""
	if m.qos > 0 {
		id = mq16(m.pid)
	}
	return mqRaw(head, mqString(m.topic), id, s.block(m.props...), m.payload)
}

// subscribe encodes a SUBSCRIBE packet from entries built by mqFilter.
func (s *spec) subscribe(pid uint16, props string, filters ...string) string {
	return mqRaw(mqSUBSCRIBE<<4|2, mq16(pid), s.block(props), strings.Join(filters, ""))
}

// mqFilter encodes a topic filter and its subscription options.
func mqFilter(filter string, options byte) string { return mqString(filter) + string([]byte{options}) }

func (s *spec) unsubscribe(pid uint16, filters ...string) string {
	body := ""
	for _, f := range filters {
		body += mqString(f)
	}
	return mqRaw(mqUNSUBSCRIBE<<4|2, mq16(pid), s.block(), body)
}

// mqAck encodes a PUBACK, PUBREC, PUBREL or PUBCOMP with an optional reason code.
func mqAck(kind byte, pid uint16, reason ...byte) string {
	head := kind << 4
	if kind == mqPUBREL {
		head |= 2
	}
	return mqRaw(head, mq16(pid), string(reason))
}

// specConnect holds CONNECT options. The zero value requests a clean, non-persistent session.
type specConnect struct {
	id         string // generated if empty
	noID       bool
	persistent bool // resume or create a persistent session
	fresh      bool // MQTT 5: discard any existing session (Clean Start) and create a persistent one
	keepAlive  uint16
	will       *mqMessage
	delay      uint32 // will delay in seconds
	user       string
	pass       string
	props      []string // MQTT 5 only
	expiry     uint32   // seconds until a persistent session expires (MQTT 5 only); the default is 300
}

// connectPacket encodes a CONNECT packet.
func (s *spec) connectPacket(o specConnect) string {
	var flags byte
	if !o.persistent {
		flags |= 2
	}
	props := slices.Clone(o.props)
	if o.expiry == 0 {
		o.expiry = 300
	}
	if o.persistent || o.fresh {
		props = append(props, mqLong(mqSessionExpiry, o.expiry))
	}
	payload := mqString(o.id)
	if w := o.will; w != nil {
		flags |= 4 | w.qos<<3
		if w.retain {
			flags |= 0x20
		}
		inside := slices.Clone([]string(w.props))
		if o.delay > 0 {
			inside = append(inside, mqLong(mqWillDelay, o.delay))
		}
		payload += s.block(inside...) + mqString(w.topic) + mqString(w.payload)
	}
	if o.user != "" {
		flags |= 0x80
		payload += mqString(o.user)
	}
	if o.pass != "" {
		flags |= 0x40
		payload += mqString(o.pass)
	}
	return s.rawConnect(flags, o.keepAlive, s.block(props...)+payload)
}

// rawConnect encodes a CONNECT packet from raw flags, the keep-alive and the remaining bytes.
func (s *spec) rawConnect(flags byte, alive uint16, rest string) string {
	return mqRaw(mqCONNECT<<4, mqString("MQTT"), string([]byte{s.v, flags}), mq16(alive), rest)
}

// mqDecodeVar decodes the variable byte integer at the start of b.
func mqDecodeVar(b string) (n int, rest string, ok bool) {
	for i := 0; i < len(b) && i < 4; i++ {
		n |= int(b[i]&0x7f) << (7 * i)
		if b[i] < 0x80 {
			return n, b[i+1:], true
		}
	}
	return 0, b, false
}

// decodeProps decodes the property block at the start of b and returns the remaining bytes.
func (s *spec) decodeProps(b string) (mqProps, string) {
	s.Helper()
	if s.v < 5 {
		return nil, b
	}
	n, rest, ok := mqDecodeVar(b)
	if !ok || n > len(rest) {
		s.Fatalf("truncated property block %x", b)
	}
	b, rest = rest[:n], rest[n:]
	var props mqProps
	for b != "" {
		size := mqPropSize(b)
		if size > len(b) {
			s.Fatalf("truncated property %x", b)
		}
		props = append(props, b[:size])
		b = b[size:]
	}
	return props, rest
}

// mqPropSize returns the length of the first property in b.
func mqPropSize(b string) int {
	text := func(at int) int {
		if len(b) < at+2 {
			return 1 << 20
		}
		return at + 2 + int(binary.BigEndian.Uint16([]byte(b[at:])))
	}
	switch b[0] {
	case mqPayloadFormat, mqRequestProblem, mqRequestResponse, mqMaximumQoS, mqRetainAvailable, 0x28, 0x29, 0x2a:
		return 2
	case mqServerKeepAlive, mqReceiveMax, mqAliasMaximum, mqAlias:
		return 3
	case mqMessageExpiry, mqSessionExpiry, mqWillDelay, mqMaxPacket:
		return 5
	case mqSubscriptionID:
		_, rest, _ := mqDecodeVar(b[1:])
		return len(b) - len(rest)
	case mqUserProperty:
		return text(text(1))
	}
	return text(1)
}

// decodeMessage decodes a PUBLISH packet.
func (s *spec) decodeMessage(p mqPacket) mqMessage {
	s.Helper()
	m := mqMessage{qos: p.head >> 1 & 3, retain: p.head&1 > 0, dup: p.head&8 > 0}
	if p.kind() != mqPUBLISH || len(p.body) < 2 {
		s.Fatalf("packet %x %x is not a PUBLISH", p.head, p.body)
	}
	b := string(p.body)
	n := 2 + int(p.pid())
	if len(b) < n {
		s.Fatalf("PUBLISH %x has a truncated topic", b)
	}
	m.topic, b = b[2:n], b[n:]
	if m.qos > 0 {
		if len(b) < 2 {
			s.Fatalf("the PUBLISH for topic %q has no packet identifier", m.topic)
		}
		m.pid, b = binary.BigEndian.Uint16([]byte(b)), b[2:]
	}
	m.props, m.payload = s.decodeProps(b)
	return m
}
