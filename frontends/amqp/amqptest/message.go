package amqptest

import "github.com/leasemq/broker/frontends/amqp/wire"

// String returns an encoded string.
func String(s string) wire.Value { return wire.AppendBytes(nil, wire.CodeString, s) }

// List returns an encoded list. A nil element is null.
func List(elements ...wire.Value) wire.Value {
	b, start := wire.BeginCompound(nil, wire.CodeList)
	for _, v := range elements {
		b = append(b, v...)
		if v == nil {
			b = wire.AppendNull(b)
		}
	}
	return wire.EndCompound(b, start, len(elements))
}

// Described returns a described value, such as a section of a message.
func Described(d wire.Descriptor, v wire.Value) wire.Value {
	return append(wire.AppendDescriptor(nil, d), v...)
}

// Text returns a durable message with a string value. The given sections come between the header and the body.
func Text(text string, sections ...wire.Value) []byte {
	b := Described(wire.TypeHeader, List(wire.AppendBool(nil, true)))
	for _, s := range sections {
		b = append(b, s...)
	}
	return append(b, Described(wire.TypeValue, String(text))...)
}

// Delivery is a message that the client has received.
type Delivery struct {
	ID      uint32
	Settled bool
	Payload []byte
}

// Section returns the value of the message's first section of a type, or null.
func (d *Delivery) Section(want wire.Descriptor) wire.Value {
	for v, rest, err := wire.Cut(d.Payload); err == nil; v, rest, err = wire.Cut(rest) {
		if got, value := v.Described(); got == want {
			return value
		}
	}
	return nil
}

// Field returns a field of the header or the properties, counted from 0.
func (d *Delivery) Field(section wire.Descriptor, index int) wire.Value {
	e := d.Section(section).Elements(wire.CodeList)
	for range index {
		e.Next()
	}
	return e.Next()
}

// Body returns the content of a string value, a binary value or a single data section.
func (d *Delivery) Body() string {
	return string(d.Section(wire.TypeValue).Content()) + string(d.Section(wire.TypeData).Content())
}

// Count returns the header's delivery-count, which is the number of earlier deliveries that count.
func (d *Delivery) Count() int {
	n, _ := d.Field(wire.TypeHeader, 4).Int()
	return int(n)
}
