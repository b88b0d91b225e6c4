package wire

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/mochi-mqtt/server/v2/packets"
)

// Subscribe is a SUBSCRIBE or UNSUBSCRIBE packet. It shares no memory with the read buffer.
type Subscribe struct {
	ID      uint16
	Filters packets.Subscriptions
}

// MaxFilters limits the number of topic filters per packet.
const MaxFilters = 10_000

// ParseSubscribe decodes a SUBSCRIBE or an UNSUBSCRIBE. It may modify pk.Body.
//
// It does not use mochi-mqtt's decoder, which panics if the last filter has no options, and which allocates memory for
// any number of filters and user properties.
func ParseSubscribe(pk *Packet, v Version) (*Subscribe, error) {
	id, b, err := cutID(pk.Body)
	identifier := 0
	if err == nil && v == V5 {
		var s scanner
		for s, b, err = properties(b, pk.Type); s.next(); {
			if s.id == packets.PropSubscriptionIdentifier {
				identifier = int(s.number)
			}
		}
		err = cmp.Or(err, s.err)
	}
	if err == nil && len(b) == 0 {
		return nil, Errorf(packets.ErrProtocolViolation, "at least one topic filter is required")
	}
	n := 0
	for rest := b; err == nil && len(rest) > 0; n++ {
		if n == MaxFilters {
			return nil, Errorf(packets.ErrQuotaExceeded, "packet has more than %d topic filters", MaxFilters)
		}
		rest, err = checkFilter(rest, v, pk.Type)
	}
	if err != nil {
		return nil, err
	}
	in := &Subscribe{ID: id, Filters: make(packets.Subscriptions, n)}
	for i := range in.Filters {
		f := &in.Filters[i]
		filter, rest, _ := cutBytes(b) // validated above
		f.Filter = string(filter)
		b = rest
		if pk.Type == packets.Subscribe {
			o := b[0]
			f.Qos = o & 3
			f.NoLocal = o&4 != 0
			f.RetainAsPublished = o&8 != 0
			f.RetainHandling = o >> 4
			f.Identifier = identifier
			b = b[1:]
		}
	}
	return in, nil
}

// checkFilter validates the filter at the start of b, with its options, and returns the remaining bytes.
func checkFilter(b []byte, v Version, t byte) ([]byte, error) {
	filter, b, err := cutText(b)
	switch {
	case err != nil:
		return nil, err
	case !validFilter(filter):
		return nil, Errorf(packets.ErrMalformedPacket, "topic filter %.100q is empty or has a misplaced wildcard",
			filter)
	case t == packets.Unsubscribe:
		return b, nil
	case len(b) == 0:
		return nil, Errorf(packets.ErrMalformedPacket, "truncated SUBSCRIBE")
	}
	if v == V31 {
		b[0] &= 3 // keep only the QoS; MQTT 3.1 ignores the other bits
	}
	o := b[0]
	reservedBits := o >> 2
	if v == V5 {
		reservedBits = o >> 6
	}
	switch {
	case o&3 == 3 || reservedBits != 0:
		return nil, Errorf(packets.ErrMalformedPacket, "invalid subscription options 0x%02X", o)
	case o>>4 == 3:
		return nil, Errorf(packets.ErrProtocolViolation, "invalid retain handling option 3")
	}
	return b[1:], nil
}

// validFilter reports whether a topic filter has valid syntax (MQTT 5, section 4.7). It does not check the broker's
// limits on length and number of levels.
func validFilter(filter []byte) bool {
	for level := range bytes.SplitSeq(filter, []byte("/")) {
		if len(level) > 1 && bytes.ContainsAny(level, "+#") {
			return false
		}
	}
	return len(filter) > 0 && !bytes.Contains(filter, []byte("#/"))
}

// Disconnect is a DISCONNECT from a client.
type Disconnect struct {
	Reason        byte
	HasExpiry     bool
	SessionExpiry uint32
}

// ParseDisconnect reads a DISCONNECT. It does not use mochi-mqtt's decoder, which ignores a reason code that no property
// length follows. A client's request to publish its will would then be read as a normal disconnect.
func ParseDisconnect(pk *Packet, v Version) (*Disconnect, error) {
	d := &Disconnect{}
	b := pk.Body
	if len(b) == 0 {
		return d, nil
	}
	if v != V5 {
		return nil, Errorf(packets.ErrMalformedPacket, "MQTT 3 DISCONNECT must not have a body")
	}
	d.Reason = b[0]
	if !d.validReason() {
		return nil, Errorf(packets.ErrProtocolViolation, "invalid reason code 0x%02X in DISCONNECT", b[0])
	}
	if len(b) == 1 {
		return d, nil
	}
	if err := checkProperties(b[1:], packets.Disconnect); err != nil {
		return nil, err
	}
	for s, _, _ := properties(b[1:], packets.Disconnect); s.next(); { // validated above
		if s.id == packets.PropSessionExpiryInterval {
			d.HasExpiry = true
			d.SessionExpiry = s.number
		}
	}
	return d, nil
}

// validReason reports whether a client may send this reason code.
func (d *Disconnect) validReason() bool {
	return slices.ContainsFunc([]packets.Code{
		packets.CodeDisconnect,
		packets.CodeDisconnectWillMessage,
		packets.ErrUnspecifiedError,
		packets.ErrMalformedPacket,
		packets.ErrProtocolViolation,
		packets.ErrImplementationSpecificError,
		packets.ErrTopicNameInvalid,
		packets.ErrReceiveMaximum,
		packets.ErrTopicAliasInvalid,
		packets.ErrPacketTooLarge,
		packets.ErrMessageRateTooHigh,
		packets.ErrQuotaExceeded,
		packets.ErrAdministrativeAction,
		packets.ErrPayloadFormatInvalid,
	}, func(c packets.Code) bool { return c.Code == d.Reason })
}
