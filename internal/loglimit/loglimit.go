// Package loglimit rate-limits log messages that clients and remote peers can trigger, so that they are visible but
// cannot fill the disk. A [Limiter] guards one log statement. [New] limits everything that is written to a logger.
package loglimit

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// DefaultInterval is the interval of a [Limiter] that does not set one.
	DefaultInterval = 10 * time.Second
	// FailureBurst is the Burst for failed requests. It leaves room for several causes in one interval.
	FailureBurst = 10
	// LoggerInterval is the minimum time between repeats of a message in a logger returned by [New].
	LoggerInterval = time.Minute
	// maxKinds is how many distinct messages get their own limit in each LoggerInterval. Any others share one limit.
	maxKinds = 100
)

// Limiter decides which occurrences of one log message are written. The zero value allows one per [DefaultInterval].
// It is safe for concurrent use. Suppressing a message takes no lock and allocates nothing.
type Limiter struct {
	Burst    int           // messages allowed per interval; 0 means 1
	Interval time.Duration // 0 means DefaultInterval

	window     atomic.Pointer[window]
	suppressed atomic.Int64
}

// window counts the messages of one interval.
type window struct {
	end   time.Time
	count atomic.Int64
}

func (w *window) expired() bool { return w == nil || time.Until(w.end) <= 0 }

// Allow reports whether a message may be logged now.
func (l *Limiter) Allow() bool {
	if w := l.window.Load(); w.expired() {
		l.window.CompareAndSwap(w, &window{end: time.Now().Add(cmp.Or(l.Interval, DefaultInterval))})
	}
	if l.window.Load().count.Add(1) <= int64(max(l.Burst, 1)) {
		return true
	}
	l.suppressed.Add(1)
	return false
}

// TakeSuppressed returns an attribute with the number of messages suppressed since the previous call. If there were
// none, it returns the empty attribute, which handlers omit.
func (l *Limiter) TakeSuppressed() slog.Attr {
	if n := l.suppressed.Swap(0); n > 0 {
		return slog.Int64("suppressed", n)
	}
	return slog.Attr{}
}

// LogError writes an entry at the error level, if l allows it.
func (l *Limiter) LogError(log *slog.Logger, message string, args ...any) {
	if l.Allow() {
		log.Error(message, append(args, l.TakeSuppressed())...)
	}
}

// New returns a logger that writes to l and limits each kind of message separately. Messages that differ only in their
// digits, such as a port number, are of the same kind. The first message of each kind is logged immediately. After
// that, one is logged per [LoggerInterval], with a count of the suppressed messages. Loggers derived from the result
// share its counts.
func New(l *slog.Logger) *slog.Logger {
	return slog.New(handler{l.Handler(), &kinds{limiters: map[string]*Limiter{}}})
}

type handler struct {
	slog.Handler
	kinds *kinds
}

// Handle implements slog.Handler.
func (h handler) Handle(ctx context.Context, r slog.Record) error {
	l, ok := h.kinds.allow(r.Message)
	if !ok {
		return nil
	}
	r.AddAttrs(l.TakeSuppressed())
	return h.Handler.Handle(ctx, r)
}

// WithAttrs implements slog.Handler.
func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return handler{h.Handler.WithAttrs(attrs), h.kinds}
}

// WithGroup implements slog.Handler.
func (h handler) WithGroup(name string) slog.Handler {
	return handler{h.Handler.WithGroup(name), h.kinds}
}

// kinds holds a limiter for each kind of message.
type kinds struct {
	mu       sync.Mutex
	limiters map[string]*Limiter
}

// allow returns the limiter for a message, and whether it allows the message.
func (k *kinds) allow(message string) (*Limiter, bool) {
	kind := strings.Map(func(r rune) rune {
		if r >= '0' && r <= '9' {
			return -1
		}
		return r
	}, message)
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.limiters[kind] == nil && len(k.limiters) >= maxKinds {
		maps.DeleteFunc(k.limiters, func(_ string, l *Limiter) bool { return l.window.Load().expired() })
		if len(k.limiters) >= maxKinds {
			kind = ""
		}
	}
	l := k.limiters[kind]
	if l == nil {
		l = &Limiter{Interval: LoggerInterval}
		k.limiters[kind] = l
	}
	return l, l.Allow()
}
