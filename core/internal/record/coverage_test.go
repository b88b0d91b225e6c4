package record

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/leasemq/broker/core/message"
)

func TestCoverageStaysSmallAndForgetsNoGap(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	reasons := []message.GapReason{message.GapErased, message.GapSkipped}
	var c Coverage
	var added []message.Gap
	for range 300 {
		from := rng.Int64N(100_000)
		added = append(added, message.Gap{From: from, Until: from + 1 + rng.Int64N(500), Reason: reasons[rng.IntN(2)]})
		c.Add(added[len(added)-1])
		if len(c.Gaps) > maxGaps {
			t.Fatalf("the coverage has %d gaps", len(c.Gaps))
		}
		for _, gap := range added {
			if !slices.ContainsFunc(c.Gaps, func(g message.Gap) bool { return g.From <= gap.From && gap.Until <= g.Until }) {
				t.Fatalf("%+v is not in %+v", gap, c.Gaps)
			}
		}
	}
}
