package node

import (
	"errors"
	"net"

	"github.com/leasemq/broker/core"
)

// confirmingListener keeps a node that is no longer the primary from sending stale responses. Each connection that it
// accepts calls ConfirmPrimary before every write. The node uses this listener for frontends that do not call
// ConfirmPrimary themselves.
type confirmingListener struct {
	net.Listener
	client *core.Client
}

// Accept implements net.Listener.
func (l confirmingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &confirmingConn{c, l.client}, nil
}

type confirmingConn struct {
	net.Conn
	client *core.Client
}

// Write implements net.Conn.
func (c *confirmingConn) Write(p []byte) (int, error) {
	if err := c.client.ConfirmPrimary(); err != nil {
		return 0, err
	}
	return c.Conn.Write(p)
}

// NetConn returns the connection that c wraps.
func (c *confirmingConn) NetConn() net.Conn { return c.Conn }

// CloseWrite half-closes the connection.
func (c *confirmingConn) CloseWrite() error {
	if w, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return w.CloseWrite()
	}
	return errors.ErrUnsupported
}
