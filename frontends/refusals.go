package frontends

import (
	"log/slog"
	"net"
	"strings"
	"sync"
	"time"
)

// Bounds of what is logged of refused logins.
const (
	refusalsInterval = 10 * time.Second
	maxRefusals      = 10 // one by one in that time
	refusedName      = 64 // bytes of a name
)

// SampledLogger logs what a frontend has refused to its clients: ten of each ten seconds,
// and with the next one how many were left out. So whoever guesses is seen, and
// cannot fill the disk. It is made by NewSampledLogger.
type SampledLogger struct {
	log  *slog.Logger
	wire string
	what string

	mu    sync.Mutex
	since time.Time
	n     int // since then
}

// NewSampledLogger returns the log of what a frontend of that name refuses, such as "login
// refused".
func NewSampledLogger(wire, what string, log *slog.Logger) *SampledLogger {
	return &SampledLogger{log: log, wire: wire, what: what}
}

// Warn logs a refusal to peer, with who it says it is, under a key such as "user", and
// maybe further attributes. A password is in no log.
func (r *SampledLogger) Warn(peer net.Addr, key, name string, more ...any) {
	r.mu.Lock()
	now, left := time.Now(), 0
	if now.Sub(r.since) >= refusalsInterval {
		left = max(r.n-maxRefusals, 0)
		r.since, r.n = now, 0
	}
	r.n++
	few := r.n <= maxRefusals
	r.mu.Unlock()
	if !few {
		return
	}
	attrs := []any{"frontend", r.wire, "peer", peer.String(), key, strings.ToValidUTF8(name[:min(len(name), refusedName)], "?")}
	attrs = append(attrs, more...)
	if left > 0 {
		attrs = append(attrs, "more_before", left)
	}
	r.log.Warn(r.what, attrs...)
}
