package relay

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/leasemq/broker/internal/connlimit"
	"github.com/leasemq/broker/internal/loglimit"
)

// DefaultHandshakes is the default limit on concurrent handshakes.
const DefaultHandshakes = 1024

// internalPrefix starts the names of the listeners that nodes use for themselves. They retry while the primary changes, so
// errNotListening is expected there.
const internalPrefix = "_"

var errNotListening = errors.New("this node may not be the primary")

// ReceiverOptions configures a Receiver.
type ReceiverOptions struct {
	// TLS must contain this node's certificate, and the cluster's CA in ClientCAs. Any peer with a certificate from
	// that CA is trusted to report client addresses.
	//
	// Set TLS.VerifyConnection to restrict peers further. Set TLS.GetCertificate to rotate this node's certificate.
	TLS        *tls.Config
	Pending    int // limit on connections whose client has not logged in; defaults to a quarter of the open-file limit
	Handshakes int // limit on concurrent handshakes; defaults to DefaultHandshakes
	// HandshakeTimeout limits how long the handshake may take. After the handshake, the connection waits for a frontend
	// to accept it, and this wait has a separate timeout of the same length. The default is DefaultHandshakeTimeout.
	HandshakeTimeout time.Duration
	Logger           *slog.Logger // defaults to slog.Default()

	probeInterval time.Duration // tests shorten it
}

// Receiver runs on the primary and passes relayed connections to the frontends.
type Receiver struct {
	o    ReceiverOptions
	tls  *tls.Config
	log  *slog.Logger
	warn loglimit.Limiter

	handshakes connlimit.Table // limits connections that are still in the handshake; grouped by the sender's address
	clients    connlimit.Table // limits relayed connections until the login; grouped by the original client's address

	mu        sync.Mutex
	listeners map[string]*listener
	sockets   map[*socket]string // the name of the node at the other end; empty during the handshake
	watches   map[string]*socket // each node's latest watch connection
}

// NewReceiver validates o and returns a Receiver without listeners.
func NewReceiver(o ReceiverOptions) (*Receiver, error) {
	config, err := serverTLS(o.TLS)
	if err != nil {
		return nil, err
	}
	// A standby does not know which clients have logged in, so the primary evicts the others for it. The default is less
	// than one address's share of a standby with the same open-file limit.
	o.Pending = cmp.Or(o.Pending, connlimit.OpenFiles()/4)
	o.Handshakes = cmp.Or(o.Handshakes, DefaultHandshakes)
	o.HandshakeTimeout = cmp.Or(o.HandshakeTimeout, DefaultHandshakeTimeout)
	o.probeInterval = cmp.Or(o.probeInterval, probeInterval)
	if o.Pending < 0 || o.Handshakes < 0 || o.HandshakeTimeout < 0 {
		return nil, errors.New("relay limits and timeouts must not be negative")
	}
	r := &Receiver{
		o: o, tls: config, log: o.Logger, warn: loglimit.Limiter{Interval: warnInterval},
		handshakes: connlimit.Table{Max: o.Handshakes, OnlyEvictOthers: true}, clients: connlimit.Table{Max: o.Pending},
		listeners: make(map[string]*listener), sockets: make(map[*socket]string), watches: make(map[string]*socket),
	}
	if r.log == nil {
		r.log = slog.Default()
	}
	return r, nil
}

// Listen returns a net.Listener for the connections that standbys relay from the named client listener, such as
// "stomp".
//
// Only one listener per name can be open at a time. Only the primary should call Listen.
func (r *Receiver) Listen(name string) (net.Listener, error) {
	if err := checkName(name); err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.listeners[name] != nil {
		return nil, fmt.Errorf("relay listener %q is already open", name)
	}
	l := &listener{receiver: r, name: name, conns: make(chan *conn), closed: make(chan struct{})}
	r.listeners[name] = l
	return l, nil
}

// Serve accepts connections from standbys on ln. It returns an error only if ln fails.
//
// When ctx ends, Serve closes ln and all relayed connections, and returns nil. Let the frontends finish their work
// before canceling ctx.
func (r *Receiver) Serve(ctx context.Context, ln net.Listener) error {
	defer r.CloseConns()
	return serve(ctx, ln, r.log, r.serveConn)
}

// serveConn performs the handshake with a standby, and passes the connection to the listener that it names.
func (r *Receiver) serveConn(ctx context.Context, c net.Conn) {
	s := &socket{Conn: c, receiver: r}
	var slot connlimit.Slot
	if r.handshakes.Admit(&slot, c.RemoteAddr(), s) != nil {
		_ = c.Close()
		return
	}
	r.mu.Lock()
	r.sockets[s] = ""
	r.mu.Unlock()

	link, h, err := r.handshake(ctx, s)
	if err == nil && h.listener == watchListener {
		r.handshakes.Release(&slot)
		r.watch(ctx, s, link)
		return
	}
	if err == nil {
		err = r.dispatch(ctx, s, link, h)
	}
	r.handshakes.Release(&slot)
	if err == nil {
		return
	}

	_ = s.Close()
	// A standby hangs up during the handshake if it stops, or if the primary changes.
	hungUp := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
	notServing := errors.Is(err, errNotListening) && strings.HasPrefix(h.listener, internalPrefix)
	if hungUp || notServing {
		r.log.Debug("relayed connection rejected", "peer", c.RemoteAddr(), "error", err)
	} else if ctx.Err() == nil && r.warn.Allow() {
		r.log.Warn("relayed connection rejected", "peer", c.RemoteAddr(), "error", err)
	}
}

// watch serves a standby's watch connection. If the standby becomes unreachable, watch closes the connections that it
// relays, so that their clients can get their unacknowledged messages through another node.
func (r *Receiver) watch(ctx context.Context, s *socket, link *tls.Conn) {
	defer s.Close()
	r.untrack(s) // CloseConns must leave time for watchGoodbye
	node := peerName(link)
	r.mu.Lock()
	r.watches[node] = s
	r.mu.Unlock()

	unreachable := serveWatch(ctx, link, r.o.probeInterval)

	r.mu.Lock()
	latest := r.watches[node] == s
	if latest {
		delete(r.watches, node)
	}
	r.mu.Unlock()
	if unreachable && latest {
		r.log.Warn("cannot reach a node, closing the connections that it relays", "peer", node)
		r.closeConns(func(from string) bool { return from == node })
	}
}

func peerName(link *tls.Conn) string {
	return link.ConnectionState().PeerCertificates[0].Subject.CommonName
}

func (r *Receiver) untrack(s *socket) {
	r.clients.Release(&s.slot)
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.sockets, s)
}

// handshake authenticates the peer and reads the header.
func (r *Receiver) handshake(ctx context.Context, s *socket) (*tls.Conn, header, error) {
	if err := s.SetDeadline(time.Now().Add(r.o.HandshakeTimeout)); err != nil {
		return nil, header{}, err
	}
	defer context.AfterFunc(ctx, func() { _ = s.Close() })()
	limited := &connlimit.HandshakeConn{Conn: s}
	link := tls.Server(limited, r.tls)
	if err := link.HandshakeContext(ctx); err != nil {
		return nil, header{}, err
	}
	limited.Trust()
	if err := checkALPN(link); err != nil {
		return nil, header{}, err
	}
	h, err := readHeader(link)
	if err != nil {
		return nil, header{}, err
	}
	return link, h, s.SetDeadline(time.Time{})
}

// dispatch passes a client's connection to the listener named in the header.
func (r *Receiver) dispatch(ctx context.Context, s *socket, link *tls.Conn, h header) error {
	r.mu.Lock()
	l := r.listeners[h.listener]
	if _, open := r.sockets[s]; open {
		r.sockets[s] = peerName(link)
	}
	r.mu.Unlock()
	if l == nil {
		return fmt.Errorf("no listener %q: %w", h.listener, errNotListening)
	}
	s.room.marker = h.marker
	c := &conn{
		Conn: link, socket: s,
		client: net.TCPAddrFromAddrPort(h.client), standby: net.TCPAddrFromAddrPort(h.standby),
	}
	if err := r.clients.Admit(&s.slot, c.client, s); err != nil {
		return err
	}
	r.clients.SetEvictable(&s.slot, false) // from now on, the frontend decides whether this connection may be evicted
	return l.deliver(ctx, c, r.o.HandshakeTimeout)
}

// CloseConns closes the sockets of all relayed connections immediately.
func (r *Receiver) CloseConns() { r.closeConns(func(string) bool { return true }) }

// closeConns closes the sockets of the connections from the nodes that match.
func (r *Receiver) closeConns(matches func(node string) bool) {
	r.mu.Lock()
	sockets := make([]*socket, 0, len(r.sockets))
	for s, node := range r.sockets {
		if matches(node) {
			sockets = append(sockets, s)
		}
	}
	r.mu.Unlock()
	for _, s := range sockets {
		_ = s.Close()
	}
}

// listener is the net.Listener from which a frontend accepts relayed connections.
type listener struct {
	receiver *Receiver
	name     string
	conns    chan *conn
	once     sync.Once
	closed   chan struct{}
}

// deliver waits, with a timeout, for the frontend to accept c.
func (l *listener) deliver(ctx context.Context, c *conn, within time.Duration) error {
	t := time.NewTimer(within)
	defer t.Stop()
	select {
	case l.conns <- c:
		return nil
	case <-l.closed:
		return fmt.Errorf("listener %q is closed: %w", l.name, errNotListening)
	case <-t.C:
		return fmt.Errorf("listener %q did not accept the connection in time", l.name)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Accept waits for the next connection.
func (l *listener) Accept() (net.Conn, error) {
	select {
	case <-l.closed:
		return nil, net.ErrClosed
	default:
	}
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close stops accepting. Open connections stay open.
func (l *listener) Close() error {
	l.once.Do(func() {
		close(l.closed)
		l.receiver.mu.Lock()
		defer l.receiver.mu.Unlock()
		delete(l.receiver.listeners, l.name)
	})
	return nil
}

// Addr returns the listener's name as an address.
func (l *listener) Addr() net.Addr { return address(l.name) }

// address is the net.Addr of a relay listener.
type address string

// Network returns "relay".
func (address) Network() string { return "relay" }

// String returns the listener's name.
func (a address) String() string { return string(a) }
