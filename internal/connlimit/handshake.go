package connlimit

import (
	"errors"
	"net"
	"sync/atomic"
)

// MaxHandshakeBytes limits what a peer may send to complete a TLS handshake. Package tls alone would buffer 256 KiB.
const MaxHandshakeBytes = 32 << 10

// ErrHandshakeTooLarge is returned by [HandshakeConn.Read] at the limit.
var ErrHandshakeTooLarge = errors.New("the TLS handshake exceeds 32 KiB")

// HandshakeConn goes below a TLS server. It fails once the peer has sent MaxHandshakeBytes since the last Reset.
type HandshakeConn struct {
	net.Conn
	read atomic.Int64
}

// Read implements net.Conn.
func (c *HandshakeConn) Read(p []byte) (int, error) {
	if c.read.Load() > MaxHandshakeBytes {
		return 0, ErrHandshakeTooLarge
	}
	n, err := c.Conn.Read(p)
	c.read.Add(int64(n))
	return n, err
}

// Reset restarts the count. Call it whenever the TLS connection has returned data, because a peer can send handshake
// messages at any time.
func (c *HandshakeConn) Reset() { c.read.Store(0) }

// Trust removes the limit.
func (c *HandshakeConn) Trust() { c.read.Store(-1 << 63) }

// NetConn returns the connection that c wraps.
func (c *HandshakeConn) NetConn() net.Conn { return c.Conn }
