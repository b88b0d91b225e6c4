package sqs

import (
	"bytes"
	"encoding/binary"
	"fmt"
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
type arena struct{ b []byte }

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
	a.b = a.b[:0]
}

// These masks have the lowest or the highest bit of every byte set. They are used to scan text eight bytes at a time,
// as one uint64.
const (
	ones  = 0x0101010101010101
	highs = 0x8080808080808080
)

// zeroByte returns a nonzero value if and only if w contains a zero byte.
func zeroByte(w uint64) uint64 { return (w - ones) &^ w & highs }

// plainJSON returns the length of the longest prefix of b without quotes, backslashes or control characters,
// and whether that prefix is all ASCII.
func plainJSON(b []byte) (n int, ascii bool) {
	var seen uint64
	for len(b)-n >= 8 {
		w := binary.LittleEndian.Uint64(b[n:])
		quote := zeroByte(w ^ '"'*ones)
		slash := zeroByte(w ^ '\\'*ones)
		// Look for control characters, which are the bytes below 0x20. Subtracting 0x20 from such a byte wraps around
		// and sets its high bit.
		//
		// The subtraction then borrows from the next byte, which can set that byte's high bit too. This is harmless,
		// because the loop only needs to know whether at least one of the eight bytes is a control character.
		control := (w - 0x20*ones) &^ w & highs
		if quote|slash|control != 0 {
			break
		}
		seen |= w
		n += 8
	}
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
	allASCII := true
	for i := 0; i < len(b); i++ {
		n, ascii := plainJSON(b[i:])
		allASCII = allASCII && ascii
		if i += n; i == len(b) {
			break
		}
		if c := b[i]; c < 0x20 && c != '\t' && c != '\n' && c != '\r' {
			return false
		}
	}
	return allASCII || utf8.Valid(b) && !hasNonCharacter(b)
}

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
