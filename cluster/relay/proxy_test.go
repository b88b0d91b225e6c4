package relay

import (
	"context"
	"net"
	"net/netip"
	"testing"

	"github.com/leasemq/broker/frontends"
)

const proxyV1 = "PROXY TCP4 192.0.2.7 198.51.100.1 51000 61613\r\n"

// behindProxy starts a standby listener that trusts the given network, and returns its address.
func (p *fixture) behindProxy(t *testing.T, network string) string {
	return run(t, func(ctx context.Context, ln net.Listener) error {
		return p.forwarder.Serve(ctx, "stomp", TrustProxies(ln, []netip.Prefix{netip.MustParsePrefix(network)}, nil, discardLogger()))
	})
}

func TestProxiedAddressReachesThePrimary(t *testing.T) {
	p := startRelaying(t)
	address := p.behindProxy(t, "127.0.0.0/8")
	dial(t, address) // a client that never sends its PROXY header must not block the others
	_, v2 := sample(t, "[2001:db8::7]:51000", "[2001:db8::1]:1", "admin")
	for header, want := range map[string]string{
		proxyV1: "192.0.2.7:51000", string(v2): "[2001:db8::7]:51000",
		"PROXY UNKNOWN\r\n": "", "\r\n\r\n\x00\r\nQUIT\n\x20\x00\x00\x00": "",
	} {
		client := dial(t, address)
		if want == "" {
			want = client.LocalAddr().String()
		}
		send(t, client, header+"hello")
		server := p.accept(t)
		receive(t, server, "hello")
		if got := server.RemoteAddr().String(); got != want {
			t.Errorf("header %q gave the address %s, want %s", header, got, want)
		}
	}
	client := dial(t, address)
	send(t, client, "CONNECT\nhost:without-header\n\n\x00")
	awaitClosed(t, client)
}

func TestUntrustedProxyHeaderIsNotInterpreted(t *testing.T) {
	p := startRelaying(t)
	client := dial(t, p.behindProxy(t, "10.0.0.0/8"))
	send(t, client, proxyV1)
	server := p.accept(t)
	receive(t, server, proxyV1)
	if got, want := server.RemoteAddr().String(), client.LocalAddr().String(); got != want {
		t.Errorf("the client's address is %s, want %s", got, want)
	}
}

func TestFullRelayEvictsClientsThatHaveNotLoggedIn(t *testing.T) {
	p := start(t, func(f *ForwarderOptions, r *ReceiverOptions) { f.Connections, r.Pending = 3, 1 })
	p.forwarder.SetPrimary(p.primary)
	p.listener = frontends.NewListener(p.listener, frontends.Limits{Evict: true}, discardLogger())
	user, session := p.connect(t)
	frontends.SetEvictable(session, false)
	send(t, session, "welcome")
	receive(t, user, "welcome")
	var previous net.Conn
	for range 5 {
		client, server := p.connect(t)
		send(t, server, "login?")
		receive(t, client, "login?")
		if previous != nil {
			awaitClosed(t, previous) // the previous client never closes its own end
		}
		previous = client
	}
	send(t, user, "still here")
	receive(t, session, "still here")
}
