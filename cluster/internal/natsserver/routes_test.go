package natsserver

import (
	"context"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/internal/identity"
	"github.com/leasemq/broker/internal/testing/clustertest"
)

// logCounter counts the log messages that contain its text.
type logCounter struct {
	slog.Handler
	text  string
	count *atomic.Int32
}

func (logCounter) Enabled(context.Context, slog.Level) bool { return true }

func (h logCounter) Handle(_ context.Context, r slog.Record) error {
	if strings.Contains(r.Message, h.text) {
		h.count.Add(1)
	}
	return nil
}

// Server a has recorded a replacement for c, at the same address. The old c still has the old list. Neither may accept
// the other's connection, so they cannot form a majority.
func TestReplacedServerCannotConnect(t *testing.T) {
	t.Parallel()
	for _, secure := range []bool{false, true} {
		address := clustertest.FreeAddresses(t, 2)
		routes := func(c string) []string { return []string{"A@" + address[0], c + "@" + address[1]} }
		var refused [2]atomic.Int32
		var running [2]*Server
		for i, o := range []Options{{Name: "a", ID: "A", Routes: routes("NEW")}, {Name: "c", ID: "OLD", Routes: routes("OLD")}} {
			o.Cluster, o.Dir, o.Secret, o.NoLog, o.Listen = "test", t.TempDir(), "secret", true, address[i]
			o.Logger = slog.New(logCounter{slog.DiscardHandler, "authentication error", &refused[i]})
			id, err := identity.New([]byte("a secret of the test"), o.Cluster, o.Name)
			noError(t, err)
			if secure {
				o.TLS = id.Peers()
			}
			running[i], err = Start(o)
			noError(t, err)
			t.Cleanup(running[i].Close)
		}
		a := running[0]
		await := func(what string, done func() bool) {
			for deadline := time.Now().Add(time.Minute); !done(); time.Sleep(10 * time.Millisecond) {
				if time.Now().After(deadline) {
					t.Fatalf("TLS %t: timed out waiting for %s", secure, what)
				}
			}
		}
		await("both servers to refuse", func() bool { return refused[0].Load() > 0 && refused[1].Load() > 0 })
		// Server a keeps dialing, and each attempt counts as a connection until the refusal arrives.
		await("server a to wait for the new c", func() bool { return a.Awaits("c", "NEW") })
		if a.Awaits("c", "OLD") {
			t.Errorf("TLS %t: server a waits for the old c", secure)
		}
		a.SetRoutes(routes("OLD"))
		await("a connection once the lists agree", func() bool { return a.Connected("c") })
		if a.Awaits("c", "OLD") {
			t.Errorf("TLS %t: Awaits ignores an open connection", secure)
		}
	}
}

// A flood of connections that never authenticate displaces only its own oldest connections.
func TestUnauthenticatedConnectionsAreLimited(t *testing.T) {
	t.Parallel()
	address := clustertest.FreeAddresses(t, 2)
	var running [2]*Server
	for i, name := range []string{"a", "b"} {
		id, err := identity.New([]byte("a secret of the test"), "test", name)
		noError(t, err)
		running[i], err = Start(Options{
			Name: name, Cluster: "test", Dir: t.TempDir(), Secret: "secret", NoLog: true, Listen: address[i], Routes: address,
			TLS: id.Peers(), Logger: slog.New(slog.DiscardHandler),
		})
		noError(t, err)
		t.Cleanup(running[i].Close)
	}
	a := running[0]
	await := func(what string, done func() bool) {
		for deadline := time.Now().Add(time.Minute); !done(); time.Sleep(time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("timed out waiting for %s", what)
			}
		}
	}
	pending := func() (n int) {
		a.acceptor.pending.Range(func(_, _ any) bool { n++; return true })
		return n
	}
	await("the other server", func() bool { return a.Connected("b") && pending() == 0 })
	var last net.Conn
	for range 3 * maxHandshakes {
		conn, err := net.Dial("tcp", address[0])
		noError(t, err)
		defer conn.Close()
		last = conn
	}
	await("all but the newest connections to be closed", func() bool {
		_, open := a.acceptor.pending.Load(last.LocalAddr().String())
		return open && pending() <= maxHandshakes
	})
	if !a.Connected("b") {
		t.Error("the flood closed an authenticated connection")
	}
}
