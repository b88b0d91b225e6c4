package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"github.com/leasemq/broker/internal/bulk"
)

// ErrMalformed is wrapped by every decoding error.
var ErrMalformed = errors.New("malformed AMQP data")

func malformed(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrMalformed, fmt.Sprintf(format, args...))
}

// Limits of the decoder.
const (
	MaxElements    = 1024 // of a list, map or array that is decoded; a map's keys and values both count
	maxDescriptors = 8    // stacked on one value
)

// Code is the first byte of an encoded value, its format code (part 1, section 1.6).
type Code byte

// The format codes. [Value.Type] returns the widest code of each type, which is listed first in its line.
const (
	CodeDescribed                              Code = 0x00
	CodeNull                                   Code = 0x40
	CodeBool, codeTrue, codeFalse              Code = 0x56, 0x41, 0x42
	CodeUbyte, CodeUshort, CodeByte, CodeShort Code = 0x50, 0x60, 0x51, 0x61
	CodeUint, codeSmallUint, codeUint0         Code = 0x70, 0x52, 0x43
	CodeUlong, codeSmallUlong, codeUlong0      Code = 0x80, 0x53, 0x44
	CodeInt, codeSmallInt                      Code = 0x71, 0x54
	CodeLong, codeSmallLong                    Code = 0x81, 0x55
	CodeFloat, CodeDouble                      Code = 0x72, 0x82
	CodeChar, CodeTimestamp, CodeUUID          Code = 0x73, 0x83, 0x98
	CodeBinary, codeBinary8                    Code = 0xb0, 0xa0
	CodeString, codeString8                    Code = 0xb1, 0xa1
	CodeSymbol, codeSymbol8                    Code = 0xb3, 0xa3
	CodeList, codeList8, codeList0             Code = 0xd0, 0xc0, 0x45
	CodeMap, codeMap8                          Code = 0xd1, 0xc1
	CodeArray, codeArray8                      Code = 0xf0, 0xe0
)

// narrow is the difference between the code of a type with a 4-byte size and that of its form with a 1-byte size.
const narrow = 0x10

// width returns the size of a fixed-width value without its code, or the size of the length field of any other value.
func (c Code) width() (n int, fixed bool) {
	return int([...]int8{4: 0, 1, 2, 4, 8, 16, 1, 4, 1, 4, 1, 4}[c>>4]), c < codeBinary8
}

// valid reports whether the specification defines c.
func (c Code) valid() bool {
	// Each entry has a bit for each low digit.
	defined := [16]uint16{4: 0x3f, 0x7f, 0x03, 0x1f, 0x1f, 0x110, 0x0b, 0x0b, 0x03, 0x03, 0x01, 0x01}
	return defined[c>>4]>>(c&15)&1 == 1
}

// Value is one complete encoded value. It must come from [Cut] or from one of the Append functions. The nil Value is null.
type Value []byte

// Cut returns the first value of b, and the bytes that follow it. It does not look inside a list, map or array.
func Cut(b []byte) (v Value, rest []byte, err error) {
	rest = b
	for pending, descriptors := 1, 0; pending > 0; pending-- {
		if len(rest) == 0 {
			return nil, nil, malformed("a value is missing")
		}
		switch c := Code(rest[0]); {
		case c == CodeDescribed && descriptors == maxDescriptors:
			return nil, nil, malformed("a value has more than %d descriptors", maxDescriptors)
		case c == CodeDescribed: // a descriptor and a value follow
			rest = rest[1:]
			pending = pending + 2
			descriptors = descriptors + 1
		case !c.valid():
			return nil, nil, malformed("unknown format code %#02x", byte(c))
		default:
			if _, rest, err = cutContent(c, rest[1:]); err != nil {
				return nil, nil, err
			}
		}
	}
	n := len(b) - len(rest)
	return b[:n:n], rest, nil
}

// cutContent takes the content of a value from b, which starts after the value's code.
func cutContent(c Code, b []byte) (content, rest []byte, err error) {
	n, fixed := c.width()
	size := uint64(n)
	if !fixed && n <= len(b) {
		size = unsigned(b[:n])
		b = b[n:]
	}
	if size > uint64(len(b)) {
		return nil, nil, malformed("a value of %d bytes exceeds the remaining %d bytes", size, len(b))
	}
	return b[:size:size], b[size:], nil
}

func unsigned(b []byte) (n uint64) {
	for _, digit := range b {
		n = n<<8 | uint64(digit)
	}
	return n
}

// Type returns the widest format code of the value's type, such as CodeUint for all three encodings of a uint.
func (v Value) Type() Code {
	if len(v) == 0 {
		return CodeNull
	}
	switch c := Code(v[0]); c {
	case codeTrue, codeFalse:
		return CodeBool
	case codeSmallUint, codeUint0:
		return CodeUint
	case codeSmallUlong, codeUlong0:
		return CodeUlong
	case codeSmallInt:
		return CodeInt
	case codeSmallLong:
		return CodeLong
	case codeList0:
		return CodeList
	case codeBinary8, codeString8, codeSymbol8, codeList8, codeMap8, codeArray8:
		return c + narrow
	default:
		return c
	}
}

// IsNull reports whether the value is null.
func (v Value) IsNull() bool { return v.Type() == CodeNull }

// Content returns the value without its code and size, such as the 16 bytes of a UUID. It is nil for a described value.
func (v Value) Content() []byte {
	if len(v) == 0 || Code(v[0]) == CodeDescribed {
		return nil
	}
	content, _, _ := cutContent(Code(v[0]), v[1:])
	return content
}

// Bytes returns the content of a binary, string or symbol value. It does not validate text.
func (v Value) Bytes() ([]byte, bool) {
	if t := v.Type(); t != CodeBinary && t != CodeString && t != CodeSymbol {
		return nil, false
	}
	return v.Content(), true
}

// Bool returns a boolean value.
func (v Value) Bool() (value, ok bool) {
	ok = v.Type() == CodeBool
	nonzero := len(v) == 2 && v[1] != 0
	return ok && (Code(v[0]) == codeTrue || nonzero), ok
}

// Uint returns a ubyte, ushort, uint or ulong value.
func (v Value) Uint() (uint64, bool) {
	if t := v.Type(); t != CodeUbyte && t != CodeUshort && t != CodeUint && t != CodeUlong {
		return 0, false
	}
	return unsigned(v[1:]), true
}

// Int returns an integer of any type that fits in an int64, or a timestamp in Unix milliseconds.
func (v Value) Int() (int64, bool) {
	switch v.Type() {
	case CodeByte, CodeShort, CodeInt, CodeLong, CodeTimestamp:
		shift := 64 - 8*len(v[1:])
		return int64(unsigned(v[1:])<<shift) >> shift, true
	}
	n, ok := v.Uint()
	return int64(n), ok && n <= math.MaxInt64
}

// Float returns a float or double value.
func (v Value) Float() (float64, bool) {
	switch v.Type() {
	case CodeFloat:
		return float64(math.Float32frombits(uint32(unsigned(v[1:])))), true
	case CodeDouble:
		return math.Float64frombits(unsigned(v[1:])), true
	}
	return 0, false
}

// Described splits a described value into its descriptor and the value that it describes. The descriptor is Unknown if v
// is not described, or if its descriptor is neither a number nor a name that this package knows.
func (v Value) Described() (Descriptor, Value) {
	if v.Type() != CodeDescribed {
		return Unknown, nil
	}
	descriptor, rest, _ := Cut(v[1:]) // Cut has accepted the whole value
	if n, ok := descriptor.Uint(); ok {
		return Descriptor(n), rest
	}
	name, _ := descriptor.Bytes()
	return descriptorNamed(name), rest
}

// Elements reads the elements of a list, or the alternating keys and values of a map.
type Elements struct {
	Left int   // number of elements that have not been read
	Err  error // the first error; Left is then 0
	rest []byte
}

// Elements returns a reader for a value that must be of the type CodeList or CodeMap. Null counts as empty.
// It fails if there are more than MaxElements.
func (v Value) Elements(want Code) Elements { return v.elements(want, MaxElements) }

// AllElements is like Elements, but has no limit. The caller must not keep something for each element.
func (v Value) AllElements(want Code) Elements { return v.elements(want, math.MaxUint32) }

func (v Value) elements(want Code, limit uint64) Elements {
	if v.IsNull() {
		return Elements{}
	}
	if want == CodeList && Code(v[0]) == codeList0 {
		return Elements{}
	}
	if v.Type() != want {
		return Elements{Err: malformed("got a value with the format code %#02x, want %#02x", v[0], byte(want))}
	}
	content := v.Content()
	n, _ := Code(v[0]).width()
	if len(content) < n {
		return Elements{Err: malformed("a list, map or array has no count")}
	}
	count := unsigned(content[:n])
	rest := content[n:]
	switch {
	case count > limit:
		return Elements{Err: malformed("a list, map or array has %d elements; the limit is %d", count, limit)}
	case count > uint64(len(rest)), want == CodeMap && count%2 == 1:
		return Elements{Err: malformed("a list, map or array of %d bytes cannot have %d elements", len(rest), count)}
	default:
		return Elements{Left: int(count), rest: rest}
	}
}

// Next returns the next element. It returns null after the last element and after an error.
func (e *Elements) Next() (v Value) {
	if e.Left > 0 {
		if v, e.rest, e.Err = Cut(e.rest); e.Err != nil {
			e.Left = 1
		}
		e.Left--
	}
	return v
}

// Lookup returns a map's value for a string or symbol key. It returns null if the key is missing or v is not a valid map.
func (v Value) Lookup(key string) Value {
	for e := v.Elements(CodeMap); e.Left > 0; {
		name, ok := e.Next().Bytes()
		if value := e.Next(); ok && string(name) == key {
			return value
		}
	}
	return nil
}

// symbols decodes null, one symbol, or an array of symbols.
func (v Value) symbols() (all []string, err error) {
	if one, ok := v.Bytes(); ok {
		return []string{string(one)}, nil
	}
	e := v.Elements(CodeArray)
	if e.Left == 0 {
		return nil, e.Err
	}
	code := Code(e.rest[0])
	rest := e.rest[1:]
	if code != CodeSymbol && code != codeSymbol8 {
		return nil, malformed("got an array with the format code %#02x, want symbols", byte(code))
	}
	for range e.Left {
		var one []byte
		if one, rest, err = cutContent(code, rest); err != nil {
			return nil, err
		}
		all = append(all, string(one))
	}
	return all, nil
}

// AppendNull appends null.
func AppendNull(b []byte) []byte { return append(b, byte(CodeNull)) }

// AppendBool appends a boolean.
func AppendBool(b []byte, v bool) []byte {
	if v {
		return append(b, byte(codeTrue))
	}
	return append(b, byte(codeFalse))
}

// AppendNumber appends a value of up to 8 bytes whose type is t, such as CodeUint or CodeTimestamp. It uses the low bytes of
// bits, which is the two's complement of an integer or the IEEE 754 form of a float or double.
func AppendNumber(b []byte, t Code, bits uint64) []byte {
	switch {
	case t == CodeUint && bits <= math.MaxUint8:
		t = codeSmallUint
	case t == CodeUlong && bits <= math.MaxUint8:
		t = codeSmallUlong
	}
	b = append(b, byte(t))
	for n, _ := t.width(); n > 0; n-- {
		b = append(b, byte(bits>>(8*(n-1))))
	}
	return b
}

// AppendBytes appends a value whose type t is CodeBinary, CodeString or CodeSymbol.
func AppendBytes[T string | []byte](b []byte, t Code, content T) []byte {
	b = AppendLength(b, t, len(content))
	if len(content) > bulk.StepBytes {
		return bulk.Append(b, []byte(content))
	}
	return append(b, content...)
}

// AppendLength is like AppendBytes, but leaves out the n bytes of the content.
func AppendLength(b []byte, t Code, n int) []byte {
	if n <= math.MaxUint8 {
		return append(b, byte(t-narrow), byte(n))
	}
	return binary.BigEndian.AppendUint32(append(b, byte(t)), uint32(n))
}

// AppendDescriptor starts a described value. Append the value itself next.
func AppendDescriptor(b []byte, d Descriptor) []byte {
	return AppendNumber(append(b, byte(CodeDescribed)), CodeUlong, uint64(d))
}

// compoundHeader is the size of the code, size and count of a list, map or array.
const compoundHeader = 9

// BeginCompound starts a value whose type t is CodeList or CodeMap. Append the elements, and then call [EndCompound].
func BeginCompound(b []byte, t Code) (_ []byte, start int) {
	return append(b, byte(t), 0, 0, 0, 0, 0, 0, 0, 0), len(b)
}

// EndCompound completes the value that begins at b[start]. In a map, count includes both the keys and the values.
func EndCompound(b []byte, start, count int) []byte {
	content := b[start+compoundHeader:]
	if len(content) < math.MaxUint8 {
		return append(append(b[:start], b[start]-narrow, byte(len(content)+1), byte(count)), content...)
	}
	binary.BigEndian.PutUint32(b[start+1:], uint32(len(content)+4))
	binary.BigEndian.PutUint32(b[start+5:], uint32(count))
	return b
}

// Symbol returns an encoded symbol.
func Symbol(name string) Value { return AppendBytes(nil, CodeSymbol, name) }

// Map returns an encoded map of alternating keys and values, none of which may be nil.
func Map(elements ...Value) Value {
	b, start := BeginCompound(nil, CodeMap)
	for _, v := range elements {
		b = append(b, v...)
	}
	return EndCompound(b, start, len(elements))
}
