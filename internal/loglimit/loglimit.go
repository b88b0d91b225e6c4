// Package loglimit rate-limits log messages that remote peers can trigger, such as a node with the wrong
// secret or a port scanner.
//
// The limit applies separately to each kind of message. Messages that differ only in their digits, such as a port
// number, are of the same kind. The first message of each kind is logged immediately. After that, one is logged per
// [Interval], with a count of the suppressed messages. Loggers derived from the result of [New] share its counts and
// are safe for concurrent use.
package loglimit

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"time"
)

// Interval is the minimum time between repeats of a log message. Messages that differ only in their digits count as
// repeats.
const Interval = time.Minute

// maxKinds is how many distinct log messages get their own rate limit in each Interval. Any others share one limit.
const maxKinds = 100

// New returns a rate-limited logger that writes to l.
func New(l *slog.Logger) *slog.Logger {
	return slog.New(handler{l.Handler(), &limit{kinds: map[string]*kind{}}})
}

type handler struct {
	slog.Handler
	limit *limit
}

// Handle implements slog.Handler.
func (h handler) Handle(ctx context.Context, r slog.Record) error {
	dropped, ok := h.limit.admit(r.Message, r.Time)
	if !ok {
		return nil
	}
	if dropped > 0 {
		r.AddAttrs(slog.Int("suppressed", dropped))
	}
	return h.Handler.Handle(ctx, r)
}

// WithAttrs implements slog.Handler.
func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return handler{h.Handler.WithAttrs(attrs), h.limit}
}

// WithGroup implements slog.Handler.
func (h handler) WithGroup(name string) slog.Handler {
	return handler{h.Handler.WithGroup(name), h.limit}
}

// limit holds the rate limit of each distinct log message, and counts the repeats that were suppressed.
type limit struct {
	mu    sync.Mutex
	kinds map[string]*kind
}

type kind struct {
	logged  time.Time
	dropped int
}

// admit reports whether a message may be logged, and how many similar messages were suppressed before it.
func (l *limit) admit(text string, now time.Time) (dropped int, ok bool) {
	name := strings.Map(func(r rune) rune {
		if r >= '0' && r <= '9' {
			return -1
		}
		return r
	}, text)
	l.mu.Lock()
	defer l.mu.Unlock()
	k := l.kinds[name]
	if k == nil && len(l.kinds) >= maxKinds {
		l.evictExpired(now)
		if len(l.kinds) >= maxKinds {
			name = ""
			k = l.kinds[name]
		}
	}
	switch {
	case k == nil:
		l.kinds[name] = &kind{logged: now}
		return 0, true
	case now.Sub(k.logged) < Interval:
		k.dropped++
		return 0, false
	}
	dropped = k.dropped
	*k = kind{logged: now}
	return dropped, true
}

// evictExpired stops tracking the messages that were last logged at least Interval ago.
func (l *limit) evictExpired(now time.Time) {
	for name, k := range l.kinds {
		if now.Sub(k.logged) >= Interval {
			delete(l.kinds, name)
		}
	}
}
