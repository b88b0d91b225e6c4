package admin_test

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/frontends/admin"
)

// publicListener makes its connections appear to have arrived at a public address.
type publicListener struct{ net.Listener }

func (l publicListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	return publicConn{c}, err
}

type publicConn struct{ net.Conn }

func (publicConn) LocalAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1)} }

func TestHostIsCheckedOnAnyAddressWithoutAuthentication(t *testing.T) {
	open, closed := start(t, func(o *admin.Options) { o.AllowedHosts = []string{"mq.example.org"} }).server, start(t, secured).server
	for name, c := range map[string]struct {
		serve func(context.Context, net.Listener) error
		host  string
		want  int
	}{
		"foreign":       {open.Serve, "evil.example", 403},
		"allowed":       {open.Serve, "mq.example.org:9325", 200},
		"authenticated": {closed.Serve, "evil.example", 401},
		"metrics":       {closed.ServeMetrics, "evil.example", 403},
	} {
		n := listen(t, func(ctx context.Context, ln net.Listener) error { return c.serve(ctx, publicListener{ln}) })
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, n.base+"/metrics", nil)
		req.Host = c.host
		if status, body := n.send(req); status != c.want {
			t.Errorf("%s: got %d %.100s, want %d", name, status, body, c.want)
		}
	}
}

func TestMonitorCannotOccupyTheListener(t *testing.T) {
	n := start(t, secured)
	for range 300 {
		conn, err := net.Dial("tcp", strings.TrimPrefix(n.base, "http://"))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		fmt.Fprintf(conn, "GET /api/v1/queues HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n%s\r\n\r\n", bearer("monitor"))
	}
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(time.Millisecond) {
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, n.base+"/api/v1/queues", nil)
		req.Header.Set("Authorization", "Bearer secret-monitor")
		if status, _ := n.send(req); status == http.StatusServiceUnavailable {
			break
		} else if time.Now().After(deadline) {
			t.Fatalf("the monitor still gets status %d", status)
		}
	}
	n.expect(200, "GET /api/v1/queues", bearer("operator"))
}
