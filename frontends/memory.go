package frontends

import (
	"fmt"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/quota"
)

// Estimates of memory use.
const (
	tlsBytes       = 32 << 10 // the buffers of one TLS connection
	handshakeBytes = 48 << 10 // a TLS handshake in progress
	// Until a client has logged in, each byte that it sends counts as inputExpansion bytes, for the copies that parsers
	// make. Input beyond maxLoginBytes can only be a body, for which the frontend reserves memory itself.
	inputExpansion = 3
	maxLoginBytes  = 512 << 10
)

func (c *Conn) openAccount() {
	limits := &c.listener.limits
	bytes := limits.ConnBytes
	if _, relayed := Unwrap(c).(interface{ SetEvictable(bool) }); relayed {
		bytes += tlsBytes // for the TLS connection between the nodes
	}
	if IsTLS(c) {
		bytes += tlsBytes + handshakeBytes
		c.loginBytes.Store(handshakeBytes)
	}
	c.account = limits.Memory.Admit(bytes, c.RemoteAddr(), func() {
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
// LogIn returns an error that wraps quota.ErrQuota if the user already has three quarters of the listener's connections
// that other users leave free. The frontend must then refuse the login and close the connection.
func (c *Conn) LogIn(user string, onEvict func()) error {
	SetEvictable(c, false)
	c.account.Add(-int(c.loginBytes.Swap(0)))
	c.account.SetUser(user)
	if onEvict != nil && !c.account.Evicted() {
		c.onEvict.Store(&onEvict)
	}
	if !c.listener.assign(c, user) {
		return fmt.Errorf("%w: user %.100q has used its share of the listener's %d connections", quota.ErrQuota, user, c.listener.limits.Connections)
	}
	return nil
}

// EndSession closes the connection's account and drops the callback that was passed to LogIn. The session's state can
// then be garbage collected while Close lingers.
func (c *Conn) EndSession() {
	c.account.Close()
	c.onEvict.Store(new(func() {})) // with nil, a late eviction would abort the socket
}
