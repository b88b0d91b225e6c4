package relay

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"hash/maphash"
	"io"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/internal/connlimit"
	"github.com/leasemq/broker/internal/loglimit"
)

// Defaults of ForwarderOptions and ReceiverOptions.
const (
	DefaultPrimaryWait      = 10 * time.Second
	DefaultHandshakeTimeout = 5 * time.Second
	DefaultStallTimeout     = 2 * time.Minute
)

const (
	bufferBytes = 16 << 10 // copy buffer size per direction, equal to the maximum TLS record size
	// idleBufferBytes is the size of a copy buffer until a read fills it. Many clients never send or receive more at once.
	idleBufferBytes = 2 << 10
	pairBytes       = 26 << 10 // estimates the memory of a connection with small buffers
	maxLinger       = 10 * time.Second
	// maxDials limits the concurrent handshakes with the primary for one client address, so that the connections from
	// other addresses do not wait behind a flood.
	maxDials = 16
	// maxClosing is how many evicted or refused clients may still be open at the connection limit.
	maxClosing = 16
	minRetry   = 20 * time.Millisecond
)

// errNoPrimary means that no primary became known within PrimaryWait.
var errNoPrimary = errors.New("no primary is known")

// Primary is the node that connections are relayed to. The zero value means that there is no primary.
type Primary struct {
	Node    string // node name, which must match its certificate
	Address string // host and port of its relay listener
	Epoch   uint32
}

// ForwarderOptions configures a Forwarder.
type ForwarderOptions struct {
	// TLS must contain this node's certificate, and the cluster's CA in RootCAs.
	TLS              *tls.Config
	Connections      int           // connection limit across all listeners; defaults to what the open-file limit allows
	PrimaryWait      time.Duration // how long a client waits for a reachable primary; defaults to DefaultPrimaryWait
	HandshakeTimeout time.Duration // timeout of one attempt to reach the primary; defaults to DefaultHandshakeTimeout
	// StallTimeout is how long a client may read nothing once the primary has closed its connection, or while this node
	// is short of memory. At other times, only the primary disconnects slow clients. It defaults to DefaultStallTimeout.
	StallTimeout time.Duration
	Memory       *budget.Pool // charged for each client connection; may be nil
	Logger       *slog.Logger // defaults to slog.Default()

	probeInterval time.Duration // tests shorten it
}

// Forwarder runs on a standby and proxies client connections to the primary.
type Forwarder struct {
	o      ForwarderOptions
	tls    *tls.Config
	log    *slog.Logger
	warn   loglimit.Limiter
	slots  connlimit.Table
	shares connlimit.Shares // of the slots that cannot be evicted; by address, because only the primary knows the user
	seed   maphash.Seed
	dials  [1024]chan struct{} // semaphores for maxDials, by the hash of the client address
	// sockets is a semaphore for the accepted clients. Unlike slots, it includes those that are still being closed.
	sockets chan struct{}

	open                       atomic.Int64
	relayed, refused, unserved atomic.Uint64

	mu   sync.Mutex
	term *term
}

// term is a period during which the Forwarder's primary does not change. A period without a primary is a term too. When
// a term ends, its relayed connections are closed.
type term struct {
	primary Primary
	ended   context.Context
	end     context.CancelFunc
}

func newTerm(p Primary) *term {
	ctx, cancel := context.WithCancel(context.Background())
	return &term{primary: p, ended: ctx, end: cancel}
}

// NewForwarder validates o and returns a Forwarder with no primary set.
func NewForwarder(o ForwarderOptions) (*Forwarder, error) {
	config, err := clientTLS(o.TLS)
	if err != nil {
		return nil, err
	}
	// Clients get seven eighths of the file descriptors, as on a primary, but each needs two.
	o.Connections = cmp.Or(o.Connections, connlimit.OpenFiles()/8*7/2)
	o.PrimaryWait = cmp.Or(o.PrimaryWait, DefaultPrimaryWait)
	o.HandshakeTimeout = cmp.Or(o.HandshakeTimeout, DefaultHandshakeTimeout)
	o.StallTimeout = cmp.Or(o.StallTimeout, DefaultStallTimeout)
	o.probeInterval = cmp.Or(o.probeInterval, probeInterval)
	if o.Connections < 0 || o.PrimaryWait < 0 || o.HandshakeTimeout < 0 || o.StallTimeout < 0 {
		return nil, errors.New("relay limits and timeouts must not be negative")
	}
	f := &Forwarder{
		o:     o,
		tls:   config,
		log:   o.Logger,
		term:  newTerm(Primary{}),
		slots: connlimit.Table{Max: o.Connections},
	}
	f.shares.Max = o.Connections
	f.sockets = make(chan struct{}, cmp.Or(o.Connections, math.MaxInt32/2)+maxClosing)
	f.warn.Interval = warnInterval
	f.seed = maphash.MakeSeed()
	for i := range f.dials {
		f.dials[i] = make(chan struct{}, maxDials)
	}
	if f.log == nil {
		f.log = slog.Default()
	}
	return f, nil
}

// SetPrimary sets the destination for new connections. If p differs from the previous value in any field, all relayed
// connections are closed. A new epoch therefore closes the connections even if the same node is still the primary.
func (f *Forwarder) SetPrimary(p Primary) {
	f.mu.Lock()
	before := f.term
	if before.primary == p {
		f.mu.Unlock()
		return
	}
	f.term = newTerm(p)
	f.mu.Unlock()
	before.end()
}

// restartTerm closes the relayed connections of term e, without changing the primary.
func (f *Forwarder) restartTerm(e *term) {
	f.mu.Lock()
	if f.term == e {
		f.term = newTerm(e.primary)
	}
	f.mu.Unlock()
	e.end()
}

func (f *Forwarder) current() *term {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.term
}

// ForwarderCounts holds a Forwarder's connection statistics.
type ForwarderCounts struct {
	Open     int    // current connections, including those waiting for a primary
	Relayed  uint64 // total connections relayed
	Refused  uint64 // total rejected by the connection limit
	Unserved uint64 // total closed because no primary was reachable
}

// Counts returns the current statistics.
func (f *Forwarder) Counts() ForwarderCounts {
	return ForwarderCounts{
		Open: int(f.open.Load()), Relayed: f.relayed.Load(), Refused: f.refused.Load(), Unserved: f.unserved.Load(),
	}
}

// Serve accepts clients on ln and relays them to the primary. The listener argument, such as "stomp", tells the primary
// which frontend gets the connections. Serve may run concurrently for different listeners.
//
// When ctx ends, Serve closes ln and the relayed connections and returns nil. An error means that Serve failed before
// ctx ended.
//
// If ln came from [Socket.Listener], Serve does not disconnect the clients that are still waiting for a primary when it
// stops. It returns them to the Socket, whose next listener accepts them again. If this standby has just been promoted,
// its own frontends therefore serve those clients.
func (f *Forwarder) Serve(ctx context.Context, listener string, ln net.Listener) error {
	if err := checkName(listener); err != nil {
		_ = ln.Close()
		return err
	}
	return serve(ctx, pacedListener{ln, f.sockets}, f.log, func(serving context.Context, client net.Conn) {
		defer func() { <-f.sockets }()
		p := &pair{client: client}
		defer func() {
			if shared, ok := ln.(*socketListener); ok && p.link == nil && serving.Err() != nil {
				shared.socket.requeue(client)
			} else {
				_ = client.Close()
			}
		}()
		ctx, cancel := context.WithCancel(serving)
		defer cancel()
		p.evict = cancel
		if f.slots.Admit(&p.slot, client.RemoteAddr(), evictFunc(p.evict)) != nil {
			f.refuse(listener, client, "full")
			return
		}
		f.open.Add(1)
		defer f.open.Add(-1)
		defer f.slots.Release(&p.slot)
		p.account = f.admit(p, pairBytes)
		defer p.account.Close()
		f.handle(ctx, listener, p)
	})
}

// pacedListener acquires a semaphore for each connection, so that a flood is not accepted faster than it is evicted.
// The connection's handler releases it.
type pacedListener struct {
	net.Listener
	sockets chan<- struct{}
}

func (l pacedListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil {
		l.sockets <- struct{}{} // waits only for a client that is being closed
	}
	return c, err
}

// admit returns a pending account for both connections of p.
func (f *Forwarder) admit(p *pair, bytes int) *budget.Account {
	account := f.o.Memory.Admit(bytes, p.client.RemoteAddr(), p.evict)
	account.AddFile()
	return account
}

// refuse counts and logs a client that exceeds a connection limit.
func (f *Forwarder) refuse(listener string, client net.Conn, reason string) {
	f.refused.Add(1)
	if f.warn.Allow() {
		f.log.Warn("connection limit reached", "listener", listener, "remote", client.RemoteAddr(), "reason", reason,
			"relay_limit", f.o.Connections)
	}
}

func (f *Forwarder) handle(ctx context.Context, listener string, p *pair) {
	client := p.client
	_, _ = rand.Read(p.room.marker[:]) // never fails
	h := header{
		client: addrPort(client.RemoteAddr()), standby: addrPort(client.LocalAddr()),
		listener: listener, marker: string(p.room.marker[:]),
	}
	proxyHeader, err := h.append(nil)
	if err != nil {
		f.unserved.Add(1)
		f.log.Debug("relay", "client", client.RemoteAddr(), "error", err)
		return
	}
	address := connlimit.AddressOf(client.RemoteAddr())
	link, e, err := f.connect(ctx, address, proxyHeader)
	if err != nil {
		if ctx.Err() != nil {
			return
		}
		f.unserved.Add(1)
		if f.warn.Allow() {
			f.log.Warn("cannot reach the primary, closing client connection",
				"listener", listener, "client", client.RemoteAddr(), "error", err)
		}
		return
	}
	p.link = link
	defer p.close()
	if !f.shares.Take(address.String()) {
		f.refuse(listener, client, "per_address")
		return
	}
	f.relayed.Add(1)
	f.slots.SetEvictable(&p.slot, false)
	// Only the primary knows the user, and can refuse a login. A connection that does not fit here stays open, and is
	// charged like a buffer.
	_ = p.account.LogIn("(relayed) "+address.String(), pairBytes)
	defer context.AfterFunc(e.ended, p.close)()
	defer context.AfterFunc(ctx, p.close)()
	err = f.relay(p, address)
	// Check whether the primary rejected this node's certificate. In TLS 1.3, the client finishes the handshake before
	// the server checks the client's certificate, so a rejection appears only on the first read.
	var refused *net.OpError
	if errors.As(err, &refused) && refused.Op == "remote error" && f.warn.Allow() {
		f.log.Warn("primary rejected the relay connection", "primary", e.primary.Node, "error", err)
	}
}

// Dial opens a connection from this node to the named listener on the primary. The connection is closed when the
// primary changes, or when Watch finds it unreachable.
func (f *Forwarder) Dial(ctx context.Context, listener string) (net.Conn, error) {
	proxyHeader, err := localHeader(listener)
	if err != nil {
		return nil, err
	}
	link, e, err := f.connect(ctx, netip.Addr{}, proxyHeader)
	if err != nil {
		return nil, err
	}
	return &dialedConn{Conn: link, stopWatching: context.AfterFunc(e.ended, func() { _ = link.NetConn().Close() })}, nil
}

// localHeader returns the PROXY header for a connection that this node opens on its own behalf.
func localHeader(listener string) ([]byte, error) {
	self := netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), 0)
	return header{client: self, standby: self, listener: listener}.append(nil)
}

// dialedConn is a connection returned by Dial.
type dialedConn struct {
	net.Conn
	stopWatching func() bool
}

// Close implements net.Conn.
func (d *dialedConn) Close() error {
	d.stopWatching()
	return d.Conn.Close()
}

// connect dials the primary and sends the PROXY header. It retries until ctx ends or PrimaryWait passes.
//
// connect also returns the current term, which ends when the primary changes or becomes unreachable. The caller must
// close the connection when that term ends. The term may already have ended when connect returns.
func (f *Forwarder) connect(ctx context.Context, client netip.Addr, proxyHeader []byte) (*tls.Conn, *term, error) {
	waiting, cancel := context.WithTimeout(ctx, f.o.PrimaryWait)
	defer cancel()
	reason := errNoPrimary
	pause := minRetry
	for {
		e := f.current()
		if e.primary != (Primary{}) {
			link, err := f.dial(ctx, waiting, e, client, proxyHeader)
			if err == nil {
				return link, e, nil
			}
			reason = fmt.Errorf("primary %s at %s: %w", e.primary.Node, e.primary.Address, err)
		}
		retry := time.NewTimer(pause)
		if e.primary == (Primary{}) {
			retry.Stop() // there is nothing to retry until a primary is set
		}
		select {
		case <-retry.C:
			pause = min(2*pause, maxPause)
		case <-e.ended.Done():
			pause = minRetry
		case <-waiting.Done():
			retry.Stop()
			return nil, nil, reason
		}
		retry.Stop()
	}
}

// dial makes one attempt to connect to e.primary. The attempt is canceled if the primary changes. The client address
// is zero for this node's own connections.
//
// The waiting context limits only the wait for a turn. In a long queue, every turn comes just before that limit, so no
// handshake would finish within it.
func (f *Forwarder) dial(
	ctx, waiting context.Context, e *term, client netip.Addr, proxyHeader []byte,
) (*tls.Conn, error) {
	if client.IsValid() {
		turns := f.dials[maphash.Comparable(f.seed, client)%uint64(len(f.dials))]
		select {
		case turns <- struct{}{}:
			defer func() { <-turns }()
		case <-waiting.Done():
			return nil, waiting.Err()
		}
	}
	ctx, cancel := context.WithTimeout(ctx, f.o.HandshakeTimeout)
	defer cancel()
	defer context.AfterFunc(e.ended, cancel)()
	raw, err := new(net.Dialer).DialContext(ctx, "tcp", e.primary.Address)
	if err != nil {
		return nil, err
	}
	config := f.tls.Clone()
	config.ServerName = e.primary.Node
	link := tls.Client(raw, config)
	err = link.HandshakeContext(ctx)
	if err == nil {
		err = checkALPN(link)
	}
	if err == nil {
		_, err = link.Write(proxyHeader) // does not block, because the send buffer is empty
	}
	if err != nil {
		_ = raw.Close()
		return nil, err
	}
	return link, nil
}

// pair is a client connection and the corresponding connection to the primary.
type pair struct {
	client net.Conn
	link   *tls.Conn
	// slot counts the client toward the connection limit. To make room for a new client, this client may be evicted in
	// only two states:
	//   - It is waiting for a connection to the primary.
	//   - The primary has closed its side of the connection.
	slot    connlimit.Slot
	account *budget.Account
	evict   func()
	room    roomReporter
}

// close closes both connections immediately. It skips the TLS close_notify alert, which could block.
func (p *pair) close() {
	_ = p.client.Close()
	_ = p.link.NetConn().Close()
}

// relay copies data in both directions until both reach EOF or one fails. Only an error in copying from the primary to
// the client is returned. It releases p from the address's share once the primary has finished.
func (f *Forwarder) relay(p *pair, address netip.Addr) error {
	up := make(chan struct{})
	go func() {
		defer close(up)
		// Writes to the primary have no timeout, because the primary may stop reading indefinitely to slow the client
		// down.
		err := p.copy(p.link.Write, p.client)
		if err == nil {
			err = closeWrite(p.link)
		}
		if err != nil {
			p.close()
		}
	}()
	limitUnsent(p.client)
	err := p.copy(func(b []byte) (int, error) { return f.writeToClient(p, b) }, p.link)
	f.shares.Release(address.String())
	f.slots.SetEvictable(&p.slot, true)
	// The primary has closed the connection, so it is now among the first to be evicted, like one without a login.
	p.account.Close()
	defer f.admit(p, pairBytes+2*bufferBytes).Close()
	if err == nil {
		err = closeWrite(p.client)
	}
	if err == nil {
		end := time.Now().Add(maxLinger)
		err = errors.Join(p.client.SetReadDeadline(end), p.link.NetConn().SetWriteDeadline(end))
	}
	if err != nil {
		p.close()
	}
	p.room.stop()
	<-up
	return err
}

// writeToClient writes b to the client, however long that takes; see ForwarderOptions.StallTimeout for the exceptions.
func (f *Forwarder) writeToClient(p *pair, b []byte) (written int, _ error) {
	if string(b) == string(p.room.marker[:]) {
		p.room.start(p.client, p.link)
		return len(b), nil
	}
	for {
		if err := p.client.SetWriteDeadline(time.Now().Add(f.o.StallTimeout)); err != nil {
			return written, err
		}
		n, err := p.client.Write(b[written:])
		written += n
		p.room.wrote(n)
		switch {
		case !errors.Is(err, os.ErrDeadlineExceeded):
			return written, err
		case n > 0:
		case !connected(p.link.NetConn()):
			return written, err
		case p.account.NearShare():
			if f.warn.Allow() {
				f.log.Warn("closing slow consumer", "peer", p.client.RemoteAddr(), "reason", budget.ErrExhausted)
			}
			return written, err
		}
	}
}

// copy passes the data of one connection to a function that writes to the other, and returns nil at EOF.
func (p *pair) copy(write func([]byte) (int, error), from net.Conn) error {
	buffer := make([]byte, idleBufferBytes)
	for {
		n, err := from.Read(buffer)
		if n > 0 {
			if _, err := write(buffer[:n]); err != nil {
				return err
			}
		}
		if n == idleBufferBytes && len(buffer) == n {
			p.account.Keep(2 * bufferBytes) // the TLS buffer grows too
			buffer = make([]byte, bufferBytes)
		}
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
	}
}
