package inspect

import (
	"bytes"
	"unicode"
	"unicode/utf8"
)

// looseWindow is how many bytes of a body are normalized at a time, so that a search never copies a large body.
const looseWindow = 32 << 10

// appendLoose appends the normalized form of text, in which the differences that Filter.LooseText ignores are gone. It
// stops once dst has limit bytes, and returns the rest of text.
func appendLoose(dst, text []byte, limit int) (_, rest []byte) {
	for len(text) > 0 && len(dst) < limit {
		c := text[0]
		size := 1
		var last byte
		if len(dst) > 0 {
			last = dst[len(dst)-1]
		}
		switch {
		case 'A' <= c && c <= 'Z':
			dst = append(dst, c-'A'+'a')
		case c == ' ' || c == '\t' || c == '\n' || c == '\r':
			if last != ' ' && !isJSONPunctuation(last) {
				dst = append(dst, ' ')
			}
		case last == ' ' && isJSONPunctuation(c), last == '\\' && (c == '"' || c == '\\'):
			dst[len(dst)-1] = c
		case c < utf8.RuneSelf:
			dst = append(dst, c)
		default:
			var r rune
			if r, size = utf8.DecodeRune(text); size == 1 {
				dst = append(dst, c) // not UTF-8
			} else {
				dst = utf8.AppendRune(dst, unicode.ToLower(unicode.ToUpper(r)))
			}
		}
		text = text[size:]
	}
	return dst, text
}

func isJSONPunctuation(c byte) bool {
	return c == '{' || c == '}' || c == '[' || c == ']' || c == ':' || c == ','
}

// containsLoose reports whether the normalized form of body contains wanted, which is normalized and not empty.
func containsLoose(body, wanted []byte) bool {
	limit := looseWindow + len(wanted)
	window := make([]byte, 0, min(len(body), limit)+utf8.UTFMax)
	for {
		window, body = appendLoose(window, body, limit)
		if found := bytes.Contains(window, wanted); found || len(body) == 0 {
			return found
		}
		window = append(window[:0], window[len(window)-len(wanted):]...) // a match may begin here
	}
}
