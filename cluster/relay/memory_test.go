package relay

import (
	"crypto/tls"
	"net"
	"testing"
	"time"

	"github.com/leasemq/broker/core/budget"
)

func TestStandbyChargesRelayedConnections(t *testing.T) {
	pool := budget.NewPool(2*pairBytes+2*bufferBytes+8<<10, discardLogger())
	p := start(t, func(o *ForwarderOptions, _ *ReceiverOptions) { o.Memory = pool })
	p.forwarder.SetPrimary(p.primary)
	client, server := p.connect(t)
	send(t, client, "a")
	receive(t, server, "a")
	for range 5 {
		_, refused := p.connect(t)
		_ = refused.Close() // the client keeps its end open
		// Wait until it is charged as lingering. If that coincided with the next connection, both could be evicted.
		eventually(t, "only the closed connection lingers", func() bool {
			return p.forwarder.Counts().Open == 2 && pool.Stats().Used == 2*pairBytes+2*bufferBytes
		})
	}
	if s := pool.Stats(); s.Evicted < 4 || s.Used < pairBytes {
		t.Errorf("got %+v, want the lingering connections to be evicted", s)
	}
	send(t, server, "b")
	receive(t, client, "b")
}

func TestOneAddressHasLimitedHandshakesWithThePrimary(t *testing.T) {
	p := start(t, func(o *ForwarderOptions, _ *ReceiverOptions) {
		o.HandshakeTimeout, o.PrimaryWait = testTimeout, testTimeout
	})
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	p.forwarder.SetPrimary(Primary{Node: "b", Address: silent.Addr().String(), Epoch: 1})
	for range 2 * maxDials {
		dial(t, p.address)
	}
	for range maxDials {
		accept(t, silent)
	}
	eventually(t, "all clients are waiting", func() bool { return p.forwarder.Counts().Open == 2*maxDials })
	own := dial(t, silent.Addr().String())
	if next := accept(t, silent); next.RemoteAddr().String() != own.LocalAddr().String() {
		t.Errorf("the standby opened more than %d connections", maxDials)
	}
}

func TestHandshakeOutlastsPrimaryWait(t *testing.T) {
	p := start(t, func(o *ForwarderOptions, _ *ReceiverOptions) {
		o.HandshakeTimeout, o.PrimaryWait = testTimeout, 20*time.Millisecond
	})
	p.forwarder.tls.VerifyConnection = func(tls.ConnectionState) error {
		time.Sleep(2 * p.forwarder.o.PrimaryWait)
		return nil
	}
	p.forwarder.SetPrimary(p.primary)
	link, err := p.forwarder.Dial(t.Context(), "stomp")
	if err != nil {
		t.Fatal(err)
	}
	_ = link.Close()
}
