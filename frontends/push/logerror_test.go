package push

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/leasemq/broker/internal/loglimit"
	"github.com/leasemq/broker/plugins"
)

func TestLogErrorIsRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		s := NewServer(Options{Host: plugins.Host{Logger: slog.New(slog.NewTextHandler(&log, nil))}})
		for range 100 {
			s.LogError("request failed", errors.New("unreadable"))
		}
		if got := strings.Count(log.String(), "error=unreadable"); got != loglimit.FailureBurst {
			t.Errorf("the log has %d entries, want %d", got, loglimit.FailureBurst)
		}
	})
}
