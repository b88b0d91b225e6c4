package failures

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func withTracker(t *testing.T, test func(*testing.T, *Tracker)) {
	synctest.Test(t, func(t *testing.T) {
		tracker := NewTracker()
		go tracker.Run(t.Context().Done())
		test(t, tracker)
	})
}

func fail(tracker *Tracker, kind Kind, id string, state *State) {
	tracker.Fail(kind, id, func() Failure {
		return Failure{Subject: id, Check: func(time.Duration) State { return *state }}
	})
}

func wantAfter(t *testing.T, tracker *Tracker, d time.Duration, want int) {
	t.Helper()
	time.Sleep(d)
	if got := tracker.Problems(); len(got) != want {
		t.Fatalf("got the problems %v, want %d", got, want)
	}
}

func TestFailureStartsAnewAfterAnInterruptionThatNobodyHasSeen(t *testing.T) {
	withTracker(t, func(t *testing.T, tracker *Tracker) {
		state := new(Ended)
		fail(tracker, Publish, "q", state)
		time.Sleep(time.Hour)
		*state = Ongoing
		fail(tracker, Publish, "q", state)
		wantAfter(t, tracker, MinAge-time.Second, 0)
		wantAfter(t, tracker, time.Second, 1)
	})
}

func TestFailureWithUnknownStateIsAProblemOnlyIfItRecurs(t *testing.T) {
	withTracker(t, func(t *testing.T, tracker *Tracker) {
		fail(tracker, Webhook, "w", new(Unknown))
		wantAfter(t, tracker, 2*MinAge, 0)
		fail(tracker, Webhook, "w", new(Unknown))
		wantAfter(t, tracker, 0, 1)
		wantAfter(t, tracker, quietTime, 0)
		fail(tracker, Webhook, "w", new(Unknown))
		wantAfter(t, tracker, 0, 1)
		tracker.Clear(Webhook, "w")
		wantAfter(t, tracker, 0, 0)
	})
}

func TestThousandsOfFailuresAreBoundedAndHideNoOtherKind(t *testing.T) {
	withTracker(t, func(t *testing.T, tracker *Tracker) {
		for i := range 5 * maxTracked {
			fail(tracker, Bridge, fmt.Sprint("link", i), new(Ongoing))
		}
		fail(tracker, Webhook, "hook", new(Ongoing))
		wantAfter(t, tracker, MinAge, maxTracked+1)
		summary := Summarize(tracker.Problems())
		if len(summary) != maxListed+2 || summary[1].Subject != "hook" || summary[maxListed+1].Count != maxTracked-maxListed {
			t.Errorf("the summary is %v, want the webhook second and the number of omitted links last", summary)
		}
	})
}

func TestDetailsQuoteNoMessageAndStayOnOneLine(t *testing.T) {
	withTracker(t, func(t *testing.T, tracker *Tracker) {
		tracker.Fail(Schedule, "s", func() Failure { return Failure{Detail: "a\nb: message rejected: bad card 4711"} })
		if p, _ := tracker.Latest(Schedule, "s"); strings.ContainsAny(p.String(), "\n4") || !strings.Contains(p.String(), "rejected") {
			t.Errorf("got %q, want one line without the plugin's reason", p)
		}
	})
}

func TestRepeatedFailuresAndSuccessesAllocateNothing(t *testing.T) {
	withTracker(t, func(t *testing.T, tracker *Tracker) {
		state := new(Ongoing)
		work := func() {
			fail(tracker, Publish, "full", state)
			tracker.Clear(Publish, "healthy")
		}
		if allocs := testing.AllocsPerRun(100, work); allocs != 0 {
			t.Errorf("got %v allocations, want none", allocs)
		}
	})
}
