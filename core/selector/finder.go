package selector

import (
	"slices"
	"unicode/utf8"
)

// finderWords is how many words have a bit for each rune of a pattern.
const finderWords = maxPatternBytes / 64

// finder finds a piece of a pattern that has signs for any one rune. It compares all
// places at once: bit i of its state says that the runes up to here fit the first i+1
// of the piece. To try place after place takes the length of the text times that of
// the piece, and a text and a pattern can be made for that.
type finder struct {
	runes []rune                // those of the piece, sorted
	masks [][finderWords]uint64 // for each of runes, and then for all others: where in the piece it fits
	last  int                   // bit of the last rune of the piece
}

func newFinder(parts []string) *finder {
	f := &finder{last: -1}
	var free [finderWords]uint64 // where any rune fits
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

// after returns what follows the first place of s at which the piece fits.
func (f *finder) after(s string) (string, bool) {
	var state [finderWords]uint64
	for len(s) > 0 {
		r, size := utf8.DecodeRuneInString(s)
		n, known := slices.BinarySearch(f.runes, r)
		if !known || r == utf8.RuneError && size == 1 {
			n = len(f.runes) // a byte that is no rune is one that nothing names
		}
		mask, carry := &f.masks[n], uint64(1)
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
