package access

import (
	"strings"
	"testing"
)

func parseGroup(t *testing.T, lines string) *Policy {
	t.Helper()
	p, err := Parse(strings.NewReader("group g\n" + strings.ReplaceAll(lines, ";", "\n")))
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestRestricts(t *testing.T) {
	for _, c := range []struct{ narrow, wide string }{
		{"", "queue read a"},
		{"", "bridge"},
		{"queue read a", "queue readwrite a"},
		{"queue readwrite ab*", "queue read a*; queue write *"},
		{"queue read a.+", "queue read a.*"},
		{"topic read a/+", "topic read a/#"},
		{"topic deny a/#", "topic deny a/b"},
		{"queue read a", "queue read a; member ann"},
		{"queue deny a; member ann", "queue deny a"},
	} {
		narrow, wide := parseGroup(t, c.narrow), parseGroup(t, c.wide)
		if !wide.Restricts(narrow, "group:g") || narrow.Restricts(wide, "group:g") {
			t.Errorf("%q must restrict %q, and not the reverse", c.narrow, c.wide)
		}
	}
}

func TestReadsAllOf(t *testing.T) {
	for _, c := range []struct {
		before, after string
		want          bool
	}{
		{"topic a/b; topic x", "topic read a/+", true},
		{"topic #; topic deny a/c", "topic a/#; topic deny a/c", true},
		{"topic a/b", "topic a/b; topic deny a/c", true},
		{"topic a/+", "topic a/+; topic deny a/c", false},
		{"topic a/b; topic a/c", "topic a/b; topic write a/c", false},
	} {
		before, after := parseGroup(t, c.before).Of("", "", "g"), parseGroup(t, c.after).Of("", "", "g")
		if got := after.ReadsAllOf(before, "a/#"); got != c.want {
			t.Errorf("from %q to %q: got %v", c.before, c.after, got)
		}
	}
}
