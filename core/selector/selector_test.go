package selector_test

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/leasemq/broker/core/selector"
)

// headers returns the properties of the test message.
func headers() map[string]selector.Value {
	return map[string]selector.Value{
		"i": selector.Int(7), "zero": selector.Int(0), "neg": selector.Int(-3), "f": selector.Float(2.5),
		"most": selector.Int(1<<63 - 1), "s": selector.String("blue"), "empty": selector.String(""),
		"n7": selector.String("7"), "n75": selector.String("7.50"), "nbad": selector.String("7 up"), "inf": selector.String("inf"),
		"yes": selector.Bool(true), "no": selector.Bool(false), "syes": selector.String("True"), "sno": selector.String("false"),
		"quote": selector.String("it's"), "content-type": selector.String("text/plain"), "a-b": selector.Int(1),
		"JMSPriority": selector.Int(4), "JMSType": selector.String("order"), "größe": selector.Int(3), "$_1": selector.Int(1),
		"phone": selector.String("12993"), "word": selector.String("lose"), "under": selector.String("_foo"), "percent": selector.String("100%"),
		"long": selector.String(strings.Repeat("ab", 2000)), "umlaut": selector.String("aäb"),
	}
}

func get(h map[string]selector.Value) func(string) (selector.Value, bool) {
	return func(name string) (selector.Value, bool) {
		v, ok := h[name]
		return v, ok
	}
}

// value evaluates a condition to "true", "false" or "unknown".
func value(t *testing.T, text string) string {
	t.Helper()
	match := func(text string) bool {
		s, err := selector.Parse(text)
		if err != nil {
			t.Fatalf("Parse(%s) failed: %v", text, err)
		}
		return s.Match(get(headers()), new(selector.MaxCost))
	}
	yes, no := match(text), match("NOT ("+text+")")
	switch {
	case yes && no:
		t.Errorf("selector %s and its negation both match the same message", text)
	case yes:
		return "true"
	case no:
		return "false"
	}
	return "unknown"
}

func TestLogicHasThreeValues(t *testing.T) {
	of := map[string]string{"t": "i = 7", "f": "i = 8", "u": "missing = 7"}
	for table, want := range map[string]string{
		"t AND t": "t", "t AND f": "f", "t AND u": "u", "f AND t": "f", "f AND f": "f", "f AND u": "f", "u AND t": "u", "u AND f": "f", "u AND u": "u",
		"t OR t": "t", "t OR f": "t", "t OR u": "t", "f OR t": "t", "f OR f": "f", "f OR u": "u", "u OR t": "t", "u OR f": "u", "u OR u": "u",
		"NOT t": "f", "NOT f": "t", "NOT u": "u", "NOT NOT t": "t", "NOT t OR t": "t", "NOT (t OR t)": "f",
		"t OR t AND f": "t", "(t OR t) AND f": "f", "f AND t OR t": "t", "f AND (t OR t)": "f", "NOT f AND f": "f", "u OR u AND f": "u",
	} {
		words := strings.Fields(strings.NewReplacer("(", "( ", ")", " )").Replace(table))
		for i, w := range words {
			if c, ok := of[w]; ok {
				words[i] = c
			}
		}
		if got := value(t, strings.Join(words, " ")); got[:1] != want {
			t.Errorf("truth table row %s evaluates to %s, want %s", table, got, want)
		}
	}
}

// Each line of testdata/values.txt holds an expected result followed by a condition.
func TestValues(t *testing.T) {
	table, err := os.ReadFile("testdata/values.txt")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(table)) {
		want, text, ok := strings.Cut(strings.TrimSpace(line), " ")
		if !ok || want == "#" {
			continue
		}
		if strings.Contains(text, "_props:") || strings.Contains(text, "_expressions:") {
			// This selector has a prefix such as "hyphenated_props:", which must come first in the text. The value
			// function cannot handle that, because it also evaluates "NOT (selector)". Evaluate the selector directly
			// instead.
			s, err := selector.Parse(text)
			if err != nil || s.Match(get(headers()), new(selector.MaxCost)) != (want == "true") {
				t.Errorf("selector %s failed to parse or gave the wrong result (error %v), want %s", text, err, want)
			}
			continue
		}
		if got := value(t, text); got != want {
			t.Errorf("selector %s evaluates to %s, want %s", text, got, want)
		}
	}
}

func TestBlankSelectsAll(t *testing.T) {
	for _, text := range []string{"", "  \t\n", "convert_string_expressions:", " hyphenated_props: "} {
		s, err := selector.Parse(text)
		if err != nil || s != nil || !s.Match(get(nil), new(selector.MaxCost)) || s.Text() != "" {
			t.Errorf("Parse(%q) = %v, %v; want a nil selector that matches everything", text, s, err)
		}
	}
	s, err := selector.Parse(" a = 1 ")
	if err != nil || s.Text() != " a = 1 " {
		t.Errorf("Parse = %v, %v; want a selector that keeps its original text", s, err)
	}
}

func TestErrorsIncludePosition(t *testing.T) {
	for text, want := range map[string]string{
		"a =":                        "position 4: expected a name, a literal or a parenthesis, found end of input",
		"a = 1 b = 2":                "position 7: expected end of input, found \"b\"",
		"a = 1 AND":                  "position 10: expected a name",
		"(a = 1":                     "position 7: expected ), found end of input",
		"a = 1)":                     "position 6: expected end of input, found \")\"",
		"a ! 1":                      "position 3: unexpected '!'",
		"a = 'x":                     "position 5: unterminated quote",
		"\"a = 1":                    "position 1: unterminated quote",
		"\"\" = 1":                   "position 1: empty identifier",
		"a = 7abc":                   "position 5: 'a' is not allowed after a number",
		"a = 1.2.3":                  "position 5: '.' is not allowed after a number",
		"a = 09":                     "position 5: 09 is not a 64-bit integer",
		"a = 0x":                     "position 5: 0x is not a 64-bit integer",
		"a = 9223372036854775808":    "position 5: not a 64-bit integer",
		"a = 18446744073709551615":   "position 5: 18446744073709551615 is not a 64-bit integer",
		"a IN (9223372036854775808)": "position 7: not a 64-bit integer",
		"a = 1e999":                  "position 5: 1e999 is not a valid number",
		"a > 'x'":                    "position 5: expected a number",
		"a > TRUE":                   "position 5: expected a number",
		"'x' < a":                    "position 1: expected a number",
		"a + 'x' = 1":                "position 5: expected a number",
		"'x' + a = 1":                "position 1: expected a number",
		"-'x' = 1":                   "position 2: expected a number",
		"(a = 1) + 1 = 2":            "position 1: expected a number",
		"a + 1":                      "position 1: expected a condition, found a value",
		"'x'":                        "position 1: expected a condition",
		"a AND 5":                    "position 7: expected a condition",
		"5 OR a":                     "position 1: expected a condition",
		"NOT 5":                      "position 5: expected a condition",
		"a BETWEEN 1":                "position 12: expected AND, found end of input",
		"a BETWEEN 1 OR 2":           "position 13: expected AND, found \"OR\"",
		"a BETWEEN 'x' AND 2":        "position 11: expected a number",
		"'x' BETWEEN 1 AND 2":        "position 1: expected a number",
		"a IN ()":                    "position 7: expected a literal, found \")\"",
		"a IN ('x'":                  "position 10: expected ), found end of input",
		"a IN ('x',)":                "position 11: expected a literal, found \")\"",
		"a IN (b)":                   "position 7: expected a literal, found \"b\"",
		"a IN 'x'":                   "position 6: expected (, found a literal",
		"1 IN (1)":                   "position 1: expected a name",
		"a LIKE 5":                   "position 8: expected a pattern in quotes, found a literal",
		"a LIKE b":                   "position 8: expected a pattern in quotes, found \"b\"",
		"'x' LIKE 'x'":               "position 1: expected a name",
		"a LIKE 'x' ESCAPE 'ab'":     "position 19: expected a single quoted character",
		"a LIKE 'x' ESCAPE ''":       "position 19: expected a single quoted character",
		"a LIKE 'x!' ESCAPE '!'":     "position 8: pattern ends with the escape character",
		"a IS 5":                     "position 6: expected NULL, found a literal",
		"5 IS NULL":                  "position 1: expected a name",
		"a NOT = 5":                  "position 7: expected BETWEEN, IN or LIKE, found \"=\"",
		"a = b = c":                  "position 7: expected AND, OR or end of input, found \"=\"",
		"NULL = a":                   "position 1: expected a name, a literal or a parenthesis, found \"NULL\"",
		"a = NULL":                   "position 5: expected a name, a literal or a parenthesis, found \"NULL\"",
		"a # 5":                      "position 3: unexpected '#'",
		"a = \xff":                   "position 5: invalid UTF-8",
		"a = '\xff'":                 "position 5: invalid UTF-8",
		"größe #":                    "position 9: unexpected '#'",
		"SPLIT(a, ',')":              "position 1: the function SPLIT is not supported",
		"REGEX(a, b)":                "position 7: expected a pattern in quotes",
		"REGEX('(?=a)', b)":          "RE2 syntax",
		`REGEX('[\pL\pL\pL\pL\pL]', a) OR REGEX('\PL\PL\PL\PL', b)`: "too many Unicode classes",
		"REGEX('(abc){1000}', b)":                                   "too complex",
		`REGEX('(?i)[b-\x{1e942}]', b)`:                             "a pattern with flags",
		"content-type = 'x' #":                                      "position 20: unexpected '#'",
		"hyphenated_props:a-b = #":                                  "position 24: unexpected '#'",
		strings.Repeat("(", 65) + "a":                               "position 65: nested deeper than 64",
		strings.Repeat("NOT ", 65):                                  "position 261: nested deeper than 64",
		strings.Repeat("- ", 65):                                    "position 129: nested deeper than 64",
		strings.Repeat(" ", 8<<10+1):                                "8193 bytes, limit 8192",
		"a LIKE '" + strings.Repeat("x", 513) + "'":                 "position 8: pattern is too long: 513 bytes, limit 512",
	} {
		_, err := selector.Parse(text)
		if !errors.Is(err, selector.ErrSyntax) || !strings.Contains(err.Error(), want) {
			t.Errorf("%.40q: error %v, want %q", text, err, want)
		}
	}
}

func TestLongOperatorChains(t *testing.T) {
	text := "i = 7" + strings.Repeat(" AND i=7", 1000)
	if got := value(t, text); got != "true" {
		t.Errorf("a chain of 1,000 ANDs is %s, want true", got)
	}
	if got := value(t, "0"+strings.Repeat("+1", 3000)+"=3000"); got != "true" {
		t.Errorf("a comparison with a sum of 3,000 terms is %s, want true", got)
	}
}

func TestMatchAllocatesNothing(t *testing.T) {
	h := headers()
	g := get(h)
	for _, text := range benchmarks() {
		s, err := selector.Parse(text)
		if err != nil {
			t.Fatal(err)
		}
		if n := testing.AllocsPerRun(100, func() { s.Match(g, new(selector.MaxCost)) }); n != 0 {
			t.Errorf("%s: %v allocations, want 0", text, n)
		}
	}
}

func benchmarks() []string {
	return []string{
		"s = 'blue'",
		"n7 > 5 AND s IN ('red', 'green', 'blue')",
		"phone LIKE '12%3' AND NOT (i BETWEEN 8 AND 10) AND missing IS NULL",
	}
}

func TestEquality(t *testing.T) {
	for text, want := range map[string]string{
		"":                                   "",
		"color = 'red'":                      "color=red",
		"'red' = color":                      "color=red",
		"size > 5 AND (color = 'red')":       "color=red",
		"color = 'red' AND shape = 'round'":  "color=red",
		"a = 1 AND b = '2' AND c = '' AND d": "c=",
		"color = '1e3'":                      "", // not a plain string comparison: it could also match the number 1000
		"color = 'true'":                     "color=true",
		"color = 'red' OR size > 5":          "",
		"NOT color = 'red'":                  "",
		"color <> 'red'":                     "",
		"'red' = 'red'":                      "",
		"color = shape":                      "",
		"color IN ('red')":                   "",
	} {
		s, err := selector.Parse(text)
		if err != nil {
			t.Fatal(err)
		}
		name, value, ok := s.Equality()
		if got := name + "=" + value; ok && got != want || ok != (want != "") {
			t.Errorf("Equality(%q) = %q, %t; want %q", text, got, ok, want)
		}
	}
}

func BenchmarkMatch(b *testing.B) {
	g := get(headers())
	for i, text := range benchmarks() {
		s, err := selector.Parse(text)
		if err != nil {
			b.Fatal(err)
		}
		b.Run(fmt.Sprint(i), func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if !s.Match(g, new(selector.MaxCost)) {
					b.Fatal("no match")
				}
			}
		})
	}
}

func TestScreen(t *testing.T) {
	values := map[string]selector.Value{"color": selector.String("red"), "size": selector.Int(7), "text": selector.String("7")}
	get := func(name string) (selector.Value, bool) {
		v, ok := values[name]
		return v, ok
	}
	for text, want := range map[string]bool{
		"color = 'red'":               false,
		"color = 'blue'":              true,
		"size = 7 AND color = 'blue'": true,
		"color IN ('blue', 'green')":  true,
		"color NOT IN ('blue')":       false,
		"color LIKE 'b%'":             true,
		"size IN (1, 2)":              true,
		"size BETWEEN -5 AND 5":       true,
		"size < -1":                   true,
		"text > 8":                    true,
		"text = 7.0":                  false,
		"size = '7'":                  false,
		"missing = 1":                 true,
		"color = 'blue' OR size = 1":  false, // left to Match
	} {
		s, err := selector.Parse(text)
		if err != nil {
			t.Fatal(err)
		}
		screen := selector.Screen{Get: get}
		if got := screen.Rejects(s); got != want {
			t.Errorf("Rejects(%q) = %t, want %t", text, got, want)
		}
	}
}
