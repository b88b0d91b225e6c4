package sqs

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"unicode/utf8"
	"unsafe"
)

// text is a parameter value. It aliases the request's buffers and is valid only until the request ends. A nil
// value means that the parameter is absent, whereas an empty non-nil value was sent as an empty string.
type text []byte

// view returns t as a string without copying. The string has the same lifetime as t.
func (t text) view() string { return unsafe.String(unsafe.SliceData(t), len(t)) }

// arena allocates byte slices that stay valid until the arena is reset. The slices never overlap or move.
type arena struct{ b []byte }

// The size of a new arena chunk, and the largest buffers retained for reuse.
const (
	arenaChunkBytes      = 4 << 10
	maxPooledArenaBytes  = 64 << 10
	maxPooledBufferBytes = 64 << 10 // for buffers other than the arena
)

// reserve returns an empty slice with capacity for n bytes. Append to the slice, then pass it to arena.commit. Without
// the commit, the next call to reserve returns the same memory.
func (a *arena) reserve(n int) []byte {
	if cap(a.b)-len(a.b) < n {
		// Start a new chunk. Slices returned earlier still point into the old chunk and remain valid.
		a.b = make([]byte, 0, max(n, arenaChunkBytes))
	}
	return a.b[len(a.b):len(a.b):cap(a.b)]
}

// commit keeps the arena from reusing the bytes of b. The slice must come from the most recent call to reserve.
func (a *arena) commit(b []byte) text {
	a.b = a.b[:len(a.b)+len(b)]
	return text(b[:len(b):len(b)])
}

func (a *arena) reset() {
	if cap(a.b) > maxPooledArenaBytes {
		a.b = nil
	}
	a.b = a.b[:0]
}

// Masks for testing eight bytes at a time.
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
		// Detect control characters: subtracting 0x20 from a smaller byte sets its high bit. The borrow may also flag
		// the next byte, which is harmless because only the presence of a control character matters.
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
