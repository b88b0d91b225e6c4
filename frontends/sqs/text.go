package sqs

import (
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
	a.b = a.b[:0]
	a.allocated = 0
}

// firstInvalidChar returns the first character that awswire.ValidText rejects, formatted like "#x1F".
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
