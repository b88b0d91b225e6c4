package lanes

import (
	"testing"
	"time"
)

// AgeTracker estimates how many messages are still delayed. It groups the messages by send time into buckets called
// spans.
//
// The number of spans must stay bounded. The estimate may exceed the true count by at most the size of one span.
func TestAgeTrackerIsBounded(t *testing.T) {
	const every, messages = 3, 400_000 // one message every 3 ms, for longer than the delay
	delay := (15 * time.Minute).Milliseconds()
	var a AgeTracker
	for i := range int64(messages) {
		now := i * every
		a.Prune(now, delay)
		a.add(now, delay)
	}
	if n := len(a.spans); n > 2*maxAgeSpans {
		t.Errorf("%d spans are kept, want at most 2*maxAgeSpans", n)
	}
	now := int64(messages-1) * every
	for _, passed := range []time.Duration{0, time.Minute, 10 * time.Minute, 15 * time.Minute} {
		a.Prune(now+passed.Milliseconds(), delay)
		exact := max(0, (delay-passed.Milliseconds())/every)
		if late := a.Count - exact; late < 0 || late > delay/maxAgeSpans/every+1 {
			t.Errorf("after %v: counted %d delayed messages, want %d or slightly more", passed, a.Count, exact)
		}
	}
	if len(a.spans) != 0 || a.Count != 0 {
		t.Errorf("%d spans with %d messages remain, want none", len(a.spans), a.Count)
	}
}
