package selector

import (
	"math"
	"strconv"
	"strings"
	"unsafe"
)

// kind is the type of a value.
type kind uint8

const (
	kindUnknown kind = iota
	kindBool
	kindInt
	kindFloat
	kindString
)

// Value is the value of a message header or property. The zero Value is unknown (SQL NULL), like a missing
// property.
type Value struct {
	kind   kind
	strict bool   // a string that never converts to a number or boolean
	bits   uint64 // the boolean, integer or float value
	text   string
}

// String returns a string Value.
func String(s string) Value { return Value{kind: kindString, text: s} }

// Bytes returns a string Value that aliases b, which must not change while the Value is in use.
func Bytes(b []byte) Value { return String(unsafe.String(unsafe.SliceData(b), len(b))) }

// Int returns an integer Value.
func Int(n int64) Value { return Value{kind: kindInt, bits: uint64(n)} }

// Float returns a floating-point Value.
func Float(f float64) Value { return Value{kind: kindFloat, bits: math.Float64bits(f)} }

// Bool returns a boolean Value.
func Bool(b bool) Value {
	if b {
		return Value{kind: kindBool, bits: 1}
	}
	return Value{kind: kindBool}
}

// Number parses b as a decimal number. If b is not a number, the result is unknown (SQL NULL).
func Number(b []byte) Value {
	v, _ := parseNumber(Bytes(b).text)
	return v
}

// Text returns v's text and reports whether v is a string.
func (v Value) Text() (string, bool) { return v.text, v.kind == kindString }

func (v Value) unknown() bool  { return v.kind == kindUnknown }
func (v Value) isTrue() bool   { return v.kind == kindBool && v.bits == 1 }
func (v Value) isFalse() bool  { return v.kind == kindBool && v.bits == 0 }
func (v Value) isNumber() bool { return v.kind == kindInt || v.kind == kindFloat }

func (v Value) float() float64 {
	if v.kind == kindInt {
		return float64(int64(v.bits))
	}
	return math.Float64frombits(v.bits)
}

// number converts v to a number.
func (v Value) number() (Value, bool) {
	if v.kind == kindString && !v.strict {
		return parseNumber(v.text)
	}
	return v, v.isNumber()
}

// boolean converts v to a boolean.
func (v Value) boolean() (Value, bool) {
	switch {
	case v.kind == kindBool:
		return v, true
	case v.kind != kindString || v.strict:
	case strings.EqualFold(v.text, "true"):
		return Bool(true), true
	case strings.EqualFold(v.text, "false"):
		return Bool(false), true
	}
	return Value{}, false
}

// maxNumberBytes is the length of the longest string that is converted to a number.
const maxNumberBytes = 64

// parseNumber parses a decimal number. It rejects other forms that strconv accepts, such as "inf" and
// "0x1p-2".
func parseNumber(s string) (Value, bool) {
	if len(s) == 0 || len(s) > maxNumberBytes {
		return Value{}, false
	}
	digits := false
	whole := true
	for i := range len(s) {
		switch c := s[i]; {
		case c >= '0' && c <= '9':
			digits = true
		case c == '.' || c == 'e' || c == 'E':
			whole = false
		case c != '+' && c != '-':
			return Value{}, false
		}
	}
	if !digits {
		return Value{}, false
	}
	if whole {
		if n, err := strconv.ParseInt(s, 10, 64); err == nil {
			return Int(n), true
		}
	}
	f, err := strconv.ParseFloat(s, 64)
	if err != nil {
		return Value{}, false
	}
	return Float(f), true
}
