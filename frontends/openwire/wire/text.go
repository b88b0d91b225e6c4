package wire

import (
	"encoding/binary"
	"fmt"
	"slices"
	"unicode/utf16"
	"unicode/utf8"
)

// DecodeText converts the uncompressed Content of a text message to UTF-8. The result may point into content. It is nil
// if the text is null. An unpaired surrogate becomes U+FFFD.
func DecodeText(content []byte) ([]byte, error) { return decodeText(content, nil) }

// DecodeTextInPlace is like [DecodeText], but overwrites content instead of allocating.
func DecodeTextInPlace(content []byte) ([]byte, error) { return decodeText(content, content[:0]) }

func decodeText(content, dst []byte) ([]byte, error) {
	if content == nil {
		return nil, nil
	}
	c := codec{decoding: true, buf: content}
	n := c.readInt32()
	if n < 0 {
		return nil, nil
	}
	b := c.take(int(n))
	if err := c.finish(); err != nil {
		return nil, fmt.Errorf("text body: %w", err)
	}
	text, ok := fromModifiedUTF8(dst, b)
	if !ok {
		return nil, fmt.Errorf("%w: the text body is not modified UTF-8", ErrMalformed)
	}
	return text, nil
}

// AppendText appends the Content of a text message to dst. Each byte of text that is not valid UTF-8 becomes U+FFFD.
func AppendText[T string | []byte](dst []byte, text T) []byte {
	at := len(dst)
	dst = appendModifiedUTF8(append(dst, 0, 0, 0, 0), text)
	binary.BigEndian.PutUint32(dst[at:], uint32(len(dst)-at-4))
	return dst
}

// NeedsConversion reports whether AppendText would change the bytes of text.
func NeedsConversion(text []byte) bool {
	text = text[plainPrefix(text):]
	const startsFourBytes = 0xf0
	return !utf8.Valid(text) || slices.ContainsFunc(text, func(b byte) bool { return b == 0 || b >= startsFourBytes })
}

// plainPrefix returns the number of leading bytes of s that are ASCII other than NUL.
func plainPrefix[T string | []byte](s T) int {
	i := 0
	for ; i+8 <= len(s); i += 8 {
		b := s[i : i+8]
		w := uint64(b[0]) | uint64(b[1])<<8 | uint64(b[2])<<16 | uint64(b[3])<<24 |
			uint64(b[4])<<32 | uint64(b[5])<<40 | uint64(b[6])<<48 | uint64(b[7])<<56
		if (w|(w-0x0101010101010101))&0x8080808080808080 != 0 { // subtracting 1 sets the high bit of a NUL
			break
		}
	}
	for i < len(s) && s[i] != 0 && s[i] < utf8.RuneSelf {
		i++
	}
	return i
}

// appendModifiedUTF8 appends s in Java's modified UTF-8. That encoding differs from UTF-8 in two ways: NUL takes two
// bytes, and a character above U+FFFF is a pair of three-byte surrogates.
func appendModifiedUTF8[T string | []byte](dst []byte, s T) []byte {
	for {
		n := plainPrefix(s)
		dst = append(dst, s[:n]...)
		s = s[n:]
		if len(s) == 0 {
			return dst
		}
		r, size := utf8.DecodeRuneInString(string(s[:min(len(s), utf8.UTFMax)]))
		s = s[size:]
		switch {
		case r == 0:
			dst = append(dst, 0xc0, 0x80)
		case r > 0xffff:
			high, low := utf16.EncodeRune(r)
			dst = append(dst, 0xed, 0x80|byte(high>>6)&0x3f, 0x80|byte(high)&0x3f)
			dst = append(dst, 0xed, 0x80|byte(low>>6)&0x3f, 0x80|byte(low)&0x3f)
		default:
			dst = utf8.AppendRune(dst, r)
		}
	}
}

// Fits reports whether the encoding of s has at most MaxStringBytes.
func Fits(s string) bool {
	const growth = 3 // an invalid byte becomes U+FFFD
	if len(s) <= MaxStringBytes/growth {
		return true
	}
	return len(s) <= MaxStringBytes && len(appendModifiedUTF8(nil, s)) <= MaxStringBytes
}

// FromModifiedUTF8 converts Java's modified UTF-8 to UTF-8, and reports whether b is valid. The result may be b itself.
func FromModifiedUTF8(b []byte) ([]byte, bool) { return fromModifiedUTF8(nil, b) }

// fromModifiedUTF8 converts b to UTF-8, and reports whether b is valid. It returns b itself if b is ASCII.
// Otherwise it appends to text, which may be nil. The result is never longer than b, so text may share memory with b.
//
// It accepts only sequences that Java writes. The result therefore never grows when it is encoded again, so a string
// that a producer could send also fits the frame for a consumer.
func fromModifiedUTF8(text, b []byte) ([]byte, bool) {
	if plainPrefix(b) == len(b) {
		return b, true
	}
	text = slices.Grow(text, len(b))
	for {
		n := plainPrefix(b)
		text = append(text, b[:n]...)
		b = b[n:]
		if len(b) == 0 {
			return text, true
		}
		r, size := utf8.DecodeRune(b)
		switch {
		case size == 2 || size == 3:
		case len(b) >= 2 && b[0] == 0xc0 && b[1] == 0x80:
			r = 0
			size = 2
		case surrogate(b) != 0:
			r = utf16.DecodeRune(surrogate(b), surrogate(b[3:]))
			size = 6
			if r == utf8.RuneError {
				size = 3
			}
		default:
			return nil, false
		}
		text = utf8.AppendRune(text, r)
		b = b[size:]
	}
}

// surrogate returns the UTF-16 surrogate at the start of b, or 0 if there is none.
func surrogate(b []byte) rune {
	if len(b) < 3 || b[0] != 0xed || b[1]&0xe0 != 0xa0 || b[2]&0xc0 != 0x80 {
		return 0
	}
	return 0xd000 | rune(b[1]&0x3f)<<6 | rune(b[2]&0x3f)
}
