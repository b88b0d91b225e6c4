package wire

import (
	"bytes"
	"cmp"
	"encoding/binary"

	"github.com/mochi-mqtt/server/v2/packets"
)

// Connect is a CONNECT packet. It shares no memory with the read buffer.
type Connect struct {
	Version Version
	// Bridge is true if the client is a Mosquitto bridge. The broker turns on the options No Local and Retain As
	// Published for a bridge's non-shared subscriptions.
	Bridge        bool
	ClientID      string
	Clean         bool
	KeepAlive     uint16 // seconds; 0 disables the keep-alive
	User          string
	Password      string
	Will          *Will // nil if absent
	SessionExpiry uint32
	ReceiveMax    uint16 // how many unacknowledged messages the client accepts, from 1 to 65,535
	MaxPacket     uint32 // bytes; 0 means no limit
	AliasMax      uint16
	ProblemInfo   bool // the client accepts reason strings and user properties in error responses
	EnhancedAuth  bool // the client asked for MQTT 5 enhanced authentication by naming a method
}

// Will is the message to publish if the client disconnects unexpectedly.
type Will struct {
	Topic   string
	Payload []byte
	QoS     byte
	Retain  bool
	Format  bool   // the payload is declared to be UTF-8
	Delay   uint32 // Will Delay Interval, in seconds
	// Expiry is the number of seconds until the message expires. The value 0 has two meanings. If Zeros has the
	// ZeroExpiry bit, the client explicitly sent 0. Otherwise, the client sent no expiry, and the message never
	// expires.
	Expiry        uint32
	ContentType   string
	ResponseTopic string
	Correlation   []byte      // nil if absent
	Users         [][2]string // user properties: name and value
	Zeros         byte        // bit set of the properties that were sent with a zero value
}

// The flags of a CONNECT.
const (
	flagReserved = 1 << iota
	flagClean
	flagWill
	flagWillQoS1
	flagWillQoS2
	flagWillRetain
	flagPassword
	flagUser
)

// flagBridge is the bit that a Mosquitto bridge sets in the protocol version.
const flagBridge = 0x80

// ParseConnect decodes a CONNECT. It returns a non-nil Connect even on error, so that the caller can respond in the
// client's protocol version. The Version field is 0 if decoding failed before the version was read.
func ParseConnect(pk *Packet) (*Connect, error) {
	c := &Connect{ReceiveMax: 65535, ProblemInfo: true}
	name, b, err := cutBytes(pk.Body)
	switch {
	case err != nil || len(b) < 4:
		return c, Errorf(packets.ErrMalformedPacket, "truncated CONNECT")
	case string(name) != "MQTT" && string(name) != "MQIsdp":
		return c, Errorf(packets.ErrMalformedPacket, "the protocol is not MQTT")
	}
	c.Version, c.Bridge = Version(b[0]&^flagBridge), b[0]&flagBridge != 0
	if v := c.Version; v < V31 || v > V5 || (v == V31) != (string(name) == "MQIsdp") || v == V5 && c.Bridge {
		return c, Errorf(packets.ErrUnsupportedProtocolVersion, "unsupported MQTT version %d", b[0])
	}
	flags := b[1]
	c.Clean, c.KeepAlive, b = flags&flagClean != 0, binary.BigEndian.Uint16(b[2:]), b[4:]
	if err = checkFlags(c.Version, flags); err == nil && c.Version == V5 {
		b, err = c.parseProperties(b)
	}
	if err != nil {
		return c, err
	}
	return c, c.parsePayload(b, flags)
}

func (c *Connect) parseProperties(b []byte) ([]byte, error) {
	s, rest, err := properties(b, packets.Connect)
	for s.next() {
		switch s.id {
		case packets.PropSessionExpiryInterval:
			c.SessionExpiry = s.number
		case packets.PropReceiveMaximum:
			c.ReceiveMax = uint16(s.number)
		case packets.PropMaximumPacketSize:
			c.MaxPacket = s.number
		case packets.PropTopicAliasMaximum:
			c.AliasMax = uint16(s.number)
		case packets.PropRequestProblemInfo:
			c.ProblemInfo = s.number == 1
		case packets.PropAuthenticationMethod:
			c.EnhancedAuth = true
		}
	}
	if s.err == nil && s.seen&(1<<packets.PropAuthenticationData) != 0 && !c.EnhancedAuth {
		s.err = Errorf(packets.ErrProtocolViolation, "authentication data without an authentication method")
	}
	return rest, cmp.Or(err, s.err)
}

func (c *Connect) parsePayload(b []byte, flags byte) error {
	id, b, err := cutText(b)
	if err == nil && flags&flagWill != 0 {
		c.Will = &Will{QoS: flags >> 3 & 3, Retain: flags&flagWillRetain != 0}
		b, err = c.Will.parse(b, c.Version)
	}
	// An MQTT 3.1 client may set the user name or password flag and then omit the field. Later versions forbid that.
	var user, password []byte
	if err == nil && flags&flagUser != 0 && (len(b) > 0 || c.Version != V31) {
		user, b, err = cutText(b)
	}
	if err == nil && flags&flagPassword != 0 && (len(b) > 0 || c.Version != V31) {
		password, b, err = cutBytes(b)
	}
	if err == nil && len(b) > 0 {
		err = Errorf(packets.ErrMalformedPacket, "trailing bytes in CONNECT")
	}
	c.ClientID, c.User, c.Password = string(id), string(user), string(password)
	return err
}

func checkFlags(version Version, flags byte) error {
	qos := flags >> 3 & 3
	switch {
	case version != V31 && flags&flagReserved != 0:
		return Errorf(packets.ErrMalformedPacket, "the reserved flag of CONNECT is set")
	case qos == 3:
		return Errorf(packets.ErrMalformedPacket, "invalid will QoS 3")
	case version != V31 && flags&flagWill == 0 && flags&(flagWillQoS1|flagWillQoS2|flagWillRetain) != 0:
		return Errorf(packets.ErrMalformedPacket, "will QoS or retain flag set without a will")
	case version != V5 && flags&flagPassword != 0 && flags&flagUser == 0:
		return Errorf(packets.ErrMalformedPacket, "CONNECT has a password but no user name")
	}
	return nil
}

// parse decodes the will at the start of b and returns the remaining bytes.
func (w *Will) parse(b []byte, v Version) (_ []byte, err error) {
	if v == V5 {
		if b, err = w.parseProperties(b); err != nil {
			return nil, err
		}
	}
	topic, b, err := cutText(b)
	if err != nil {
		return nil, err
	}
	if len(topic) == 0 || bytes.ContainsAny(topic, "+#") {
		return nil, Errorf(packets.ErrTopicNameInvalid, "will topic is empty or contains a wildcard")
	}
	payload, b, err := cutBytes(b)
	w.Topic, w.Payload = string(topic), bytes.Clone(payload)
	return b, err
}

func (w *Will) parseProperties(b []byte) ([]byte, error) {
	s, rest, err := properties(b, will)
	for s.next() {
		switch s.id {
		case packets.PropPayloadFormat:
			w.Format = s.number == 1
		case packets.PropWillDelayInterval:
			w.Delay = s.number
		case packets.PropMessageExpiryInterval:
			w.Expiry = s.number
		case packets.PropContentType:
			w.ContentType = string(s.value)
		case packets.PropResponseTopic:
			w.ResponseTopic = string(s.value)
		case packets.PropCorrelationData:
			w.Correlation = bytes.Clone(s.value)
		case packets.PropUser:
			w.Users = append(w.Users, [2]string{string(s.value), string(s.second)})
		}
	}
	w.Zeros = s.zeros
	return rest, cmp.Or(err, s.err)
}
