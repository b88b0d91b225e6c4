package sqs

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"unicode/utf8"
	"unsafe"
)

// text is the value of a request parameter. It is nil if the parameter is absent, and empty but not nil if the client
// sent an empty string.
//
// It points into the request's buffers, so it is valid only until the request ends.
type text []byte

// view returns t as a string without copying. The string has the same lifetime as t.
func (t text) view() string { return unsafe.String(unsafe.SliceData(t), len(t)) }

// arena hands out byte slices from a reusable buffer, to avoid an allocation for each decoded value. The slices never
// overlap or move, and stay valid until the arena is reset.
type arena struct {
	b         []byte
	allocated int // bytes allocated since the last reset
}

// Sizes of a request's reusable buffers. A buffer that has grown beyond maxPooledArenaBytes or maxPooledBufferBytes is
// discarded instead of being reused for the next request.
const (
	arenaChunkBytes      = 4 << 10
	maxPooledArenaBytes  = 64 << 10
	maxPooledBufferBytes = 64 << 10 // for buffers other than the arena
)

// reserve returns an empty slice with capacity for n bytes. Append to the slice, then pass it to arena.keep. Otherwise
// the next call to reserve returns the same memory.
func (a *arena) reserve(n int) []byte {
	if cap(a.b)-len(a.b) < n {
		// Start a new chunk. Slices returned earlier still point into the old chunk and remain valid.
		a.b = make([]byte, 0, max(n, arenaChunkBytes))
		a.allocated += cap(a.b)
	}
	return a.b[len(a.b):len(a.b):cap(a.b)]
}

// keep marks the bytes of b as used, so that the arena does not hand them out again. The slice must come from the most
// recent call to reserve.
func (a *arena) keep(b []byte) text {
	a.b = a.b[:len(a.b)+len(b)]
	return text(b[:len(b):len(b)])
}

func (a *arena) reset() {
	if cap(a.b) > maxPooledArenaBytes {
		a.b = nil
	}
	a.b, a.allocated = a.b[:0], 0
}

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
// those bytes wrap around. A byte that wraps borrows from the next one. That is harmless, because the caller only asks
// whether any byte is special.
func specialJSON(w uint64) uint64 {
	return (((w ^ 0x02*ones) - 0x21*ones) | ((w ^ '\\'*ones) - ones)) &^ w
}

// words returns the first 32 bytes of b.
func words(b []byte) (w0, w1, w2, w3 uint64) {
	e := binary.LittleEndian
	return e.Uint64(b[:8]), e.Uint64(b[8:16]), e.Uint64(b[16:24]), e.Uint64(b[24:32])
}

// plainJSON returns the length of the longest prefix of b without quotes, backslashes or control characters,
// and whether that prefix is all ASCII.
func plainJSON(b []byte) (n int, ascii bool) {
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

// validText reports whether b is UTF-8 containing only the characters that SQS allows: #x9, #xA, #xD,
// #x20-#xD7FF, #xE000-#xFFFD and #x10000-#x10FFFF.
func validText(b []byte) bool {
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
		if seen |= uint64(c); forbiddenControl(c) {
			return false
		}
	}
	return seen&highs == 0 || utf8.Valid(b) && !hasNonCharacter(b)
}

func forbiddenControl(c byte) bool { return c < 0x20 && c != '\t' && c != '\n' && c != '\r' }

// firstInvalidChar returns the first character that validText rejects, formatted like "#x1F".
func firstInvalidChar(b text) string {
	for i, r := range b.view() {
		switch {
		case r == utf8.RuneError && b[i] != 0xEF: // invalid UTF-8
			return fmt.Sprintf("#x%X", b[i])
		case r < ' ' && r != '\t' && r != '\n' && r != '\r', r == 0xFFFE, r == 0xFFFF:
			return fmt.Sprintf("#x%X", r)
		}
	}
	return ""
}

// hasNonCharacter reports whether b contains U+FFFE or U+FFFF (EF BF BE or EF BF BF), the only non-ASCII
// characters that SQS forbids.
func hasNonCharacter(b []byte) bool {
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
