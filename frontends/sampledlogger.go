package frontends

import (
	"fmt"
	"log/slog"
	"net"

	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/internal/loglimit"
	"github.com/leasemq/broker/internal/printable"
)

const (
	maxSamples         = 10 // entries logged per interval
	maxLoggedNameBytes = 64 // longer names are truncated
)

// LogTooLarge is the log message with which every frontend reports an oversized message.
const LogTooLarge = "message refused because it is too large"

// SampledLogger logs warnings that clients can trigger, such as protocol errors. It writes at most ten entries every
// ten seconds, so that a faulty client is visible but cannot fill the disk. After warnings have been dropped, the next
// entry reports how many.
type SampledLogger struct {
	log      *slog.Logger
	frontend string
	message  string
	limit    loglimit.Limiter
}

// NewSampledLogger returns a logger whose entries all have the given frontend name and log message, such as
// "client disconnected".
func NewSampledLogger(frontend, message string, log *slog.Logger) *SampledLogger {
	return &SampledLogger{log: log, frontend: frontend, message: message, limit: loglimit.Limiter{Burst: maxSamples}}
}

// Warn logs a warning with a client's address, the client's claimed name and any further attributes. For example,
// Warn(addr, "user", "ann") includes user=ann. Never pass a password.
func (r *SampledLogger) Warn(peer net.Addr, key, name string, more ...any) {
	if !r.limit.Allow() {
		return
	}
	shortName := printable.Truncate(name, maxLoggedNameBytes, "?")
	attrs := []any{"frontend", r.frontend, "peer", fmt.Sprint(peer), key, shortName}
	for _, value := range more {
		if err, ok := value.(error); ok {
			value = activity.WithoutRejection(err.Error())
		}
		attrs = append(attrs, value)
	}
	r.log.Warn(r.message, append(attrs, r.limit.TakeSuppressed())...)
}
