package frontends

import (
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"
	"time"
)

const (
	sampleInterval     = 10 * time.Second
	maxSamples         = 10 // entries logged per interval
	maxLoggedNameBytes = 64 // longer names are truncated
)

// SampledLogger logs warnings that clients can trigger, such as protocol errors. It writes at most ten entries every
// ten seconds, so that a faulty client is visible but cannot fill the disk. After warnings have been dropped, the next
// entry reports how many.
type SampledLogger struct {
	log      *slog.Logger
	frontend string
	message  string

	mu    sync.Mutex
	since time.Time
	n     int // warnings in the current interval
}

// NewSampledLogger returns a logger whose entries all have the given frontend name and log message, such as
// "client disconnected".
func NewSampledLogger(frontend, message string, log *slog.Logger) *SampledLogger {
	return &SampledLogger{log: log, frontend: frontend, message: message}
}

// Warn logs a warning with a client's address, the client's claimed name and any further attributes. For example,
// Warn(addr, "user", "ann") includes user=ann. Never pass a password.
func (r *SampledLogger) Warn(peer net.Addr, key, name string, more ...any) {
	r.mu.Lock()
	now, suppressed := time.Now(), 0
	if now.Sub(r.since) >= sampleInterval {
		suppressed = max(r.n-maxSamples, 0)
		r.since, r.n = now, 0
	}
	r.n++
	sampled := r.n <= maxSamples
	r.mu.Unlock()
	if !sampled {
		return
	}
	attrs := []any{"frontend", r.frontend, "peer", fmt.Sprint(peer), key, strings.ToValidUTF8(name[:min(len(name), maxLoggedNameBytes)], "?")}
	attrs = append(attrs, more...)
	if suppressed > 0 {
		attrs = append(attrs, "more_before", suppressed)
	}
	r.log.Warn(r.message, attrs...)
}
