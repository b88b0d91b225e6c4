package frontends

import (
	"fmt"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/quota"
)

// Estimates of memory use. TestConnectionCharges in e2e/limits compares them with measurements.
const (
	tlsBytes       = 5 << 10  // one TLS connection with a small input buffer
	relayBytes     = 8 << 10  // the TLS connection from a standby, with its certificates
	handshakeBytes = 32 << 10 // a TLS handshake in progress
	smallTLSBuffer = 3 << 10  // the input buffer that tlsBytes and relayBytes include
	fullTLSBuffer  = 20 << 10 // an input buffer that has held a record of the largest size
	// Until a client has logged in, each byte that it sends counts as inputExpansion bytes, for the copies that parsers
	// make. Input beyond maxLoginBytes can only be a body, for which the frontend reserves memory itself.
	inputExpansion = 3
	maxLoginBytes  = 512 << 10
)

// fixedBytes returns the memory that the connection holds even while it is idle.
func (c *Conn) fixedBytes() int {
	bytes := c.listener.limits.ConnBytes
	if c.relayed {
		bytes += relayBytes
	}
	if IsTLS(c) {
		bytes += tlsBytes
	}
	return bytes
}

// chargeTLSBuffer records that the input buffer of each TLS layer has at least the given size.
func (c *Conn) chargeTLSBuffer(size int) {
	more := size - smallTLSBuffer - int(c.tlsBuffer.Load())
	if more <= 0 {
		return
	}
	c.tlsBuffer.Add(int32(more))
	if c.relayed && c.handshake != nil {
		more *= 2
	}
	c.account.Keep(more)
}

func (c *Conn) openAccount() {
	_, c.relayed = Unwrap(c).(interface{ SetEvictable(bool) })
	bytes := c.fixedBytes()
	if IsTLS(c) {
		bytes += handshakeBytes
		c.loginBytes.Store(handshakeBytes)
	}
	c.account = c.listener.limits.Memory.Admit(bytes, c.RemoteAddr(), func() {
		if f := c.onEvict.Load(); f != nil {
			(*f)()
		} else {
			c.abort()
		}
	})
}

func (c *Conn) chargeUntilLogin(n int) {
	if c.loginBytes.Load() < maxLoginBytes {
		c.loginBytes.Add(int64(n))
		c.account.Add(n)
	}
}

// abort closes the socket and cancels the waiting request, without blocking.
func (c *Conn) abort() {
	_ = Unwrap(c).Close()
	c.EndWait(budget.ErrExhausted)
}

// Account returns the connection's account in Limits.Memory, which Close closes. Until LogIn is called, the account is
// pending (see [budget.Pool.Admit]), and everything that the client sends is charged to it.
func (c *Conn) Account() *budget.Account { return c.account }

// LogIn assigns the connection to a user, and keeps it from being closed to make room for a new one. If the user later
// holds too much memory, the pool calls onEvict, which must end the connection without blocking. If onEvict is nil, the
// socket is closed.
//
// LogIn returns an error that wraps quota.ErrQuota if the user already has three quarters of the listener's connections,
// or of the memory for connections, that other users leave free. The frontend must then refuse the login and close the
// connection.
func (c *Conn) LogIn(user string, onEvict func()) error {
	SetEvictable(c, false)
	c.account.Add(-int(c.loginBytes.Swap(0)))
	if err := c.account.LogIn(user, c.fixedBytes()); err != nil {
		return err
	}
	if onEvict != nil && !c.account.Evicted() {
		c.onEvict.Store(&onEvict)
	}
	if !c.listener.assign(c, user) {
		return fmt.Errorf("%w: user %.100q has used its share of the listener's %d connections",
			quota.ErrQuota, user, c.listener.limits.Connections)
	}
	return nil
}

// EndSession closes the connection's account and drops the callback that was passed to LogIn. The session's state can
// then be garbage collected while Close lingers.
func (c *Conn) EndSession() {
	c.account.Close()
	c.onEvict.Store(new(func() {})) // with nil, a late eviction would abort the socket
}
