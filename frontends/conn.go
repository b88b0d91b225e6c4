package frontends

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/internal/connlimit"
)

// Conn is a connection tracked by a [Listener].
type Conn struct {
	net.Conn
	listener *Listener
	slot     connlimit.Slot
	busy     atomic.Bool
	linger   atomic.Int64 // duration passed to SetLinger, in nanoseconds
	unsent   atomic.Pointer[func()]
	endWait  atomic.Pointer[context.CancelCauseFunc] // see SetWaiting
	once     sync.Once
	err      error // result of the first Close
	traffic  traffic.Counters
	activity *activity.Source
	failed   atomic.Bool // a read or write has failed
	relayed  bool        // the connection comes from a standby, over TLS

	handshake *connlimit.HandshakeConn // nil unless the Listener terminates TLS
	records   *recordLimiter           // likewise
	header    headerCounter
	account   *budget.Account
	// chains holds the client's verified certificate chains. It is set by the first read, if there is a Limits.Revocations.
	chains atomic.Pointer[[][]*x509.Certificate]
	// tlsBuffer is how far the input buffer of each TLS layer has grown beyond smallTLSBuffer.
	tlsBuffer atomic.Int32
	// loginBytes is the part of the account's usage that LogIn releases.
	loginBytes atomic.Int64
	onEvict    atomic.Pointer[func()] // see LogIn
}

// Read reads from the connection.
func (c *Conn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.traffic.Add(traffic.BytesIn, n)
	if err != nil {
		c.noteFailure(err)
	}
	if c.handshake != nil && n > 0 {
		c.handshake.Reset()
		if r := c.listener.limits.Revocations; r != nil && c.chains.Load() == nil && !r.admit(c) {
			_ = Unwrap(c).Close()
			return 0, net.ErrClosed
		}
	} else if c.relayed {
		c.chargeTLSBuffer(min(2*n, fullTLSBuffer))
	}
	if c.account.Pending() {
		c.chargeUntilLogin(inputExpansion * n)
	}
	if c.header.active && !c.header.count(p[:n]) {
		return 0, c.refuseHeader()
	}
	return n, err
}

// noteFailure reports the error of a read or write if it comes from the TLS handshake. A client that has sent nothing,
// such as a load balancer's probe, is not reported.
func (c *Conn) noteFailure(err error) {
	if c.handshake == nil || c.failed.Swap(true) {
		return
	}
	report := c.listener.limits.OnHandshakeError
	if report != nil && c.handshake.Started() && !findTLS(c).ConnectionState().HandshakeComplete {
		report(c.RemoteAddr(), err)
	}
}

// SetBusy records whether the client is waiting for a response. During shutdown, a connection that is not busy may be
// closed at any time. A new connection is not busy.
//
// SetBusy(true) marks the start of a request. It clears the previous response's OnUnsent callback.
func (c *Conn) SetBusy(busy bool) {
	if busy && c.unsent.Load() != nil {
		c.unsent.Store(nil)
	}
	c.busy.Store(busy)
}

// SetWaiting lets a waiting request, such as a long poll, be canceled if its client disconnects. The request cannot
// notice the disconnect itself, because it is not reading from the connection. Instead, [Listener.CloseAbandoned]
// checks the connection and calls cancel. An eviction calls it too. Pass nil when the wait is over.
func (c *Conn) SetWaiting(cancel *context.CancelCauseFunc) { c.endWait.Store(cancel) }

// EndWait cancels the connection's waiting request, if one was registered with SetWaiting.
func (c *Conn) EndWait(cause error) {
	if cancel := c.endWait.Load(); cancel != nil {
		(*cancel)(cause)
	}
}

// Traffic returns the connection's counters. The connection counts its bytes, and the frontend adds messages and errors.
func (c *Conn) Traffic() *traffic.Counters { return &c.traffic }

// Activity returns the source to which the frontend reports what the client does. It may be nil, which reports nothing.
func (c *Conn) Activity() *activity.Source { return c.activity }

// Listener returns the listener that accepted c.
func (c *Conn) Listener() *Listener { return c.listener }

// SetEvictable sets whether the Listener may close c to make room for a new connection; see Limits.Evict. [Conn.LogIn]
// sets it to false. The connection c must be a [Conn] or a wrapper around one, such as a TLS connection.
func SetEvictable(c net.Conn, evictable bool) {
	switch c := c.(type) {
	case *Conn:
		c.listener.slots.SetEvictable(&c.slot, evictable)
	case interface{ SetEvictable(bool) }:
		// The connection was relayed from another node. The relay has its own connection limit and evicts connections
		// itself, so pass the setting on to the relay.
		c.SetEvictable(evictable)
	}
	if w, ok := c.(interface{ NetConn() net.Conn }); ok {
		SetEvictable(w.NetConn(), evictable)
	}
}

// OnUnsent registers f to be called if writing the current response fails. f runs at most once, on the writing
// goroutine.
//
// A successful write does not prove that the peer read the response.
func (c *Conn) OnUnsent(f func()) { c.unsent.Store(&f) }

// Write writes to the connection.
func (c *Conn) Write(p []byte) (n int, err error) {
	if c.records != nil {
		n, err = c.records.writeThrough(c.Conn.(*tls.Conn), p)
	} else {
		n, err = c.Conn.Write(p)
	}
	c.noteWrite(n, err)
	return n, err
}

// WriteBuffers writes several slices, with one system call if the connection is plain TCP. It consumes parts.
func (c *Conn) WriteBuffers(parts net.Buffers) error {
	if c.records != nil {
		_, err := parts.WriteTo(c)
		return err
	}
	n, err := parts.WriteTo(c.Conn)
	c.noteWrite(int(n), err)
	return err
}

func (c *Conn) noteWrite(n int, err error) {
	c.traffic.Add(traffic.BytesOut, n)
	if err != nil {
		c.noteFailure(err)
		if f := c.unsent.Swap(nil); f != nil {
			(*f)()
		}
	}
}

// SetLinger makes Close graceful: Close shuts down the write side, then reads and discards input for up to d.
//
// Without this step, closing a socket that has unread input sends a TCP reset, and the peer may miss the last response.
func (c *Conn) SetLinger(d time.Duration) { c.linger.Store(int64(d)) }

// NetConn returns the connection that c wraps.
func (c *Conn) NetConn() net.Conn { return c.Conn }

// Close closes the connection and removes it from its Listener. Later calls return the same result.
func (c *Conn) Close() error {
	c.once.Do(func() {
		c.activity.End()
		if d := time.Duration(c.linger.Load()); d > 0 {
			c.drain(d)
		}
		c.err = c.Conn.Close()
		c.account.Close()
		c.listener.untrack(c)
	})
	return c.err
}

// drain half-closes the connection and discards input until EOF, for at most d.
func (c *Conn) drain(d time.Duration) {
	w, ok := c.Conn.(interface{ CloseWrite() error })
	if !ok || w.CloseWrite() != nil || c.SetReadDeadline(time.Now().Add(d)) != nil {
		return
	}
	_, _ = io.Copy(io.Discard, c) // the deadline bounds this read
}

// Unwrap returns the innermost connection, removing TLS and any other wrapper with a NetConn method.
func Unwrap(c net.Conn) net.Conn {
	for {
		w, ok := c.(interface{ NetConn() net.Conn })
		if !ok {
			return c
		}
		c = w.NetConn()
	}
}

// Accepted returns the [Conn] that c is or wraps, or nil.
func Accepted(c net.Conn) *Conn { return unwrap[*Conn](c) }

// TLSState returns the state of the client's TLS session, or nil if it uses none. Call it after the first read.
func TLSState(c net.Conn) *tls.ConnectionState {
	if t := findTLS(c); t != nil {
		return new(t.ConnectionState())
	}
	return nil
}

// IsTLS reports whether c is or wraps a TLS connection.
func IsTLS(c net.Conn) bool { return findTLS(c) != nil }

// PeerCertificate returns the verified client certificate of c, or nil if there is none. Call it after the
// first read, which completes the TLS handshake.
func PeerCertificate(c net.Conn) *x509.Certificate {
	if t := findTLS(c); t != nil {
		if chains := t.ConnectionState().VerifiedChains; len(chains) > 0 {
			return chains[0][0]
		}
	}
	return nil
}

func findTLS(c net.Conn) *tls.Conn { return unwrap[*tls.Conn](c) }

// unwrap returns the outermost connection of type T that c is or wraps, or the zero value.
func unwrap[T net.Conn](c net.Conn) (none T) {
	switch c := c.(type) {
	case T:
		return c
	case interface{ NetConn() net.Conn }:
		return unwrap[T](c.NetConn())
	}
	return none
}
