package frontends

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/internal/connlimit"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/wait"
)

// MaxDrain is the time that a frontend has to finish its requests and close its connections at shutdown. It is one
// second less than the five seconds in which a node must stop, to leave time for closing the store.
const MaxDrain = 4 * time.Second

// Bounds of the exponential backoff after a failed accept.
const (
	minAcceptPause = 5 * time.Millisecond
	maxAcceptPause = time.Second
)

// refusalTimeout limits the time spent writing Limits.Refusal to a rejected connection. The write rarely blocks.
const refusalTimeout = 100 * time.Millisecond

// A refusal over TLS needs a handshake. These limits bound what refused clients can cost.
const (
	maxTLSRefusals    = 16
	tlsRefusalTimeout = time.Second
)

// Limits bounds the connections of one Listener. 0 means no limit.
type Limits struct {
	Connections int // maximum open connections
	PerAddress  int // maximum open connections per IPv4 address or IPv6 /64
	// Evict lets a Listener that is at its limit admit a new connection by closing a connection whose client has not
	// logged in. If Evict is set, the frontend must call [Conn.LogIn] after each login, so that the
	// logged-in connection is not closed.
	Evict bool
	// Memory, if set, is charged for each connection from the moment it is accepted; see [Conn.Account]. The frontend
	// must then call [Conn.LogIn] after each login.
	Memory *budget.Pool
	// ConnBytes estimates the memory of an idle connection, apart from TLS.
	ConnBytes int
	// TLS, if set, makes the Listener terminate TLS.
	TLS *tls.Config
	// Revocations, if set, tracks the TLS connections, so that it can close those of revoked clients.
	Revocations *Revocations
	// AllowAnonymous means that clients need no credentials; see [Conn.AllowsAnonymous].
	AllowAnonymous bool
	// RequireLogin means that clients need credentials even if there are no users; see [Conn.RequiresLogin].
	RequireLogin bool
	// AnonymousRevoked, if set, overrides AllowAnonymous and RequireLogin while it returns true; see [Conn.AnonymousRevoked].
	AnonymousRevoked func() bool
	// CertificateLogin means that a client certificate names the user; see [Conn.CertificateUser].
	CertificateLogin bool
	// TrustNames sets plugins.Credentials.TrustName for every client.
	TrustNames bool
	// Refusal is the message written to a connection that exceeds a limit, just before the connection is
	// closed. TLS connections get the message only with RefuseOverTLS, because the write has to wait for the handshake.
	Refusal []byte
	// RefuseOverTLS sends Refusal to TLS connections too, in the background and to a few at a time.
	RefuseOverTLS bool
	// OnDrop, if set, is called for each connection that is refused or evicted.
	OnDrop func(remote net.Addr, reason string)
	// Traffic, if set, gets the totals of all connections; see [Conn.Traffic].
	Traffic *traffic.Counters
	// OnHandshakeError, if set, is called for each TLS handshake that a client began and that failed.
	OnHandshakeError func(remote net.Addr, err error)
	// NewActivity, if set, returns the value of [Conn.Activity] for a new connection.
	NewActivity func(remote net.Addr) *activity.Source
}

// Reasons passed to Limits.OnDrop.
const (
	DropFull       = "full"
	DropPerAddress = "per_address"
	DropEvicted    = "evicted"
)

// Listener enforces [Limits] and tracks its open connections, so that a frontend can drain them. Its methods
// are safe for concurrent use.
//
// Accept retries temporary errors, such as running out of file descriptors, so a burst of connections cannot
// stop a frontend.
type Listener struct {
	inner  net.Listener
	limits Limits
	slots  connlimit.Table
	shares connlimit.Shares
	log    *slog.Logger
	done   chan struct{} // closed by Close

	accepted atomic.Uint64
	refused  atomic.Uint64

	tlsRefusals atomic.Int32   // refusals over TLS that are in progress
	refusing    sync.WaitGroup // their goroutines; added to under mu

	scanning sync.Mutex // held by CloseAbandoned
	nextScan time.Time

	mu      sync.Mutex
	conns   map[*Conn]string // the open connections, with the user whose share each counts toward
	changed chan struct{}    // closed and replaced when conns becomes empty
	closed  bool
}

// NewListener wraps ln. If log is nil, it uses slog.Default.
//
// ln may itself be a *Listener, as are the listeners that a node passes to its frontends. In that case, the new
// Listener takes the place of ln and accepts directly from the net.Listener inside ln. It inherits Limits.PerAddress,
// Limits.TLS, the rules for logins, Limits.Traffic and the callbacks from ln, unless the limits argument sets them.
func NewListener(ln net.Listener, limits Limits, log *slog.Logger) *Listener {
	if log == nil {
		log = slog.Default()
	}
	if base, ok := ln.(*Listener); ok {
		ln = base.inner
		limits.PerAddress = cmp.Or(limits.PerAddress, base.limits.PerAddress)
		limits.TLS = cmp.Or(limits.TLS, base.limits.TLS)
		limits.Revocations = cmp.Or(limits.Revocations, base.limits.Revocations)
		limits.Traffic = cmp.Or(limits.Traffic, base.limits.Traffic)
		limits.AllowAnonymous = limits.AllowAnonymous || base.limits.AllowAnonymous
		limits.RequireLogin = limits.RequireLogin || base.limits.RequireLogin
		limits.CertificateLogin = limits.CertificateLogin || base.limits.CertificateLogin
		limits.TrustNames = limits.TrustNames || base.limits.TrustNames
		if limits.OnDrop == nil {
			limits.OnDrop = base.limits.OnDrop
		}
		if limits.AnonymousRevoked == nil {
			limits.AnonymousRevoked = base.limits.AnonymousRevoked
		}
		if limits.OnHandshakeError == nil {
			limits.OnHandshakeError = base.limits.OnHandshakeError
		}
		if limits.NewActivity == nil {
			limits.NewActivity = base.limits.NewActivity
		}
	}
	if limits.OnDrop == nil {
		limits.OnDrop = func(net.Addr, string) {}
	}
	return &Listener{
		inner:   ln,
		limits:  limits,
		log:     log,
		done:    make(chan struct{}),
		conns:   make(map[*Conn]string),
		shares:  connlimit.Shares{Max: limits.Connections},
		slots:   connlimit.Table{Max: limits.Connections, PerAddress: limits.PerAddress},
		changed: make(chan struct{}),
	}
}

// Accept returns the next connection as a *Conn. Connections that exceed a limit are refused and never returned. After
// Close, Accept returns net.ErrClosed. Only one goroutine may call it.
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
		if errors.Is(err, syscall.EMFILE) && l.slots.EvictOne() {
			continue // out of file descriptors, but evicting a connection has freed one
		}
		pause = min(max(2*pause, minAcceptPause), maxAcceptPause)
		l.log.Warn("accept failed", "address", l.inner.Addr().String(), "error", err, "retry_in", pause)
		if !wait.For(l.done, pause) {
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

// admit tracks a newly accepted connection. If a limit is reached or the Listener is closed, admit refuses
// the connection and returns nil.
func (l *Listener) admit(inner net.Conn) *Conn {
	c := &Conn{Conn: inner, listener: l, traffic: traffic.Counters{Total: l.limits.Traffic}}
	if l.limits.NewActivity != nil {
		c.activity = l.limits.NewActivity(inner.RemoteAddr())
	}
	if l.limits.TLS != nil {
		c.records = &recordLimiter{Conn: inner}
		c.handshake = &connlimit.HandshakeConn{Conn: c.records, OnRead: c.chargeTLSBuffer}
		c.Conn = tls.Server(c.handshake, l.limits.TLS)
	}
	err := l.slots.Admit(&c.slot, inner.RemoteAddr(), evicter{c})
	if err != nil && l.CloseAbandoned() {
		err = l.slots.Admit(&c.slot, inner.RemoteAddr(), evicter{c})
	}
	if err == nil {
		c.openAccount()
	}
	l.mu.Lock()
	admitted := err == nil && !l.closed
	if admitted {
		l.conns[c] = ""
		c.traffic.Add(traffic.Opened, 1)
	}
	l.mu.Unlock()
	if !admitted {
		l.slots.Release(&c.slot)
		c.account.Close()
		l.refused.Add(1)
		if errors.Is(err, connlimit.ErrPerAddress) {
			l.limits.OnDrop(inner.RemoteAddr(), DropPerAddress)
		} else if err != nil {
			l.limits.OnDrop(inner.RemoteAddr(), DropFull)
		}
		l.refuse(c.Conn)
		return nil
	}
	SetEvictable(c, l.limits.Evict)
	l.accepted.Add(1)
	return c
}

func (l *Listener) refuse(c net.Conn) {
	if l.limits.RefuseOverTLS && IsTLS(c) && l.startTLSRefusal(c) {
		return
	}
	if len(l.limits.Refusal) > 0 && !IsTLS(c) {
		if c.SetWriteDeadline(time.Now().Add(refusalTimeout)) == nil {
			_, _ = c.Write(l.limits.Refusal) // best effort
		}
	}
	_ = c.Close()
}

// startTLSRefusal refuses and closes c in the background. It returns false if too many refusals are in progress, or the
// Listener is closed.
func (l *Listener) startTLSRefusal(c net.Conn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed || l.tlsRefusals.Load() == maxTLSRefusals {
		return false
	}
	l.tlsRefusals.Add(1)
	l.refusing.Go(func() {
		defer l.tlsRefusals.Add(-1)
		defer Unwrap(c).Close()
		if c.SetDeadline(time.Now().Add(tlsRefusalTimeout)) != nil {
			return
		}
		if _, err := c.Write(l.limits.Refusal); err == nil {
			_, _ = io.Copy(io.Discard, c) // closing with unread input would reset the connection
		}
	})
	return true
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

// Close stops accepting new connections, but leaves existing ones open. Calling it again does nothing.
func (l *Listener) Close() error {
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		return nil
	}
	l.closed = true
	close(l.done)
	l.mu.Unlock()
	defer crash.Wait(&l.refusing)
	return l.inner.Close()
}

// Counts returns how many connections are open now, and how many have been accepted and refused so far.
func (l *Listener) Counts() (open int, accepted, refused uint64) {
	l.mu.Lock()
	open = len(l.conns)
	l.mu.Unlock()
	return open, l.accepted.Load(), l.refused.Load()
}

// CloseIdle closes the connections that are not busy; see Conn.SetBusy.
func (l *Listener) CloseIdle() { l.closeConns(func(c *Conn) bool { return !c.busy.Load() }) }

// CloseAbandoned closes connections whose client disconnected during a waiting request, such as a long poll; see
// [Conn.SetWaiting]. It reports whether any were found. Call it when a connection limit is reached.
//
// Finding such connections requires an expensive scan of every connection that has a waiting request. CloseAbandoned
// therefore limits scanning to 5% of the time: if the previous scan was too recent, it returns false without scanning.
func (l *Listener) CloseAbandoned() (found bool) {
	l.scanning.Lock()
	defer l.scanning.Unlock()
	start := time.Now()
	if start.Before(l.nextScan) {
		return false
	}
	l.closeConns(func(c *Conn) bool {
		if c.endWait.Load() == nil || PeerAlive(c) {
			return false
		}
		_ = Unwrap(c).Close()
		c.EndWait(nil)
		found = true
		return true
	})
	l.nextScan = start.Add(20 * time.Since(start))
	return found
}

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
		open := len(l.conns)
		changed := l.changed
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

// assign counts c toward the share of a user instead of its previous one. It returns false if that share is used up.
func (l *Listener) assign(c *Conn, user string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	previous, open := l.conns[c]
	if !open || previous == user {
		return true
	}
	if !l.shares.Take(user) {
		return false
	}
	l.shares.Release(previous)
	l.conns[c] = user
	return true
}

func (l *Listener) untrack(c *Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, open := l.conns[c]; open {
		c.traffic.Add(traffic.Closed, 1)
	}
	l.shares.Release(l.conns[c])
	delete(l.conns, c)
	if r := l.limits.Revocations; r != nil {
		r.conns.Delete(c)
	}
	l.slots.Release(&c.slot)
	if len(l.conns) == 0 {
		close(l.changed)
		l.changed = make(chan struct{})
	}
}

// evicter implements connlimit.Evicter.
type evicter struct{ conn *Conn }

// Evict closes the connection to make room for a new one. It closes the underlying socket first, because a normal Close
// can block if the connection uses TLS or SetLinger.
func (e evicter) Evict() {
	e.conn.listener.limits.OnDrop(e.conn.RemoteAddr(), DropEvicted)
	e.conn.abort()
	_ = e.conn.Close()
}
