package peers

import (
	"fmt"
	"slices"
	"testing"
)

func TestRostersConvergeInAnyOrder(t *testing.T) {
	changes := Roster{{"d", "old", 1, false}, {"d", "old", 1, true}, {"d", "new", 2, false}}
	for i, later := range changes {
		for _, earlier := range changes[:i] {
			if a, b := (Roster{earlier}).Merge(later), (Roster{later}).Merge(earlier); !slices.Equal(a, Roster{later}) || !slices.Equal(a, b) {
				t.Errorf("merging %v and %v gave %v and %v", earlier, later, a, b)
			}
		}
	}
}

func TestFullRosterForgetsOldestRemovals(t *testing.T) {
	r := Roster{{Node: "member"}}
	for i := range maxRoster {
		r = r.Merge(RosterEntry{Node: fmt.Sprint(i), Version: int64(i + 1), Removed: true})
	}
	if len(r) != maxRoster || r.Find("member").Node == "" || r.Find("0").Removed {
		t.Errorf("roster = %v, want only the oldest removal (broker 0) to have been dropped", r)
	}
}
