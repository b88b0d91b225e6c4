package relay

import (
	"crypto/tls"
	"log/slog"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestTunnelsSwitchBetweenListedPeersOnly(t *testing.T) {
	ca := newAuthority(t)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	tunnels := &Tunnels{TLS: ca.node(t, "d"), Peers: []string{"a", "b", "c"}, Silence: 50 * time.Millisecond, Logger: slog.New(slog.DiscardHandler)}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { _ = tunnels.Serve(t.Context(), ln) })
	for name, config := range map[string]*tls.Config{"a": ca.node(t, "a"), "b": ca.node(t, "b"), "x": ca.node(t, "x"), "c": newAuthority(t).node(t, "c")} {
		config.ServerName, config.RootCAs = "d", tunnels.TLS.RootCAs
		running.Go(func() {
			OfferTunnel(t.Context(), ln.Addr().String(), config, func() (net.Conn, error) {
				service, client := net.Pipe()
				// The service sends its name and nothing more, so the tunnel soon times out as silent.
				running.Go(func() { _, _ = service.Write([]byte(name)) })
				return client, nil
			})
		})
	}
	seen := map[string]int{}
	for deadline := time.Now().Add(time.Minute); seen["a"] < 2 || seen["b"] < 2; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("connections by peer: %v, want two each to a and b", seen)
		}
		c, err := tunnels.Dial("", "")
		for name := make([]byte, 1); err == nil; {
			if _, err = c.Read(name); err == nil {
				seen[string(name)]++
			}
		}
	}
	if len(seen) != 2 {
		t.Errorf("connections by peer: %v, want only a and b", seen)
	}
}

func TestTunnelTimeoutGrowsAndRecovers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var waits readWaits
		for range 2 {
			for _, want := range []time.Duration{time.Second, 2 * time.Second, 4 * time.Second, 4 * time.Second} {
				silent, _ := net.Pipe()
				c, began := &tunnelConn{tls.Server(silent, &tls.Config{}), 2 * want, &waits}, time.Now()
				if got := waits.timeout(time.Second); got != want {
					t.Fatalf("timeout is %v, want %v", got, want)
				}
				// TLS remembers a failed handshake, so only the first half of the timeout passes.
				if _, err := c.Read(make([]byte, 1)); err == nil || time.Since(began) != want {
					t.Fatalf("read returned %v after %v, want an error after %v", err, time.Since(began), want)
				}
			}
			time.Sleep(10 * waitMemory)
		}
	})
}
