package convert

import (
	"encoding/binary"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/internal/bulk"
)

// CarryCapability is the capability that a bridge desires if it understands labels and the carried form. A LeaseMQ broker
// responds with a connection property of the same name, whose value is a [message.Trust].
const CarryCapability = "leasemq:carry-1"

// annotationLabel is the delivery annotation that holds a message's label; see [message.CarriedLabel]. Delivery annotations
// are not stored, so no sender can have one passed on.
const annotationLabel = "x-opt-leasemq-label"

// Label returns the label of a message from a recognized bridge or broker. It is empty if there is none.
func (s *Sections) Label() string {
	return string(s.deliveryAnnotations.Lookup(annotationLabel).Content())
}

// Carried returns the carried form of a message whose label is [message.CarriedLabel].
func (s *Sections) Carried() []byte { return s.body }

// AppendCarried appends a message in the carried form, with the given path. The topic is the address for an anonymous
// relay, or empty.
func AppendCarried(b []byte, m *core.Stored, path, topic string, now int64) []byte {
	b = appendDeliveryAnnotations(b, "", message.CarriedLabel)
	if topic != "" {
		b = wire.AppendDescriptor(b, wire.TypeMessageAnnotations)
		b = append(b, wire.Map(wire.Symbol(annotationTo), wire.Value{byte(wire.CodeByte), byte(destination.Topic)})...)
		b = appendList(b, wire.TypeProperties, []wire.Value{fieldTo: wire.AppendBytes(nil, wire.CodeString, topic)})
	}
	b = append(wire.AppendDescriptor(b, wire.TypeData), byte(wire.CodeBinary), 0, 0, 0, 0)
	start := len(b)
	b = bulk.Append(m.AppendCarried(b, path, now), m.Body)
	binary.BigEndian.PutUint32(b[start-4:], uint32(len(b)-start))
	return b
}

// AppendForBridge is like Append for a consumer that is a recognized bridge.
func (e *Encoder) AppendForBridge(
	b []byte, d *core.Delivery, now int64, trust message.Trust,
) (_ []byte, expiresAt int64) {
	if trust == message.Trusted {
		return AppendCarried(b, &d.Stored, d.Path(), "", now), 0
	}
	start := len(b)
	b, expiresAt = e.Append(b, d, now)
	header, _, _ := wire.Cut(b[start:]) // Append always starts with one
	annotations := appendDeliveryAnnotations(nil, "", message.PathLabel(d.Path()))
	return slices.Insert(b, start+len(header), annotations...), expiresAt
}

// appendDeliveryAnnotations appends the section with a Hop.Key and a label, unless both are empty.
func appendDeliveryAnnotations(b []byte, key, label string) []byte {
	var elements []wire.Value
	if key != "" {
		elements = append(elements, wire.Symbol(annotationKey), wire.AppendBytes(nil, wire.CodeString, key))
	}
	if label != "" {
		elements = append(elements, wire.Symbol(annotationLabel), wire.AppendBytes(nil, wire.CodeString, label))
	}
	if elements == nil {
		return b
	}
	return append(wire.AppendDescriptor(b, wire.TypeDeliveryAnnotations), wire.Map(elements...)...)
}
