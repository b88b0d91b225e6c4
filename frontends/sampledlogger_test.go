package frontends

import (
	"bytes"
	"log/slog"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/internal/loglimit"
)

// Only the first few warnings of a burst are logged. A later entry reports how many were suppressed.
func TestSampledLoggerLimitsRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		r := NewSampledLogger("stomp", "login refused", slog.New(slog.NewTextHandler(&out, nil)))
		peer := &net.TCPAddr{IP: net.IPv4(192, 0, 2, 7), Port: 4711}
		time.Sleep(time.Second)
		for range 1000 {
			r.Warn(peer, "user", "root\xff"+strings.Repeat("x", 1000))
		}
		if n := strings.Count(out.String(), "\n"); n != maxSamples {
			t.Errorf("%d lines for 1000 refusals, want %d", n, maxSamples)
		}
		if line, _, _ := strings.Cut(out.String(), "\n"); !strings.Contains(line, "peer=192.0.2.7:4711") || len(line) > 250 {
			t.Errorf("the first log line is %q, want at most 250 bytes that include the peer's address", line)
		}
		out.Reset()
		time.Sleep(loglimit.DefaultInterval)
		r.Warn(peer, "user", "guest")
		if got := out.String(); !strings.Contains(got, "suppressed=990") || !strings.Contains(got, "user=guest") {
			t.Errorf("the next interval logged %q, want suppressed=990 and user=guest", got)
		}
	})
}
