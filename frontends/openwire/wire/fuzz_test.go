package wire

import (
	"bytes"
	"testing"
	"unicode/utf8"
)

// FuzzReader checks that every command that the Reader accepts can be encoded, and decodes to the same value.
func FuzzReader(f *testing.F) {
	frames, _ := readGolden(f)
	for _, g := range frames {
		f.Add(g.data, byte(g.version-MinVersion))
	}
	f.Fuzz(func(t *testing.T, stream []byte, v byte) {
		version := MinVersion + int(v)%(MaxVersion-MinVersion+1)
		r := NewReader(bytes.NewReader(stream), Limits{FrameBytes: maxExceptionBytes}) // no exception is truncated
		r.SetVersion(version)
		for cmd, err := r.Read(); err == nil; cmd, err = r.Read() {
			checkRoundTrip(t, cmd, version)
		}
	})
}

func FuzzMap(f *testing.F) {
	_, primitiveMap := readGolden(f)
	f.Add(primitiveMap)
	f.Fuzz(func(t *testing.T, data []byte) {
		m, err := DecodeMap(data)
		if err != nil {
			return
		}
		first, err := AppendMap(nil, m)
		if err != nil {
			t.Fatal(err)
		}
		if m, err = DecodeMap(first); err != nil {
			t.Fatal(err)
		}
		if second, err := AppendMap(nil, m); err != nil || !bytes.Equal(first, second) {
			t.Fatalf("%x came back as %x, %v", first, second, err)
		}
	})
}

func FuzzText(f *testing.F) {
	f.Add(sampleText)
	f.Add("\xed\xa0\xbd\xed\xb8\x80\xc0\x80")
	f.Fuzz(func(t *testing.T, s string) {
		if got, err := DecodeText(AppendText(nil, s)); err != nil || string(got) != string([]rune(s)) {
			t.Fatalf("%q came back as %q, %v", s, got, err)
		}
		text, err := DecodeText(framed(s))
		if err == nil && (!utf8.Valid(text) || len(AppendText(nil, text)) != len(framed(s))) {
			t.Fatalf("%q decoded to %q", s, text)
		}
	})
}
