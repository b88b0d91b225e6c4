package wire

import (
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
	if err := checkSubscribe(pk.Body, v, pk.Type); err != nil {
		return nil, err
	}
	m := packets.Packet{ProtocolVersion: byte(v), FixedHeader: packets.FixedHeader{Type: byte(pk.Type)}}
	decoder := m.SubscribeDecode
	if pk.Type == UNSUBSCRIBE {
		decoder = m.UnsubscribeDecode
	}
	if err := decode(decoder, pk.Body); err != nil {
		return nil, err
	}
	s := &Subscribe{ID: m.PacketID, Filters: make([]Filter, len(m.Filters))}
	if ids := m.Properties.SubscriptionIdentifier; len(ids) > 0 {
		s.SubscriptionID = uint32(ids[0])
	}
	for i, f := range m.Filters {
		s.Filters[i] = Filter{
			Filter: f.Filter, QoS: f.Qos, NoLocal: f.NoLocal, RetainPublished: f.RetainAsPublished, RetainHandling: f.RetainHandling,
		}
	}
	return s, nil
}

// checkSubscribe performs the validation that the mochi-mqtt decoder omits.
func checkSubscribe(b []byte, v Version, t Type) error {
	_, b, err := cutID(b)
	if err == nil && v == V5 {
		b, err = skipProperties(b, t)
	}
	if err != nil {
		return err
	}
	n := 0
	for ; len(b) > 0; n++ {
		if _, b, err = cutText(b); err != nil {
			return err
		}
		if t == UNSUBSCRIBE {
			continue
		}
		if len(b) == 0 {
			return Errorf(MalformedPacket, "truncated SUBSCRIBE")
		}
		o := b[0]
		if o&3 == 3 || v == V5 && o>>6 != 0 || v != V5 && o>>2 != 0 {
			return Errorf(MalformedPacket, "invalid subscription options 0x%02X", o)
		}
		if o>>4&3 == 3 {
			return Errorf(ProtocolError, "invalid retain handling option 3")
		}
		b = b[1:]
	}
	switch {
	case n == 0:
		return Errorf(ProtocolError, "at least one topic filter is required")
	case n > maxFilters:
		return Errorf(QuotaExceeded, "packet has more than %d topic filters", maxFilters)
	}
	return nil
}

// Disconnect is a DISCONNECT from a client.
type Disconnect struct {
	Reason        Reason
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
		return nil, Errorf(MalformedPacket, "MQTT 3 DISCONNECT must not have a body")
	}
	d.Reason = Reason(b[0])
	if !d.validReason() {
		return nil, Errorf(ProtocolError, "invalid reason code 0x%02X in DISCONNECT", b[0])
	}
	if len(b) == 1 {
		return d, nil
	}
	if err := checkProperties(b[1:], DISCONNECT); err != nil {
		return nil, err
	}
	m := packets.Packet{ProtocolVersion: byte(v), FixedHeader: packets.FixedHeader{Type: packets.Disconnect, Remaining: len(b)}}
	if err := decode(m.DisconnectDecode, b); err != nil {
		return nil, err
	}
	d.HasExpiry, d.SessionExpiry = m.Properties.SessionExpiryIntervalFlag, m.Properties.SessionExpiryInterval
	return d, nil
}

// validReason reports whether a client may send this reason code.
func (d *Disconnect) validReason() bool {
	switch d.Reason {
	case Success, DisconnectWithWill, Unspecified, MalformedPacket, ProtocolError, ImplementationError, BadTopic, ReceiveMaxExceeded,
		BadAlias, PacketTooLarge, 0x96, QuotaExceeded, AdministrativeAction, PayloadFormatInvalid:
		return true
	}
	return false
}
