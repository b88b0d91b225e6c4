package match_test

import (
	"slices"
	"testing"

	"github.com/leasemq/broker/core/match"
)

// names returns every topic name or filter that can be built from the given levels, up to maxDepth levels deep.
func names(levels []string, maxDepth int) []string {
	out := slices.Clone(levels)
	for last := out; maxDepth > 1; maxDepth-- {
		var next []string
		for _, name := range last {
			for _, level := range levels {
				next = append(next, name+"/"+level)
			}
		}
		out, last = append(out, next...), next
	}
	return out
}

// For all pairs of short filters, Covers and Overlap must agree with a brute-force search using Matches.
func TestCoversAndOverlapFollowFromMatches(t *testing.T) {
	topics := slices.DeleteFunc(names([]string{"a", "b", "$a", ""}, 4), func(s string) bool { return match.CheckTopic(s) != nil })
	filters := slices.DeleteFunc(names([]string{"a", "$a", "", "+", "#"}, 3), func(s string) bool { return match.CheckFilter(s) != nil })
	matched := make([][]bool, len(filters))
	for i, f := range filters {
		for _, topic := range topics {
			matched[i] = append(matched[i], match.Matches(f, topic))
		}
	}
	for i, a := range filters {
		for j, b := range filters {
			covers, overlap := true, false
			for k := range topics {
				covers = covers && (matched[i][k] || !matched[j][k])
				overlap = overlap || matched[i][k] && matched[j][k]
			}
			if got := match.Covers(a, b); got != covers {
				t.Errorf("Covers(%q, %q) = %t, want %t", a, b, got, covers)
			}
			if got := match.Overlap(a, b); got != overlap {
				t.Errorf("Overlap(%q, %q) = %t, want %t", a, b, got, overlap)
			}
		}
	}
}
