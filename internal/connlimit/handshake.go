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
	// OnRead, if set, is called before each read with an estimate of the size of the TLS connection's input buffers. Package
	// tls enlarges them as needed, and never shrinks them.
	OnRead func(bufferBytes int)
	read   atomic.Int64
}

// Read implements net.Conn.
func (c *HandshakeConn) Read(p []byte) (int, error) {
	if c.read.Load() > MaxHandshakeBytes {
		return 0, ErrHandshakeTooLarge
	}
	if c.OnRead != nil {
		// p is the free part of the record buffer. What was read since Reset is in that buffer or in the one for handshakes.
		c.OnRead(len(p) + 3*int(c.read.Load())/2)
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

// Started reports whether the peer has sent anything since the last Reset.
func (c *HandshakeConn) Started() bool { return c.read.Load() > 0 }
