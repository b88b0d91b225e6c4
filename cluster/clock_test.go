package cluster

import (
	"testing"
	"time"
)

// bootClock must keep counting while the machine is suspended. Setting the wall clock must not affect it.
func TestBootClockCountsSuspensions(t *testing.T) {
	var run, wall, slept time.Duration
	asked := 0
	now := bootClock(
		func() (time.Duration, time.Duration) { return run, wall },
		func() time.Duration { asked++; return time.Hour + slept },
	)
	for _, step := range []struct {
		what               string
		runs, sleeps, sets time.Duration
		want               time.Duration
	}{
		{what: "runs", runs: time.Second, want: time.Second},
		{what: "sleeps", runs: time.Second, sleeps: time.Minute, want: time.Minute + 2*time.Second},
		{what: "runs on", runs: time.Second, want: time.Minute + 3*time.Second},
		{what: "is set back", runs: time.Second, sets: -time.Hour, want: time.Minute + 4*time.Second},
		{what: "sleeps again", sleeps: time.Minute, sets: -time.Second, want: 2*time.Minute + 4*time.Second},
	} {
		run, slept, wall = run+step.runs, slept+step.sleeps, wall+step.runs+step.sleeps+step.sets
		for range 10 {
			if got := now(); got != step.want {
				t.Fatalf("%s: the clock is at %v, want %v", step.what, got, step.want)
			}
		}
	}
	if asked != 4 {
		t.Errorf("the suspended time was read %d times; want one read at startup and one for each jump of the wall clock", asked)
	}
}
