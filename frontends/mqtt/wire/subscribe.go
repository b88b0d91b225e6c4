package wire

import (
	"cmp"
	"slices"
	"strings"

	"github.com/mochi-mqtt/server/v2/packets"
)

// Filter is a topic filter with its subscription options.
type Filter struct {
	Filter          string
	QoS             byte
	NoLocal         bool
	RetainPublished bool // Retain As Published option
	RetainHandling  byte // when to send retained messages: 0 always, 1 only for a new subscription, 2 never
}

// Subscribe is a SUBSCRIBE or UNSUBSCRIBE packet. It shares no memory with the read buffer.
type Subscribe struct {
	ID             uint16
	SubscriptionID uint32 // 0 if absent
	Filters        []Filter
}

// maxFilters limits the number of topic filters per packet.
const maxFilters = 10_000

// ParseSubscribe decodes a SUBSCRIBE or an UNSUBSCRIBE.
func ParseSubscribe(pk *Packet, v Version) (*Subscribe, error) {
	id, b, err := cutID(pk.Body)
	in := &Subscribe{ID: id}
	if err == nil && v == V5 {
		var s scanner
		for s, b, err = properties(b, pk.Type); s.next(); {
			if s.id == packets.PropSubscriptionIdentifier {
				in.SubscriptionID = s.number
			}
		}
		err = cmp.Or(err, s.err)
	}
	for err == nil && len(b) > 0 && len(in.Filters) < maxFilters {
		var f Filter
		b, err = f.parse(b, v, pk.Type)
		in.Filters = append(in.Filters, f)
	}
	switch {
	case err != nil:
		return nil, err
	case len(in.Filters) == 0:
		return nil, Errorf(packets.ErrProtocolViolation, "at least one topic filter is required")
	case len(b) > 0:
		return nil, Errorf(packets.ErrQuotaExceeded, "packet has more than %d topic filters", maxFilters)
	}
	return in, nil
}

// parse decodes the filter at the start of b and returns the remaining bytes.
func (f *Filter) parse(b []byte, v Version, t byte) ([]byte, error) {
	text, b, err := cutText(b)
	switch f.Filter = string(text); {
	case err != nil:
		return nil, err
	case !validFilter(f.Filter):
		return nil, Errorf(packets.ErrMalformedPacket, "topic filter %.100q is empty or has a misplaced wildcard", f.Filter)
	case t == packets.Unsubscribe:
		return b, nil
	case len(b) == 0:
		return nil, Errorf(packets.ErrMalformedPacket, "truncated SUBSCRIBE")
	}
	o := b[0]
	if v == V31 {
		o &= 3 // keep only the QoS; MQTT 3.1 does not use the other bits
	}
	f.QoS, f.NoLocal, f.RetainPublished, f.RetainHandling = o&3, o&4 != 0, o&8 != 0, o>>4&3
	if f.QoS == 3 || o>>6 != 0 || v != V5 && o>>2 != 0 {
		return nil, Errorf(packets.ErrMalformedPacket, "invalid subscription options 0x%02X", o)
	}
	if f.RetainHandling == 3 {
		return nil, Errorf(packets.ErrProtocolViolation, "invalid retain handling option 3")
	}
	return b[1:], nil
}

// validFilter reports whether a topic filter has valid syntax (MQTT 5, section 4.7). It does not check the broker's
// limits on length and number of levels.
func validFilter(filter string) bool {
	for level := range strings.SplitSeq(filter, "/") {
		if len(level) > 1 && strings.ContainsAny(level, "+#") {
			return false
		}
	}
	return filter != "" && !strings.Contains(filter, "#/")
}

// Disconnect is a DISCONNECT from a client.
type Disconnect struct {
	Reason        byte
	HasExpiry     bool
	SessionExpiry uint32
}

// ParseDisconnect reads a DISCONNECT.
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
			d.HasExpiry, d.SessionExpiry = true, s.number
		}
	}
	return d, nil
}

// validReason reports whether a client may send this reason code.
func (d *Disconnect) validReason() bool {
	return slices.ContainsFunc([]packets.Code{
		packets.CodeDisconnect, packets.CodeDisconnectWillMessage, packets.ErrUnspecifiedError, packets.ErrMalformedPacket,
		packets.ErrProtocolViolation, packets.ErrImplementationSpecificError, packets.ErrTopicNameInvalid,
		packets.ErrReceiveMaximum, packets.ErrTopicAliasInvalid, packets.ErrPacketTooLarge, packets.ErrMessageRateTooHigh,
		packets.ErrQuotaExceeded, packets.ErrAdministrativeAction, packets.ErrPayloadFormatInvalid,
	}, func(c packets.Code) bool { return c.Code == d.Reason })
}
