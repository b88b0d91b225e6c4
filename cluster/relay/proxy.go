package relay

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/internal/connlimit"
	"github.com/leasemq/broker/internal/loglimit"
)

// maxPendingHeaders limits how many connections one proxyListener holds before Accept has returned them. It counts both
// the connections whose PROXY header has not arrived yet and those that are ready to be accepted.
const maxPendingHeaders = 4096

// pendingHeaderBytes estimates the memory of such a connection.
const pendingHeaderBytes = 12 << 10

// proxyListener reads the PROXY header that a load balancer sends on each connection. Headers are read concurrently, so
// a slow sender delays no other connection.
type proxyListener struct {
	net.Listener
	trusted []netip.Prefix
	log     *slog.Logger
	warn    loglimit.Limiter
	pending connlimit.Table
	memory  *budget.Pool
	ready   chan net.Conn
	turn    chan struct{} // held from accepting a connection until there is room for the next
	stop    context.CancelFunc
	done    chan struct{}
	err     error // why the listener stopped; set before done is closed
}

// TrustProxies wraps a TCP listener so that the broker sees the real address of a client behind a proxy.
//
// A connection from a trusted network must start with a PROXY protocol header, which supplies the connection's
// RemoteAddr. Other connections are passed on unchanged. Until Accept returns a connection, it is charged to memory,
// which may be nil.
func TrustProxies(ln net.Listener, trusted []netip.Prefix, memory *budget.Pool, log *slog.Logger) net.Listener {
	if len(trusted) == 0 {
		return ln
	}
	ctx, stop := context.WithCancel(context.Background())
	l := &proxyListener{
		Listener: ln, trusted: trusted, memory: memory, log: log, pending: connlimit.Table{Max: maxPendingHeaders},
		ready: make(chan net.Conn), turn: make(chan struct{}, 1),
		stop: stop, done: make(chan struct{}), warn: loglimit.Limiter{Interval: warnInterval},
	}
	go func() {
		defer close(l.done)
		if l.err = serve(ctx, pacedListener{ln, l.turn}, log, l.handle); l.err == nil {
			l.err = net.ErrClosed
		}
	}()
	return l
}

func (l *proxyListener) handle(ctx context.Context, socket net.Conn) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var slot connlimit.Slot
	// Admit cannot fail here. If the table is full, it makes room by evicting another connection.
	_ = l.pending.Admit(&slot, socket.RemoteAddr(), evictFunc(cancel))
	defer l.pending.Release(&slot)
	defer l.memory.Admit(pendingHeaderBytes, socket.RemoteAddr(), cancel).Close()
	stop := context.AfterFunc(ctx, func() { _ = socket.Close() })
	l.memory.AwaitFiles(ctx)
	<-l.turn
	c, err := l.identify(socket)
	if stop() && err == nil {
		select {
		case l.ready <- c:
			return
		case <-ctx.Done():
		}
	}
	_ = socket.Close()
	// A TCP health check disconnects without sending anything, which needs no warning.
	if ctx.Err() == nil && !errors.Is(err, io.EOF) && l.warn.Allow() {
		l.log.Warn("connection from a trusted proxy rejected",
			"peer", socket.RemoteAddr(), "address", l.Addr(), "error", err)
	}
}

// identify returns a connection whose RemoteAddr is the client's address.
func (l *proxyListener) identify(c net.Conn) (net.Conn, error) {
	peer := addrPort(c.RemoteAddr()).Addr().WithZone("")
	if !slices.ContainsFunc(l.trusted, func(p netip.Prefix) bool { return p.Contains(peer) }) {
		return c, nil
	}
	_ = c.SetReadDeadline(time.Now().Add(DefaultHandshakeTimeout)) // if this fails, so will the read
	h, err := readProxyHeader(c)
	if err != nil {
		return nil, err
	}
	// A proxy's own connections, such as health checks, have a header without a client address.
	if client, _, ok := h.TCPAddrs(); ok && h.Command.IsProxy() {
		c = &proxiedConn{c.(*net.TCPConn), client}
	}
	return c, c.SetReadDeadline(time.Time{})
}

func (l *proxyListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.ready:
		return c, nil
	case <-l.done:
		return nil, l.err
	}
}

func (l *proxyListener) Close() error {
	l.stop()
	<-l.done
	return nil
}

// proxiedConn is a connection from a load balancer.
type proxiedConn struct {
	*net.TCPConn
	client net.Addr
}

// RemoteAddr returns the client's address.
func (c *proxiedConn) RemoteAddr() net.Addr { return c.client }
