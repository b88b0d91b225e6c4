// Package loglimit keeps logs short whose lines others cause: a node with a wrong secret,
// or a stranger at a port, would otherwise fill them.
//
// Lines that differ in their digits alone are of one kind: "client 7 was refused". The
// first of a kind is logged at once, and after it one every Every, with how many were
// dropped. New is given a logger and returns one that does this; all that are made from
// that one share its counts. It may be used concurrently.
package loglimit

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"time"
)

// Every is the time between two lines of a kind.
const Every = time.Minute

// maxKinds is how many kinds are told apart. What is more in a minute is one kind.
const maxKinds = 100

// New returns a logger that logs to l what is not too much.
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
		r.AddAttrs(slog.Int("like_it_before", dropped))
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

// limit counts lines.
type limit struct {
	mu    sync.Mutex
	kinds map[string]*kind
}

type kind struct {
	logged  time.Time
	dropped int
}

// admit reports whether a line may be logged, and how many like it were not.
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
		l.forget(now)
		if len(l.kinds) >= maxKinds {
			name = ""
			k = l.kinds[name]
		}
	}
	switch {
	case k == nil:
		l.kinds[name] = &kind{logged: now}
		return 0, true
	case now.Sub(k.logged) < Every:
		k.dropped++
		return 0, false
	}
	dropped = k.dropped
	*k = kind{logged: now}
	return dropped, true
}

// forget drops the kinds of which nothing has come for long.
func (l *limit) forget(now time.Time) {
	for name, k := range l.kinds {
		if now.Sub(k.logged) >= Every {
			delete(l.kinds, name)
		}
	}
}
