package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"github.com/leasemq/broker/internal/bulk"
)

var (
	// ErrMalformed means that the input is not valid OpenWire.
	ErrMalformed = errors.New("malformed OpenWire data")
	// ErrTooLarge means that a frame or a value exceeds a limit.
	ErrTooLarge = errors.New("OpenWire data too large")
)

const (
	// MaxStringBytes is the largest encoded size of a string field or a property name.
	MaxStringBytes = math.MaxUint16
	// maxDepth bounds the nesting of maps, lists and BrokerInfo peers.
	maxDepth = 16
	// prefixBytes is the size of the length that starts a frame.
	prefixBytes = 4
)

// Append appends the frame for cmd to dst, in the given protocol version. It does not modify cmd. If a string is longer
// than MaxStringBytes, Append returns dst unchanged and an error that wraps ErrTooLarge.
func Append(dst []byte, cmd Command, version int) ([]byte, error) {
	c := codec{version: version}
	return c.frame(dst, cmd)
}

// AppendWithoutContent is like Append, but leaves out the Content of the message, which must not be nil. The caller
// must send it before the byte at the returned offset.
func AppendWithoutContent(dst []byte, d *MessageDispatch, version int) (_ []byte, offset int, err error) {
	c := codec{version: version, omitContent: true}
	dst, err = c.frame(dst, d)
	return dst, c.contentOffset, err
}

func (c *codec) frame(dst []byte, cmd Command) ([]byte, error) {
	c.buf = append(dst, 0, 0, 0, 0, byte(cmd.Type()))
	c.command(cmd)
	if c.err != nil {
		return dst, c.err
	}
	binary.BigEndian.PutUint32(c.buf[len(dst):], uint32(len(c.buf)+c.omittedBytes-len(dst)-prefixBytes))
	return c.buf, nil
}

// decode decodes a frame without its length prefix. The frame must not be empty. The cache may be nil.
func decode(frame []byte, version int, cache *stringCache) (Command, error) {
	cmd := newCommand(Type(frame[0]))
	if cmd == nil {
		return nil, fmt.Errorf("%w: unsupported command type %d", ErrMalformed, frame[0])
	}
	c := codec{decoding: true, buf: frame[1:], version: version, cache: cache}
	c.command(cmd)
	if err := c.finish(); err != nil {
		return nil, fmt.Errorf("command type %d: %w", frame[0], err)
	}
	return cmd, nil
}

// decodeHead decodes the start of a frame that was refused. It returns a *Message with only its leading fields, or nil if
// the frame is not a message or even those fields are invalid.
func decodeHead(frame []byte, version int) Command {
	m, ok := newCommand(Type(frame[0])).(*Message)
	if !ok {
		return nil
	}
	c := codec{decoding: true, buf: frame[1:], version: version}
	c.header(&m.Header)
	c.messageHead(m)
	if c.err != nil {
		return nil
	}
	return m
}

// codec transfers fields in one direction: it either decodes them from buf or appends them to buf. The field order of
// each command is therefore written only once. When decoding, each field must start as its zero value.
//
// The first error is kept in err. After an error, decoding yields zero values.
type codec struct {
	inSubject bool // within Message.DataStructure
	decoding  bool
	version   int
	buf       []byte // the remaining input, or the output so far
	err       error
	cache     *stringCache
	values    int // number of map and list elements decoded so far

	omitContent                 bool // see AppendWithoutContent
	contentOffset, omittedBytes int
}

func (c *codec) fail(kind error, format string, args ...any) {
	if c.err == nil {
		c.err = fmt.Errorf("%w: %s", kind, fmt.Sprintf(format, args...))
	}
	if c.decoding {
		c.buf = nil
	}
}

// finish returns the result of decoding, which must have consumed all input.
func (c *codec) finish() error {
	if len(c.buf) > 0 {
		c.fail(ErrMalformed, "%d bytes follow the last field", len(c.buf))
	}
	return c.err
}

func (c *codec) checkDepth(depth int) bool {
	if depth >= maxDepth {
		c.fail(ErrTooLarge, "more than %d levels of nesting", maxDepth)
	}
	return c.err == nil
}

// take consumes n bytes. It returns nil if the input is too short.
func (c *codec) take(n int) []byte {
	if n < 0 || n > len(c.buf) {
		if c.err == nil {
			c.fail(ErrMalformed, "a field has length %d, but %d bytes remain", n, len(c.buf))
		}
		return nil
	}
	b := c.buf[:n:n]
	c.buf = c.buf[n:]
	return b
}

func (c *codec) readByte() byte {
	if b := c.take(1); b != nil {
		return b[0]
	}
	return 0
}

func (c *codec) readUint16() uint16 {
	if b := c.take(2); b != nil {
		return binary.BigEndian.Uint16(b)
	}
	return 0
}

func (c *codec) readInt32() int32 {
	if b := c.take(4); b != nil {
		return int32(binary.BigEndian.Uint32(b))
	}
	return 0
}

func (c *codec) readInt64() int64 {
	if b := c.take(8); b != nil {
		return int64(binary.BigEndian.Uint64(b))
	}
	return 0
}

// readString consumes n bytes of modified UTF-8.
func (c *codec) readString(n int) string {
	b := c.take(n)
	slot := c.cache.slot(b)
	if slot != nil && *slot == string(b) {
		return *slot
	}
	text, ok := fromModifiedUTF8(nil, b)
	if !ok {
		c.fail(ErrMalformed, "a string is not modified UTF-8")
		return ""
	}
	s := string(text)
	if slot != nil && s == string(b) {
		*slot = s
	}
	return s
}

// writeString appends a 16-bit length and s in modified UTF-8.
func (c *codec) writeString(s string) {
	at := len(c.buf)
	c.buf = appendModifiedUTF8(append(c.buf, 0, 0), s)
	n := len(c.buf) - at - 2
	if n > MaxStringBytes {
		c.fail(ErrTooLarge, "a string has %d bytes; the limit is %d", n, MaxStringBytes)
	}
	binary.BigEndian.PutUint16(c.buf[at:], uint16(n))
}

func (c *codec) byte(v *byte) {
	if c.decoding {
		*v = c.readByte()
	} else {
		c.buf = append(c.buf, *v)
	}
}

func (c *codec) int8(v *int8) {
	if c.decoding {
		*v = int8(c.readByte())
	} else {
		c.buf = append(c.buf, byte(*v))
	}
}

func (c *codec) bool(v *bool) {
	switch {
	case c.decoding:
		*v = c.readByte() != 0
	case *v:
		c.buf = append(c.buf, 1)
	default:
		c.buf = append(c.buf, 0)
	}
}

func (c *codec) int32(v *int32) {
	if c.decoding {
		*v = c.readInt32()
	} else {
		c.buf = binary.BigEndian.AppendUint32(c.buf, uint32(*v))
	}
}

func (c *codec) int64(v *int64) {
	if c.decoding {
		*v = c.readInt64()
	} else {
		c.buf = binary.BigEndian.AppendUint64(c.buf, uint64(*v))
	}
}

// present transfers the flag that precedes a nullable value, and reports whether the value follows. Decoding ignores
// the argument.
func (c *codec) present(notNull bool) bool {
	c.bool(&notNull)
	return notNull
}

func (c *codec) string(v *string) {
	switch {
	case !c.present(*v != ""):
	case c.decoding:
		*v = c.readString(int(c.readUint16()))
	default:
		c.writeString(*v)
	}
}

func (c *codec) bytes(v *[]byte) {
	switch {
	case !c.present(*v != nil):
	case c.decoding:
		*v = c.take(int(c.readInt32()))
	default:
		c.buf = bulk.Append(binary.BigEndian.AppendUint32(c.buf, uint32(len(*v))), *v)
	}
}

// content transfers the content of a message.
func (c *codec) content(m *Message) {
	if c.decoding || m.Content == nil {
		c.bytes(&m.Content)
		return
	}
	c.present(true)
	if m.BareText {
		c.buf = binary.BigEndian.AppendUint32(c.buf, uint32(prefixBytes+len(m.Content)))
	}
	c.buf = binary.BigEndian.AppendUint32(c.buf, uint32(len(m.Content)))
	if c.omitContent && !c.inSubject {
		c.contentOffset = len(c.buf)
		c.omittedBytes = len(m.Content)
	} else {
		c.buf = bulk.Append(c.buf, m.Content)
	}
}

// stringCache holds recently decoded strings. It saves allocations, because most commands repeat the connection ID and
// a destination name.
type stringCache [16]string

// slot returns the cache entry for the encoded string b, or nil if b must not be cached.
func (c *stringCache) slot(b []byte) *string {
	if c == nil || len(b) == 0 || len(b) > 128 {
		return nil
	}
	return &c[(len(b)+7*int(b[len(b)-1]))%len(c)]
}
