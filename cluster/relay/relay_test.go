package relay

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/frontends"
)

// testTimeout bounds each wait.
const testTimeout = time.Minute

// fixture is a standby's Forwarder and a primary's Receiver.
type fixture struct {
	authority *authority
	forwarder *Forwarder
	receiver  *Receiver
	primary   Primary // the receiver's identity and address; pass it to SetPrimary to start relaying
	address   string  // address at which clients connect to the standby
	listener  net.Listener
}

func discardLogger() *slog.Logger { return slog.New(slog.DiscardHandler) }

// run calls serve with a listener on loopback, until the test ends.
func run(t testing.TB, serve func(context.Context, net.Listener) error) string {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- serve(ctx, ln) }()
	t.Cleanup(func() {
		stop()
		select {
		case err := <-ended:
			if err != nil {
				t.Errorf("serve: %v", err)
			}
		case <-time.After(testTimeout):
			t.Error("Serve did not return")
		}
	})
	return ln.Addr().String()
}

// start starts a fixture. The optional edit function adjusts the options.
func start(t testing.TB, edit func(*ForwarderOptions, *ReceiverOptions)) *fixture {
	t.Helper()
	p := &fixture{authority: newAuthority(t)}
	fo := ForwarderOptions{TLS: p.authority.node(t, "a"), Logger: discardLogger()}
	ro := ReceiverOptions{TLS: p.authority.node(t, "b"), Logger: discardLogger()}
	if edit != nil {
		edit(&fo, &ro)
	}
	var err error
	if p.receiver, err = NewReceiver(ro); err != nil {
		t.Fatal(err)
	}
	if p.forwarder, err = NewForwarder(fo); err != nil {
		t.Fatal(err)
	}
	if p.listener, err = p.receiver.Listen("stomp"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = p.listener.Close() })
	p.primary = Primary{Node: "b", Address: run(t, p.receiver.Serve), Epoch: 1}
	p.address = run(t, func(ctx context.Context, ln net.Listener) error { return p.forwarder.Serve(ctx, "stomp", ln) })
	return p
}

// startRelaying starts a fixture with the primary already set.
func startRelaying(t testing.TB) *fixture {
	t.Helper()
	p := start(t, nil)
	p.forwarder.SetPrimary(p.primary)
	return p
}

func dial(t testing.TB, address string) *net.TCPConn {
	t.Helper()
	c, err := net.DialTimeout("tcp", address, testTimeout)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	if err := c.SetDeadline(time.Now().Add(testTimeout)); err != nil {
		t.Fatal(err)
	}
	return c.(*net.TCPConn)
}

// accept waits for a relayed connection and returns the primary's end of it.
func (p *fixture) accept(t testing.TB) net.Conn {
	t.Helper()
	return accept(t, p.listener)
}

func accept(t testing.TB, ln net.Listener) net.Conn {
	t.Helper()
	stop := time.AfterFunc(testTimeout, func() { _ = ln.Close() })
	defer stop.Stop()
	c, err := ln.Accept()
	if err != nil {
		t.Fatalf("accept: %v", err)
	}
	t.Cleanup(func() { _ = c.Close() })
	if err := c.SetDeadline(time.Now().Add(testTimeout)); err != nil {
		t.Fatal(err)
	}
	return c
}

// connect returns both ends of a relayed connection.
func (p *fixture) connect(t testing.TB) (*net.TCPConn, net.Conn) {
	t.Helper()
	client := dial(t, p.address)
	return client, p.accept(t)
}

func send(t testing.TB, c net.Conn, s string) {
	t.Helper()
	if _, err := io.WriteString(c, s); err != nil {
		t.Fatalf("send %q: %v", s, err)
	}
}

func receive(t testing.TB, c net.Conn, want string) {
	t.Helper()
	b := make([]byte, len(want))
	if _, err := io.ReadFull(c, b); err != nil || string(b) != want {
		t.Fatalf("received %q, %v, want %q", b, err, want)
	}
}

// awaitClosed waits until the peer closes or resets c.
func awaitClosed(t testing.TB, c net.Conn) {
	t.Helper()
	n, err := io.Copy(io.Discard, c)
	var timeout net.Error
	if errors.As(err, &timeout) && timeout.Timeout() {
		t.Fatalf("the connection is still open after reading %d bytes, want it closed", n)
	}
}

// open returns the number of connections, including those still in the handshake.
func (r *Receiver) open() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.sockets)
}

// eventually polls until the condition holds.
func eventually(t testing.TB, what string, holds func() bool) {
	t.Helper()
	for end := time.Now().Add(testTimeout); !holds(); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting for: %s", what)
		}
	}
}

func TestBytesPassBothWaysWithTheAddressOfTheClient(t *testing.T) {
	p := startRelaying(t)
	client, server := p.connect(t)
	send(t, client, "CONNECT")
	receive(t, server, "CONNECT")
	send(t, server, "CONNECTED")
	receive(t, client, "CONNECTED")
	if got, want := server.RemoteAddr().String(), client.LocalAddr().String(); got != want {
		t.Errorf("the frontend sees the client at %s, want %s", got, want)
	}
	if got := server.LocalAddr().String(); got != p.address {
		t.Errorf("the frontend sees its own address as %s, want %s", got, p.address)
	}
	if c := p.forwarder.Counts(); c.Open != 1 || c.Relayed != 1 {
		t.Errorf("forwarder counts are %+v, want Open 1 and Relayed 1", c)
	}
	_, _ = client.Close(), server.Close()
	eventually(t, "nothing stays open", func() bool {
		return p.forwarder.Counts().Open == 0 && p.receiver.open() == 0
	})
}

func TestHalfCloseIsPropagated(t *testing.T) {
	p := startRelaying(t)
	t.Run("client first", func(t *testing.T) {
		client, server := p.connect(t)
		send(t, client, "question")
		if err := client.CloseWrite(); err != nil {
			t.Fatal(err)
		}
		if b, err := io.ReadAll(server); err != nil || string(b) != "question" {
			t.Fatalf("the frontend read %q (error %v), want \"question\"", b, err)
		}
		send(t, server, "answer")
		_ = server.Close()
		if b, err := io.ReadAll(client); err != nil || string(b) != "answer" {
			t.Fatalf("the client read %q (error %v), want \"answer\"", b, err)
		}
	})
	t.Run("primary first", func(t *testing.T) {
		client, server := p.connect(t)
		send(t, server, "ERROR")
		if err := server.(interface{ CloseWrite() error }).CloseWrite(); err != nil {
			t.Fatal(err)
		}
		if b, err := io.ReadAll(client); err != nil || string(b) != "ERROR" {
			t.Fatalf("the client read %q (error %v), want \"ERROR\"", b, err)
		}
		send(t, client, "more")
		_ = client.Close()
		if b, err := io.ReadAll(server); err != nil || string(b) != "more" {
			t.Fatalf("the frontend read %q (error %v), want \"more\"", b, err)
		}
	})
	eventually(t, "both are closed", func() bool { return p.forwarder.Counts().Open == 0 })
}

func TestFrontendsUnderstandRelayedConnections(t *testing.T) {
	p := startRelaying(t)
	ln := frontends.NewListener(p.listener, frontends.Limits{PerAddress: 1}, discardLogger())
	client := dial(t, p.address)
	server := accept(t, ln)
	if frontends.IsTLS(server) {
		t.Error("IsTLS is true for a plaintext client")
	}
	send(t, client, "x")
	receive(t, server, "x")
	if !frontends.PeerAlive(server) {
		t.Error("PeerAlive is false for a connected client")
	}
	// The per-address connection limit must apply to relayed clients, so this second connection is rejected.
	second := dial(t, p.address)
	go func() { _, _ = ln.Accept() }()
	awaitClosed(t, second)
	_ = client.Close()
	eventually(t, "the disconnect is detected without a read", func() bool { return !frontends.PeerAlive(server) })
	_ = server.Close()

	client = dial(t, p.address)
	eventually(t, "a new connection is accepted", func() bool { open, _, _ := ln.Counts(); return open == 1 })
	ln.CloseConns()
	awaitClosed(t, client)
	eventually(t, "nothing stays open", func() bool { return p.receiver.open() == 0 })
	_ = ln.Close()
}

func TestTLSOfTheClientPassesThrough(t *testing.T) {
	p := startRelaying(t)
	front := newAuthority(t) // client TLS uses a different CA than the nodes
	ln := tls.NewListener(p.listener, front.node(t, "broker.example"))
	raw := dial(t, p.address)
	client := tls.Client(raw, &tls.Config{RootCAs: front.pool, ServerName: "broker.example"})
	server := accept(t, ln)
	go func() { _, _ = io.WriteString(client, "secret") }()
	receive(t, server, "secret")
	if !frontends.IsTLS(server) {
		t.Error("IsTLS is false for a TLS client")
	}
	if got, want := server.RemoteAddr().String(), raw.LocalAddr().String(); got != want {
		t.Errorf("the frontend sees the client at %s, want %s", got, want)
	}
	if !frontends.PeerAlive(server) {
		t.Error("PeerAlive is false for a connected client")
	}
	_ = client.Close()
	eventually(t, "the disconnect is detected without a read", func() bool { return !frontends.PeerAlive(server) })
}

func TestBackpressureReachesSender(t *testing.T) {
	p := startRelaying(t)
	for name, turn := range map[string]func(client, server net.Conn) (from, to net.Conn){
		"slow primary": func(c, s net.Conn) (net.Conn, net.Conn) { return c, s },
		"slow client":  func(c, s net.Conn) (net.Conn, net.Conn) { return s, c },
	} {
		t.Run(name, func(t *testing.T) {
			from, to := turn(p.connect(t))
			const total = 256 << 20
			piece := bytes.Repeat([]byte("leasemq!"), 8<<10)
			sent := 0
			for sent < total {
				if err := from.SetWriteDeadline(time.Now().Add(300 * time.Millisecond)); err != nil {
					t.Fatal(err)
				}
				n, err := from.Write(piece)
				sent += n
				if err != nil {
					break
				}
			}
			// The kernel buffers a few megabytes per socket, so some writes succeed even though the peer does not read.
			if sent >= total/2 {
				t.Errorf("%d bytes were buffered for a peer that does not read, want fewer than %d", sent, total/2)
			}
			_ = to.Close()
			_ = from.Close()
			eventually(t, "both are closed", func() bool { return p.forwarder.Counts().Open == 0 })
		})
	}
}

func TestStalledClientIsClosedOnlyAfterThePrimaryHasClosed(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux reports that the peer has closed a socket with unread data")
	}
	const stallTimeout = 20 * time.Millisecond
	p := start(t, func(f *ForwarderOptions, _ *ReceiverOptions) { f.StallTimeout = stallTimeout })
	p.forwarder.SetPrimary(p.primary)
	_, server := p.connect(t)
	var err error
	for piece := make([]byte, 64<<10); err == nil; {
		_ = server.SetWriteDeadline(time.Now().Add(20 * stallTimeout))
		_, err = server.Write(piece)
	}
	if !errors.Is(err, os.ErrDeadlineExceeded) || p.forwarder.Counts().Open != 1 {
		t.Fatalf("a slow client was disconnected: %v", err)
	}

	// The kernel takes minutes to reset a closed socket whose data nobody reads, so do that now.
	raw := server.(*conn).socket
	_ = raw.Conn.(*net.TCPConn).SetLinger(0)
	_ = raw.Close()
	eventually(t, "the connection is closed", func() bool { return p.forwarder.Counts().Open == 0 })
}

func TestNewEpochClosesConnections(t *testing.T) {
	p := startRelaying(t)
	client, server := p.connect(t)
	p.forwarder.SetPrimary(p.primary) // setting the same primary again must not close the connection
	send(t, client, "x")
	receive(t, server, "x")
	next := p.primary
	next.Epoch++
	p.forwarder.SetPrimary(next)
	awaitClosed(t, client)
	awaitClosed(t, server)

	client, server = p.connect(t)
	p.receiver.CloseConns()
	awaitClosed(t, client)
	_ = server.Close()
	eventually(t, "nothing stays open", func() bool { return p.receiver.open() == 0 })
}

func TestWithoutAPrimaryAClientWaitsAndIsClosed(t *testing.T) {
	p := start(t, func(f *ForwarderOptions, _ *ReceiverOptions) { f.PrimaryWait = 30 * time.Millisecond })
	awaitClosed(t, dial(t, p.address))
	p.forwarder.SetPrimary(Primary{Node: "b", Address: "127.0.0.1:1", Epoch: 1})
	awaitClosed(t, dial(t, p.address))
	if c := p.forwarder.Counts(); c.Unserved != 2 || c.Relayed != 0 {
		t.Errorf("forwarder counts are %+v, want Unserved 2 and Relayed 0", c)
	}
}

func TestWaitingClientReachesNewPrimary(t *testing.T) {
	p := start(t, nil)
	client := dial(t, p.address)
	send(t, client, "early")
	eventually(t, "the client is waiting", func() bool { return p.forwarder.Counts().Open == 1 })
	// Point the forwarder at a primary that accepts connections but never responds. When a new primary is set, the
	// waiting client must be relayed there without waiting for the first attempt to time out.
	mute, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = mute.Close() }()
	p.forwarder.SetPrimary(Primary{Node: "c", Address: mute.Addr().String(), Epoch: 1})
	accept(t, mute)
	p.forwarder.SetPrimary(p.primary)
	receive(t, p.accept(t), "early")
}

func TestTooManyConnectionsAreClosed(t *testing.T) {
	t.Run("standby", func(t *testing.T) {
		p := start(t, func(f *ForwarderOptions, _ *ReceiverOptions) { f.Connections = 1 })
		p.forwarder.SetPrimary(p.primary)
		client, server := p.connect(t)
		send(t, client, "relayed")
		receive(t, server, "relayed")
		awaitClosed(t, dial(t, p.address))
		if c := p.forwarder.Counts(); c.Refused != 1 {
			t.Errorf("forwarder counts are %+v, want Refused 1", c)
		}
	})
	t.Run("primary", func(t *testing.T) {
		p := start(t, func(_ *ForwarderOptions, r *ReceiverOptions) { r.Pending = 1 })
		p.forwarder.SetPrimary(p.primary)
		p.connect(t)
		awaitClosed(t, dial(t, p.address))
	})
	t.Run("handshakes", func(t *testing.T) {
		p := start(t, func(_ *ForwarderOptions, r *ReceiverOptions) { r.Handshakes = 1 })
		mute := dial(t, p.primary.Address)
		eventually(t, "the handshake has started", func() bool { return p.receiver.open() == 1 })
		awaitClosed(t, dial(t, p.primary.Address))
		_ = mute.Close()
		eventually(t, "the handshake slot is released", func() bool { return p.receiver.open() == 0 })
		p.forwarder.SetPrimary(p.primary)
		p.connect(t)
		p.connect(t) // succeeds because the first connection freed its handshake slot
	})
}

func TestOneAddressCannotFillAStandby(t *testing.T) {
	p := start(t, func(f *ForwarderOptions, _ *ReceiverOptions) { f.Connections = 8 })
	p.forwarder.SetPrimary(p.primary)
	address := run(t, func(ctx context.Context, ln net.Listener) error {
		trusted := []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
		return p.forwarder.Serve(ctx, "stomp", TrustProxies(ln, trusted, nil, discardLogger()))
	})
	connect := func(ip string, wantRelayed bool) (client, server net.Conn) {
		t.Helper()
		client = dial(t, address)
		send(t, client, "PROXY TCP4 "+ip+" 192.0.2.9 1 2\r\nx")
		server = p.accept(t)
		if _, err := server.Read(make([]byte, 1)); (err == nil) != wantRelayed {
			t.Fatalf("read from %s: error %v, want relayed = %v", ip, err, wantRelayed)
		}
		return client, server
	}
	client, server := connect("192.0.2.1", true)
	for range 5 {
		connect("192.0.2.1", true)
	}
	connect("192.0.2.1", false)
	_ = server.Close()
	awaitClosed(t, client)
	connect("192.0.2.1", true)
	connect("192.0.2.2", true)
}

func TestReceiverLimitsOnlyClientsWithoutALogin(t *testing.T) {
	p := start(t, func(_ *ForwarderOptions, r *ReceiverOptions) { r.Pending = 1 })
	p.forwarder.SetPrimary(p.primary)
	stranger, server := p.connect(t)
	frontends.SetEvictable(server, true)
	client, server := p.connect(t)
	awaitClosed(t, stranger)
	frontends.SetEvictable(server, false)
	p.connect(t)
	send(t, client, "x")
	receive(t, server, "x")
}

func TestRelayedConnectionTakesTwoFiles(t *testing.T) {
	pool := budget.NewPool(1<<30, discardLogger())
	pool.LimitFiles(3)
	p := start(t, func(f *ForwarderOptions, _ *ReceiverOptions) { f.Memory, f.PrimaryWait = pool, 2*testTimeout })
	dial(t, p.address)
	dial(t, p.address)
	eventually(t, "a client is evicted", func() bool { return pool.Stats().Evicted > 0 })
}

func TestNodesWithoutAListenerRefuse(t *testing.T) {
	p := startRelaying(t)
	_ = p.listener.Close()
	awaitClosed(t, dial(t, p.address))
	if _, err := p.listener.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Accept on a closed listener returned %v, want net.ErrClosed", err)
	}
	again, err := p.receiver.Listen("stomp")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := p.receiver.Listen("stomp"); err == nil {
		t.Error("Listen accepted a duplicate name")
	}
	_ = p.listener.Close() // closing the old listener again must not affect the new one
	if _, err := p.receiver.Listen("stomp"); err == nil {
		t.Error("Listen accepted a duplicate name")
	}
	client := dial(t, p.address)
	send(t, client, "x")
	receive(t, accept(t, again), "x")
	_ = again.Close()
}

func TestOnlyNodesOfTheClusterMayRelay(t *testing.T) {
	p := start(t, func(f *ForwarderOptions, r *ReceiverOptions) {
		f.PrimaryWait, r.HandshakeTimeout = 100*time.Millisecond, 500*time.Millisecond
	})
	_, proxyHeader := sample(t, "192.0.2.7:1", "192.0.2.8:2", "stomp")
	untrusted := newAuthority(t).node(t, "a")
	untrusted.RootCAs = p.authority.pool
	old := p.authority.node(t, "a")
	old.MaxVersion = tls.VersionTLS12
	for name, c := range map[string]struct {
		config    *tls.Config // nil for plaintext
		protocols []string
		first     string
	}{
		"no TLS":              {nil, nil, string(proxyHeader)},
		"silence":             {nil, nil, ""},
		"no certificate":      {&tls.Config{RootCAs: p.authority.pool}, []string{protocol}, string(proxyHeader)},
		"another authority":   {untrusted, []string{protocol}, string(proxyHeader)},
		"an old TLS":          {old, []string{protocol}, string(proxyHeader)},
		"another protocol":    {p.authority.node(t, "a"), []string{"h2"}, string(proxyHeader)},
		"no protocol":         {p.authority.node(t, "a"), nil, string(proxyHeader)},
		"garbage":             {p.authority.node(t, "a"), []string{protocol}, strings.Repeat("garbage ", 10)},
		"a header cut off":    {p.authority.node(t, "a"), []string{protocol}, string(proxyHeader[:20])},
		"an unknown listener": {p.authority.node(t, "a"), []string{protocol}, strings.Replace(string(proxyHeader), "stomp", "sqsqs", 1)},
		"an idle listener":    {p.authority.node(t, "a"), []string{protocol}, string(proxyHeader)}, // Accept is never called
	} {
		t.Run(name, func(t *testing.T) {
			var client net.Conn = dial(t, p.primary.Address)
			if c.config != nil {
				config := c.config.Clone()
				config.ServerName, config.NextProtos = "b", c.protocols
				client = tls.Client(client, config)
			}
			_, _ = io.WriteString(client, c.first)
			awaitClosed(t, client)
		})
	}
	eventually(t, "nothing stays open", func() bool { return p.receiver.open() == 0 })
}

func TestStandbysRefuseAWrongPrimary(t *testing.T) {
	p := start(t, func(f *ForwarderOptions, _ *ReceiverOptions) { f.PrimaryWait = 100 * time.Millisecond })
	p.primary.Node = "c" // the receiver's certificate names node b, so it does not match
	p.forwarder.SetPrimary(p.primary)
	awaitClosed(t, dial(t, p.address))
	if c := p.forwarder.Counts(); c.Relayed != 0 || c.Unserved != 1 {
		t.Errorf("forwarder counts are %+v, want Unserved 1 and Relayed 0", c)
	}
}

func TestStandbyWhoseCertificateIsRefusedClosesItsClient(t *testing.T) {
	p := start(t, func(f *ForwarderOptions, r *ReceiverOptions) {
		mine := f.TLS.RootCAs
		f.TLS = newAuthority(t).node(t, "a")
		f.TLS.RootCAs = mine
	})
	p.forwarder.SetPrimary(p.primary)
	awaitClosed(t, dial(t, p.address))
}

func TestInvalidOptionsAreRejected(t *testing.T) {
	a := newAuthority(t)
	with := func(edit func(*tls.Config)) *tls.Config {
		c := a.node(t, "a")
		edit(c)
		return c
	}
	none := with(func(c *tls.Config) { c.Certificates = nil })
	for _, o := range []ForwarderOptions{
		{},
		{TLS: with(func(c *tls.Config) { c.InsecureSkipVerify = true })},
		{TLS: with(func(c *tls.Config) { c.RootCAs = nil })},
		{TLS: none},
		{TLS: a.node(t, "a"), Connections: -1},
	} {
		if _, err := NewForwarder(o); err == nil {
			t.Errorf("NewForwarder accepted %+v", o)
		}
	}
	for _, o := range []ReceiverOptions{
		{},
		{TLS: with(func(c *tls.Config) { c.ClientCAs = nil })},
		{TLS: none},
		{TLS: with(func(c *tls.Config) {
			c.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) { return none, nil }
		})},
		{TLS: a.node(t, "a"), HandshakeTimeout: -1},
	} {
		if _, err := NewReceiver(o); err == nil {
			t.Errorf("NewReceiver accepted %+v", o)
		}
	}
}

func TestShutdownClosesOpenConnections(t *testing.T) {
	p := start(t, nil)
	p.forwarder.SetPrimary(p.primary)
	p.connect(t)               // a connection that is fully relayed
	dial(t, p.address)         // a connection that no frontend has accepted yet
	dial(t, p.primary.Address) // a connection that is still in the TLS handshake
	eventually(t, "all connections are open", func() bool { return p.receiver.open() == 3 })
}

func BenchmarkRelay(b *testing.B) {
	p := startRelaying(b)
	client, server := p.connect(b)
	_ = errors.Join(client.SetDeadline(time.Time{}), server.SetDeadline(time.Time{}))
	b.Run("upload", func(b *testing.B) {
		piece := make([]byte, 64<<10)
		b.SetBytes(int64(len(piece)))
		b.ReportAllocs()
		b.ResetTimer()
		go func() {
			for range b.N {
				if _, err := client.Write(piece); err != nil {
					return
				}
			}
		}()
		if _, err := io.CopyN(io.Discard, server, int64(b.N)*int64(len(piece))); err != nil {
			b.Fatal(err)
		}
	})
	b.Run("roundtrip", func(b *testing.B) {
		question := make([]byte, 1<<10)
		answer := make([]byte, len(question))
		b.ReportAllocs()
		for range b.N {
			_, e1 := client.Write(question)
			_, e2 := io.ReadFull(server, answer)
			_, e3 := server.Write(answer)
			_, e4 := io.ReadFull(client, answer)
			if err := errors.Join(e1, e2, e3, e4); err != nil {
				b.Fatal(err)
			}
		}
	})
	b.Run("connect", func(b *testing.B) {
		b.ReportAllocs()
		for range b.N {
			c, err := net.Dial("tcp", p.address)
			if err != nil {
				b.Fatal(err)
			}
			s, err := p.listener.Accept()
			if err != nil {
				b.Fatal(err)
			}
			_, _ = s.Close(), c.Close()
		}
	})
}
