package transcode

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"unicode/utf8"

	"github.com/leasemq/broker/core"
	amqp "github.com/leasemq/broker/frontends/amqp/wire"
	openwire "github.com/leasemq/broker/frontends/openwire/wire"
)

// maxContentBytes bounds a translated body. The content of a text message can be just as large. It is subject to
// core.ScaleLimit.
const maxContentBytes = 2 * core.DefaultBodyBytes

var errTooLarge = errors.New("the translation is too large")

// OpenWireBody returns the content of a map or stream message for an encoded AMQP body. As in Java, it is nil if the map
// or stream is empty. OpenWireBody fails if a value has no JMS type, or if the body is malformed or nested too deeply.
func OpenWireBody(sections []byte) (content []byte, err error) {
	kind, v := collection(sections)
	if kind == Bytes {
		return nil, errors.New("the body is neither a map nor a list")
	}
	e := v.AllElements(v.Type())
	if e.Left == 0 {
		return nil, e.Err
	}
	limit := core.ScaleLimit(maxContentBytes, len(sections))
	content = make([]byte, 0, len(sections)+len(sections)/8+16)
	if kind == Map {
		return appendEntries(openwire.AppendCount(content, e.Left/2), e, 0, limit)
	}
	for e.Left > 0 && err == nil {
		element := e.Next()
		if t := element.Type(); t == amqp.CodeMap || t == amqp.CodeList {
			return nil, errNestedInStream
		}
		content, err = appendOpenWire(content, element, 1, limit)
	}
	return content, errors.Join(err, e.Err)
}

// OpenWireProperty translates the value of an attribute of the type TypeAMQPProperty. It fails if a value has no JMS type,
// or if the property exceeds the limits of [openwire.DecodeMap].
func OpenWireProperty(encoded []byte) (openwire.Property, error) {
	name, rest, err := amqp.Cut(encoded)
	if err != nil {
		return openwire.Property{}, err
	}
	v, _, err := amqp.Cut(rest)
	if err != nil {
		return openwire.Property{}, err
	}
	b, err := appendEntry(openwire.AppendCount(nil, 1), name.Content(), v, 0, maxContentBytes)
	if err != nil {
		return openwire.Property{}, err
	}
	one, err := openwire.DecodeMap(b)
	if err != nil {
		return openwire.Property{}, err
	}
	return one[0], nil
}

// UTF8 returns the content of an AMQP string as UTF-8, and reports whether it is text at all. It also accepts Java's
// modified UTF-8, which ActiveMQ copies from OpenWire maps and properties into AMQP strings.
func UTF8(content []byte) ([]byte, bool) {
	if utf8.Valid(content) {
		return content, true
	}
	return openwire.FromModifiedUTF8(content)
}

func appendEntries(b []byte, e amqp.Elements, depth, limit int) (_ []byte, err error) {
	for e.Left > 0 && err == nil {
		key := e.Next()
		if key.Type() != amqp.CodeString {
			return nil, errors.New("a key of a map is not a string")
		}
		b, err = appendEntry(b, key.Content(), e.Next(), depth, limit)
	}
	return b, errors.Join(err, e.Err)
}

func appendEntry(b, key []byte, v amqp.Value, depth, limit int) (_ []byte, err error) {
	name, ok := UTF8(key)
	if !ok {
		return nil, errors.New("a key of a map is not UTF-8")
	}
	if b, err = openwire.AppendName(b, string(name)); err != nil {
		return nil, err
	}
	return appendOpenWire(b, v, depth+1, limit)
}

func appendOpenWire(b []byte, v amqp.Value, depth, limit int) (_ []byte, err error) {
	if len(b)+len(v) > limit {
		return nil, errTooLarge
	}
	t := v.Type()
	if t != amqp.CodeMap && t != amqp.CodeList {
		value, ok := javaValue(v)
		if !ok {
			return nil, fmt.Errorf("a value with the format code %#02x has no JMS type", byte(t))
		}
		return openwire.AppendValue(b, value), nil
	}
	if depth >= maxDepth {
		return nil, errTooDeep
	}
	e := v.AllElements(t)
	if t == amqp.CodeMap {
		return appendEntries(openwire.AppendValue(b, openwire.MapStart(e.Left/2)), e, depth, limit)
	}
	b = openwire.AppendValue(b, openwire.ListStart(e.Left))
	for e.Left > 0 && err == nil {
		b, err = appendOpenWire(b, e.Next(), depth+1, limit)
	}
	return b, errors.Join(err, e.Err)
}

// javaValue is the inverse of [AppendAMQP]. It returns false for a value of any other type.
func javaValue(v amqp.Value) (any, bool) {
	n, _ := v.Int()
	switch v.Type() {
	case amqp.CodeNull:
		return nil, true
	case amqp.CodeBool:
		return v.Bool()
	case amqp.CodeByte:
		return int8(n), true
	case amqp.CodeShort:
		return int16(n), true
	case amqp.CodeInt:
		return int32(n), true
	case amqp.CodeLong:
		return n, true
	case amqp.CodeFloat:
		return math.Float32frombits(binary.BigEndian.Uint32(v.Content())), true
	case amqp.CodeDouble:
		return v.Float()
	case amqp.CodeChar:
		char := binary.BigEndian.Uint32(v.Content())
		return openwire.Char(char), char <= math.MaxUint16
	case amqp.CodeString:
		text, ok := UTF8(v.Content())
		return string(text), ok
	case amqp.CodeBinary:
		return v.Content(), true
	}
	return v.ByteArray()
}
