package sqs

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/leasemq/broker/frontends/internal/awswire"
)

// addAtEveryOffset seeds a fuzz test with each sample at every position of a word, both near and far from the end.
func addAtEveryOffset(f *testing.F, samples ...string) {
	for _, s := range samples {
		for n := range 9 {
			f.Add([]byte(`\"` + strings.Repeat("#", n) + s))
			f.Add([]byte(`\"` + strings.Repeat("#", n) + s + strings.Repeat("!", 300)))
		}
	}
}

func FuzzEscapeJSON(f *testing.F) {
	addAtEveryOffset(f, benchBody, `"`, `\`, "\x00\x1f \x7f", "\b\f\n\r\t", "é😀\u2028", "\xff", "\xe2\x82\"\xac")
	f.Add([]byte("\xff plain"))
	f.Add([]byte(strings.Repeat("\n"+strings.Repeat("é", 100), 3)))
	f.Fuzz(func(t *testing.T, b []byte) {
		quoted := awswire.AppendQuoted(nil, b)
		var got string
		err := json.Unmarshal(quoted, &got)
		if want := string(bytes.Runes(b)); err != nil || got != want || !utf8.Valid(quoted) {
			t.Fatalf("%q was encoded as %q, which means %q (error %v)", b, quoted, got, err)
		}
		s := scanner{b: quoted, arena: new(arena)}
		if decoded, err := s.quoted(); err != nil || string(decoded) != got {
			t.Fatalf("%q was decoded as %q (error %v)", quoted, decoded, err)
		}
	})
}

func FuzzUnescapeJSON(f *testing.F) {
	addAtEveryOffset(f, `\"\\\/\b\f\n\r\t`, `\u00e9\ud83d\ude00é`, `\ud83d`, `\u12`, `\x`, `\`, `"`, "\n", "\xff")
	f.Fuzz(func(t *testing.T, b []byte) {
		input := []byte(`"` + string(b) + `"`)
		var want string
		wantErr := json.NewDecoder(bytes.NewReader(input)).Decode(&want)
		s := scanner{b: input, arena: new(arena)}
		got, err := s.quoted()
		if err != nil {
			// encoding/json replaces invalid UTF-8 and unpaired surrogates, which the scanner refuses.
			if wantErr == nil && !strings.Contains(want, "\ufffd") {
				t.Fatalf("%q was refused: %v", input, err)
			}
			return
		}
		next := scanner{b: []byte(`"\tthe next string"`), arena: s.arena}
		if _, err := next.quoted(); err != nil {
			t.Fatal(err)
		}
		if wantErr != nil || string(got) != want || !json.Valid(input[:s.i]) {
			t.Fatalf("%q was decoded as %q up to byte %d, want %q (error %v)", input, got, s.i, want, wantErr)
		}
	})
}

func TestEscapedStringsShareOneBufferOfTheRequestsSize(t *testing.T) {
	entry := `{"Id":"\/","MessageBody":"` + strings.Repeat(`\"key`, 2000) + `"}`
	body := []byte(`{"Entries":[` + strings.Repeat(entry+",", 9) + entry + `]}`)
	var a arena
	if err := decodeJSON(body, &a, new(params)); err != nil || a.allocated > len(body)+arenaChunkBytes {
		t.Errorf("decoding %d bytes allocated %d (error %v)", len(body), a.allocated, err)
	}
}
