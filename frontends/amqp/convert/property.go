package convert

import (
	"fmt"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/internal/transcode"
)

// extraType pairs an AMQP type that Java lacks with its attribute type, which is persisted.
type extraType struct {
	code wire.Code
	name string
}

var extraTypes = [...]extraType{
	{wire.CodeUbyte, "Number.ubyte"},
	{wire.CodeUshort, "Number.ushort"},
	{wire.CodeUint, "Number.uint"},
	{wire.CodeUlong, "Number.ulong"},
	{wire.CodeTimestamp, "Number.timestamp"},
	{wire.CodeSymbol, "String.symbol"},
	{wire.CodeUUID, "String.uuid"},
}

// javaValue returns the closest value that [destination.PropertyAttribute] accepts, or nil if there is none.
func javaValue(v wire.Value) any {
	n, fits := v.Int()
	f, _ := v.Float()
	switch v.Type() {
	case wire.CodeString, wire.CodeSymbol:
		return string(v.Content())
	case wire.CodeBinary:
		return v.Content()
	case wire.CodeBool:
		b, _ := v.Bool()
		return b
	case wire.CodeByte:
		return int8(n)
	case wire.CodeShort:
		return int16(n)
	case wire.CodeInt:
		return int32(n)
	case wire.CodeFloat:
		return float32(f)
	case wire.CodeDouble:
		return f
	case wire.CodeUUID:
		return core.MessageID(v.Content()).String()
	}
	if fits {
		return n
	} else if large, ok := v.Uint(); ok {
		return strconv.FormatUint(large, 10)
	}
	return nil
}

// addProperties adds the application properties to a message.
func (s *Sections) addProperties(out *core.Message, repeat *destination.Repeat, now int64) error {
	properties := s.applicationProperties
	var applied []string // names of the properties that took effect and are not stored
	elements := properties.Elements(wire.CodeMap)
	for elements.Left > 0 {
		key := elements.Next()
		encoded := elements.Next()
		if elements.Err != nil {
			break
		}
		if t := key.Type(); t != wire.CodeString && t != wire.CodeSymbol {
			return fmt.Errorf("%w: the name of an application property is not a string", wire.ErrMalformed)
		}
		if err := encoded.Check(); err != nil {
			return fmt.Errorf("application property %.100q: %w", key.Content(), err)
		}

		name := string(key.Content())
		value := javaValue(encoded)
		if s.peer == ActiveMQ && encoded.Type() == wire.CodeString {
			if text, ok := transcode.UTF8(encoded.Content()); ok {
				value = string(text)
			}
		}

		if s.delivered && message.IsSchedulerHeader(name) {
			continue
		}
		if slices.Contains(applied, name) { // the first value of a name wins
			continue
		}
		store, err := destination.ApplyProperty(out, repeat, name, value, now)
		if err != nil {
			return err
		}
		if store {
			out.Attributes = append(out.Attributes, storedProperty(name, value, key, encoded))
		} else {
			applied = append(applied, name)
		}
	}
	return elements.Err
}

// storedProperty returns the attribute that stores an application property. The arguments key and encoded are the AMQP
// encodings of name and value.
func storedProperty(name string, value any, key, encoded wire.Value) core.Attribute {
	a, ok := destination.PropertyAttribute(name, value)
	// Other protocols get a null, char, decimal or compound value at most through package transcode.
	// Other protocols must not take HeaderUserID for the sender's name.
	if !ok || name == "" || name == message.HeaderUserID {
		return core.Attribute{
			Kind:  core.AttributeSystem,
			Name:  message.EncodedProperty,
			Type:  transcode.TypeAMQPProperty,
			Value: append(key, encoded...),
		}
	}
	for _, t := range extraTypes {
		if t.code == encoded.Type() {
			a.Type = t.name
		}
	}
	return a
}

// appendValue appends the value of a property. A value that does not suit its type becomes a string.
func appendValue(b []byte, a *core.Attribute) []byte {
	for _, t := range extraTypes {
		if t.name == a.Type {
			if b, ok := appendExtra(b, t.code, string(a.Value)); ok {
				return b
			}
		}
	}
	value := destination.PropertyValue(a)
	if text, ok := value.(string); ok {
		return appendText(b, text)
	}
	return transcode.AppendAMQP(b, value)
}

// appendExtra appends a value of one of the extraTypes.
func appendExtra(b []byte, t wire.Code, text string) (_ []byte, ok bool) {
	bits := 64
	switch t {
	case wire.CodeSymbol:
		return wire.AppendBytes(b, t, text), wire.ValidSymbol([]byte(text))
	case wire.CodeUUID:
		return appendUUID(b, text)
	case wire.CodeTimestamp:
		n, err := strconv.ParseInt(text, 10, bits)
		return wire.AppendNumber(b, t, uint64(n)), err == nil
	case wire.CodeUbyte:
		bits = 8
	case wire.CodeUshort:
		bits = 16
	case wire.CodeUint:
		bits = 32
	}
	n, err := strconv.ParseUint(text, 10, bits)
	return wire.AppendNumber(b, t, n), err == nil
}

// appendText appends a string. Text that is not UTF-8 becomes a binary value, because clients fail on an invalid string.
func appendText(b []byte, text string) []byte {
	if !utf8.ValidString(text) {
		return wire.AppendBytes(b, wire.CodeBinary, text)
	}
	return wire.AppendBytes(b, wire.CodeString, text)
}
