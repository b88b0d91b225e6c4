package wire

import (
	"bytes"

	"github.com/mochi-mqtt/server/v2/packets"
)

// appendPacket appends a response that mochi-mqtt encodes. Its encoders for these packet types never return an error.
func appendPacket(b []byte, v Version, t byte, pk *packets.Packet) []byte {
	pk.ProtocolVersion = byte(v)
	pk.FixedHeader.Type = t
	buf := bytes.NewBuffer(b)
	switch t {
	case packets.Connack:
		_ = pk.ConnackEncode(buf)
	case packets.Puback, packets.Pubrec:
		_ = pk.PubackEncode(buf) // the two types differ only in the fixed header
	case packets.Suback:
		_ = pk.SubackEncode(buf)
	case packets.Unsuback:
		_ = pk.UnsubackEncode(buf)
	case packets.Pingresp:
		_ = pk.PingrespEncode(buf)
	case packets.Disconnect:
		_ = pk.DisconnectEncode(buf)
	}
	return buf.Bytes()
}

// Connack is a CONNACK packet. Unset properties are omitted.
type Connack struct {
	Present bool // Session Present flag
	Reason  packets.Code
	packets.Properties
}

// Append appends the encoded packet to b.
func (c *Connack) Append(b []byte, v Version) []byte {
	// MQTT 3.1 has no Session Present flag; the byte is reserved.
	pk := packets.Packet{SessionPresent: c.Present && v != V31, ReasonCode: c.Reason.Code, Properties: c.Properties}
	if v != V5 {
		pk.ReasonCode = v3ReturnCode(c.Reason)
	}
	return appendPacket(b, v, packets.Connack, &pk)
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

// AppendSuback appends a SUBACK or an UNSUBACK with an optional reason string. MQTT 3 omits that string, and the codes of
// an UNSUBACK.
func AppendSuback(b []byte, v Version, t byte, id uint16, codes []byte, text string) []byte {
	if t == packets.Suback && text == "" {
		return appendPlainSuback(b, v, id, codes)
	}
	properties := packets.Properties{ReasonString: text}
	return appendPacket(b, v, t, &packets.Packet{PacketID: id, ReasonCodes: codes, Properties: properties})
}

// appendPlainSuback appends a SUBACK without properties. mochi-mqtt would search a map for each possible property.
func appendPlainSuback(b []byte, v Version, id uint16, codes []byte) []byte {
	header := []byte{byte(id >> 8), byte(id), 0} // the last byte is the length of the properties
	if v != V5 {
		header = header[:2]
	}
	b = appendVarint(append(b, packets.Suback<<4), len(header)+len(codes))
	return append(append(b, header...), codes...)
}

// AppendPingresp appends a PINGRESP, which is the same in all versions.
func AppendPingresp(b []byte) []byte { return appendPacket(b, V5, packets.Pingresp, &packets.Packet{}) }

// AppendFailure appends a DISCONNECT, PUBACK or PUBREC with a reason code of 0x80 or higher and an optional reason
// string. The packet ID is unused for DISCONNECT.
//
// MQTT 3 cannot report failures, so for that version nothing is appended.
func AppendFailure(b []byte, v Version, t byte, id uint16, r packets.Code, text string) []byte {
	if v != V5 {
		return b
	}
	properties := packets.Properties{ReasonString: text}
	return appendPacket(b, v, t, &packets.Packet{PacketID: id, ReasonCode: r.Code, Properties: properties})
}
