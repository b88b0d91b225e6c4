package mqtt

import (
	"math"
	"unicode/utf8"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/mqtt/convert"
	"github.com/leasemq/broker/frontends/mqtt/state"
	"github.com/leasemq/broker/frontends/mqtt/wire"
)

// maxIdlePropertyBytes limits the size of the buffer in which an encoder builds MQTT properties. A buffer that grows
// larger is not kept for the next packet.
const maxIdlePropertyBytes = 4 << 10

// encoder builds packets within the limits that a client announced in CONNECT.
//
// The connection's lock guards e.aliases and e.properties. The other fields never change.
type encoder struct {
	version     wire.Version
	problemInfo bool   // the client accepts reason strings
	maxPacket   uint32 // 0 means unlimited
	maxAliases  int
	aliases     map[string]uint16
	properties  []byte // scratch buffer
}

func newEncoder(in *wire.Connect) encoder {
	return encoder{
		version: in.Version, problemInfo: in.ProblemInfo, maxPacket: in.MaxPacket,
		maxAliases: min(int(in.AliasMax), maxAliases),
	}
}

func (e *encoder) fits(packet []byte) bool {
	return e.maxPacket == 0 || uint32(len(packet)) <= e.maxPacket
}

// failure encodes a DISCONNECT, PUBACK or PUBREC that reports an error. The error's text is included only if the client
// accepts reason strings and the packet stays within the client's size limit.
func (e *encoder) failure(t byte, id uint16, fault *wire.Error) []byte {
	if b := wire.AppendFailure(nil, e.version, t, id, fault.Reason, fault.Text); e.problemInfo && e.fits(b) {
		return b
	}
	return wire.AppendFailure(nil, e.version, t, id, fault.Reason, "")
}

// suback encodes a SUBACK. It includes the text if the client accepts reason strings and the packet fits.
func (e *encoder) suback(id uint16, codes []byte, text string) []byte {
	if b := wire.AppendSuback(nil, e.version, packets.Suback, id, codes, text); e.problemInfo && e.fits(b) {
		return b
	}
	return wire.AppendSuback(nil, e.version, packets.Suback, id, codes, "")
}

// outgoing is a PUBLISH under construction.
type outgoing struct {
	wire.Outgoing
	publishedRetain bool // the publisher set RETAIN
	// zeros has a bit for each property that the publisher sent with a zero value instead of omitting it. See
	// propZeros.
	zeros byte
	// moved is true if source.moveToSession moved the message from a $share group's queue to the session's queue.
	moved  bool
	filter string // if set, only the subscription with this topic filter gets the message
}

// apply applies a matching subscription's options to the packet and returns the subscription's QoS.
func (p *outgoing) apply(sub *state.Sub) (qos byte) {
	if sub.RetainPublished && p.publishedRetain {
		p.Retain = true
	}
	if sub.ID > 0 {
		p.Properties = wire.AppendSubscriptionID(p.Properties, sub.ID)
	}
	return sub.QoS
}

// convert turns a stored message into a PUBLISH packet, using the QoS with which the message was published. It writes
// the result to p, which must be empty. The result is valid until the next call.
func (e *encoder) convert(p *outgoing, d *core.Delivery, from *source, now int64) {
	p.Topic = d.Topic
	p.Payload = d.Body
	p.QoS = 1
	p.Properties = e.properties[:0]
	if from.isNamedQueue() {
		p.Topic = from.shared.appendTopic(from.shared.topic[:0], d.Topic)
		if cap(p.Topic) <= maxCachedTopicBytes {
			from.shared.topic = p.Topic
		}
	} else if len(p.Topic) == 0 { // the message was sent directly to the queue, not to a topic
		p.Topic = []byte(from.queue)
	}
	v5 := e.version == wire.V5
	p.Topic = convert.Sanitize(p.Topic)
	if v5 && from.isNamedQueue() && len(d.Topic) > 0 {
		p.Properties = wire.AppendUser(p.Properties, message.AttributeTopic, convert.Sanitize(d.Topic))
	}
	if v5 && len(d.ContentType) > 0 {
		p.Properties = wire.AppendContentType(p.Properties, convert.Sanitize(d.ContentType))
	}
	if v5 && d.ExpiresAt > 0 {
		p.Properties = wire.AppendExpiry(p.Properties, uint32(min(max(0, d.ExpiresAt-now+999)/1000, math.MaxUint32)))
	}
	if v5 {
		// If a property cannot be converted, the subscriber gets the rest.
		_ = convert.Properties(&d.Stored, func(a core.Attribute) { p.addProperty(&a, true) })
	} else {
		d.Properties(core.OriginMQTT, func(a core.Attribute) bool {
			p.addProperty(&a, false)
			return true
		})
	}
	if len(d.ContentType) > 0 {
		// p.zeros may say that the publisher sent an empty content type, although an interceptor has since set a real
		// one. Clear that flag, or the packet would have two Content Type properties.
		p.zeros &^= wire.ZeroContentType
	}
	p.Properties = wire.AppendZeros(p.Properties, p.zeros)
}

func (p *outgoing) addProperty(a *core.Attribute, v5 bool) {
	switch {
	case a.Kind == core.AttributeUser:
		if v5 {
			p.Properties = wire.AppendUser(p.Properties, a.Name, a.Value)
		}
	case a.Name == propQoS && len(a.Value) == 1 && a.Value[0] >= '0' && a.Value[0] <= '2':
		p.QoS = a.Value[0] - '0'
	case a.Name == propRetain && string(a.Value) == "true":
		p.publishedRetain = true
	case a.Name == propRetained:
		p.Retain = true
		p.filter = string(a.Value)
	case a.Name == propShared:
		p.moved = true
		p.filter = string(a.Value)
	case !v5:
	case a.Name == propResponseTopic:
		p.Properties = wire.AppendResponseTopic(p.Properties, a.Value)
	case a.Name == propCorrelation:
		p.Properties = wire.AppendCorrelation(p.Properties, a.Value)
	case a.Name == propFormat && utf8.Valid(p.Payload): // a subscriber may disconnect if the indicator is wrong
		p.Properties = wire.AppendFormat(p.Properties)
	case a.Name == propZeros && len(a.Value) == 1:
		p.zeros = a.Value[0] - '0'
	}
}

// appendPublish encodes a PUBLISH up to its payload, using a topic alias if possible. It returns false if the packet
// exceeds the client's maximum packet size.
func (e *encoder) appendPublish(b []byte, o *wire.Outgoing) ([]byte, bool) {
	if cap(o.Properties) <= maxIdlePropertyBytes {
		e.properties = o.Properties
	}
	tooLarge := func() bool { return e.maxPacket > 0 && uint32(o.Len(e.version)) > e.maxPacket }
	if alias, ok := e.aliases[string(o.Topic)]; ok {
		o.Alias = alias
		o.Topic = nil
	} else if len(e.aliases) < e.maxAliases && len(o.Topic) <= maxCachedTopicBytes {
		if e.aliases == nil {
			e.aliases = make(map[string]uint16)
		}
		o.Alias = uint16(len(e.aliases) + 1)
		if tooLarge() {
			o.Alias = 0 // the alias makes the packet too large, so try without it
		} else {
			e.aliases[string(o.Topic)] = o.Alias
		}
	}
	if tooLarge() {
		return b, false
	}
	return o.AppendHeader(b, e.version), true
}
