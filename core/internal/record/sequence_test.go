package record

import (
	"testing"
	"time"

	"github.com/leasemq/broker/core/change"
)

func TestFirstSeq(t *testing.T) {
	now := time.Date(2026, 6, 1, 0, 0, 0, 1, time.UTC)
	limit := change.Seq(now.UnixNano()) - 1
	if got, err := FirstSeq(now, limit); got != limit+1 || err != nil {
		t.Errorf("with a clock above the limit: %d, %v; want the clock, %d", got, err, limit+1)
	}
	for _, wrong := range []time.Time{now.Add(-1), now.AddDate(-1, 0, 0), time.Unix(0, 0), {}, now.AddDate(100, 0, 0), now.AddDate(7000, 0, 0)} {
		a, _ := FirstSeq(wrong, limit)
		b, _ := FirstSeq(wrong, limit)
		if a == b || min(a, b) <= limit || max(a, b) > limit+maxSeqJump {
			t.Errorf("two starts at %v: %d and %d, want different numbers a little above %d", wrong, a, b, limit)
		}
	}
	if _, err := FirstSeq(now, 1<<63-1); err == nil {
		t.Error("no error although the numbers are exhausted")
	}
}
