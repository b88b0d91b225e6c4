package clock

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"
)

func TestClockSlewsTowardEarlierWallClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stored := time.Now().Add(time.Hour).UnixMilli()
		c := New(stored, slog.New(slog.DiscardHandler))
		time.Sleep(100 * time.Second)
		if got := c.Now() - stored; got != 99_000 {
			t.Errorf("advanced %d ms in 100 s, want 99000", got)
		}
	})
}
