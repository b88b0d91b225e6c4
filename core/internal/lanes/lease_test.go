package lanes

import (
	"maps"
	"testing"

	"pgregory.net/rapid"

	"github.com/leasemq/broker/core/change"
)

// leaseIndex must behave like a map, whether the sequence numbers are consecutive or far apart.
func TestLeaseIndexMatchesMap(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var x leaseIndex
		want := make(map[change.Seq]int32)
		base := change.Seq(3 << 40)
		for i := range int32(rapid.IntRange(1, 200).Draw(t, "steps")) {
			s := change.Seq(rapid.IntRange(0, 40).Draw(t, "seq"))
			if rapid.Bool().Draw(t, "far") {
				s = base + s*1000
			}
			if got, ok := want[s]; ok != (x.get(s) >= 0) || ok && x.get(s) != got {
				t.Fatalf("index of sequence %d = %d, want %d (present=%v)", s, x.get(s), got, ok)
			}
			if _, ok := want[s]; ok {
				x.remove(s)
				delete(want, s)
			} else {
				x.put(s, i)
				want[s] = i
			}
			if got := maps.Collect(x.Each()); !maps.Equal(got, want) || x.n != len(want) {
				t.Fatalf("the index reports %d entries and holds %v, want %v", x.n, got, want)
			}
		}
		if len(x.all) > len(want)+40 {
			t.Errorf("the index uses %d ranges, too many for %d sequence numbers", len(x.all), len(want))
		}
	})
}
