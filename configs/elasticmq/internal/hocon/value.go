package hocon

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Kind is the type of a value.
type Kind uint8

// Kinds of Value. Numbers and booleans have the kind Text; convert them with [Value.Int] or [Value.Bool].
const (
	Null Kind = iota
	Text
	Array
	Object
)

// String describes the kind for error messages.
func (k Kind) String() string {
	return [...]string{"null", "a value", "a list", "an object"}[k]
}

// Pos is a source position. Lines and columns start at 1; columns count bytes.
type Pos struct {
	File   string
	Line   int
	Column int
}

// String formats the position as file:line:column.
func (p Pos) String() string { return fmt.Sprintf("%s:%d:%d", p.File, p.Line, p.Column) }

// Error is an error at a source position.
type Error struct {
	Pos     Pos
	Message string
}

// Error returns the position and the message.
func (e *Error) Error() string { return e.Pos.String() + ": " + e.Message }

// Value is a piece of a parsed document, with all substitutions applied. It records its source position. A nil *Value
// stands for a missing value: its kind is Null, and it has no keys.
type Value struct {
	kind   Kind
	pos    Pos
	text   string
	keys   []string // an object's keys in source order
	fields map[string]*Value
	items  []*Value
	size   int // number of nodes plus bytes of text in this subtree
}

// Kind returns the type of v.
func (v *Value) Kind() Kind {
	if v == nil {
		return Null
	}
	return v.kind
}

// Pos returns the source position of v.
func (v *Value) Pos() Pos { return v.pos }

// Text returns the contents of a Text value, or "" for other kinds.
func (v *Value) Text() string {
	if v == nil {
		return ""
	}
	return v.text
}

// Keys lists an object's keys in source order.
func (v *Value) Keys() []string {
	if v == nil {
		return nil
	}
	return v.keys
}

// Get returns an object's value for key, or nil.
func (v *Value) Get(key string) *Value {
	if v == nil {
		return nil
	}
	return v.fields[key]
}

// fail returns an error that carries the source position of v.
func (v *Value) fail(format string, args ...any) error {
	return &Error{Pos: v.pos, Message: fmt.Sprintf(format, args...)}
}

// Bool parses v as a boolean. It accepts "true", "yes", "on", "false", "no" and "off".
func (v *Value) Bool() (bool, error) {
	if v.kind == Text {
		switch v.text {
		case "true", "yes", "on":
			return true, nil
		case "false", "no", "off":
			return false, nil
		}
	}
	return false, v.fail("%s is not true or false", v.quoted())
}

// Int reads a whole number.
func (v *Value) Int() (int64, error) {
	if v.kind == Text {
		if n, err := strconv.ParseInt(v.text, 10, 64); err == nil {
			return n, nil
		}
		// Accept forms such as 3.0, but only below 2^53, where float64 represents every integer exactly.
		if f, err := strconv.ParseFloat(v.text, 64); err == nil && f == float64(int64(f)) && f > -1<<53 && f < 1<<53 {
			return int64(f), nil
		}
	}
	return 0, v.fail("%s is not a whole number", v.quoted())
}

// Duration parses a number with a unit, such as 10 seconds, 5s or 300 millis. The default unit is
// milliseconds.
func (v *Value) Duration() (time.Duration, error) {
	if v.kind == Text {
		number, unit := splitUnit(v.text)
		if f, err := strconv.ParseFloat(number, 64); err == nil {
			if scale, ok := durationUnit(unit); ok && f*float64(scale) > -1<<63 && f*float64(scale) < 1<<63 {
				return time.Duration(f * float64(scale)), nil
			}
		}
	}
	return 0, v.fail("%s is not a duration such as 10 seconds", v.quoted())
}

func durationUnit(unit string) (time.Duration, bool) {
	switch unit {
	case "ns", "nano", "nanos", "nanosecond", "nanoseconds":
		return time.Nanosecond, true
	case "us", "micro", "micros", "microsecond", "microseconds":
		return time.Microsecond, true
	case "", "ms", "milli", "millis", "millisecond", "milliseconds":
		return time.Millisecond, true
	case "s", "second", "seconds":
		return time.Second, true
	case "m", "minute", "minutes":
		return time.Minute, true
	case "h", "hour", "hours":
		return time.Hour, true
	case "d", "day", "days":
		return 24 * time.Hour, true
	}
	return 0, false
}

// splitUnit splits a duration such as "10 seconds" or "5s" into its number and its unit.
func splitUnit(s string) (number, unit string) {
	s = strings.TrimSpace(s)
	end := strings.LastIndexAny(s, "0123456789.") + 1
	return s[:end], strings.TrimSpace(s[end:])
}

// quoted formats v for an error message.
func (v *Value) quoted() string {
	if v.kind != Text {
		return v.kind.String()
	}
	const maxBytes = 60
	if len(v.text) > maxBytes {
		return strconv.Quote(v.text[:maxBytes]) + "..."
	}
	return strconv.Quote(v.text)
}
