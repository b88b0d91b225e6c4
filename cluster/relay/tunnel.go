package relay

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"maps"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/broker/internal/connlimit"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/wait"
)

const (
	tunnelProtocol    = "leasemq-tunnel/1" // ALPN identifier
	tunnelRetry       = 250 * time.Millisecond
	tunnelDialTimeout = 3 * time.Second

	maxSilenceFactor = 4                // limits the growth of Tunnels.Silence
	waitMemory       = 10 * time.Second // how long a slow read extends the timeout
)

var errNoTunnel = errors.New("no peer has offered a connection")

// OfferTunnel lets the remote node at the given address use a local service, until ctx ends. It keeps one spare
// connection to the remote node's [Tunnels]. When the remote node claims the spare, OfferTunnel calls open to connect
// to the local service, copies data between the two connections, and dials a new spare.
func OfferTunnel(ctx context.Context, address string, config *tls.Config, open func() (net.Conn, error)) {
	dialer := tls.Dialer{Config: config.Clone(), NetDialer: &net.Dialer{
		Timeout:         tunnelDialTimeout,
		KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second, Count: 5},
	}}
	dialer.Config.NextProtos = []string{tunnelProtocol}
	var running sync.WaitGroup
	defer crash.Wait(&running)
	for ctx.Err() == nil {
		remote, err := dialer.DialContext(ctx, "tcp", address)
		if err != nil {
			wait.For(ctx.Done(), tunnelRetry)
			continue
		}
		connCtx, hangUp := context.WithCancel(ctx)
		context.AfterFunc(connCtx, func() { _ = remote.(*tls.Conn).NetConn().Close() })
		var local net.Conn
		if _, err = remote.Read(make([]byte, 1)); err == nil {
			local, err = open()
		}
		if err != nil {
			hangUp()
			wait.For(ctx.Done(), tunnelRetry)
			continue
		}
		context.AfterFunc(connCtx, func() { _ = local.Close() })
		forward := func(to, from net.Conn) {
			_, _ = io.Copy(to, from) // ignore the error: the remote node reconnects in any case
			hangUp()
		}
		running.Go(func() { forward(local, remote) })
		running.Go(func() { forward(remote, local) })
	}
}

// Tunnels holds the spare connections that peers offer with [OfferTunnel]. The connections are already authenticated,
// so switching to another peer takes no handshake.
type Tunnels struct {
	TLS     *tls.Config   // as in ReceiverOptions
	Peers   []string      // names of the nodes that may offer connections
	Silence time.Duration // a claimed connection is closed once a read has waited this long, or longer after slow reads
	Logger  *slog.Logger

	waits readWaits

	mu     sync.Mutex
	spares map[string]*tunnelConn // by peer name
	last   string                 // the peer that Dial chose last
}

// Serve accepts spare connections until ctx ends or ln fails. It then closes ln and the unclaimed connections.
func (t *Tunnels) Serve(ctx context.Context, ln net.Listener) error {
	config, err := serverTLS(t.TLS)
	if err != nil {
		return errors.Join(err, ln.Close())
	}
	config.NextProtos = []string{tunnelProtocol}
	handshakes := connlimit.Table{Max: DefaultHandshakes, OnlyEvictOthers: true}
	err = serve(ctx, ln, t.Logger, func(ctx context.Context, raw net.Conn) {
		ctx, cancel := context.WithTimeout(ctx, DefaultHandshakeTimeout)
		defer cancel()
		limited := &connlimit.HandshakeConn{Conn: raw}
		c := &tunnelConn{tls.Server(limited, config), t.Silence, &t.waits}
		var slot connlimit.Slot
		err := handshakes.Admit(&slot, raw.RemoteAddr(), c)
		if err == nil {
			err = c.HandshakeContext(ctx)
			handshakes.Release(&slot)
			limited.Trust()
		}
		if err != nil || !t.keep(c) {
			t.Logger.Debug("tunnel rejected", "peer", raw.RemoteAddr(), "error", err)
			_ = c.Close()
		}
	})
	for c := t.take(); c != nil; c = t.take() {
		_ = c.Close()
	}
	return err
}

// keep stores c as the spare connection to the peer that opened it. It returns false if that peer is not allowed to
// offer connections.
func (t *Tunnels) keep(c *tunnelConn) bool {
	state := c.ConnectionState()
	name := state.PeerCertificates[0].Subject.CommonName
	if state.NegotiatedProtocol != tunnelProtocol || !slices.Contains(t.Peers, name) {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.spares == nil {
		t.spares = map[string]*tunnelConn{}
	} else if old := t.spares[name]; old != nil {
		_ = old.Close()
	}
	t.spares[name] = c
	return true
}

// take removes and returns a spare connection, or nil if there is none. Each call tries the next peer in turn. The
// caller usually needs a new connection because the previous peer has failed, so another peer is the better choice.
func (t *Tunnels) take() *tunnelConn {
	t.mu.Lock()
	defer t.mu.Unlock()
	names := slices.Sorted(maps.Keys(t.spares))
	if len(names) == 0 {
		return nil
	}
	t.last = names[max(0, slices.IndexFunc(names, func(name string) bool { return name > t.last }))]
	c := t.spares[t.last]
	delete(t.spares, t.last)
	return c
}

// Dial claims a spare connection, or fails at once if there is none. The network and address arguments are ignored.
func (t *Tunnels) Dial(_, _ string) (net.Conn, error) {
	for c := t.take(); c != nil; c = t.take() {
		if _, err := c.Write([]byte{0}); err == nil {
			return c, nil
		}
		_ = c.Close()
	}
	return nil, errNoTunnel
}

// readWaits remembers the longest recent read. All tunnels share it, so the connection that replaces one that timed out
// on a slow network waits longer.
type readWaits struct {
	mu      sync.Mutex
	longest time.Duration
	at      time.Time
}

func (w *readWaits) observe(waited time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if waited >= w.recent() {
		w.longest = waited
		w.at = time.Now()
	}
}

// recent returns the longest wait, which fades after waitMemory. The caller must hold w.mu.
func (w *readWaits) recent() time.Duration {
	return time.Duration(float64(w.longest) / max(1, float64(time.Since(w.at))/float64(waitMemory)))
}

// timeout returns how long the next read may wait.
func (w *readWaits) timeout(silence time.Duration) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return min(max(silence, 2*w.recent()), maxSilenceFactor*silence)
}

// tunnelConn is a connection that closes itself when its peer falls silent.
type tunnelConn struct {
	*tls.Conn
	silence time.Duration
	waits   *readWaits
}

func (c *tunnelConn) Read(b []byte) (n int, err error) {
	began := time.Now()
	timeout := c.waits.timeout(c.silence)
	defer func() { c.waits.observe(time.Since(began)) }()
	// Split the timeout across two reads, so that a pause of this process is not mistaken for a silent peer. A pause
	// can make the first read time out, but the second read then finds the waiting data.
	for range 2 {
		_ = c.SetReadDeadline(time.Now().Add(timeout / 2)) // if this fails, so does the read
		if n, err = c.Conn.Read(b); n > 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
			break
		}
	}
	if err != nil {
		_ = c.Close() // unblocks a write to a frozen peer
	}
	return n, err
}

// Close closes the socket without sending TLS's close_notify alert, because that write could block on a frozen peer.
func (c *tunnelConn) Close() error { return c.NetConn().Close() }

// Evict implements connlimit.Evicter.
func (c *tunnelConn) Evict() { _ = c.Close() }
