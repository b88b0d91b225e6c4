package awswire

import (
	"encoding/binary"
	"unicode/utf8"
)

const hexDigits = "0123456789abcdef"

// AppendQuoted appends b as a JSON string.
func AppendQuoted(dst, b []byte) []byte {
	dst = append(dst, '"')
	dst = AppendJSON(dst, b)
	return append(dst, '"')
}

// AppendJSON appends b escaped for use inside a JSON string. Invalid UTF-8 becomes U+FFFD.
func AppendJSON(dst, b []byte) []byte {
	for len(b) > 0 {
		n, ascii := PlainJSON(b)
		if ascii || utf8.Valid(b[:n]) {
			dst = append(dst, b[:n]...)
		} else {
			dst = appendValid(dst, b[:n])
		}
		if n == len(b) {
			return dst
		}
		switch c := b[n]; c {
		case '"', '\\':
			dst = append(dst, '\\', c)
		case '\n':
			dst = append(dst, '\\', 'n')
		case '\r':
			dst = append(dst, '\\', 'r')
		case '\t':
			dst = append(dst, '\\', 't')
		default:
			dst = append(dst, '\\', 'u', '0', '0', hexDigits[c>>4], hexDigits[c&0xF])
		}
		b = b[n+1:]
	}
	return dst
}

// appendValid appends b, replacing each invalid UTF-8 byte with U+FFFD.
func appendValid(dst, b []byte) []byte {
	for len(b) > 0 {
		r, n := utf8.DecodeRune(b)
		dst = utf8.AppendRune(dst, r)
		b = b[n:]
	}
	return dst
}

// AppendXML appends b escaped as XML text. Characters that XML 1.0 forbids become U+FFFD. Carriage returns
// are escaped because parsers would normalize them to newlines (XML 1.0, section 2.11).
func AppendXML(dst, b []byte) []byte {
	for len(b) > 0 {
		n, ascii := plainXML(b)
		if ascii || validUnicode(b[:n]) {
			dst = append(dst, b[:n]...)
		} else {
			dst = appendValidXML(dst, b[:n])
		}
		if n == len(b) {
			return dst
		}
		switch b[n] {
		case '&':
			dst = append(dst, "&amp;"...)
		case '<':
			dst = append(dst, "&lt;"...)
		case '>':
			dst = append(dst, "&gt;"...)
		case '"':
			dst = append(dst, "&quot;"...)
		case '\r':
			dst = append(dst, "&#xD;"...)
		case '\n', '\t':
			dst = append(dst, b[n])
		default:
			dst = utf8.AppendRune(dst, utf8.RuneError)
		}
		b = b[n+1:]
	}
	return dst
}

// plainXML returns the length of the longest prefix of b without control characters or XML metacharacters,
// and whether that prefix is all ASCII.
func plainXML(b []byte) (n int, ascii bool) {
	var seen uint64
	for len(b)-n >= 8 {
		w := binary.LittleEndian.Uint64(b[n:])
		stop := zeroByte(w^'&'*ones) | zeroByte(w^'<'*ones) | zeroByte(w^'>'*ones) | zeroByte(w^'"'*ones)
		if stop|(w-0x20*ones)&^w&highs != 0 {
			break
		}
		seen |= w
		n += 8
	}
	ascii = seen&highs == 0
	for ; n < len(b); n++ {
		switch c := b[n]; {
		case c < 0x20 || c == '&' || c == '<' || c == '>' || c == '"':
			return n, ascii
		case c >= utf8.RuneSelf:
			ascii = false
		}
	}
	return n, ascii
}

// appendValidXML appends b, replacing each invalid UTF-8 byte with U+FFFD. It also replaces U+FFFE and U+FFFF, which
// XML forbids.
func appendValidXML(dst, b []byte) []byte {
	for len(b) > 0 {
		r, n := utf8.DecodeRune(b)
		if r == 0xFFFE || r == 0xFFFF {
			r = utf8.RuneError
		}
		dst = utf8.AppendRune(dst, r)
		b = b[n:]
	}
	return dst
}
