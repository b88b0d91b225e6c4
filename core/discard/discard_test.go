package discard

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/internal/loglimit"
)

func TestWarningsAreLimitedPerReason(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		c := NewCounter(slog.New(slog.NewTextHandler(&log, nil)), nil)
		for range 4 {
			for r := range NumReasons {
				c.Add(r, "q", 3)
			}
			time.Sleep(loglimit.DefaultInterval / 2)
		}
		for r := range NumReasons {
			want := 2
			if r == Expired {
				want = 0
			}
			if got := strings.Count(log.String(), "reason="+r.String()+" "); got != want || c.Total(r) != 12 {
				t.Errorf("%v: %d warnings for %d messages, want %d for 12", r, got, c.Total(r), want)
			}
		}
	})
}
