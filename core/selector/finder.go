package selector

import (
	"slices"
	"unicode/utf8"
)

// finderWords is the number of 64-bit words in each of a finder's bitmaps. A bitmap needs one bit for each rune of the
// longest allowed LIKE pattern.
const finderWords = maxPatternBytes / 64

// finder searches text for one segment (piece) of a LIKE pattern. It is used for segments that contain _ wildcards.
//
// A naive search would take O(text length × segment length) on crafted input, so finder uses the shift-and (bitap)
// algorithm. The algorithm updates a bitmap as it reads the text. Bit i is 1 if the last i+1 runes of the text read so
// far match the first i+1 runes of the segment.
type finder struct {
	runes []rune // distinct runes of the segment, sorted
	// masks[i] has a bit set for each position in the segment that runes[i] matches. One extra mask at the end is used
	// for all runes that are not in the segment.
	masks [][finderWords]uint64
	last  int // bit index of the segment's last rune
}

func newFinder(parts []string) *finder {
	f := &finder{last: -1}
	var free [finderWords]uint64 // positions of the _ wildcards
	for i, part := range parts {
		if i > 0 {
			f.last++
			free[f.last/64] |= 1 << (f.last % 64)
		}
		for _, r := range part {
			f.last++
			f.runes = append(f.runes, r)
		}
	}
	slices.Sort(f.runes)
	f.runes = slices.Compact(f.runes)
	f.masks = make([][finderWords]uint64, len(f.runes)+1)
	for i := range f.masks {
		f.masks[i] = free
	}
	at := 0
	for i, part := range parts {
		if i > 0 {
			at++
		}
		for _, r := range part {
			n, _ := slices.BinarySearch(f.runes, r)
			f.masks[n][at/64] |= 1 << (at % 64)
			at++
		}
	}
	return f
}

// after returns the text that follows the first match of f's pattern segment in s. It returns false if there is no
// match.
func (f *finder) after(s string) (string, bool) {
	var state [finderWords]uint64
	for len(s) > 0 {
		r, size := utf8.DecodeRuneInString(s)
		n, known := slices.BinarySearch(f.runes, r)
		invalid := r == utf8.RuneError && size == 1
		if !known || invalid {
			// The rune is invalid UTF-8 or does not occur in the segment, so only a _ wildcard can match it. Use the
			// extra mask at the end of f.masks.
			n = len(f.runes)
		}
		mask := &f.masks[n]
		carry := uint64(1)
		for i := range f.last/64 + 1 {
			out := state[i] >> 63
			state[i] = (state[i]<<1 | carry) & mask[i]
			carry = out
		}
		s = s[size:]
		if state[f.last/64]>>(f.last%64)&1 == 1 {
			return s, true
		}
	}
	return "", false
}
