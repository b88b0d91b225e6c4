package messaging

import "testing"

func TestTraceFilterFollowsTheMessagesThatMatch(t *testing.T) {
	f := traceFilter{text: "Published AS p1"}
	for _, c := range []struct {
		line, id string
		want     bool
	}{
		{"copied id=a detail=\"published as p0\"", "a", false},
		{"copied id=b detail=\"published as p1\"", "b", true},
		{"enqueued id=a", "a", false},
		{"enqueued id=b", "b", true},
		{"discarded count=3", "", false},
	} {
		if got := f.selects(c.line, c.id); got != c.want {
			t.Errorf("selects(%q) = %v, want %v", c.line, got, c.want)
		}
	}
}
