package wire

import (
	"encoding/binary"
	"slices"
	"unicode/utf8"
)

const (
	// MaxDepth is the deepest nesting of lists, maps, arrays and described values that [Value.Check] accepts.
	MaxDepth = 100
	// maxEmptyElements bounds the array elements in a value that take no space, such as nulls. A client allocates each.
	maxEmptyElements = 1 << 12
)

// Check returns an error if the contents of a list, map, array or described value are malformed or nested too deeply.
// Clients decode recursively, so such a value could overflow their stacks.
func (v Value) Check() error {
	nested := len(v) > 0 && (Code(v[0]) == CodeDescribed || Code(v[0]) >= codeList8)
	if !nested {
		return nil
	}
	var c checker
	_, err := c.value(v, 0)
	return err
}

// CheckText is like [Value.Check], but also requires that every string is UTF-8 and every symbol is ASCII. Clients fail to
// decode other text.
func (v Value) CheckText() error {
	if len(v) == 0 {
		return nil
	}
	c := checker{text: true}
	_, err := c.value(v, 0)
	return err
}

// ValidSymbol reports whether b can be the content of a symbol (part 1, section 1.6.21).
func ValidSymbol(b []byte) bool {
	return !slices.ContainsFunc(b, func(c byte) bool { return c >= utf8.RuneSelf })
}

// checker holds the state of [Value.Check]. Each method takes something from the start of b, and returns the rest.
type checker struct {
	text          bool // check the contents of strings and symbols
	emptyElements uint64
}

func (c *checker) value(b []byte, depth int) (rest []byte, err error) {
	code, rest, depth, err := c.constructor(b, depth)
	if err != nil {
		return nil, err
	}
	return c.content(code, rest, depth)
}

// constructor takes a format code and the descriptors before it, each of which adds a level.
func (c *checker) constructor(b []byte, depth int) (_ Code, rest []byte, newDepth int, err error) {
	for ; depth <= MaxDepth; depth++ {
		switch {
		case len(b) == 0:
			return 0, nil, 0, malformed("a value is missing")
		case Code(b[0]).valid():
			return Code(b[0]), b[1:], depth, nil
		case Code(b[0]) != CodeDescribed:
			return 0, nil, 0, malformed("unknown format code %#02x", b[0])
		}
		if b, err = c.value(b[1:], depth+1); err != nil {
			return 0, nil, 0, err
		}
	}
	return 0, nil, 0, malformed("a value is nested more than %d levels deep", MaxDepth)
}

// content takes what follows a format code.
func (c *checker) content(code Code, b []byte, depth int) (rest []byte, err error) {
	content, rest, err := cutContent(code, b)
	switch {
	case c.text && (code == CodeString || code == codeString8) && !utf8.Valid(content):
		return nil, malformed("the string %.100q is not UTF-8", content)
	case c.text && (code == CodeSymbol || code == codeSymbol8) && !ValidSymbol(content):
		return nil, malformed("the symbol %.100q is not ASCII", content)
	case err != nil || code < codeList8:
		return rest, err
	}
	n, _ := code.width()
	if len(content) < n {
		return nil, malformed("a list, map or array has no count")
	}
	count := unsigned(content[:n])
	elements := content[n:]
	switch {
	case code >= codeArray8:
		elements, err = c.array(elements, count, depth+1)
	case (code == CodeMap || code == codeMap8) && count%2 == 1:
		err = malformed("a map has a key without a value")
	default:
		for ; count > 0 && err == nil; count-- {
			elements, err = c.value(elements, depth+1)
		}
	}
	if err == nil && len(elements) > 0 { // clients that ignore the size would read these bytes as further values
		err = malformed("%d bytes follow the last element of a list, map or array", len(elements))
	}
	return rest, err
}

// array takes the constructor and the elements of an array.
func (c *checker) array(b []byte, count uint64, depth int) (rest []byte, err error) {
	if count == 0 && len(b) == 0 { // some clients omit the constructor
		return nil, nil
	}
	code, rest, depth, err := c.constructor(b, depth)
	if err != nil {
		return nil, err
	}
	if n, _ := code.width(); n == 0 {
		c.emptyElements += count
		if c.emptyElements > maxEmptyElements {
			return nil, malformed("arrays have more than %d elements without content", maxEmptyElements)
		}
	}
	for ; count > 0 && err == nil; count-- {
		rest, err = c.content(code, rest, depth)
	}
	return rest, err
}

// ByteArray returns the elements of an array of bytes, which is how Java libraries encode a byte[].
func (v Value) ByteArray() ([]byte, bool) {
	if v.Type() != CodeArray {
		return nil, false
	}
	e := v.AllElements(CodeArray)
	if e.Err != nil || len(e.rest) != 1+e.Left || Code(e.rest[0]) != CodeByte {
		return nil, false
	}
	return e.rest[1:], true
}

// AppendByteArray appends an array of bytes.
func AppendByteArray(b, elements []byte) []byte {
	const countAndConstructor = 5
	b = binary.BigEndian.AppendUint32(append(b, byte(CodeArray)), uint32(countAndConstructor+len(elements)))
	b = binary.BigEndian.AppendUint32(b, uint32(len(elements)))
	return append(append(b, byte(CodeByte)), elements...)
}
