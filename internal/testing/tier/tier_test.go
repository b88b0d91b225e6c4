package tier

import (
	"cmp"
	"strings"
	"testing"
)

// recorder records how a test would have ended.
type recorder struct {
	testing.TB
	result string
}

func (r *recorder) Skipf(string, ...any)  { r.result = cmp.Or(r.result, "skip") }
func (r *recorder) Fatalf(string, ...any) { r.result = cmp.Or(r.result, "fail") }

func TestEnvironmentDecidesWhatRuns(t *testing.T) {
	calls := []func(testing.TB){
		Integration, Slow, External,
		func(t testing.TB) { Missing(t, "no client") },
		func(t testing.TB) { Unavailable(t, "no root") },
	}
	for _, c := range []struct{ tier, ci, want string }{
		{"", "", "skip skip fail fail fail"},
		{"basic", "", "skip skip fail fail fail"},
		{"basic", "true", "skip skip fail fail fail"},
		{"integration", "", "run skip run fail skip"},
		{"integration", "true", "run skip run fail fail"},
		{"slow", "", "run run run fail skip"},
		{"misspelled", "", "fail fail fail fail fail"},
	} {
		t.Setenv("LEASEMQ_TIER", c.tier)
		t.Setenv("CI", c.ci)
		var results []string
		for _, call := range calls {
			r := &recorder{TB: t}
			call(r)
			results = append(results, cmp.Or(r.result, "run"))
		}
		if got := strings.Join(results, " "); got != c.want {
			t.Errorf("LEASEMQ_TIER=%s CI=%s: got %q, want %q", c.tier, c.ci, got, c.want)
		}
	}
}

func TestOnlyTheBasicTierIsSmall(t *testing.T) {
	for name, want := range map[string]int{"basic": 1, "": 1, "integration": 9, "slow": 9} {
		t.Setenv("LEASEMQ_TIER", name)
		if got := Size(t, 1, 9); got != want {
			t.Errorf("LEASEMQ_TIER=%s: got size %d, want %d", name, got, want)
		}
	}
}
