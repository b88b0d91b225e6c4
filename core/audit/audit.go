// Package audit records failed logins, denied operations, administrative changes, and the logins and reads of
// operators.
package audit

import (
	"context"
	"log/slog"
	"maps"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/broker/internal/printable"
)

// maxFieldBytes limits the length of each field in an entry for a failed login or a denied operation. The client
// chooses these values, and could otherwise fill the log with very long ones.
const maxFieldBytes = 256

// Kind classifies an entry.
type Kind string

// Kinds of entries.
const (
	LoginFailed Kind = "login_failed" // a client presented invalid credentials
	Denied      Kind = "denied"       // a client lacked the permission for an operation
	Changed     Kind = "changed"      // a client or an operator made an administrative change
	Login       Kind = "login"        // an operator authenticated to the admin API
	Logout      Kind = "logout"       // an operator ended a console session
	Read        Kind = "read"         // an operator read messages or other confidential data
)

// limited reports whether entries of this kind are rate-limited, because a client without permissions can cause them.
func (k Kind) limited() bool { return k == LoginFailed || k == Denied }

// Entry describes one event. No field may contain a password, a token or message content.
type Entry struct {
	Kind Kind
	// Protocol is the name of the frontend, or "admin". It becomes a metric label, so it must never come from a client.
	Protocol string
	User     string   // for a failed login, the name that the client claimed
	Remote   net.Addr // nil if no client connection is involved
	Action   string   // for example "queue.delete"
	Resource string   // name of the queue, topic or other object
	Value    string   // for a changed definition, its new value in JSON, without secrets
	Reason   string   // optional explanation
	Method   string   // for a login, the kind of credentials, such as "password"
}

// Counter is a key of the map that Log.Counts returns. Entries with the same kind and protocol are counted together.
type Counter struct {
	Kind     Kind
	Protocol string
}

// Log writes audit entries. It is safe for concurrent use, and a nil Log discards all entries.
type Log struct {
	out slog.Handler

	mu      sync.Mutex
	counts  map[Counter]uint64
	limiter limiter
}

// New returns a Log that writes to the handler, regardless of the handler's level.
func New(out slog.Handler) *Log { return &Log{out: out, counts: map[Counter]uint64{}} }

// Record counts the entry and writes it. Failed logins and denials are rate-limited, but all others are always written.
func (l *Log) Record(e Entry) {
	if l == nil {
		return
	}
	if e.Kind == LoginFailed && strings.HasPrefix(e.User, "eyJ") && strings.Contains(e.User, ".") {
		e.User = "(token)" // never log a JWT; clients written for other brokers may send one as the user name
	}
	if e.Kind.limited() {
		e.User = clip(e.User)
		e.Action = clip(e.Action)
		e.Resource = clip(e.Resource)
		e.Reason = clip(e.Reason)
	}
	now := time.Now()
	allowed := true
	suppressed := 0
	l.mu.Lock()
	l.counts[Counter{e.Kind, e.Protocol}]++
	if e.Kind.limited() {
		allowed, suppressed = l.limiter.allow(now, &e)
	}
	l.mu.Unlock()
	if !allowed {
		return
	}
	r := e.record(now)
	if suppressed > 0 {
		r.AddAttrs(slog.Int("suppressed", suppressed))
	}
	_ = l.out.Handle(context.Background(), r) // as with slog.Logger, the handler deals with its own write errors
}

// Counts returns how many entries have been recorded for each kind and protocol. The counts include entries that were
// not written because of the rate limit.
func (l *Log) Counts() map[Counter]uint64 {
	if l == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return maps.Clone(l.counts)
}

func (e *Entry) record(now time.Time) slog.Record {
	level := slog.LevelInfo
	message := "administrative change"
	remote := ""
	switch e.Kind {
	case LoginFailed:
		level = slog.LevelWarn
		message = "login refused"
	case Denied:
		level = slog.LevelWarn
		message = "access denied"
	case Login:
		message = "operator logged in"
	case Logout:
		message = "operator logged out"
	case Read:
		message = "administrative read"
	}
	if e.Remote != nil {
		remote = e.Remote.String()
	}
	r := slog.NewRecord(now, level, message, 0)
	r.Add("audit", string(e.Kind), "protocol", e.Protocol, "user", e.User, "remote", remote,
		"action", e.Action, "resource", e.Resource)
	if e.Value != "" {
		r.Add("value", e.Value)
	}
	if e.Method != "" {
		r.Add("method", e.Method)
	}
	if e.Reason != "" {
		r.Add("reason", e.Reason)
	}
	return r
}

// clip truncates s. It returns a copy, because s may refer to a request buffer that the caller will reuse.
func clip(s string) string {
	return strings.Clone(printable.Truncate(s, maxFieldBytes, "?"))
}
