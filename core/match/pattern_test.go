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
		{"orders-*", "orders-eu.fifo", "orders-eu/+/#", true},
		{"orders-*", "orders", "+", false},
		{"a.b*", "a.bc", "a/bc/#", true},
		{"a*.*", "ab", "ab/#", false},
		{"*-dead", "a.b-dead", "+/b-dead", true},
		{"*-dead", "a-dead.b", "a-dead/#", false},
	} {
		p, err := ParsePattern(c.pattern)
		if name, filter := p.MatchesName(c.name), p.CoversFilter(c.filter); err != nil || name != c.want || filter != c.want {
			t.Errorf("case %+v: parse error %v, MatchesName = %v, CoversFilter = %v", c, err, name, filter)
		}
	}
}

func TestPrefixPatternsOverlap(t *testing.T) {
	prefix, _ := ParsePattern("orders-*")
	for text, want := range map[string]bool{
		">": true, "*": true, "orders*": true, "orders-eu": true, "orders-eu.>": true, "orders": false, "orders.>": false, "jobs-*": false,
	} {
		if p, err := ParsePattern(text); err != nil || p.Overlaps(prefix) != want || prefix.Overlaps(p) != want {
			t.Errorf("orders-* overlaps %s: got %v (error %v), want %v", text, !want, err, want)
		}
	}
}
