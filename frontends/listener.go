package frontends

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"
)

// MaxDrain is the time that a frontend has to finish its requests and close its connections at shutdown. A node must
// stop within five seconds, and needs the remaining second to close the store.
const MaxDrain = 4 * time.Second

// Bounds of the exponential backoff after a failed accept.
const (
	minAcceptPause = 5 * time.Millisecond
	maxAcceptPause = time.Second
)

// refusalTimeout limits the time spent writing Limits.Refusal to a rejected connection. The write rarely blocks.
const refusalTimeout = 100 * time.Millisecond

// Limits bounds the connections of one Listener. 0 means no limit.
type Limits struct {
	Connections int // maximum open connections
	PerAddress  int // maximum open connections per IP address
	// Replace makes the Listener close an idle connection to admit a new one when the Connections limit is
	// reached, so that idle clients cannot lock out other clients.
	Replace bool
	// Refusal is the message written to a connection that exceeds a limit, just before the connection is
	// closed. TLS connections do not get the message, because the write would have to wait for the handshake.
	Refusal []byte
}

// Listener enforces [Limits] and tracks its open connections, so that a frontend can drain them. Its methods
// are safe for concurrent use.
//
// Accept retries temporary errors, such as running out of file descriptors, so a burst of connections cannot
// stop a frontend.
type Listener struct {
	inner  net.Listener
	limits Limits
	log    *slog.Logger
	done   chan struct{} // closed by Close

	accepted atomic.Uint64
	refused  atomic.Uint64

	mu        sync.Mutex
	conns     map[*Conn]struct{}
	addresses map[netip.Addr]int
	changed   chan struct{} // closed and replaced when conns becomes empty
	closed    bool
}

// NewListener wraps ln. If log is nil, it uses slog.Default.
func NewListener(ln net.Listener, limits Limits, log *slog.Logger) *Listener {
	if log == nil {
		log = slog.Default()
	}
	return &Listener{
		inner:     ln,
		limits:    limits,
		log:       log,
		done:      make(chan struct{}),
		conns:     make(map[*Conn]struct{}),
		addresses: make(map[netip.Addr]int),
		changed:   make(chan struct{}),
	}
}

// Accept returns the next connection within the limits, as a *Conn. After Close it returns net.ErrClosed.
// Only one goroutine may call it.
func (l *Listener) Accept() (net.Conn, error) {
	var pause time.Duration
	for {
		inner, err := l.inner.Accept()
		if err == nil {
			pause = 0
			if c := l.admit(inner); c != nil {
				return c, nil
			}
			continue
		}
		if l.isClosed() || errors.Is(err, net.ErrClosed) {
			return nil, net.ErrClosed
		}
		if !isTemporary(err) {
			return nil, err
		}
		pause = min(max(2*pause, minAcceptPause), maxAcceptPause)
		l.log.Warn("accept failed", "address", l.inner.Addr().String(), "error", err, "retry_in", pause)
		if !l.pause(pause) {
			return nil, net.ErrClosed
		}
	}
}

// isTemporary reports whether a later Accept may succeed.
func isTemporary(err error) bool {
	// The Temporary method is deprecated because its meaning is vague. For errors from Accept, however, it identifies
	// exactly those worth retrying, such as EMFILE, ENFILE and ECONNABORTED. net/http relies on it too.
	var t interface{ Temporary() bool }
	return errors.As(err, &t) && t.Temporary()
}

func (l *Listener) pause(d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-l.done:
		return false
	}
}

// admit tracks a newly accepted connection. If a limit is reached or the Listener is closed, admit refuses
// the connection and returns nil.
func (l *Listener) admit(inner net.Conn) *Conn {
	c := &Conn{Conn: inner, listener: l, address: addressOf(inner)}
	l.mu.Lock()
	if l.limits.Replace && !l.closed && len(l.conns) >= l.limits.Connections {
		for other := range l.conns {
			if !other.busy.Load() {
				l.mu.Unlock()
				_ = other.Close() // fails only if already closed
				l.mu.Lock()
				break
			}
		}
	}
	full := l.closed ||
		l.limits.Connections > 0 && len(l.conns) >= l.limits.Connections ||
		l.limits.PerAddress > 0 && l.addresses[c.address] >= l.limits.PerAddress
	if !full {
		l.conns[c] = struct{}{}
		l.addresses[c.address]++
	}
	l.mu.Unlock()
	if full {
		l.refused.Add(1)
		l.refuse(inner)
		return nil
	}
	l.accepted.Add(1)
	return c
}

func (l *Listener) refuse(c net.Conn) {
	if len(l.limits.Refusal) > 0 && !IsTLS(c) {
		if c.SetWriteDeadline(time.Now().Add(refusalTimeout)) == nil {
			_, _ = c.Write(l.limits.Refusal) // best effort
		}
	}
	_ = c.Close()
}

func (l *Listener) isClosed() bool {
	select {
	case <-l.done:
		return true
	default:
		return false
	}
}

// Addr returns the address of the wrapped listener.
func (l *Listener) Addr() net.Addr { return l.inner.Addr() }

// Close stops accepting. Open connections stay open. Further calls do nothing.
func (l *Listener) Close() error {
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		return nil
	}
	l.closed = true
	close(l.done)
	l.mu.Unlock()
	return l.inner.Close()
}

// Counts returns the number of open connections and the totals accepted and refused.
func (l *Listener) Counts() (open int, accepted, refused uint64) {
	l.mu.Lock()
	open = len(l.conns)
	l.mu.Unlock()
	return open, l.accepted.Load(), l.refused.Load()
}

// CloseIdle closes the connections that are not busy; see Conn.SetBusy.
func (l *Listener) CloseIdle() { l.closeConns(func(c *Conn) bool { return !c.busy.Load() }) }

// CloseConns closes every open connection immediately. For TLS connections it closes the underlying socket, because a
// TLS close writes an alert and could block if the peer is not reading.
func (l *Listener) CloseConns() {
	l.closeConns(func(c *Conn) bool {
		_ = Unwrap(c).Close()
		return true
	})
}

func (l *Listener) closeConns(which func(*Conn) bool) {
	l.mu.Lock()
	var chosen []*Conn
	for c := range l.conns {
		if which(c) {
			chosen = append(chosen, c)
		}
	}
	l.mu.Unlock()
	for _, c := range chosen {
		_ = c.Close() // fails only if already closed
	}
}

// Wait blocks until no connection is open or ctx ends. Call it after Close.
func (l *Listener) Wait(ctx context.Context) error {
	for {
		l.mu.Lock()
		open, changed := len(l.conns), l.changed
		l.mu.Unlock()
		if open == 0 {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (l *Listener) untrack(c *Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.conns, c)
	if l.addresses[c.address]--; l.addresses[c.address] <= 0 {
		delete(l.addresses, c.address)
	}
	if len(l.conns) == 0 {
		close(l.changed)
		l.changed = make(chan struct{})
	}
}

// addressOf returns the peer's IP address, or the zero Addr if it has none.
func addressOf(c net.Conn) netip.Addr {
	if a, ok := c.RemoteAddr().(*net.TCPAddr); ok {
		return a.AddrPort().Addr().Unmap()
	}
	return netip.Addr{}
}
