package loglimit_test

import (
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/internal/loglimit"
)

func TestSimilarMessagesAreSuppressed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		log := loglimit.New(slog.New(slog.NewTextHandler(&out, nil)))
		lines := func() string {
			defer out.Reset()
			return out.String()
		}
		for i := range 50 {
			log.With("a", i).Error(fmt.Sprintf("client %d was refused", i))
		}
		log.Error("disk is full")
		if got := lines(); strings.Count(got, "\n") != 2 || !strings.Contains(got, `"client 0 was refused"`) || !strings.Contains(got, "disk is full") {
			t.Errorf("want one line per message pattern, got:\n%s", got)
		}
		time.Sleep(loglimit.LoggerInterval)
		log.Error("client 99 was refused")
		if got := lines(); !strings.Contains(got, "suppressed=49") {
			t.Errorf("want the suppressed count after the interval, got:\n%s", got)
		}
	})
}

func TestExcessKindsShareOneLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		log := loglimit.New(slog.New(slog.NewTextHandler(&out, nil)))
		for i := range 1000 {
			log.Warn("garbage " + strings.Repeat("x", i))
		}
		if n := strings.Count(out.String(), "\n"); n > 110 {
			t.Errorf("1000 distinct messages produced %d lines, want at most 110", n)
		}
		time.Sleep(loglimit.LoggerInterval)
		out.Reset()
		log.Warn("something new")
		if !strings.Contains(out.String(), "something new") {
			t.Error("a new log message was still suppressed after the rate limit interval")
		}
	})
}

func TestLimiterAllowsOneBurstPerInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := loglimit.Limiter{Burst: 3}
		for range 2 {
			var allowed atomic.Int64
			for range 50 {
				go func() {
					if l.Allow() {
						allowed.Add(1)
					}
				}()
			}
			synctest.Wait()
			if got := l.TakeSuppressed().String(); allowed.Load() != 3 || got != "suppressed=47" {
				t.Errorf("%d of 50 messages allowed and %s, want 3 and suppressed=47", allowed.Load(), got)
			}
			time.Sleep(loglimit.DefaultInterval)
		}
	})
}

func TestSuppressingDoesNotAllocate(t *testing.T) {
	l := loglimit.Limiter{Interval: time.Hour}
	l.Allow()
	if n := testing.AllocsPerRun(100, func() { l.Allow() }); n != 0 {
		t.Errorf("a suppressed message made %v allocations, want 0", n)
	}
}
