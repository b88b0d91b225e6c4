package clock

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"
)

const (
	hour = 3_600_000
	day  = 24 * hour
)

// testWall is a wall clock that differs from the true time by shift.
type testWall struct {
	shift    int64
	disputed bool
}

func trueTime() int64 { return time.Now().UnixMilli() }

func (w *testWall) start(last int64, state State) *Clock {
	wall := func(int64) (int64, bool) { return trueTime() + w.shift, !w.disputed }
	return New(Options{LastTime: last, State: state, Wall: wall, Logger: slog.New(slog.DiscardHandler)})
}

// run lets time pass, and checks that the clock never goes backward.
func run(t *testing.T, c *Clock, d time.Duration) {
	t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); {
		before := c.Now()
		time.Sleep(d / 20_000)
		if now := c.Now(); now < before {
			t.Fatalf("the time went back by %d ms", before-now)
		}
	}
}

func equal(t *testing.T, what string, got, want int64) {
	t.Helper()
	if got != want {
		t.Errorf("%s is off by %d ms", what, got-want)
	}
}

func TestClockSlewsTowardEarlierWallClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stored := trueTime() + 60_000
		c := new(testWall).start(stored, State{})
		run(t, c, 100*time.Second)
		time.Sleep(500 * time.Millisecond)
		equal(t, "the time", c.Now(), stored+99_500)
	})
}

func TestBriefWallClockErrorLeavesNoTrace(t *testing.T) {
	for _, shift := range []int64{-365 * day, -hour, hour, 365 * day} {
		synctest.Test(t, func(t *testing.T) {
			var w testWall
			c := w.start(0, State{})
			w.shift = shift
			run(t, c, 59*time.Minute)
			w.shift = 0
			run(t, c, time.Minute)
			equal(t, "the time", c.Now(), trueTime())
			if !c.State().Equal(new(State)) {
				t.Errorf("shift %d left the state %+v", shift, c.State())
			}
		})
	}
}

func TestClockStepsOnlyWithAgreement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := testWall{shift: 5 * day, disputed: true}
		c := w.start(trueTime(), State{})
		run(t, c, 3*time.Hour)
		equal(t, "the time without agreement", c.Now(), trueTime())
		w.disputed = false
		time.Sleep(time.Second)
		equal(t, "the time with agreement", c.Now(), trueTime()+w.shift)
	})
}

// A machine without a real-time clock starts with an old date, and learns the time later.
func TestSkippedTimeDoesNotAgeData(t *testing.T) {
	for _, restart := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			w := testWall{shift: -30 * day}
			c := w.start(0, State{})
			sent, trulySent := c.Now(), trueTime()
			w.shift = 0
			run(t, c, time.Minute)
			equal(t, "the expiry for a client", c.ToClient(sent+day), trulySent+day)
			if restart {
				c = w.start(c.Now(), *c.State())
			}
			run(t, c, time.Hour)
			equal(t, "the time", c.Now(), trueTime())
			equal(t, "a pending deadline", c.Deadline(sent, sent+day), trulySent+day)
			equal(t, "a past deadline", c.Deadline(sent, sent+1), sent+1)
			equal(t, "a new deadline", c.Deadline(trueTime(), trueTime()+1), trueTime()+1)
		})
	}
}

func TestAgreeNeedsAMajority(t *testing.T) {
	for _, c := range []struct {
		readings []int64
		nodes    int
		want     int64 // 0 if there is no agreement
	}{
		{[]int64{day}, 1, day},
		{[]int64{day}, 2, 0},
		{[]int64{day, 6 * day}, 3, 0},
		{[]int64{6 * day, day + 20, day}, 3, day},
		{[]int64{6 * day, 6*day + Tolerance, day}, 3, 6 * day},
		{[]int64{day, day + Tolerance + 1, hour}, 3, 0},
		{[]int64{day, day, hour, hour}, 4, 0},
	} {
		if got, agreed := Agree(c.readings, c.nodes); agreed != (c.want != 0) || agreed && got != c.want {
			t.Errorf("Agree(%v, %d) = %d, %t, want %d", c.readings, c.nodes, got, agreed, c.want)
		}
	}
}
