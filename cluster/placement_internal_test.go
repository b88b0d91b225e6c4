package cluster

import (
	"slices"
	"strings"
	"testing"
	"time"
)

func TestLeaderPlacement(t *testing.T) {
	type unfit = map[string]Fitness
	p := leaderPlacement{primary: "a", deposed: map[string]time.Duration{}}
	for i, c := range []struct {
		now      time.Duration
		leader   string
		unfit    unfit
		stopping []string
		move     bool
		avoid    string
	}{
		{0, "w", nil, nil, false, ""},
		{0, "w", unfit{"w": Doubtful}, nil, false, "w"},
		{0, "w", unfit{"w": Slow, "a": Doubtful, "b": Doubtful}, nil, true, "bw"},
		{0, "w", unfit{"w": Congested, "a": Slow}, nil, true, "aw"},
		{0, "w", unfit{"a": Slow}, []string{"w"}, true, "w"},
		{0, "", nil, nil, false, ""},
		{0, "a", nil, nil, true, "w"}, // w has lost an election
		{deposedTime, "a", nil, nil, true, ""},
	} {
		move, avoid := p.decide(c.now, c.leader, c.unfit, c.stopping)
		slices.Sort(avoid)
		if got := strings.Join(avoid, ""); move != c.move || got != c.avoid {
			t.Errorf("step %d: move = %v, avoiding %q; want %v and %q", i, move, got, c.move, c.avoid)
		}
	}
}

func TestStandbyIsBehindUntilItHasCaughtUp(t *testing.T) {
	var tracker lagTracker
	for second, c := range []struct {
		primary, applied uint64
		lag              time.Duration
		behind           bool
	}{
		{1000, 0, 0, true},
		{1010, 500, 1, true},
		{1020, 1000, 2, true},
		{1030, 1020, 1, false},
		{1040, 1020, 2, false},
		{1050, 1020, 3, true},
		{9000, 9000, 0, false},
	} {
		tracker.mark(time.Duration(second)*time.Second, c.primary)
		if lag, behind := tracker.measure(c.applied, 2*time.Second); lag != c.lag*time.Second || behind != c.behind {
			t.Errorf("second %d: lag = %v, behind = %v; want %d s and %v", second, lag, behind, c.lag, c.behind)
		}
	}
}
