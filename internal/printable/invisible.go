package printable

import (
	"fmt"
	"unicode"
)

// characterNames has the invisible characters that editors, chat programs and web pages commonly produce.
var characterNames = map[rune]string{
	'\t':   "a tab",
	'\n':   "a line feed",
	'\r':   "a carriage return",
	0x00A0: "a no-break space",
	0x00AD: "a soft hyphen",
	0x200B: "a zero-width space",
	0x200C: "a zero-width non-joiner",
	0x200D: "a zero-width joiner",
	0x200E: "a left-to-right mark",
	0x200F: "a right-to-left mark",
	0x2028: "a line separator",
	0x2029: "a paragraph separator",
	0x202F: "a narrow no-break space",
	0x2060: "a word joiner",
	0x3000: "an ideographic space",
	0xFEFF: "a byte order mark",
}

const blankBraille = 0x2800

// Invisible describes the first character in s that a reader would overlook or take for a plain space, as in "a no-break
// space (U+00A0)". It returns "" if there is none.
//
// Emoji and scripts such as Persian and Japanese need joiners, variation selectors and ideographic spaces. Those count
// only if they do not follow such a character.
func Invisible(s string) string {
	var previous rune
	for _, r := range s {
		afterOtherScript := previous > unicode.MaxLatin1 && !unicode.Is(unicode.Latin, previous)
		isSpelling := afterOtherScript && isPartOfScript(r)
		if isInvisible(r) && !isSpelling {
			return describe(r)
		}
		previous = r
	}
	return ""
}

func isInvisible(r rune) bool {
	if r <= unicode.MaxASCII {
		return unicode.IsControl(r)
	}
	if unicode.Is(unicode.Prepended_Concatenation_Mark, r) { // the only format characters that are visible
		return false
	}
	return r == blankBraille || unicode.In(r,
		unicode.Cc, unicode.Cf, unicode.Z, unicode.Variation_Selector, unicode.Other_Default_Ignorable_Code_Point)
}

func isPartOfScript(r rune) bool {
	isFlagTag := r >= 0xE0020 && r <= 0xE007F
	return r == '\u3000' || isFlagTag || unicode.In(r, unicode.Join_Control, unicode.Variation_Selector)
}

func describe(r rune) string {
	name, known := characterNames[r]
	switch {
	case known:
	case unicode.Is(unicode.Zs, r):
		name = "an unusual space"
	case unicode.IsControl(r):
		name = "a control character"
	default:
		name = "an invisible character"
	}
	return fmt.Sprintf("%s (%U)", name, r)
}
