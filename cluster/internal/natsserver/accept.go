package natsserver

import (
	"errors"
	"net"
	"sync"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/leasemq/broker/internal/connlimit"
)

const (
	// maxHandshakes limits the connections that have not authenticated. Each can make NATS buffer about 300 KiB.
	maxHandshakes = 128
	acceptPause   = 50 * time.Millisecond // after a failed accept
)

// acceptor accepts connections from other servers in place of NATS, which sets no limit on unauthenticated ones. At the
// limit, it closes the oldest such connection of the address that has the most.
type acceptor struct {
	listener net.Listener
	running  sync.WaitGroup
	slots    connlimit.Table
	pending  sync.Map // maps remote addresses to the *handshake values in slots
}

// handshake is a connection that has not authenticated.
type handshake struct {
	net.Conn
	slot connlimit.Slot
}

// Evict implements connlimit.Evicter.
func (h *handshake) Evict() { _ = h.Close() }

// start takes over the route listener of ns, which must be ready. NATS keeps its own descriptor of the socket, but
// a deadline in the past makes each of its calls to Accept fail, after which it sleeps for a second.
func (a *acceptor) start(ns *server.Server) error {
	mu := field[sync.RWMutex](ns, "mu")
	mu.RLock()
	theirs, ok := (*field[net.Listener](ns, "routeListener")).(*net.TCPListener)
	mu.RUnlock()
	if !ok {
		return server.ErrServerNotRunning
	}
	ln, err := takeOver(theirs)
	if err != nil {
		return err
	}
	a.listener = ln
	a.running.Go(func() {
		for {
			conn, err := ln.Accept()
			if errors.Is(err, net.ErrClosed) {
				for a.slots.EvictOne() {
				}
				return
			} else if err != nil {
				a.slots.EvictOne() // the process may be out of file descriptors
				time.Sleep(acceptPause)
				continue
			}
			h := &handshake{Conn: conn}
			_ = a.slots.Admit(&h.slot, conn.RemoteAddr(), h) // cannot fail, because every slot is evictable
			a.pending.Store(conn.RemoteAddr().String(), h)
			a.running.Go(func() { a.serve(ns, h) })
		}
	})
	return nil
}

// takeOver returns a second listener for the same socket, and makes all calls to theirs.Accept fail.
//
// The order matters. net.FileListener briefly puts the socket in blocking mode. An Accept that entered the kernel at that
// moment would ignore its deadline, and would block Close until the next connection arrived.
func takeOver(theirs *net.TCPListener) (net.Listener, error) {
	file, err := theirs.File()
	if err != nil {
		return nil, err
	}
	defer file.Close()
	if err := theirs.SetDeadline(time.Unix(1, 0)); err != nil {
		return nil, err
	}
	_, _ = theirs.Accept() // always fails, but first waits for a call that is in progress
	ln, err := net.FileListener(file)
	if err != nil {
		return nil, errors.Join(err, theirs.SetDeadline(time.Time{}))
	}
	return ln, nil
}

// serve passes a connection to NATS. It returns after the TLS handshake, if there is one.
func (a *acceptor) serve(ns *server.Server, h *handshake) {
	key := h.RemoteAddr().String()
	forget := func() {
		a.pending.CompareAndDelete(key, h)
		a.slots.Release(&h.slot)
	}
	if createRoute(ns, h.Conn, nil, server.Implicit, 0, "") == nil {
		forget()
		return
	}
	time.AfterFunc(handshakeTimeout, forget) // by then, NATS has closed the connection unless it has authenticated
}

// authenticated keeps the connection from the given address from being closed to make room.
func (a *acceptor) authenticated(remote net.Addr) {
	if remote == nil {
		return
	}
	if h, ok := a.pending.LoadAndDelete(remote.String()); ok {
		a.slots.Release(&h.(*handshake).slot)
	}
}

// stop closes the listener and the unauthenticated connections. The acceptor can then be started again.
func (a *acceptor) stop() {
	if a.listener != nil {
		_ = a.listener.Close()
	}
	a.running.Wait()
}
