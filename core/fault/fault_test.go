package fault_test

import (
	"slices"
	"testing"

	"github.com/leasemq/broker/core/fault"
)

// fire returns which of n sends to the queue "orders" the rules refuse.
func fire(t *testing.T, n int, rules ...fault.Rule) (refused []int) {
	t.Helper()
	var s fault.Set
	for _, r := range rules {
		r.Kind = fault.Refuse
		if err := s.Add(r); err != nil {
			t.Fatal(err)
		}
	}
	for i := range n {
		if _, fired := s.Fire(fault.Refuse, "orders", ""); fired {
			refused = append(refused, i)
		}
	}
	return refused
}

func TestSeedDeterminesTheFaults(t *testing.T) {
	withSeed := func(seed uint64) []int { return fire(t, 1000, fault.Rule{Queue: "*", Share: 0.2, Seed: seed}) }
	first := withSeed(7)
	if len(first) < 150 || len(first) > 250 {
		t.Errorf("%d of 1000 operations had the fault, want about 200", len(first))
	}
	if !slices.Equal(first, withSeed(7)) || slices.Equal(first, withSeed(8)) {
		t.Error("only equal seeds should give equal faults")
	}
}

func TestFirstMatchingRuleThatIsNotUsedUpDecides(t *testing.T) {
	got := fire(t, 10,
		fault.Rule{Queue: "other"}, fault.Rule{Topic: "#"}, fault.Rule{Queue: "ord*", Count: 2},
		fault.Rule{Queue: "orders", Share: 1e-12}, fault.Rule{Queue: "*"})
	if !slices.Equal(got, []int{0, 1}) {
		t.Errorf("the sends %v were refused, want the first two", got)
	}
}

func FuzzParseRule(f *testing.F) {
	f.Add([]byte(`{"kind":"refuse","topic":"a/+","count":1,"share":0.5,"seed":7}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		var s fault.Set
		r, err := fault.ParseRule(text)
		if err != nil || s.Add(r) != nil {
			return
		}
		if got := s.List()[0].Rule; got != r {
			t.Errorf("the set holds %+v, want %+v", got, r)
		}
	})
}
