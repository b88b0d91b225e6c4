package frame

import (
	"strconv"
	"strings"

	"github.com/leasemq/broker/internal/bulk"
)

// AppendHeader appends a header, escaped for version v. Do not use it for CONNECT or CONNECTED.
//
// NUL bytes become spaces. STOMP 1.0 has no escapes, so two more rules apply to it:
//   - Line breaks in the value become spaces.
//   - The header is omitted if its name contains a colon, a line break or NUL.
func AppendHeader[T string | []byte](b []byte, v Version, name string, value T) []byte {
	if v == V10 && strings.ContainsAny(name, ":\n\r\x00") {
		return b
	}
	b = AppendValue(b, v, name)
	b = append(b, ':')
	b = AppendValue(b, v, value)
	return append(b, '\n')
}

// AppendValue appends a header name or value, escaped for version v.
func AppendValue[T string | []byte](b []byte, v Version, s T) []byte {
	from := 0
	for i := range len(s) {
		var with string
		switch c := s[i]; {
		case c == 0:
			with = " "
		case c > '\\', c != '\n' && c != ':' && c != '\\' && c != '\r':
			continue
		case v == V10:
			if c == ':' || c == '\\' {
				continue
			}
			with = " "
		case c == '\n':
			with = `\n`
		case c == ':':
			with = `\c`
		case c == '\\':
			with = `\\`
		// The only character left is a carriage return. STOMP 1.2 is the only version that has an escape sequence for
		// it.
		case v == V12:
			with = `\r`
		default:
			continue
		}
		b = append(b, s[from:i]...)
		b = append(b, with...)
		from = i + 1
	}
	return append(b, s[from:]...)
}

// AppendCommand begins a frame.
func AppendCommand(b []byte, command string) []byte {
	return append(append(b, command...), '\n')
}

// Terminator follows the body of a frame.
const Terminator = "\x00\n"

// AppendContentLength appends content-length and the end of the headers. The body and Terminator must follow.
func AppendContentLength(b []byte, n int) []byte {
	b = append(b, "content-length:"...)
	b = strconv.AppendInt(b, int64(n), 10)
	return append(b, "\n\n"...)
}

// AppendBody appends content-length, the body and the end of the frame.
func AppendBody(b, body []byte) []byte {
	b = AppendContentLength(b, len(body))
	return append(bulk.Append(b, body), Terminator...)
}

// AppendEnd ends a frame that has no body.
func AppendEnd(b []byte) []byte { return append(b, '\n', 0, '\n') }
