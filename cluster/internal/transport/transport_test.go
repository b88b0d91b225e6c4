package transport

import (
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/leasemq/broker/cluster/internal/identity"
)

const (
	secret   = "0123456789abcdef"
	protocol = "echo"
)

func newTransport(t *testing.T, secret, log, node, id string, accepts func(node, id string) bool) *Transport {
	credentials, err := identity.New([]byte(secret), "c", node)
	if err != nil {
		t.Fatal(err)
	}
	return New(Options{Identity: credentials, Log: log, ID: id, Accepts: accepts, Logger: slog.New(slog.DiscardHandler)})
}

func anyone(string, string) bool { return true }

// serve returns the address of an echo service.
func serve(t *testing.T, server *Transport) string {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	serving.Go(func() {
		server.Serve(t.Context(), ln, map[string]func(*Conn){protocol: func(c *Conn) { _, _ = io.Copy(c, c) }})
	})
	t.Cleanup(serving.Wait)
	return ln.Addr().String()
}

func echo(c *Conn) error {
	if _, err := c.Write([]byte{1}); err != nil {
		return err
	}
	_, err := io.ReadFull(c, make([]byte, 1))
	return err
}

func TestOnlyTheRecordedDirectoryIsServed(t *testing.T) {
	onlyB1 := func(node, id string) bool { return node == "b" && id == "1" }
	address := serve(t, newTransport(t, secret, "log", "a", "1", onlyB1))
	for name, c := range map[string]struct {
		client         *Transport
		node, protocol string
		served         bool
	}{
		"recorded directory":      {newTransport(t, secret, "log", "b", "1", anyone), "a", protocol, true},
		"replaced directory":      {newTransport(t, secret, "log", "b", "2", anyone), "a", protocol, false},
		"server that is replaced": {newTransport(t, secret, "log", "b", "1", onlyB1), "a", protocol, false},
		"another shard":           {newTransport(t, secret, "other", "b", "1", anyone), "a", protocol, false},
		"another secret":          {newTransport(t, secret+"x", "log", "b", "1", anyone), "a", protocol, false},
		"another node's address":  {newTransport(t, secret, "log", "b", "1", anyone), "w", protocol, false},
		"unknown protocol":        {newTransport(t, secret, "log", "b", "1", anyone), "a", "other", false},
	} {
		conn, err := c.client.Dial(t.Context(), c.node, address, c.protocol)
		if err == nil {
			err = echo(conn)
			_ = conn.Close()
		}
		if (err == nil) != c.served {
			t.Errorf("%s: got the error %v, want success: %t", name, err, c.served)
		}
	}
}

func TestReplacingADirectoryClosesOnlyItsConnections(t *testing.T) {
	var replaced atomic.Bool
	server := newTransport(t, secret, "log", "a", "1", func(node, _ string) bool { return node != "b" || !replaced.Load() })
	address := serve(t, server)
	conns := map[string]*Conn{}
	for _, node := range []string{"b", "w"} {
		conn, err := newTransport(t, secret, "log", node, "1", anyone).Dial(t.Context(), "a", address, protocol)
		if err != nil || echo(conn) != nil {
			t.Fatalf("%s cannot connect: %v", node, err)
		}
		defer conn.Close()
		conns[node] = conn
	}
	replaced.Store(true)
	server.CloseRefused()
	if b, w := echo(conns["b"]), echo(conns["w"]); b == nil || w != nil {
		t.Errorf("b got the error %v and w got %v, want an error only for b", b, w)
	}
}

func TestUnfinishedHandshakesDoNotKeepNodesOut(t *testing.T) {
	address := serve(t, newTransport(t, secret, "log", "a", "1", anyone))
	client := newTransport(t, secret, "log", "b", "1", anyone)
	established, err := client.Dial(t.Context(), "a", address, protocol)
	if err != nil || echo(established) != nil {
		t.Fatalf("cannot connect: %v", err)
	}
	defer established.Close()
	var strangers []net.Conn
	for range 2 * maxHandshakes {
		stranger, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer stranger.Close()
		strangers = append(strangers, stranger)
	}
	late, err := client.Dial(t.Context(), "a", address, protocol)
	if err != nil || echo(late) != nil || echo(established) != nil {
		t.Fatalf("a node was kept out or disconnected: %v", err)
	}
	_ = late.Close()
	// The newest stranger can still complete its handshake, so the oldest has not merely timed out.
	config := client.o.Identity.Client()
	config.ServerName = "a"
	oldest, newest := tls.Client(strangers[0], config).Handshake(), tls.Client(strangers[len(strangers)-1], config).Handshake()
	if oldest == nil || newest != nil {
		t.Errorf("the oldest handshake returned %v and the newest %v, want only the oldest to be closed", oldest, newest)
	}
}
