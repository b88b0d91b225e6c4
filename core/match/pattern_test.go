package match

import "testing"

func TestPatternWildcards(t *testing.T) {
	for _, c := range []struct {
		pattern, name, filter string
		want                  bool
	}{
		{">", "a.b", "#", true},
		{"a.>", "a", "a/#", true},
		{"a.>", "ab", "+/b", false},
		{"a.*", "a.b", "a/+", true},
		{"a.*", "a.b.c", "a/#", false},
		{"a.*.>", "a", "a/#", false},
		{"a/v1.2/>", "a/v1.2/b", "a/v1.2/b", true},
	} {
		p, err := ParsePattern(c.pattern)
		if name, filter := p.MatchesName(c.name), p.CoversFilter(c.filter); err != nil || name != c.want || filter != c.want {
			t.Errorf("case %+v: parse error %v, MatchesName = %v, CoversFilter = %v", c, err, name, filter)
		}
	}
}
