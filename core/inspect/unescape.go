package inspect

import (
	"bytes"
	"encoding/hex"
	"unicode/utf16"
	"unicode/utf8"
)

// unicodeEscapeBytes is the length of an escape such as \u00f6.
const unicodeEscapeBytes = 6

// shortEscapes maps the character after a backslash to the one that the two stand for, or to 0.
var shortEscapes = [256]byte{'"': '"', '\\': '\\', '/': '/', 'b': '\b', 'f': '\f', 'n': '\n', 'r': '\r', 't': '\t'}

// appendUnescaped appends text with the escapes of JSON strings decoded; see RFC 8259, section 7. It keeps a backslash
// that begins no escape, so text need not be valid JSON. Every escape shrinks, so dst may be text[:0].
func appendUnescaped(dst, text []byte) []byte {
	for {
		i := bytes.IndexByte(text, '\\')
		if i < 0 || i == len(text)-1 {
			return append(dst, text...)
		}
		dst = append(dst, text[:i]...)
		text = text[i:]
		if short := shortEscapes[text[1]]; short != 0 {
			dst = append(dst, short)
			text = text[2:]
		} else if r, size := decodeUnicodeEscape(text); size > 0 {
			dst = utf8.AppendRune(dst, r)
			text = text[size:]
		} else {
			dst = append(dst, '\\')
			text = text[1:]
		}
	}
}

// decodeUnicodeEscape decodes the \u escape or the surrogate pair at the start of text. The size is 0 if there is none.
func decodeUnicodeEscape(text []byte) (r rune, size int) {
	r, ok := escapedCodeUnit(text)
	if !ok {
		return 0, 0
	}
	if utf16.IsSurrogate(r) {
		low, _ := escapedCodeUnit(text[unicodeEscapeBytes:])
		if r = utf16.DecodeRune(r, low); r != utf8.RuneError {
			return r, 2 * unicodeEscapeBytes
		}
	}
	return r, unicodeEscapeBytes
}

// escapedCodeUnit returns the UTF-16 code unit of the \u escape at the start of text.
func escapedCodeUnit(text []byte) (_ rune, ok bool) {
	if len(text) < unicodeEscapeBytes || text[0] != '\\' || text[1] != 'u' {
		return 0, false
	}
	var unit [2]byte
	if _, err := hex.Decode(unit[:], text[2:unicodeEscapeBytes]); err != nil {
		return 0, false
	}
	return rune(unit[0])<<8 | rune(unit[1]), true
}
