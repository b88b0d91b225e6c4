package relay

import (
	"crypto/tls"
	"errors"
	"net"
	"sync"
	"syscall"

	"github.com/leasemq/broker/internal/connlimit"
)

// errPeerGone is returned by SyscallConn after the peer has disconnected.
var errPeerGone = errors.New("relayed connection was closed by the peer")

// conn is a relayed connection as a frontend sees it. It reports the addresses of the original connection.
type conn struct {
	net.Conn // the *tls.Conn between the nodes
	socket   *socket
	client   net.Addr
	standby  net.Addr
}

// Read reads the client's data.
func (c *conn) Read(b []byte) (int, error) { return c.socket.room.read(c.Conn, b) }

// Write writes to the client.
func (c *conn) Write(b []byte) (int, error) { return c.socket.room.write(c.Conn, b) }

// RemoteAddr returns the client's address.
func (c *conn) RemoteAddr() net.Addr { return c.client }

// LocalAddr returns the standby address that the client connected to.
func (c *conn) LocalAddr() net.Addr { return c.standby }

// NetConn returns the TCP socket. It skips the TLS layer between the nodes, so that a frontend that unwraps the
// connection does not mistake that layer for the client's own TLS.
func (c *conn) NetConn() net.Conn { return c.socket }

// CloseWrite half-closes the connection, so that the client reads EOF.
func (c *conn) CloseWrite() error { return closeWrite(c.Conn) }

// closeWrite half-closes c. If c uses TLS, the underlying TCP connection is half-closed too. The peer can then detect
// the close from the socket's state, without reading.
func closeWrite(c net.Conn) error {
	if t, ok := c.(*tls.Conn); ok {
		if err := t.CloseWrite(); err != nil {
			return err
		}
		c = t.NetConn()
	}
	if limited, ok := c.(*connlimit.HandshakeConn); ok {
		c = limited.Conn
	}
	w, ok := c.(interface{ CloseWrite() error })
	if !ok {
		return errors.ErrUnsupported
	}
	return w.CloseWrite()
}

// socket is the TCP connection below TLS. Closing it frees its slot in the connection limit.
type socket struct {
	net.Conn
	once     sync.Once
	receiver *Receiver
	slot     connlimit.Slot // entry in Receiver.clients
	err      error          // result of the first Close
	room     roomTracker
}

// ClientRoom returns how many more bytes the client has room to receive, which may be negative. It does not block. The result
// grows only while the connection is being read. ok is false if the standby does not report it.
func (s *socket) ClientRoom() (bytes int64, ok bool) { return s.room.room() }

// Close closes the connection immediately, without a TLS close_notify alert.
func (s *socket) Close() error {
	s.once.Do(func() { s.err = s.Conn.Close() })
	// Call untrack on every Close, not only on the first. An eviction can close the socket before the Receiver has
	// started tracking it, and a later Close must then remove it.
	s.receiver.untrack(s)
	return s.err
}

// Evict implements connlimit.Evicter.
func (s *socket) Evict() { _ = s.Close() }

// SetEvictable lets the frontend decide whether the Receiver may close this connection to admit another.
// Once protected, as by a login, the connection counts only toward the limits that direct connections have.
func (s *socket) SetEvictable(evictable bool) {
	if evictable {
		s.receiver.clients.SetEvictable(&s.slot, true)
	} else {
		s.receiver.clients.Release(&s.slot)
	}
}

// CloseWrite half-closes the connection.
func (s *socket) CloseWrite() error { return closeWrite(s.Conn) }

// SyscallConn returns the raw socket, or an error if the standby has disconnected.
//
// The error is needed because frontends inspect the raw socket to see whether a client is still connected, and take
// unread bytes to mean that it is. When the standby closes the TLS connection, it leaves an unread close_notify alert
// in the socket. The closed connection would therefore look alive.
func (s *socket) SyscallConn() (syscall.RawConn, error) {
	sc, ok := s.Conn.(syscall.Conn)
	if !ok {
		return nil, errors.ErrUnsupported
	}
	if !connected(s.Conn) {
		return nil, errPeerGone
	}
	return sc.SyscallConn()
}

// connected reports whether neither side has closed c. It returns true if it cannot tell.
func connected(c net.Conn) bool {
	open := true
	err := control(c, func(fd int) { open = established(fd) })
	return open && err == nil
}

// control calls f with the file descriptor of c, if it has one.
func control(c net.Conn, f func(fd int)) error {
	sc, ok := c.(syscall.Conn)
	if !ok {
		return nil
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return err
	}
	return raw.Control(func(fd uintptr) { f(int(fd)) })
}
