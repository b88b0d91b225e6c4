package match

import (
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
