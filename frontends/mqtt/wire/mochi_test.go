package wire

import (
	"bytes"
	"cmp"
	"reflect"
	"runtime"
	"strings"
	"testing"

	"github.com/mochi-mqtt/server/v2/packets"
)

// block returns the properties with their length prefix.
func block(properties ...string) string {
	all := strings.Join(properties, "")
	return string(appendVarint(nil, len(all))) + all
}

// text returns s with its length prefix.
func text(s string) string { return string(appendBytes(nil, s)) }

// addSeeds adds packets as a first byte, a body and a protocol version. They are mochi-mqtt's own test packets, valid
// and invalid, and the cases in which the two codecs are known to differ.
func addSeeds(f *testing.F) {
	add := func(first byte, body string) {
		for v := V31; v <= V5; v++ {
			f.Add(first, []byte(body), byte(v))
		}
	}
	for t := range packets.Auth + 1 {
		for _, c := range packets.TPacketData[t] {
			if len(c.RawBytes) < 2 {
				continue
			}
			if _, size, err := cutVarint(c.RawBytes[1:]); err == nil {
				add(c.RawBytes[0], string(c.RawBytes[1+size:]))
			}
		}
	}
	user, zeros := "\x26"+text("k")+text("v"), "\x01\x00\x02\x00\x00\x00\x00\x03\x00\x00\x09\x00\x00"
	message := "\x01\x01\x02\x00\x00\x00\x09\x03" + text("c") + "\x08" + text("r") + "\x09" + text("d") + user + user
	limits := "\x11\x00\x00\x00\x05\x17\x00\x21\x00\x02\x22\x00\x03\x27\x00\x00\x01\x00"
	add(0x10, text("MQTT")+"\x05\xf6\x00\x09"+block(limits, user)+text("id")+block(message, "\x18\x00\x00\x00\x07")+text("w")+text("x")+text("u")+text("p"))
	add(0x10, text("MQTT")+"\x05\x44\x00\x00"+block("\x15"+text(""))+text("")+block(zeros)+text("w")+text("")+text(""))
	add(0x10, text("MQIsdp")+"\x83\xc3\x00\x00"+text("id"))
	add(0x10, text("MQIsdp")+"\x03\xc2\x00\x00"+text("id")+text("u"))
	add(0x3d, text("t")+"\x00\x01"+block(message, "\x23\x00\x01")+"payload")
	add(0x30, text("t")+block(zeros))
	add(0x40, "\x00\x01\x10")
	add(0x50, "\x00\x01\x97"+block("\x1f"+text("full"), user))
	add(0x62, "\x00\x01\x92")
	add(0x82, "\x00\x01"+block("\x0b\xff\x01", user)+text("+/#")+"\x2e"+text("a")+"\x01")
	add(0x82, "\x00\x01"+block()+text("a"))
	add(0x8a, "\x00\x01"+text("a")+"\xf5")
	add(0xa2, "\x00\x01"+block(user)+text("a")+text("b/#"))
	add(0xe0, "\x04")
	add(0xe0, "\x04"+block("\x11\x00\x00\x00\x05", "\x1f"+text("bye")))
}

// mochiDecode decodes a packet with mochi-mqtt alone.
func mochiDecode(t *testing.T, first byte, body []byte, v Version) *packets.Packet {
	t.Helper()
	pk := &packets.Packet{ProtocolVersion: byte(v)}
	if err := pk.FixedHeader.Decode(first); err != nil && v != V31 { // MQTT 3.1 allows more flags
		t.Fatalf("mochi-mqtt rejects the header %#x: %v", first, err)
	}
	pk.FixedHeader.Remaining = len(body)
	decode := map[byte]func([]byte) error{
		packets.Connect: pk.ConnectDecode, packets.Connack: pk.ConnackDecode, packets.Publish: pk.PublishDecode,
		packets.Puback: pk.PubackDecode, packets.Pubrec: pk.PubrecDecode, packets.Pubrel: pk.PubrelDecode,
		packets.Pubcomp: pk.PubcompDecode, packets.Subscribe: pk.SubscribeDecode, packets.Suback: pk.SubackDecode,
		packets.Unsubscribe: pk.UnsubscribeDecode, packets.Unsuback: pk.UnsubackDecode,
		packets.Pingresp: pk.PingrespDecode, packets.Disconnect: pk.DisconnectDecode,
	}[first>>4]
	if err := decode(bytes.Clone(body)); err != nil {
		t.Fatalf("mochi-mqtt rejects packet %#x with body %x: %v", first, body, err)
	}
	return pk
}

// readBack decodes one complete packet with mochi-mqtt.
func readBack(t *testing.T, b []byte, v Version, packetType byte) *packets.Packet {
	t.Helper()
	n, size, err := packets.DecodeLength(bytes.NewReader(b[1:]))
	if err != nil || len(b) != 1+size+n || b[0]>>4 != packetType {
		t.Fatalf("packet %x does not have type %d and the length that it declares: %v", b, packetType, err)
	}
	return mochiDecode(t, b[0], b[1+size:], v)
}

// same compares pairs of values. Each of our values is followed by mochi-mqtt's.
func same(t *testing.T, pairs ...any) {
	t.Helper()
	for i := 0; i < len(pairs); i += 2 {
		if !reflect.DeepEqual(pairs[i], pairs[i+1]) {
			t.Errorf("pair %d: we have %#v, mochi-mqtt has %#v", i/2, pairs[i], pairs[i+1])
		}
	}
}

// FuzzDecodeAgainstMochi checks that mochi-mqtt decodes every packet that we accept to the same values. An accepted
// PUBLISH or acknowledgement is also encoded again, and mochi-mqtt must read it back.
func FuzzDecodeAgainstMochi(f *testing.F) {
	addSeeds(f)
	f.Fuzz(func(t *testing.T, first byte, body []byte, version byte) {
		v, pk := V31+Version(version%3), &Packet{Type: first >> 4, Flags: first & 15, Body: bytes.Clone(body)}
		if checkHeader(first, v) != nil {
			return
		}
		theirs := func() *packets.Packet { return mochiDecode(t, first, pk.Body, v) }
		switch pk.Type {
		case packets.Connect:
			if new(Connect).check(pk.Body) == nil {
				compareConnect(t, pk, theirs())
			}
		case packets.Subscribe, packets.Unsubscribe:
			if s, err := ParseSubscribe(pk, v); err == nil {
				m := theirs()
				clear(pk.Body) // the result must not point into the read buffer
				same(t, s.ID, m.PacketID, s.Filters, m.Filters)
			}
		case packets.Publish:
			if p := new(Publish); ParsePublish(pk, v, p) == nil {
				comparePublish(t, p, theirs())
				comparePublish(t, p, readBack(t, outgoing(p).Append(nil, v), v, packets.Publish))
			}
		case packets.Puback, packets.Pubrec, packets.Pubrel, packets.Pubcomp:
			if a, err := ParseAck(pk, v); err == nil {
				for _, m := range []*packets.Packet{theirs(), readBack(t, AppendAck(nil, v, pk.Type, a.ID, a.Reason), v, pk.Type)} {
					same(t, a, Ack{m.PacketID, m.ReasonCode})
				}
			}
		case packets.Disconnect:
			if d, err := ParseDisconnect(pk, v); err == nil {
				if len(pk.Body) == 1 {
					pk.Body = append(pk.Body, 0) // mochi-mqtt needs the optional property length
				}
				m := theirs()
				same(t, *d, Disconnect{m.ReasonCode, m.Properties.SessionExpiryIntervalFlag, m.Properties.SessionExpiryInterval})
			}
		}
	})
}

func compareConnect(t *testing.T, pk *Packet, m *packets.Packet) {
	c, err := ParseConnect(pk)
	if err != nil {
		t.Fatal(err)
	}
	clear(pk.Body) // the result must not point into the read buffer
	in, p := &m.Connect, &m.Properties
	same(t, byte(c.Version), m.ProtocolVersion&^flagBridge, c.ClientID, in.ClientIdentifier, c.Clean, in.Clean,
		c.KeepAlive, in.Keepalive, c.User, string(in.Username), c.Password, string(in.Password), c.Will != nil, in.WillFlag,
		c.SessionExpiry, p.SessionExpiryInterval, c.ReceiveMax, p.ReceiveMaximum,
		c.MaxPacket, p.MaximumPacketSize, c.AliasMax, p.TopicAliasMaximum,
		!c.ProblemInfo, p.RequestProblemInfoFlag && p.RequestProblemInfo == 0,
		c.EnhancedAuth, c.EnhancedAuth || p.AuthenticationMethod != "") // mochi-mqtt cannot report an empty method
	if w, p := c.Will, &in.WillProperties; w != nil {
		same(t, w.Topic, in.WillTopic, w.Payload, in.WillPayload, w.QoS, in.WillQos, w.Retain, in.WillRetain,
			w.Format, p.PayloadFormat == 1, w.Format || w.Zeros&ZeroFormat != 0, p.PayloadFormatFlag,
			w.Delay, p.WillDelayInterval, w.Expiry, p.MessageExpiryInterval, w.ContentType, p.ContentType,
			w.ResponseTopic, p.ResponseTopic, w.Correlation, p.CorrelationData, w.Users, userPairs(p))
	}
}

func comparePublish(t *testing.T, p *Publish, m *packets.Packet) {
	var users [][2]string
	p.EachUser(func(name, value []byte) { users = append(users, [2]string{string(name), string(value)}) })
	h, props := &m.FixedHeader, &m.Properties
	same(t, p.ID, m.PacketID, p.QoS, h.Qos, p.Dup, h.Dup, p.Retain, h.Retain, string(p.Topic), m.TopicName,
		p.Payload, m.Payload, p.Alias, props.TopicAlias, p.Expiry, props.MessageExpiryInterval,
		p.Format, props.PayloadFormat == 1, p.Format || p.Zeros&ZeroFormat != 0, props.PayloadFormatFlag,
		string(p.ContentType), props.ContentType, string(p.ResponseTopic), props.ResponseTopic,
		p.Correlation, props.CorrelationData, users, userPairs(props), p.Users, len(props.User))
}

func userPairs(p *packets.Properties) (pairs [][2]string) {
	for _, u := range p.User {
		pairs = append(pairs, [2]string{u.Key, u.Val})
	}
	return pairs
}

// outgoing returns the packet that forwards p unchanged.
func outgoing(p *Publish) *Outgoing {
	b := AppendZeros(nil, p.Zeros)
	if p.Format {
		b = AppendFormat(b)
	}
	if p.HasExpiry {
		b = AppendExpiry(b, p.Expiry)
	}
	if len(p.ContentType) > 0 {
		b = AppendContentType(b, p.ContentType)
	}
	if p.ResponseTopic != nil {
		b = AppendResponseTopic(b, p.ResponseTopic)
	}
	if p.Correlation != nil {
		b = AppendCorrelation(b, p.Correlation)
	}
	p.EachUser(func(name, value []byte) { b = AppendUser(b, string(name), value) })
	return &Outgoing{Topic: p.Topic, Alias: p.Alias, ID: p.ID, QoS: p.QoS, Dup: p.Dup, Retain: p.Retain, Properties: b, Payload: p.Payload}
}

// FuzzEncodeAgainstMochi checks that mochi-mqtt reads back the packets and properties that only a server sends.
func FuzzEncodeAgainstMochi(f *testing.F) {
	f.Add(uint16(1), uint32(0), byte(0), "")
	f.Add(uint16(65535), uint32(1<<28-2), byte(0x17), strings.Repeat("é", 100))
	f.Fuzz(func(t *testing.T, id uint16, n uint32, code byte, s string) {
		if len(s) > MaxString || !ValidText([]byte(s)) {
			return
		}
		failure := packets.Code{Code: code | 0x80}
		for _, packetType := range []byte{packets.Puback, packets.Pubrec, packets.Disconnect} {
			m := readBack(t, AppendFailure(nil, V5, packetType, id, failure, s), V5, packetType)
			same(t, failure.Code, m.ReasonCode, s, m.Properties.ReasonString, packetType == packets.Disconnect || id == m.PacketID, true)
		}
		c := Connack{Present: true, Reason: failure, Properties: packets.Properties{AssignedClientID: s, MaximumPacketSize: n, ReceiveMaximum: id}}
		m := readBack(t, c.Append(nil, V5), V5, packets.Connack)
		same(t, c.Present, m.SessionPresent, failure.Code, m.ReasonCode, c.Properties, m.Properties)
		for v := V31; v <= V5; v++ {
			m = readBack(t, AppendSuback(nil, v, packets.Suback, id, []byte(s), ""), v, packets.Suback)
			same(t, id, m.PacketID, s, string(m.ReasonCodes))
		}
		subscription := 1 + n%(1<<28-1)
		o := Outgoing{Topic: []byte(s), Properties: AppendSubscriptionID(nil, subscription)}
		m = readBack(t, o.Append(nil, V5), V5, packets.Publish)
		same(t, []int{int(subscription)}, m.Properties.SubscriptionIdentifier, o.Len(V5), len(o.Append(nil, V5)))
	})
}

// These expectations are written from the specifications, so they do not depend on mochi-mqtt.
func TestResponseBytes(t *testing.T) {
	connack := func(v Version, present bool, r packets.Code) []byte {
		return (&Connack{Present: present, Reason: r}).Append(nil, v)
	}
	for _, c := range []struct {
		got  []byte
		want string
	}{
		{connack(V31, true, packets.CodeSuccess), "\x20\x02\x00\x00"},
		{connack(V311, true, packets.CodeSuccess), "\x20\x02\x01\x00"},
		{connack(V311, false, packets.ErrBadUsernameOrPassword), "\x20\x02\x00\x04"},
		{connack(V311, false, packets.ErrNotAuthorized), "\x20\x02\x00\x05"},
		{connack(V5, false, packets.ErrBadUsernameOrPassword), "\x20\x03\x00\x86\x00"},
		{AppendSuback(nil, V311, packets.Unsuback, 7, []byte{0x11}, ""), "\xb0\x02\x00\x07"},
		{AppendSuback(nil, V5, packets.Unsuback, 7, []byte{0x11}, ""), "\xb0\x04\x00\x07\x00\x11"},
		{AppendAck(nil, V5, packets.Puback, 7, packets.CodeNoMatchingSubscribers.Code), "\x40\x03\x00\x07\x10"},
		{AppendFailure(nil, V5, packets.Disconnect, 0, packets.ErrServerShuttingDown, ""), "\xe0\x02\x8b\x00"},
		{AppendPingresp([]byte("earlier")), "earlier\xd0\x00"},
	} {
		if string(c.got) != c.want {
			t.Errorf("got %x, want %x", c.got, c.want)
		}
	}
}

func TestFrequentPacketsDoNotAllocate(t *testing.T) {
	o := Outgoing{Topic: []byte("t"), ID: 7, QoS: 1, Payload: []byte("x"), Properties: AppendUser(nil, "k", "v")}
	buf := make([]byte, 0, 64)
	var p Publish
	n := testing.AllocsPerRun(10, func() {
		b := o.Append(buf, V5)
		err := ParsePublish(&Packet{Type: packets.Publish, Flags: b[0] & 15, Body: b[2:]}, V5, &p)
		b = AppendAck(buf, V5, packets.Puback, 7, packets.CodeNoMatchingSubscribers.Code)
		_, ackErr := ParseAck(&Packet{Type: packets.Puback, Body: b[2:]}, V5)
		if err := cmp.Or(err, ackErr, checkHeader(b[0], V5)); err != nil {
			t.Fatal(err)
		}
		AppendPingresp(buf)
	})
	if n > 0 {
		t.Errorf("got %v allocations, want 0", n)
	}
}

// mochi-mqtt allocates for every filter and user property, so the most expensive packets consist of the shortest ones.
func TestControlPacketMemoryIsBounded(t *testing.T) {
	users := block(strings.Repeat("\x26"+text("")+text(""), 12_000))
	filters := strings.Repeat(text("a"), MaxFilters)
	for name, c := range map[string]struct {
		first    byte
		body     string
		accepted bool
		factor   int // limit on the bytes allocated per byte of input, including garbage
	}{
		"will properties":       {0x10, text("MQTT") + "\x05\x04\x00\x00\x00" + text("") + users + text("w") + text(""), true, 80},
		"SUBSCRIBE properties":  {0x82, "\x00\x01" + users + text("a") + "\x00", true, 40},
		"DISCONNECT properties": {0xe0, "\x00" + users, true, 3},
		"most filters":          {0xa2, "\x00\x01\x00" + filters, true, 128},
		"too many filters":      {0xa2, "\x00\x01\x00" + filters + text("a"), false, 3},
		"truncated filter":      {0x82, "\x00\x01" + users + text("a"), false, 3},
	} {
		pk := &Packet{Type: c.first >> 4, Body: []byte(c.body)}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		err := parsePacket(pk, V5)
		runtime.ReadMemStats(&after)
		got := int(after.TotalAlloc - before.TotalAlloc)
		t.Logf("%s: %d bytes allocated per byte", name, got/len(c.body))
		if (err == nil) != c.accepted || got > c.factor*len(c.body) {
			t.Errorf("%s: got error %v and %d bytes allocated for %d bytes of input, want at most %d times the input", name, err, got, len(c.body), c.factor)
		}
	}
}
