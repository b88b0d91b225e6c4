package filter

import (
	"bytes"
	"cmp"
	"encoding/json"
	"math"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// Document holds the values of a message that a policy can test. The zero value has none. A nil Document matches no
// policy. Any number of policies may use it at the same time.
//
// It uses sorted slices, because maps would take over 100 times the size of some JSON texts.
type Document struct {
	root members
}

// members is a JSON object, sorted by name. A name may have dots; see view.
type members []member

// member's value is a string, float64, bool, nil, members or elements.
type member struct {
	name  string
	value any
}

// elements is a JSON array as a set. It includes the elements of nested arrays, and is sorted by compareValues.
type elements []any

// search returns the position of the first member whose name, without the first skip bytes, is not less than name. It also
// reports whether the two are equal.
func (m members) search(skip int, name string) (int, bool) {
	return slices.BinarySearchFunc(m, name, func(m member, name string) int {
		return strings.Compare(m.name[skip:], name)
	})
}

// compareValues orders strings and numbers by value, and otherwise by type. All objects are equal, and come last.
func compareValues(a, b any) int {
	switch a := a.(type) {
	case string:
		if b, ok := b.(string); ok {
			return strings.Compare(a, b)
		}
	case float64:
		if b, ok := b.(float64); ok {
			return cmp.Compare(truncate(a), truncate(b))
		}
	}
	return rank(a) - rank(b)
}

// truncate drops the digits after the sixth decimal place, which AWS ignores when it tests numbers for equality.
func truncate(n float64) float64 {
	const scale = 1e6
	size := math.Abs(n)
	if size >= 1e9 { // beyond AWS's range; scaling would make different integers equal
		return n
	}
	units := math.Round(size * scale) // the product can be slightly too small, so it cannot be truncated
	if units/scale > size {
		units--
	}
	return math.Copysign(units/scale, n)
}

func rank(v any) int {
	switch v := v.(type) {
	case nil:
		return 0
	case bool:
		if v {
			return 2
		}
		return 1
	case float64:
		return 3
	case string:
		return 4
	}
	return 5
}

// split separates the objects from the other elements.
func (e elements) split() (scalars, objects elements) {
	i, _ := slices.BinarySearchFunc(e, any(members(nil)), compareValues)
	return e[:i], e[i:]
}

// AddAttribute adds or replaces a message attribute with a data type such as "Number" or "String.Array". Binary
// attributes and values that are invalid for their type are left out.
func (d *Document) AddAttribute(name, dataType string, value []byte) {
	var v any
	switch base, _, _ := strings.Cut(dataType, "."); {
	case base == "Binary":
		return
	case base == "Number":
		n, err := strconv.ParseFloat(string(value), 64)
		if err != nil {
			return
		}
		v = n
	case dataType != "String.Array":
		v = string(value)
	default:
		list, ok := parseJSON(value).(elements)
		if !ok {
			return
		}
		v = list
	}
	if i, exists := d.root.search(0, name); exists {
		d.root[i].value = v
	} else {
		d.root = slices.Insert(d.root, i, member{name, v})
	}
}

// ParsedBytes estimates the memory that ParseBody or AddAttribute needs for a JSON text.
func ParsedBytes(text []byte) int {
	const valueBytes = 48
	n := len(text)
	for _, c := range []byte(",:[{") {
		n += valueBytes * bytes.Count(text, []byte{c})
	}
	return n
}

// ParseBody returns the document for a message body, or nil if the body is not a JSON object.
func ParseBody(body []byte) *Document {
	root, ok := parseJSON(body).(members)
	if !ok {
		return nil
	}
	return &Document{root}
}

// parseJSON returns a value of the kind that a member holds, or nil if the text is invalid.
func parseJSON(text []byte) any {
	if !json.Valid(text) { // also limits the depth
		return nil
	}
	r := reader{string(text)}
	return r.value()
}

// reader consumes a JSON text that is known to be valid.
type reader struct {
	rest string
}

// peek skips white space and separators, and returns the first byte of the next token.
func (r *reader) peek() byte {
	for r.rest[0] <= ' ' || r.rest[0] == ',' || r.rest[0] == ':' {
		r.rest = r.rest[1:]
	}
	return r.rest[0]
}

func (r *reader) take(n int) string {
	token := r.rest[:n]
	r.rest = r.rest[n:]
	return token
}

func (r *reader) value() any {
	switch r.peek() {
	case '{':
		return r.object()
	case '[':
		list := r.appendElements(nil)
		slices.SortFunc(list, compareValues)
		scalars, objects := list.split()
		return append(slices.Compact(scalars), objects...)
	case '"':
		return r.text()
	}
	end := strings.IndexAny(r.rest, ",]} \t\r\n")
	if end < 0 {
		end = len(r.rest)
	}
	switch token := r.take(end); token {
	case "null":
		return nil
	case "true", "false":
		return token == "true"
	default:
		n, _ := strconv.ParseFloat(token, 64) // a number that is out of range becomes infinite
		return n
	}
}

func (r *reader) object() (m members) {
	r.take(1)
	for r.peek() != '}' {
		name := r.text()
		m = append(m, member{name, r.value()})
	}
	r.take(1)
	slices.Reverse(m) // so that the last of several members with the same name is kept
	slices.SortStableFunc(m, func(a, b member) int { return strings.Compare(a.name, b.name) })
	return slices.CompactFunc(m, func(a, b member) bool { return a.name == b.name })
}

func (r *reader) appendElements(list elements) elements {
	r.take(1)
	for r.peek() != ']' {
		if r.peek() == '[' {
			list = r.appendElements(list)
		} else {
			list = append(list, r.value())
		}
	}
	r.take(1)
	return list
}

func (r *reader) text() string {
	end := 1
	escaped := false
	for ; r.rest[end] != '"'; end++ {
		if r.rest[end] == '\\' {
			end = end + 1
			escaped = true
		}
	}
	token := r.take(end + 1)
	if !escaped && utf8.ValidString(token) {
		return token[1:end]
	}
	var s string
	_ = json.Unmarshal([]byte(token), &s) // cannot fail for a valid text
	return s
}
