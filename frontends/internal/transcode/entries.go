package transcode

import (
	"fmt"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	amqp "github.com/leasemq/broker/frontends/amqp/wire"
	openwire "github.com/leasemq/broker/frontends/openwire/wire"
)

// These bounds keep a page of messages small, and stop one long value from hiding the entries after it.
const (
	maxEntriesBytes = 16 << 10
	maxValueBytes   = 2 << 10
)

// Entries returns the entries of a map or stream message for display, one per line. An ellipsis marks what is cut off.
// It returns "" for other messages, and for a malformed body.
func Entries(s *message.Stored) string {
	e, _ := s.Envelope()
	body, _ := Describe(s, &e)
	if body.Kind != Map && body.Kind != Stream {
		return ""
	}
	if s.Origin != core.OriginOpenWire {
		return entriesText(s.Body)
	}
	section, err := ToAMQP{}.Body(body.Kind, s.Body)
	if err != nil {
		return ""
	}
	return entriesText(section)
}

func entriesText(section []byte) string {
	kind, v := collection(section)
	if kind == Bytes || v.Check() != nil { // Check also bounds the recursion below
		return ""
	}
	text, more := shorten(appendElementsText(nil, v, "\n"), maxEntriesBytes)
	return strings.ToValidUTF8(string(text), "") + more
}

// shorten returns at most limit bytes of b, and an ellipsis if there are more.
func shorten(b []byte, limit int) ([]byte, string) {
	if len(b) > limit {
		return b[:limit], "…"
	}
	return b, ""
}

func appendElementsText(b []byte, v amqp.Value, separator string) []byte {
	for e := v.AllElements(v.Type()); e.Left > 0 && e.Err == nil && len(b) <= maxEntriesBytes; {
		b = appendValueText(b, e.Next())
		if v.Type() == amqp.CodeMap {
			b = appendValueText(append(b, ": "...), e.Next())
		}
		if e.Left > 0 {
			b = append(b, separator...)
		}
	}
	return b
}

func appendValueText(b []byte, v amqp.Value) []byte {
	content, more := shorten(v.Content(), maxValueBytes)
	switch v.Type() {
	case amqp.CodeNull:
		return append(b, "null"...)
	case amqp.CodeMap:
		return append(appendElementsText(append(b, '{'), v, ", "), '}')
	case amqp.CodeList:
		return append(appendElementsText(append(b, '['), v, ", "), ']')
	case amqp.CodeString, amqp.CodeSymbol:
		return fmt.Appendf(b, "%q%s", content, more)
	case amqp.CodeTimestamp:
		ms, _ := v.Int()
		return time.UnixMilli(ms).UTC().AppendFormat(b, time.RFC3339Nano)
	}
	if n, ok := v.Uint(); ok {
		return fmt.Append(b, n)
	}
	value, ok := javaValue(v)
	if !ok { // such as a UUID, a decimal or an array
		content, more = shorten(v, maxValueBytes)
		return fmt.Appendf(b, "AMQP value 0x%x%s", content, more)
	}
	switch value := value.(type) {
	case openwire.Char:
		return fmt.Appendf(b, "%q", rune(value))
	case []byte:
		content, more = shorten(value, maxValueBytes)
		return fmt.Appendf(b, "0x%x%s", content, more)
	}
	return fmt.Append(b, value)
}
