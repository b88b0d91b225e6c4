package sqs

import (
	"net"
	"sync/atomic"

	"github.com/valyala/fasthttp"

	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/plugins"
)

// conn is a client connection that is listed in the node's registry of open connections.
type conn struct {
	*frontends.Conn
	signer  atomic.Pointer[backend] // the user who signed the most recent signed request on this connection
	untrack func()
}

// trackingListener adds each accepted connection to the node's registry of open connections. The connState function
// removes the entry when the connection closes.
type trackingListener struct {
	*frontends.Listener
	track func(plugins.Conn) (untrack func())
}

// Accept waits for the next connection, registers it and returns it as a *conn.
func (l trackingListener) Accept() (net.Conn, error) {
	inner, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c := &conn{Conn: inner.(*frontends.Conn)}
	c.untrack = l.track(connHandle{c})
	return c, nil
}

// connState is called by fasthttp when a connection changes state. It marks the connection as busy during a request,
// and removes a closed connection from the node's registry.
func connState(nc net.Conn, state fasthttp.ConnState) {
	c := nc.(*conn)
	c.SetBusy(state == fasthttp.StateActive)
	if state == fasthttp.StateClosed {
		c.untrack()
	}
}

// connHandle adapts a conn to [plugins.Conn]. A separate type is needed because plugins.Conn and net.Conn
// declare Close with different signatures.
type connHandle struct{ conn *conn }

// Info describes the connection. Unacked is always 0, because SQS receipt handles do not belong to a connection.
func (h connHandle) Info() plugins.ConnInfo {
	info := plugins.ConnInfo{Remote: h.conn.RemoteAddr().String()}
	if signer := h.conn.signer.Load(); signer != nil {
		info.User = signer.user
	}
	return info
}

// Close closes the underlying socket directly. Closing the TLS connection instead could block.
func (h connHandle) Close(error) { _ = frontends.Unwrap(h.conn).Close() }
