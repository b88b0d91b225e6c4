package inspect

import (
	"bytes"
	"encoding/binary"
	"math"
	"math/bits"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

const (
	// looseWindow is how many bytes of a body are normalized at a time.
	looseWindow = 32 << 10
	// maxJSONDepth is how often a body's escapes are decoded. Each envelope around a JSON document, such as that of SNS,
	// adds a level. The limit keeps the cost linear, because a hostile body can need one round for every five bytes.
	maxJSONDepth = 5
	// smallBodyBytes is the size of the buffers on the stack, which spare the search of a small body any allocation.
	smallBodyBytes = 1 << 10
	wordBytes      = 8 // of a uint64
)

// quoteEscapes matches the backslashes that a text has if it was copied from a JSON string.
var quoteEscapes = regexp.MustCompile(`\\+(["\\])`)

// escapeCharacters are those that can follow the backslash of an escape, normalized.
const escapeCharacters = `"/bfnrtu0123456789acde`

// looseText is a compiled Filter.LooseText.
type looseText struct {
	forms looseForms // in which a body may contain the text
	// tails has the end of each form that no round of decoding can destroy. It is nil if a form has none.
	tails looseForms
}

// looseForms are normalized texts, any of which is a match.
type looseForms [][]byte

// compileLoose compiles a text that does not consist of white space.
func compileLoose(text string) *looseText {
	t := new(looseText)
	text = strings.TrimSpace(text)
	for _, spelling := range slices.Compact([]string{text, quoteEscapes.ReplaceAllString(text, "$1")}) {
		for _, encoded := range encodings(spelling) {
			normalized, _ := appendLoose(nil, encoded, math.MaxInt)
			t.forms = append(t.forms, normalized)
		}
	}
	for _, form := range t.forms {
		tail := bytes.TrimLeft(form[bytes.LastIndexByte(form, '\\')+1:], escapeCharacters+" ")
		if len(tail) == 0 {
			t.tails = nil
			break
		}
		t.tails = append(t.tails, tail)
	}
	return t
}

// matches reports whether body contains the text, as it is or after any round of decoding its JSON escapes. Each round is
// searched, because only the sender knows how many are right: C:\\new is a path after one, and has a line break after two.
func (t *looseText) matches(body []byte) bool {
	if bytes.IndexByte(body, '\\') < 0 {
		return t.forms.occursIn(body)
	}
	// A search of the last round alone rules out most bodies.
	return (t.tails == nil || t.tails.occursDecoded(body, false)) && t.forms.occursDecoded(body, true)
}

// occursDecoded is like occursIn for the last round of decoding the body, or for any round.
func (t looseForms) occursDecoded(body []byte, anyRound bool) bool {
	decoded := make([]byte, 0, smallBodyBytes)
	for depth := 0; depth < maxJSONDepth && bytes.IndexByte(body, '\\') >= 0; depth++ {
		if anyRound && t.occursIn(body) {
			return true
		}
		decoded = appendUnescaped(slices.Grow(decoded[:0], len(body)), body)
		if len(decoded) == len(body) {
			break // no backslash began an escape
		}
		body = decoded
	}
	return t.occursIn(body)
}

// occursIn reports whether the normalized form of body contains one of the forms.
func (t looseForms) occursIn(body []byte) bool {
	overlap := 0
	for _, form := range t {
		overlap = max(overlap, len(form))
	}
	limit := looseWindow + overlap
	window := slices.Grow(make([]byte, 0, smallBodyBytes), min(len(body), limit)+wordBytes)
	for {
		window, body = appendLoose(window, body, limit)
		for _, form := range t {
			if bytes.Contains(window, form) {
				return true
			}
		}
		if len(body) == 0 {
			return false
		}
		window = append(window[:0], window[len(window)-overlap:]...) // a match may begin here
	}
}

// appendLoose appends the normalized form of text, in which letter case and the layout of JSON are gone. It stops once
// dst has at least limit bytes, and returns the rest of text.
func appendLoose(dst, text []byte, limit int) (_, rest []byte) {
	i := 0
	for i < len(text) && len(dst) < limit {
		switch c := text[i]; {
		case c > ' ' && c < utf8.RuneSelf && i+wordBytes <= len(text):
			lower, n := lowerWord(binary.LittleEndian.Uint64(text[i:]))
			dst = binary.LittleEndian.AppendUint64(dst, lower)[:len(dst)+n]
			i += n
		case isJSONSpace(c):
			for i < len(text) && isJSONSpace(text[i]) {
				i++
			}
			afterPunctuation := len(dst) > 0 && isJSONPunctuation(dst[len(dst)-1])
			beforePunctuation := i < len(text) && isJSONPunctuation(text[i])
			if !afterPunctuation && !beforePunctuation {
				dst = append(dst, ' ')
			}
		default:
			r, size := utf8.DecodeRune(text[i:])
			if r == utf8.RuneError && size == 1 {
				dst = append(dst, c) // not UTF-8
			} else {
				dst = utf8.AppendRune(dst, unicode.ToLower(unicode.ToUpper(r)))
			}
			i += size
		}
	}
	return dst, text[i:]
}

// lowerWord converts the eight bytes of a little-endian word to lower case at once. The result is valid for the first n
// bytes, which are ASCII characters above the space.
func lowerWord(word uint64) (lower uint64, n int) {
	const ones, highBits = 0x0101010101010101, 0x8080808080808080
	// Adding 0x80-c to an ASCII character sets its high bit if it is at least c. Other bytes carry only into later ones.
	atLeast := func(c uint64) uint64 { return (word + (0x80-c)*ones) & highBits }
	others := (word | ^atLeast('!')) & highBits
	upper := atLeast('A') &^ atLeast('Z'+1)
	return word | upper>>2, bits.TrailingZeros64(others) / 8 // 0x80>>2 is the difference between 'a' and 'A'
}

func isJSONSpace(c byte) bool { return c == ' ' || c == '\t' || c == '\n' || c == '\r' }

func isJSONPunctuation(c byte) bool {
	return c == '{' || c == '}' || c == '[' || c == ']' || c == ':' || c == ','
}
