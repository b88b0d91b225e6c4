package wire

import (
	"bytes"
	"cmp"
	"strings"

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
	ReceiveMax    uint16 // how many unacknowledged messages the client accepts; 0 if it has not said
	MaxPacket     uint32 // bytes; 0 means no limit
	AliasMax      uint16
	ProblemInfo   bool // the client accepts reason strings and user properties in error responses
	Carries       bool // the client is a LeaseMQ bridge; see BridgeProperty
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

// ParseConnect decodes a CONNECT. It may modify pk.Body.
//
// It returns a non-nil Connect even on error, so that the caller can respond in the client's protocol version and
// within its size limit. Version and MaxPacket are 0 if decoding failed before they were read.
func ParseConnect(pk *Packet) (*Connect, error) {
	c := &Connect{}
	if err := c.check(pk.Body); err != nil {
		return c, err
	}
	in := packets.Packet{FixedHeader: packets.FixedHeader{Type: packets.Connect}}
	if err := in.ConnectDecode(pk.Body); err != nil {
		return c, Errorf(packets.ErrMalformedPacket, "%v", err)
	}
	// The strings that mochi-mqtt returns point into the read buffer, so they must be copied.
	c.ClientID = strings.Clone(in.Connect.ClientIdentifier)
	c.Clean = in.Connect.Clean
	c.KeepAlive = in.Connect.Keepalive
	c.User = string(in.Connect.Username)
	c.Password = string(in.Connect.Password)
	p := &in.Properties
	c.SessionExpiry = p.SessionExpiryInterval
	c.ReceiveMax = p.ReceiveMaximum
	c.AliasMax = p.TopicAliasMaximum
	c.ProblemInfo = !p.RequestProblemInfoFlag || p.RequestProblemInfo == 1
	if c.Will != nil {
		c.Will.copyFrom(&in.Connect)
	}
	return c, nil
}

func (w *Will) copyFrom(in *packets.ConnectParams) {
	w.Topic = strings.Clone(in.WillTopic)
	w.Payload = bytes.Clone(in.WillPayload)
	w.QoS = in.WillQos
	w.Retain = in.WillRetain
	p := &in.WillProperties
	w.Format = p.PayloadFormat == 1
	w.Delay = p.WillDelayInterval
	w.Expiry = p.MessageExpiryInterval
	w.ContentType = strings.Clone(p.ContentType)
	w.ResponseTopic = strings.Clone(p.ResponseTopic)
	w.Correlation = bytes.Clone(p.CorrelationData)
	for _, u := range p.User {
		w.Users = append(w.Users, [2]string{strings.Clone(u.Key), strings.Clone(u.Val)})
	}
}

// check validates the body of a CONNECT. It sets the fields that a refusal needs, and those that mochi-mqtt cannot
// report: Bridge, EnhancedAuth and Will.Zeros.
func (c *Connect) check(body []byte) error {
	name, b, err := cutBytes(body)
	switch {
	case err != nil || len(b) < 4:
		return Errorf(packets.ErrMalformedPacket, "truncated CONNECT")
	case string(name) != "MQTT" && string(name) != "MQIsdp":
		return Errorf(packets.ErrMalformedPacket, "the protocol is not MQTT")
	}
	c.Version = Version(b[0] &^ flagBridge)
	c.Bridge = b[0]&flagBridge != 0
	v := c.Version
	wrongName := (v == V31) != (string(name) == "MQIsdp")
	bridgeV5 := v == V5 && c.Bridge
	if v < V31 || v > V5 || wrongName || bridgeV5 {
		return Errorf(packets.ErrUnsupportedProtocolVersion, "unsupported MQTT version %d", b[0])
	}
	flags := &b[1]
	b = b[4:]
	if err = checkFlags(c.Version, *flags); err == nil && c.Version == V5 {
		b, err = c.checkProperties(b)
	}
	if err != nil {
		return err
	}
	return c.checkPayload(b, flags)
}

// checkProperties validates the properties at the start of b and returns the remaining bytes.
func (c *Connect) checkProperties(b []byte) ([]byte, error) {
	s, rest, err := properties(b, packets.Connect)
	for s.next() {
		if s.id == packets.PropMaximumPacketSize {
			c.MaxPacket = s.number
		}
		if s.id == packets.PropUser && string(s.value) == BridgeProperty && string(s.second) == BridgeVersion {
			c.Carries = true
		}
	}
	c.EnhancedAuth = s.has(packets.PropAuthenticationMethod)
	if s.err == nil && s.has(packets.PropAuthenticationData) && !c.EnhancedAuth {
		s.err = Errorf(packets.ErrProtocolViolation, "authentication data without an authentication method")
	}
	return rest, cmp.Or(err, s.err)
}

// checkPayload validates the client ID, will and credentials.
//
// An MQTT 3.1 client may set the user name or password flag and then omit the field. Later versions forbid that, and so
// does mochi-mqtt. checkPayload therefore clears the flag of an omitted field.
func (c *Connect) checkPayload(b []byte, flags *byte) error {
	_, b, err := cutText(b)
	if err == nil && *flags&flagWill != 0 {
		c.Will = &Will{}
		b, err = c.Will.check(b, c.Version)
	}
	present := func(flag byte) bool {
		if c.Version == V31 && len(b) == 0 {
			*flags &^= flag
		}
		return *flags&flag != 0
	}
	if err == nil && present(flagUser) {
		_, b, err = cutText(b)
	}
	if err == nil && present(flagPassword) {
		_, b, err = cutBytes(b)
	}
	if err == nil && len(b) > 0 {
		err = Errorf(packets.ErrMalformedPacket, "trailing bytes in CONNECT")
	}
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

// check validates the will at the start of b, sets w.Zeros and returns the remaining bytes.
func (w *Will) check(b []byte, v Version) (_ []byte, err error) {
	if v == V5 {
		if w.Zeros, b, err = skipProperties(b, will); err != nil {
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
	_, b, err = cutBytes(b)
	return b, err
}
