package wire

import (
	"encoding/binary"
	"math"
)

// Map is a primitive map: the encoding of message properties, and of the body of a map message.
type Map []Property

// Property is an entry of a Map.
type Property struct {
	Name string
	// Value is nil, or a bool, int8, Char, int16, int32, int64, float32, float64, string, []byte, Map or []any.
	Value any
}

// Char is a Java char: one UTF-16 code unit.
type Char uint16

// MaxMapValues bounds the number of values that DecodeMap accepts, including those of nested maps and lists.
const MaxMapValues = 1 << 14

// The tags that precede values.
const (
	tagNull byte = iota
	tagBool
	tagByte
	tagChar
	tagShort
	tagInt
	tagLong
	tagDouble
	tagFloat
	tagString
	tagBytes
	tagMap
	tagList
	tagBigString
)

// bigString is the length from which Java writes a string value with a 32-bit length.
const bigString = math.MaxInt16 / 4

// Get returns the value of the named property, or nil. As in Java, the last of several entries with one name applies.
func (m Map) Get(name string) any {
	for i := len(m) - 1; i >= 0; i-- {
		if m[i].Name == name {
			return m[i].Value
		}
	}
	return nil
}

// DecodeMap decodes a primitive map. Empty input gives an empty map. Values of type []byte point into b.
func DecodeMap(b []byte) (Map, error) {
	if len(b) == 0 {
		return nil, nil
	}
	c := codec{decoding: true, buf: b}
	m := c.readMap(0)
	if err := c.finish(); err != nil {
		return nil, err
	}
	return m, nil
}

// AppendMap appends the encoding of m to dst. It fails if a name is longer than MaxStringBytes, if a value has an
// unsupported type, or if values are nested too deeply.
func AppendMap(dst []byte, m Map) ([]byte, error) {
	c := codec{buf: dst}
	c.writeMap(m, 0)
	if c.err != nil {
		return dst, c.err
	}
	return c.buf, nil
}

// readSize consumes the size of a map or list. It returns 0 for null and after an error.
func (c *codec) readSize() int {
	n := max(int(c.readInt32()), 0)
	if n > len(c.buf) {
		c.fail(ErrMalformed, "a map or list has %d values, but %d bytes remain", n, len(c.buf))
		return 0
	}
	return n
}

// readCount is like readSize, but also applies the limits of DecodeMap.
func (c *codec) readCount(depth int) int {
	n := c.readSize()
	if n > MaxMapValues-c.values {
		c.fail(ErrTooLarge, "a map has more than %d values", MaxMapValues)
	}
	if !c.checkDepth(depth) {
		return 0
	}
	c.values += n
	return n
}

func (c *codec) readMap(depth int) Map {
	m := make(Map, c.readCount(depth))
	for i := 0; i < len(m) && c.err == nil; i++ {
		m[i].Name = c.readString(int(c.readUint16()))
		m[i].Value = c.readValue(depth)
	}
	return m
}

func (c *codec) readValue(depth int) any {
	switch tag := c.readByte(); tag {
	case tagMap:
		return c.readMap(depth + 1)
	case tagList:
		list := make([]any, c.readCount(depth+1))
		for i := 0; i < len(list) && c.err == nil; i++ {
			list[i] = c.readValue(depth + 1)
		}
		return list
	default:
		return c.readScalar(tag)
	}
}

// readScalar consumes a value other than a map or list, whose tag has been read.
func (c *codec) readScalar(tag byte) any {
	switch tag {
	case tagNull:
	case tagBool:
		return c.readByte() != 0
	case tagByte:
		return int8(c.readByte())
	case tagChar:
		return Char(c.readUint16())
	case tagShort:
		return int16(c.readUint16())
	case tagInt:
		return c.readInt32()
	case tagLong:
		return c.readInt64()
	case tagDouble:
		return math.Float64frombits(uint64(c.readInt64()))
	case tagFloat:
		return math.Float32frombits(uint32(c.readInt32()))
	case tagString:
		return c.readString(int(c.readUint16()))
	case tagBigString:
		return c.readString(int(c.readInt32()))
	case tagBytes:
		return c.take(int(c.readInt32()))
	default:
		c.fail(ErrMalformed, "a map value has the unknown type %d", tag)
	}
	return nil
}

func (c *codec) writeMap(m Map, depth int) {
	if !c.checkDepth(depth) {
		return
	}
	c.buf = binary.BigEndian.AppendUint32(c.buf, uint32(len(m)))
	for _, p := range m {
		c.writeString(p.Name)
		c.writeValue(p.Value, depth)
	}
}

func (c *codec) writeValue(value any, depth int) {
	be := binary.BigEndian
	switch v := value.(type) {
	case nil:
		c.buf = append(c.buf, tagNull)
	case bool:
		c.buf = append(c.buf, tagBool)
		c.bool(&v)
	case int8:
		c.buf = append(c.buf, tagByte, byte(v))
	case Char:
		c.buf = be.AppendUint16(append(c.buf, tagChar), uint16(v))
	case int16:
		c.buf = be.AppendUint16(append(c.buf, tagShort), uint16(v))
	case int32:
		c.buf = be.AppendUint32(append(c.buf, tagInt), uint32(v))
	case int64:
		c.buf = be.AppendUint64(append(c.buf, tagLong), uint64(v))
	case float64:
		c.buf = be.AppendUint64(append(c.buf, tagDouble), math.Float64bits(v))
	case float32:
		c.buf = be.AppendUint32(append(c.buf, tagFloat), math.Float32bits(v))
	case string:
		if len(v) >= bigString {
			c.buf = AppendText(append(c.buf, tagBigString), v)
			return
		}
		c.buf = append(c.buf, tagString)
		c.writeString(v)
	case []byte:
		c.buf = append(be.AppendUint32(append(c.buf, tagBytes), uint32(len(v))), v...)
	case Map:
		c.buf = append(c.buf, tagMap)
		c.writeMap(v, depth+1)
	case []any:
		c.buf = be.AppendUint32(append(c.buf, tagList), uint32(len(v)))
		for i := 0; c.checkDepth(depth+1) && i < len(v); i++ {
			c.writeValue(v[i], depth+1)
		}
	default:
		c.fail(ErrMalformed, "a map value has the unsupported type %T", value)
	}
}
