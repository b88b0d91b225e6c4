package push

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/leasemq/broker/core"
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

func TestSettleLogsOnlyUnexpectedErrors(t *testing.T) {
	withServer(t, func(t *testing.T, f *fixture) {
		h := f.dial()
		synctest.Wait()
		var log strings.Builder
		f.options.Host.Logger = slog.New(slog.NewTextHandler(&log, nil))
		ofDeletedQueue := core.Settlement{}
		h.Settle("q", []core.Settlement{ofDeletedQueue, {Handle: "damaged"}})
		synctest.Wait()
		if got := log.String(); strings.Count(got, "\n") != 1 || !strings.Contains(got, core.ErrBadReceipt.Error()) {
			t.Errorf("want one entry about the damaged receipt in the log:\n%s", got)
		}
	})
}
