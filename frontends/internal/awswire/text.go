package awswire

import (
	"bytes"
	"encoding/binary"
	"math/bits"
	"slices"
	"strconv"
	"unicode/utf8"
)

// These masks have the lowest or the highest bit of every byte set. They are used to scan text eight bytes at a time,
// as one uint64.
const (
	ones  = 0x0101010101010101
	highs = 0x8080808080808080
)

// zeroByte returns a nonzero value if and only if w contains a zero byte.
func zeroByte(w uint64) uint64 { return (w - ones) &^ w & highs }

// specialJSON returns a value that has one of the bits in highs set if and only if w contains a quote, a backslash or a
// control character.
//
// Flipping bit 1 turns a quote into 0x20 and keeps control characters below 0x20, so subtracting 0x21 makes exactly
// those bytes wrap around. A byte that wraps borrows from the next one. That is harmless, because no caller looks
// beyond the first special byte.
func specialJSON(w uint64) uint64 {
	return (((w ^ 0x02*ones) - 0x21*ones) | ((w ^ '\\'*ones) - ones)) &^ w
}

// PlainJSONBytes returns how many of the eight bytes in the little-endian word w precede its first quote, backslash or
// control character. Unlike [PlainJSON], it is inlined, which matters for a body that is itself JSON and so has a quote
// every few bytes.
func PlainJSONBytes(w uint64) int { return bits.TrailingZeros64(specialJSON(w)&highs) / 8 }

// words returns the first 32 bytes of b.
func words(b []byte) (w0, w1, w2, w3 uint64) {
	e := binary.LittleEndian
	return e.Uint64(b[:8]), e.Uint64(b[8:16]), e.Uint64(b[16:24]), e.Uint64(b[24:32])
}

// PlainJSON returns the length of the longest prefix of b without quotes, backslashes or control characters,
// and whether that prefix is all ASCII.
func PlainJSON(b []byte) (n int, ascii bool) {
	var seen uint64
	rest := b
	for ; len(rest) >= 32; rest = rest[32:] {
		w0, w1, w2, w3 := words(rest)
		if (specialJSON(w0)|specialJSON(w1)|specialJSON(w2)|specialJSON(w3))&highs != 0 {
			break
		}
		seen |= w0 | w1 | w2 | w3
	}
	for ; len(rest) >= 8; rest = rest[8:] {
		w := binary.LittleEndian.Uint64(rest)
		if specialJSON(w)&highs != 0 {
			break
		}
		seen |= w
	}
	n = len(b) - len(rest)
	ascii = seen&highs == 0
	for ; n < len(b); n++ {
		if c := b[n]; c == '"' || c == '\\' || c < 0x20 {
			break
		} else if c >= utf8.RuneSelf {
			ascii = false
		}
	}
	return n, ascii
}

// ValidText reports whether b is UTF-8 containing only the characters that SQS allows: #x9, #xA, #xD,
// #x20-#xD7FF, #xE000-#xFFFD and #x10000-#x10FFFF.
func ValidText(b []byte) bool {
	var seen uint64
	rest := b
	for ; len(rest) >= 32; rest = rest[32:] {
		w0, w1, w2, w3 := words(rest)
		seen |= w0 | w1 | w2 | w3
		// Subtracting 0x20 from a control character wraps around and sets its high bit.
		control := (w0-0x20*ones)&^w0 | (w1-0x20*ones)&^w1 | (w2-0x20*ones)&^w2 | (w3-0x20*ones)&^w3
		if control&highs != 0 && slices.ContainsFunc(rest[:32], forbiddenControl) {
			return false
		}
	}
	for _, c := range rest {
		seen |= uint64(c)
		if forbiddenControl(c) {
			return false
		}
	}
	return seen&highs == 0 || validUnicode(b)
}

// validUnicode reports whether b is valid UTF-8 without U+FFFE and U+FFFF.
func validUnicode(b []byte) bool { return utf8.Valid(b) && !HasNonCharacter(b) }

func forbiddenControl(c byte) bool { return c < 0x20 && c != '\t' && c != '\n' && c != '\r' }

// HasNonCharacter reports whether b contains U+FFFE or U+FFFF (EF BF BE or EF BF BF), the only non-ASCII
// characters that SQS forbids.
func HasNonCharacter(b []byte) bool {
	for {
		i := bytes.IndexByte(b, 0xEF)
		if i < 0 || i+2 >= len(b) {
			return false
		}
		if b[i+1] == 0xBF && b[i+2] >= 0xBE {
			return true
		}
		b = b[i+1:]
	}
}

// Limits of a number.
const (
	maxNumberDigits   = 38
	maxNumberExponent = 126
	minNumberExponent = -128
)

// ValidNumber reports whether b is a valid SQS number: up to 38 significant digits, with a decimal exponent
// from -128 to 126.
func ValidNumber(b []byte) bool {
	mantissa := b
	exponentText := []byte(nil)
	hasExponent := false
	if i := bytes.IndexAny(b, "eE"); i >= 0 {
		mantissa = b[:i]
		exponentText = b[i+1:]
		hasExponent = true
	}
	exponent := 0
	if hasExponent {
		var err error
		if exponent, err = strconv.Atoi(string(exponentText)); err != nil {
			return false
		}
	}
	if len(mantissa) > 0 && (mantissa[0] == '-' || mantissa[0] == '+') {
		mantissa = mantissa[1:]
	}
	whole, fraction, _ := bytes.Cut(mantissa, []byte{'.'})
	// Count the number's leading zeros in leading, and all digits after them in significant.
	leading := 0
	significant := 0
	for _, part := range [2][]byte{whole, fraction} {
		for _, c := range part {
			switch {
			case c < '0' || c > '9':
				return false
			case significant > 0 || c != '0':
				significant++
			default:
				leading++
			}
		}
	}
	if significant == 0 {
		return leading > 0
	}
	magnitude := exponent + len(whole) - 1 - leading // the exponent that the number has in scientific notation
	return significant <= maxNumberDigits && minNumberExponent <= magnitude && magnitude <= maxNumberExponent
}
