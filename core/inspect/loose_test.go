package inspect

import (
	"bytes"
	"encoding/json"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"
)

func matchesLoosely(t *testing.T, text, body string) bool {
	t.Helper()
	m, err := (&Filter{LooseText: text}).Compile(0)
	if err != nil {
		t.Fatal(err)
	}
	searched := []byte(body)
	found := m.Body(searched)
	if string(searched) != body {
		t.Fatalf("the search has changed the body %.100q", body)
	}
	return found
}

func TestLooseTextIgnoresCaseAndJSONLayout(t *testing.T) {
	for _, c := range []struct {
		text, body string
		want       bool
	}{
		{"ord-1", "ORD-1", true},
		{"KÜCHE", "die küche", true},
		{`  "orderId": 4711,`, `{"orderId":4711,"a":1}`, true},
		{`"a":[1,2]`, "{\n  \"a\" : [\n    1,\n    2\n  ]\n}", true},
		{`"orderId": 4711`, `{"Message":"{\"orderId\":4711}"}`, true},
		{`C:\dir`, `{"path":"C:\\dir"}`, true},
		{"a b", "a \n b", true},
		{"b", "\xffB\xfe", true},
		{"x\U0001F600", string(modifiedUTF8("X\U0001F600")), true},
		{"JÖRG", `"J\u00f6rg"`, true},
		{"jörg", `"J\u00D6RG"`, true},
		{"📦", `"\uD83D\uDCE6"`, true},
		{"ö", `"\ud83d\u00f6"`, true},
		{"a/b", `"a\/b"`, true},
		{"a<b", `"a\u003cb"`, true},
		{"ö", `"\u005cu00f6"`, true},
		{`"id": 1`, `"{\u0022id\u0022:\n 1}"`, true},
		{`J\u00f6rg`, `"J\u00f6rg"`, true},
		{`J\u00f6rg`, `"J\\u00f6rg"`, true},
		{`\"id\":1`, `{"id":1}`, true},
		{`C:\\dir`, `C:\dir`, true},
		{"nancy", `"CORP\\nancy"`, true},
		{"jörg", `\x \u12 J\u00f6rg \u00f \`, true},
		{`\tom`, "from", false},
		{"jörg", `"J\u00e4rg"`, false},
		{"jörg", `"Ju00f6rg"`, false},
		{"jörg", "IkrDtnJnIg==", false},
		{"12", "1 2", false},
		{"order 1", "order1", false},
		{`"orderId": 4711`, `{"orderId":4712}`, false},
		{"a", "", false},
	} {
		if got := matchesLoosely(t, c.text, c.body); got != c.want {
			t.Errorf("the text %q matches the body %q: %v, want %v", c.text, c.body, got, c.want)
		}
	}
}

func TestLooseTextIsFoundAcrossWindows(t *testing.T) {
	m, err := (&Filter{LooseText: `"ü":"b"`}).Compile(0)
	if err != nil {
		t.Fatal(err)
	}
	for padding := looseWindow - 20; padding < looseWindow+20; padding++ {
		if !m.Body([]byte(strings.Repeat("x", padding) + `\"Ü\"  :  \"B\" and more`)) {
			t.Errorf("the text was not found after %d bytes", padding)
		}
	}
}

func TestLooseTextMatchesWhatPythonWrites(t *testing.T) {
	file, err := os.ReadFile("testdata/python_json.jsonl")
	if err != nil {
		t.Fatal(err)
	}
	type sample struct {
		Text   string
		Bodies []string
	}
	var samples []sample
	for line := range bytes.Lines(file) {
		var s sample
		if err := json.Unmarshal(line, &s); err != nil {
			t.Fatal(err)
		}
		samples = append(samples, s)
	}
	for _, wanted := range samples {
		for _, s := range samples {
			for _, body := range s.Bodies {
				want := s.Text == wanted.Text
				if got := matchesLoosely(t, strings.ToUpper(wanted.Text), body); got != want {
					t.Errorf("the text %q matches the body %s: %v, want %v", wanted.Text, body, got, want)
				}
			}
		}
	}
}

// Each round of decoding shortens the first body by only five bytes, so a search without a limit would not end.
func TestLooseTextInHostileBodies(t *testing.T) {
	const repeats = 200_000
	for _, body := range []string{
		`\` + strings.Repeat("u005c", repeats), strings.Repeat(`\`, repeats), strings.Repeat(`\ud83d`, repeats),
		strings.Repeat(`\n`, repeats), strings.Repeat("a", repeats),
	} {
		text := strings.Repeat("a", 2000) + "ö"
		if matchesLoosely(t, text, body) {
			t.Errorf("found the text in %.20q", body)
		}
		if !matchesLoosely(t, text, body+" "+strings.Repeat("a", 2000)+`\\u00f6`) {
			t.Errorf("did not find the text after %.20q", body)
		}
	}
}

func TestLooseTextSearchesSmallBodiesWithoutAllocating(t *testing.T) {
	text := compileLoose("Jörg")
	body := []byte(`{"Message":"{\"name\":\"J\\u00fcrgen\"}"}`)
	if n := testing.AllocsPerRun(10, func() { text.matches(body) }); n > 0 {
		t.Errorf("a search allocates %v times", n)
	}
}

var (
	referenceEscape = regexp.MustCompile(
		`\\u[dD][89abAB][[:xdigit:]]{2}\\u[dD][c-fC-F][[:xdigit:]]{2}|\\u[[:xdigit:]]{4}|\\["\\/bfnrt]`)
	referenceSpace       = regexp.MustCompile(`[ \t\r\n]+`)
	referencePunctuation = regexp.MustCompile(` ?([{}\[\]:,]) ?`)
)

// referenceMatch is a slow but obvious version of looseText.matches, for valid UTF-8.
func referenceMatch(text, body string) bool {
	normalize := func(s string) string {
		s = strings.Map(func(r rune) rune { return unicode.ToLower(unicode.ToUpper(r)) }, s)
		return referencePunctuation.ReplaceAllString(referenceSpace.ReplaceAllString(s, " "), "$1")
	}
	text = strings.TrimSpace(text)
	forms := []string{normalize(text), normalize(quoteEscapes.ReplaceAllString(text, "$1"))}
	for range maxJSONDepth + 1 {
		if slices.ContainsFunc(forms, func(form string) bool { return strings.Contains(normalize(body), form) }) {
			return true
		}
		body = referenceEscape.ReplaceAllStringFunc(body, func(escape string) (decoded string) {
			if err := json.Unmarshal([]byte(`"`+escape+`"`), &decoded); err != nil {
				panic(err)
			}
			return decoded
		})
	}
	return false
}

// The texts are cut from the bodies, so they often begin or end within an escape.
func TestLooseTextAgreesWithTheReference(t *testing.T) {
	pieces := []string{`\`, `\\`, `\u005c`, `\u00f6`, `u00F6`, "n", "t", `"`, "/", " ", ":", "x", "Y", "ö", "a1"}
	rng := rand.New(rand.NewPCG(1, 2))
	for range 5000 {
		var body string
		for range 1 + rng.IntN(10) {
			body += pieces[rng.IntN(len(pieces))]
		}
		source := []byte(body)
		for range rng.IntN(3) {
			source = appendUnescaped(nil, source)
		}
		runes := bytes.Runes(source)
		start := rng.IntN(len(runes))
		text := string(runes[start : start+1+rng.IntN(len(runes)-start)])
		if strings.TrimSpace(text) == "" {
			continue
		}
		if got, want := matchesLoosely(t, text, body), referenceMatch(text, body); got != want {
			t.Fatalf("the text %q matches the body %q: %v, want %v", text, body, got, want)
		}
	}
}

func FuzzLooseText(f *testing.F) {
	f.Add("Jörg 📦", `{"a": "j\u00D6rg\n\ud83d\udce6"}`, uint8(1))
	f.Add(`C:\new\`, `"C:\\\\new\\\\" \u005c\ud83d\u12 \`, uint8(2))
	f.Add(`\"a\" : [ <`, "\"A\":\t[\\u003c", uint8(4))
	f.Fuzz(func(t *testing.T, text, body string, depth uint8) {
		if strings.TrimSpace(text) == "" || len(text) > maxTextBytes {
			return
		}
		got := matchesLoosely(t, text, body)
		if !utf8.ValidString(text) || !utf8.ValidString(body) {
			return
		}
		if want := referenceMatch(text, body); got != want {
			t.Errorf("the text %q matches the body %q: %v, want %v", text, body, got, want)
		}

		nested := body + text + body
		for range depth % (maxJSONDepth + 1) {
			encoded, err := json.Marshal(map[string]string{"Message": nested})
			if err != nil {
				t.Fatal(err)
			}
			nested = string(encoded)
		}
		if !matchesLoosely(t, text, nested) {
			t.Errorf("the text %q does not match the body %s", text, nested)
		}
	})
}
