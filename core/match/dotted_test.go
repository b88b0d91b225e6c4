package match

import (
	"cmp"
	"strings"
	"testing"
)

func TestRoutingPatternAllowsHashAtAnyLevel(t *testing.T) {
	for _, c := range []struct{ name, filter, matches, others string }{
		{"a.#.err", "a/#", "a/err a/b/c/err a/err/err a//err", "a a/err/ a/err/b a/xerr b/err"},
		{"#.a.b.#", "#", "a/b a/a/b x/a/b/y", "a a/x/b"},
		{"*.#.#.*", "+/#", "a/b a/b/c /", "a"},
		{"#.", "#", "a/ /", "a /a"},
	} {
		filter, pattern, wild, ok := ParseRoutingPattern(c.name)
		if filter != c.filter || !wild || !ok {
			t.Errorf("%s: got filter %q, wild=%v, ok=%v; want %q", c.name, filter, wild, ok, c.filter)
		}
		for want, topics := range map[bool]string{true: c.matches, false: c.others} {
			for topic := range strings.FieldsSeq(topics) {
				if MatchesRoutingPattern(pattern, topic) != want {
					t.Errorf("%s matches %s: got %v, want %v", c.name, topic, !want, want)
				}
			}
		}
	}
}

func TestDottedNames(t *testing.T) {
	for _, c := range []struct{ name, filter, back string }{
		{name: "a.b", filter: "a/b"},
		{name: "a..b.", filter: "a//b/"},
		{name: "a.*.b.>", filter: "a/+/b/#"},
		{name: "a.*.>.>", filter: "a/+/#", back: "a.*.>"},
		{name: ">.>.>", filter: "#", back: ">"},
		{name: "p.a/b", filter: "p/a%2Fb"},
		{name: "p.a%2Fb", filter: "p/a%252Fb"},
		{name: "p.a%20b.100%.a*b.>c", filter: "p/a%20b/100%/a*b/>c"},
		{name: "#.c+", filter: "%23/c%2B"},
		{name: "%2A.%3E.v1%2E2%2C%3F", filter: "*/>/v1.2,?"},
		{name: "%252E.%2e", filter: "%2E/%2e"},
		{name: "$a.$b", filter: "%24a/$b"},
		{name: "$SYS.a", filter: "$SYS/a"},
		{name: "a.>.b"},
		{name: ""},
		{name: "a\x00"},
		{name: "\xff"},
		{name: strings.Repeat("a.", 200)},
	} {
		filter, wild, ok := ParseDotted(c.name)
		if ok != (c.filter != "") || ok && (filter != c.filter || wild != strings.ContainsAny(filter, "+#")) {
			t.Errorf("ParseDotted(%q) = %q, wild=%v, ok=%v; want %q", c.name, filter, wild, ok, c.filter)
		} else if back, want := string(AppendDotted(nil, filter)), cmp.Or(c.back, c.name); ok && back != want {
			t.Errorf("AppendDotted(%q) = %q, want %q", filter, back, want)
		}
	}
}

// checkRoundTrips converts text as a dotted name and as a topic. Each must come back unchanged, so no two are merged.
func checkRoundTrips(t *testing.T, text string) {
	if filter, _, ok := ParseDotted(text); ok && !strings.ContainsAny(text, ",?") && !strings.HasSuffix(text, ">.>") {
		if back := string(AppendDotted(nil, filter)); back != text {
			t.Fatalf("the name %q is the filter %q, whose name is %q", text, filter, back)
		}
	}
	if CheckTopic(text) == nil {
		name := string(AppendDotted(nil, text))
		if back, wild, ok := ParseDotted(name); back != text || wild || !ok || strings.ContainsAny(name, ",?") {
			t.Fatalf("the topic %q has the name %q, which is the filter %q (wild=%v, ok=%v)", text, name, back, wild, ok)
		}
	}
}

func TestShortNamesRoundTrip(t *testing.T) {
	var extend func(text string, more int)
	extend = func(text string, more int) {
		checkRoundTrips(t, text)
		if more > 0 {
			for _, piece := range []string{"%", "25", "2", "2F", "2E", "2A", "24", "23", ".", "/", "*", ">", "#", ",", "$", "SYS"} {
				extend(text+piece, more-1)
			}
		}
	}
	extend("", 4)
}

func FuzzDottedNames(f *testing.F) {
	for _, s := range []string{"a/b", "a.b/c", "%/%2E", "*/>", "//", "$x", "%25252F+"} {
		f.Add(s)
	}
	f.Fuzz(checkRoundTrips)
}
