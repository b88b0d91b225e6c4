// Package transport connects the nodes of a shard through their cluster.listen ports.
//
// Every connection uses mutual TLS, and ALPN selects its protocol. The certificates give the nodes' names. After the TLS
// handshake, each side sends one line with the name of its log and the ID of its data directory, so that a log member's
// name cannot be used by a directory that has been replaced.
//
// A connection fails when it has received nothing for [Silence]. Each protocol must therefore send pings.
package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/cluster/internal/identity"
	"github.com/leasemq/broker/internal/connlimit"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/loglimit"
	"github.com/leasemq/broker/internal/wait"
)

const (
	// Silence is how long a connection may receive nothing. It also bounds how long TCP's backoff delays the recovery from
	// a partition.
	Silence = 4 * time.Second
	// PingInterval is how often an idle protocol must send something.
	PingInterval = 1500 * time.Millisecond
	// RedialInterval is the pause between attempts to reach a node.
	RedialInterval = 100 * time.Millisecond

	connectTimeout   = 2 * time.Second // allows one repeated SYN, and then starts over without TCP's backoff
	handshakeTimeout = 6 * time.Second
	maxHandshakes    = 128 // at the limit, the address with the most loses its oldest
	maxHelloBytes    = 256
	acceptPause      = 50 * time.Millisecond // after a failed accept
)

// Options configures a Transport. All fields are required.
type Options struct {
	Identity *identity.Identity
	Log      string // name of the shard's log, without spaces; it must be the same on both sides
	ID       string // identifies this node's data directory
	// Accepts reports whether the data directory with the given ID may connect under a node's name. It must not block.
	Accepts func(node, id string) bool
	Logger  *slog.Logger
}

// Transport dials and accepts connections. It is safe for concurrent use.
type Transport struct {
	o Options

	mu    sync.Mutex
	conns map[*Conn]struct{}
}

// New returns a Transport.
func New(o Options) *Transport {
	o.Logger = loglimit.New(o.Logger)
	return &Transport{o: o, conns: map[*Conn]struct{}{}}
}

// Conn is an authenticated connection to another node.
type Conn struct {
	*tls.Conn
	Node string // the other node's name

	t      *Transport
	id     string
	closed atomic.Bool
}

// Read implements net.Conn. It replaces any read deadline, and fails if nothing arrives for Silence. It closes the
// connection if it fails, which unblocks a write to a frozen node.
func (c *Conn) Read(b []byte) (n int, err error) {
	// If this process is paused, the first attempt times out, and the second finds the waiting data.
	for range 2 {
		_ = c.SetReadDeadline(time.Now().Add(Silence / 2)) // if this fails, so does the read
		n, err = c.Conn.Read(b)
		if n > 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
			break
		}
	}
	if err != nil {
		_ = c.Close()
	}
	return n, err
}

// Close closes the socket without TLS's close_notify alert, whose write could block.
func (c *Conn) Close() error {
	c.t.mu.Lock()
	defer c.t.mu.Unlock()
	return c.closeLocked()
}

func (c *Conn) closeLocked() error {
	delete(c.t.conns, c)
	c.closed.Store(true)
	return c.NetConn().Close()
}

// Closed reports whether the connection has been closed. Data that was read from it earlier must then be dropped.
func (c *Conn) Closed() bool { return c.closed.Load() }

// Evict implements connlimit.Evicter.
func (c *Conn) Evict() { _ = c.NetConn().Close() }

// CloseRefused closes the connections that Options.Accepts no longer allows.
func (t *Transport) CloseRefused() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for c := range t.conns {
		if !t.o.Accepts(c.Node, c.id) {
			_ = c.closeLocked()
		}
	}
}

// Nodes returns the names of the nodes to which a connection is open, in either direction. They may repeat.
func (t *Transport) Nodes() (names []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for c := range t.conns {
		names = append(names, c.Node)
	}
	return names
}

// Dial connects to the named node.
func (t *Transport) Dial(ctx context.Context, node, address, protocol string) (*Conn, error) {
	raw, err := (&net.Dialer{Timeout: connectTimeout}).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	config := t.o.Identity.Client()
	config.ServerName = node
	config.NextProtos = []string{protocol}
	c := &Conn{Conn: tls.Client(raw, config), t: t}
	if err := t.handshake(ctx, c); err != nil {
		return nil, fmt.Errorf("connect to node %s at %s: %w", node, address, err)
	}
	return c, nil
}

// handshake authenticates the other node and registers c. It closes c if that fails.
func (t *Transport) handshake(ctx context.Context, c *Conn) (err error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, c.Evict)()
	defer func() {
		if err != nil {
			c.Evict()
		}
	}()
	if _, err := fmt.Fprintf(c.Conn, "%s %s\n", t.o.Log, t.o.ID); err != nil {
		return err
	}
	hello, err := readLine(c.Conn)
	if err != nil {
		return err
	}
	c.Node = c.ConnectionState().PeerCertificates[0].Subject.CommonName
	log, id, _ := strings.Cut(hello, " ")
	c.id = id
	if err := t.register(c, log); err != nil {
		t.o.Logger.Warn("connection with another node refused", "remote", c.RemoteAddr(), "error", err)
		return err
	}
	return nil
}

// register admits the connection of an authenticated node that uses the named log.
func (t *Transport) register(c *Conn, log string) error {
	if log != t.o.Log {
		return fmt.Errorf("node %s uses the log %q, not %q", c.Node, log, t.o.Log)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.o.Accepts(c.Node, c.id) {
		return fmt.Errorf("the name %s belongs to another data directory, or its node runs too old a release", c.Node)
	}
	t.conns[c] = struct{}{}
	return nil
}

// readLine reads a line, and nothing after it.
func readLine(r io.Reader) (string, error) {
	line := make([]byte, maxHelloBytes)
	for i := range line {
		if _, err := io.ReadFull(r, line[i:i+1]); err != nil {
			return "", err
		}
		if line[i] == '\n' {
			return string(line[:i]), nil
		}
	}
	return "", errors.New("the greeting is too long")
}

// Serve accepts connections until ctx ends, and passes each to the handler of its protocol, in a goroutine. A connection is
// closed when its handler returns. Serve closes ln and the connections, and waits for the handlers.
func (t *Transport) Serve(ctx context.Context, ln net.Listener, handlers map[string]func(*Conn)) {
	config := t.o.Identity.Server()
	config.NextProtos = slices.Collect(maps.Keys(handlers))
	config.SessionTicketsDisabled = true
	handshakes := connlimit.Table{Max: maxHandshakes}
	var running sync.WaitGroup
	defer crash.Wait(&running)
	running.Go(func() {
		<-ctx.Done()
		_ = ln.Close()
	})
	for ctx.Err() == nil {
		raw, err := ln.Accept()
		if err != nil {
			if ctx.Err() == nil {
				t.o.Logger.Warn("accepting a connection on cluster.listen failed", "error", err)
			}
			handshakes.EvictOne() // the process may be out of file descriptors
			wait.For(ctx.Done(), acceptPause)
			continue
		}
		limited := &connlimit.HandshakeConn{Conn: raw}
		c := &Conn{Conn: tls.Server(limited, config), t: t}
		slot := new(connlimit.Slot)
		_ = handshakes.Admit(slot, raw.RemoteAddr(), c) // cannot fail, because every slot is evictable
		running.Go(func() {
			err := t.handshake(ctx, c)
			handshakes.Release(slot)
			if err != nil {
				t.o.Logger.Debug("connection to cluster.listen refused", "remote", raw.RemoteAddr(), "error", err)
				return
			}
			limited.Trust()
			defer c.Close()
			defer context.AfterFunc(ctx, c.Evict)()
			if handle := handlers[c.ConnectionState().NegotiatedProtocol]; handle != nil {
				handle(c)
			}
		})
	}
}
