package awswire

import (
	"bytes"
	"strings"
	"testing"
	"unicode/utf8"
)

func TestValidText(t *testing.T) {
	for r := rune(0); r <= utf8.MaxRune; r++ {
		if 0xD800 <= r && r <= 0xDFFF {
			continue
		}
		if 0x10000 < r && r < utf8.MaxRune {
			r += 0x100 // above U+FFFF, test only a sample of the characters
		}
		want := r == 9 || r == 0xA || r == 0xD || 0x20 <= r && r <= 0xD7FF || 0xE000 <= r && r <= 0xFFFD || 0x10000 <= r
		if got := ValidText([]byte("12345678" + string(r) + "é")); got != want {
			t.Fatalf("ValidText of text containing %U = %v, want %v", r, got, want)
		}
		if got := ValidText([]byte(string(r))); got != want {
			t.Fatalf("ValidText of the single character %U = %v, want %v", r, got, want)
		}
	}
	for _, s := range []string{"\xff", "12345678\xc0\x80", "\xed\xa0\x80", "é\xe2\x82"} {
		if ValidText([]byte(s)) {
			t.Errorf("invalid UTF-8 %q was accepted", s)
		}
	}
}

func TestValidNumber(t *testing.T) {
	good := []string{"0", "-0", "1", "+1", "1.5", ".5", "5.", "-12.5e3", "1e126", "9.9e126", "1e-128", "0e999", "000000000000000000000000000000000000000000000001", strings.Repeat("9", 38), "0." + strings.Repeat("1", 38)}
	for _, s := range good {
		if !ValidNumber([]byte(s)) {
			t.Errorf("valid number %s was rejected", s)
		}
	}
	bad := []string{"", "-", ".", "e1", "1e", "1e1.5", "1x", "0x1", "1 ", " 1", "1..2", "1e127", "10e126", "1e-129", "0.1e-128", strings.Repeat("9", 39), "NaN", "Inf", "1e99999999999999999999", "--1"}
	for _, s := range bad {
		if ValidNumber([]byte(s)) {
			t.Errorf("invalid number %s was accepted", s)
		}
	}
}

// The scanners read 32, 8 or 1 bytes at a time, so every byte value is tried at every position.
func TestScannersFindEveryByteAtEveryPosition(t *testing.T) {
	const size = 2*32 + 8 + 3
	for _, filler := range []byte(" !#[]~") {
		for at := range size {
			for c := range 256 {
				b := bytes.Repeat([]byte{filler}, size)
				b[at] = byte(c)
				want := size
				if c < 0x20 || c == '"' || c == '\\' {
					want = at
				}
				if n, ascii := PlainJSON(b); n != want || ascii != (c < 0x80) {
					t.Fatalf("PlainJSON(%q) = %d, %v; want a length of %d", b, n, ascii, want)
				}
				if valid := 0x20 <= c && c < 0x80 || c == '\t' || c == '\n' || c == '\r'; ValidText(b) != valid {
					t.Fatalf("ValidText(%q) = %v, want %v", b, !valid, valid)
				}
			}
		}
	}
}
