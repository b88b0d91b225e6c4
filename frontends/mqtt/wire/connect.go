package wire

import (
	"bytes"
	"slices"

	"github.com/mochi-mqtt/server/v2/packets"
)

// Connect is a CONNECT packet. It shares no memory with the read buffer.
type Connect struct {
	Version       Version
	Bridge        bool // the client is a Mosquitto bridge; it gets the No Local and Retain As Published options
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
	ProblemInfo   bool   // the client accepts reason strings and user properties in error responses
	AuthMethod    string // set if the client requests enhanced authentication
}

// Will is the message to publish if the client disconnects unexpectedly.
type Will struct {
	Topic         string
	Payload       []byte
	QoS           byte
	Retain        bool
	Format        bool   // the payload is declared to be UTF-8
	Delay         uint32 // seconds
	Expiry        uint32 // message expiry interval in seconds; 0 means never
	ContentType   string
	ResponseTopic string
	Correlation   []byte      // nil if absent
	Users         [][2]string // user properties: name and value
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

// ParseConnect decodes a CONNECT. Even on error the result is non-nil and holds the protocol version, if known.
func ParseConnect(pk *Packet) (*Connect, error) {
	version, err := checkConnect(pk.Body)
	c := &Connect{Version: version &^ flagBridge, Bridge: version&flagBridge != 0, ReceiveMax: 65535, ProblemInfo: true}
	if err != nil {
		return c, err
	}
	m := packets.Packet{FixedHeader: packets.FixedHeader{Type: packets.Connect}}
	if err := decode(m.ConnectDecode, pk.Body); err != nil {
		return c, err
	}
	in, props := &m.Connect, &m.Properties
	c.ClientID, c.Clean, c.KeepAlive = in.ClientIdentifier, in.Clean, in.Keepalive
	c.User, c.Password = string(in.Username), string(in.Password)
	if c.Version == V5 {
		c.SessionExpiry, c.MaxPacket, c.AliasMax = props.SessionExpiryInterval, props.MaximumPacketSize, props.TopicAliasMaximum
		c.AuthMethod = props.AuthenticationMethod
		if props.ReceiveMaximum > 0 {
			c.ReceiveMax = props.ReceiveMaximum
		}
		c.ProblemInfo = !props.RequestProblemInfoFlag || props.RequestProblemInfo == 1
	}
	if in.WillFlag {
		p := &in.WillProperties
		c.Will = &Will{
			Topic: in.WillTopic, Payload: in.WillPayload, QoS: in.WillQos, Retain: in.WillRetain,
			Format: p.PayloadFormat == 1, Delay: p.WillDelayInterval, Expiry: p.MessageExpiryInterval,
			ContentType: p.ContentType, ResponseTopic: p.ResponseTopic, Correlation: p.CorrelationData,
		}
		for _, u := range p.User {
			c.Will.Users = append(c.Will.Users, [2]string{u.Key, u.Val})
		}
	}
	return c, nil
}

// decode runs f, a decoder from the mochi-mqtt library, with two precautions:
//   - It passes a copy of the body, because the decoded values point into f's input.
//   - It converts a panic to an error, because f can panic on malformed input.
func decode(f func([]byte) error, body []byte) (err error) {
	defer func() {
		if recover() != nil {
			err = Errorf(MalformedPacket, "truncated packet")
		}
	}()
	if err := f(slices.Clone(body)); err != nil {
		return Errorf(MalformedPacket, "%v", err)
	}
	return nil
}

// checkConnect performs the validation that the mochi-mqtt decoder omits.
func checkConnect(b []byte) (Version, error) {
	name, b, err := cutBytes(b)
	if err != nil {
		return 0, err
	}
	if len(b) < 4 {
		return 0, Errorf(MalformedPacket, "truncated CONNECT")
	}
	version, flags := Version(b[0]), b[1]
	switch known := version &^ flagBridge; {
	case !bytes.Equal(name, []byte("MQTT")) && !bytes.Equal(name, []byte("MQIsdp")):
		return 0, Errorf(MalformedPacket, "the protocol is not MQTT")
	case known == V31 && len(name) == 6, known == V311 && len(name) == 4, version == V5 && len(name) == 4:
	default:
		return version, Errorf(UnsupportedVersion, "unsupported MQTT version %d", version)
	}
	if err := checkFlags(version, flags); err != nil {
		return version, err
	}
	b = b[4:]
	if version == V5 {
		if b, err = skipProperties(b, CONNECT); err != nil {
			return version, err
		}
	}
	if _, b, err = cutText(b); err == nil && flags&flagWill != 0 {
		if version == V5 {
			b, err = skipProperties(b, will)
		}
		if err == nil {
			b, err = checkWill(b)
		}
	}
	if err == nil && flags&flagUser != 0 {
		_, b, err = cutText(b)
	}
	if err == nil && flags&flagPassword != 0 {
		_, b, err = cutBytes(b)
	}
	if err == nil && len(b) > 0 {
		err = Errorf(MalformedPacket, "trailing bytes in CONNECT")
	}
	return version, err
}

func checkFlags(version Version, flags byte) error {
	qos := flags >> 3 & 3
	switch {
	case flags&flagReserved != 0:
		return Errorf(MalformedPacket, "the reserved flag of CONNECT is set")
	case qos == 3:
		return Errorf(MalformedPacket, "invalid will QoS 3")
	case flags&flagWill == 0 && flags&(flagWillQoS1|flagWillQoS2|flagWillRetain) != 0:
		return Errorf(MalformedPacket, "will QoS or retain flag set without a will")
	case version != V5 && flags&flagPassword != 0 && flags&flagUser == 0:
		return Errorf(MalformedPacket, "CONNECT has a password but no user name")
	}
	return nil
}

func checkWill(b []byte) ([]byte, error) {
	topic, b, err := cutText(b)
	if err != nil {
		return nil, err
	}
	if len(topic) == 0 || bytes.ContainsAny(topic, "+#") {
		return nil, Errorf(BadTopic, "will topic is empty or contains a wildcard")
	}
	_, b, err = cutBytes(b)
	return b, err
}

// skipProperties validates the properties at the start of b and returns the remaining bytes.
func skipProperties(b []byte, packetType Type) ([]byte, error) {
	s, rest, err := properties(b, packetType)
	if err != nil {
		return nil, err
	}
	for s.next() {
	}
	const method, data = 1 << propAuthMethod, 1 << propAuthData
	if s.err == nil && s.seen&data != 0 && s.seen&method == 0 {
		s.err = Errorf(ProtocolError, "authentication data without an authentication method")
	}
	return rest, s.err
}
