package transcode

import (
	"cmp"
	"errors"
	"fmt"
	"math"

	amqp "github.com/leasemq/broker/frontends/amqp/wire"
	openwire "github.com/leasemq/broker/frontends/openwire/wire"
)

// Types of the system attributes that hold a property in its sender's encoding; see message.EncodedProperty.
const (
	TypeOpenWireProperty = "Binary.openwire" // a primitive map with one entry
	TypeAMQPProperty     = "Binary.amqp"     // a name and a value
)

var (
	errNestedInStream = errors.New("a stream contains a map or list")
	errTooDeep        = fmt.Errorf("more than %d levels of nesting", maxDepth)
)

// maxDepth bounds the nesting of maps and lists. It leaves a level for the section around them.
const maxDepth = amqp.MaxDepth - 1

// ToAMQP translates OpenWire values. The zero value follows the AMQP JMS Mapping.
type ToAMQP struct {
	// ByteArrays encodes a byte[] as an array of bytes, except directly in the body of a map message. ActiveMQ and Artemis
	// fail to convert a binary value anywhere else.
	ByteArrays bool
	// Flat refuses lists and maps in a map message or a property. Artemis cannot deliver them to its other protocols.
	Flat bool
}

// Body returns the section for the content of a map or stream message. It fails if the content is malformed or nested too
// deeply.
func (t ToAMQP) Body(kind Kind, content []byte) (section []byte, err error) {
	r := openwire.NewValueReader(content)
	section = make([]byte, 0, len(content)+len(content)/8+16)
	if kind == Stream {
		return t.appendStream(amqp.AppendDescriptor(section, amqp.TypeSequence), r)
	}
	entries := 0
	if len(content) > 0 {
		entries = r.Count()
	}
	section, err = t.appendMap(amqp.AppendDescriptor(section, amqp.TypeValue), r, entries, 0)
	return section, cmp.Or(err, r.Finish())
}

// Property translates the value of an attribute of the type TypeOpenWireProperty.
func (t ToAMQP) Property(encoded []byte) (name string, v amqp.Value, err error) {
	r := openwire.NewValueReader(encoded)
	r.Count()
	name = r.Name()
	v, err = t.appendValue(nil, r, r.Value(), 1)
	return name, v, cmp.Or(err, r.Finish())
}

func (t ToAMQP) appendStream(b []byte, r *openwire.ValueReader) (_ []byte, err error) {
	b, start := amqp.BeginCompound(b, amqp.CodeList)
	count := 0
	for ; r.More(); count++ {
		value := r.Value()
		switch value.(type) {
		case openwire.MapStart, openwire.ListStart:
			return nil, errNestedInStream
		}
		if b, err = t.appendValue(b, r, value, 1); err != nil {
			return nil, err
		}
	}
	return amqp.EndCompound(b, start, count), r.Finish()
}

// checkDepth fails if a map or list is not allowed at a depth. Only the body of a map message has the depth 0.
func (t ToAMQP) checkDepth(depth int) error {
	switch {
	case t.Flat && depth > 0:
		return errors.New("the remote's JMS messages cannot hold a list or map as a value")
	case depth >= maxDepth:
		return errTooDeep
	}
	return nil
}

func (t ToAMQP) appendMap(b []byte, r *openwire.ValueReader, entries, depth int) (_ []byte, err error) {
	if err = t.checkDepth(depth); err != nil {
		return nil, err
	}
	b, start := amqp.BeginCompound(b, amqp.CodeMap)
	for range entries {
		b = amqp.AppendBytes(b, amqp.CodeString, r.Name())
		value := r.Value()
		if content, ok := value.([]byte); ok && depth == 0 {
			b = amqp.AppendBytes(b, amqp.CodeBinary, content)
		} else if b, err = t.appendValue(b, r, value, depth+1); err != nil {
			return nil, err
		}
	}
	return amqp.EndCompound(b, start, 2*entries), nil
}

func (t ToAMQP) appendList(b []byte, r *openwire.ValueReader, elements, depth int) (_ []byte, err error) {
	if err = t.checkDepth(depth); err != nil {
		return nil, err
	}
	b, start := amqp.BeginCompound(b, amqp.CodeList)
	for range elements {
		if b, err = t.appendValue(b, r, r.Value(), depth+1); err != nil {
			return nil, err
		}
	}
	return amqp.EndCompound(b, start, elements), nil
}

// appendValue appends a value that r has just returned. It reads the contents of a map or list from r.
func (t ToAMQP) appendValue(b []byte, r *openwire.ValueReader, value any, depth int) ([]byte, error) {
	if err := r.Err(); err != nil {
		return nil, err
	}
	switch v := value.(type) {
	case openwire.MapStart:
		return t.appendMap(b, r, int(v), depth)
	case openwire.ListStart:
		return t.appendList(b, r, int(v), depth)
	case []byte:
		if t.ByteArrays {
			return amqp.AppendByteArray(b, v), nil
		}
	}
	return AppendAMQP(b, value), nil
}

// AppendAMQP appends a Java primitive, a string or a byte slice as an AMQP value. Anything else becomes null.
func AppendAMQP(b []byte, value any) []byte {
	switch v := value.(type) {
	case bool:
		return amqp.AppendBool(b, v)
	case int8:
		return amqp.AppendNumber(b, amqp.CodeByte, uint64(v))
	case int16:
		return amqp.AppendNumber(b, amqp.CodeShort, uint64(v))
	case int32:
		return amqp.AppendNumber(b, amqp.CodeInt, uint64(v))
	case int64:
		return amqp.AppendNumber(b, amqp.CodeLong, uint64(v))
	case float32:
		return amqp.AppendNumber(b, amqp.CodeFloat, uint64(math.Float32bits(v)))
	case float64:
		return amqp.AppendNumber(b, amqp.CodeDouble, math.Float64bits(v))
	case openwire.Char:
		return amqp.AppendNumber(b, amqp.CodeChar, uint64(v))
	case string:
		return amqp.AppendBytes(b, amqp.CodeString, v)
	case []byte:
		return amqp.AppendBytes(b, amqp.CodeBinary, v)
	}
	return amqp.AppendNull(b)
}
