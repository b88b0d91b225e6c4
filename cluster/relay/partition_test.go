package relay

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"
)

const (
	testProbeInterval = 100 * time.Millisecond
	testSilence       = 2 * watchProbes * testProbeInterval // longer than a node may be silent
)

// hidingProxy stands between two nodes. While it is partitioned, it passes on nothing, and keeps all connections open.
type hidingProxy struct {
	partitioned atomic.Bool
	accepted    chan net.Conn
}

func (p *hidingProxy) start(t *testing.T, to string) (address string) {
	p.accepted = make(chan net.Conn, 100)
	forward := func(to, from net.Conn) {
		b := make([]byte, bufferBytes)
		for n, err := from.Read(b); err == nil; n, err = from.Read(b) {
			if !p.partitioned.Load() {
				_, _ = to.Write(b[:n]) // the test notices any loss
			}
		}
	}
	return run(t, func(ctx context.Context, ln net.Listener) error {
		return serve(ctx, tappedListener{ln, p.accepted}, discardLogger(), func(ctx context.Context, near net.Conn) {
			far, err := net.Dial("tcp", to)
			if err != nil {
				_ = near.Close()
				return
			}
			context.AfterFunc(ctx, func() { _, _ = near.Close(), far.Close() })
			go forward(far, near)
			forward(near, far)
		})
	})
}

func startProbing(t *testing.T) *fixture {
	t.Parallel()
	return start(t, func(f *ForwarderOptions, r *ReceiverOptions) {
		f.probeInterval = testProbeInterval
		f.HandshakeTimeout = testSilence
		r.probeInterval = testProbeInterval
	})
}

// watchThrough makes the standby watch the primary at the given address, and waits until it is connected.
func (p *fixture) watchThrough(t *testing.T, address string) {
	p.forwarder.SetPrimary(Primary{Node: "b", Address: address, Epoch: 1})
	var connected atomic.Bool
	background(t, func(ctx context.Context) { p.forwarder.Watch(ctx, "a", func(uint32) { connected.Store(true) }) })
	eventually(t, "the watch connection", connected.Load)
}

func TestPartitionBehindAProxyClosesBothEnds(t *testing.T) {
	p := startProbing(t)
	var proxy hidingProxy
	p.watchThrough(t, proxy.start(t, p.primary.Address))
	client, server := p.connect(t)

	other, err := NewForwarder(ForwarderOptions{TLS: p.authority.node(t, "c"), Logger: discardLogger()})
	if err != nil {
		t.Fatal(err)
	}
	other.SetPrimary(p.primary)
	bystander := dial(t, run(t, func(ctx context.Context, ln net.Listener) error { return other.Serve(ctx, "stomp", ln) }))
	bystanderServer := p.accept(t)

	time.Sleep(testSilence)
	send(t, client, "idle, but healthy")
	receive(t, server, "idle, but healthy")

	proxy.partitioned.Store(true)
	awaitClosed(t, client)
	awaitClosed(t, server)
	send(t, bystander, "on another standby")
	receive(t, bystanderServer, "on another standby")

	proxy.partitioned.Store(false)
	client, server = p.connect(t)
	send(t, client, "healed")
	receive(t, server, "healed")
}

func TestPartitionIsNoticedIfTheProxyClosesOnlyTheWatchConnection(t *testing.T) {
	p := startProbing(t)
	var proxy hidingProxy
	p.watchThrough(t, proxy.start(t, p.primary.Address))
	client, _ := p.connect(t)
	proxy.partitioned.Store(true)
	_ = (<-proxy.accepted).Close()
	awaitClosed(t, client)
}

func TestPrimaryOfRelease01GetsNoProbes(t *testing.T) {
	p := startProbing(t)
	var disturbed atomic.Bool
	p.watchThrough(t, run(t, func(ctx context.Context, ln net.Listener) error {
		return serve(ctx, ln, discardLogger(), func(_ context.Context, c net.Conn) {
			defer c.Close()
			link := tls.Server(c, p.receiver.tls)
			if _, err := readHeader(link); err == nil {
				_, _ = io.WriteString(link, "H") // if this fails, so does the read
				_, _ = readByte(link)
			}
			disturbed.Store(true)
		})
	}))
	time.Sleep(testSilence)
	if disturbed.Load() {
		t.Error("the standby has written to the watch connection, or closed it")
	}
}

func TestStandbyOfRelease01KeepsItsClients(t *testing.T) {
	p := startProbing(t)
	p.forwarder.SetPrimary(p.primary)
	watch, err := p.forwarder.Dial(t.Context(), watchListener)
	if err != nil {
		t.Fatal(err)
	}
	defer watch.Close()
	client, server := p.connect(t)
	time.Sleep(testSilence)
	send(t, client, "connected")
	receive(t, server, "connected")
}
