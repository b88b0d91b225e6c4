package frontends

import (
	"bufio"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/internal/connlimit"
)

// connect returns both ends of a new connection to l.
func connect(t *testing.T, l *Listener) (client net.Conn, server *Conn) {
	t.Helper()
	return dial(t, l), accept(t, l)
}

func TestHeaderCountIsLimitedBeforeParsing(t *testing.T) {
	l := listen(t, Limits{})
	server := &http.Server{ConnState: HTTPConnState, Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
	})}
	go func() { _ = server.Serve(l) }()
	defer server.Close()
	const start = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1000\r\n"
	valid := start + strings.Repeat("a: b\r\n", MaxHeaders-2) + "\r\n" + strings.Repeat("x\n", 500)
	for name, unfinished := range map[string]string{
		"one too many":      start + strings.Repeat("a:\r\n", MaxHeaders-1),
		"bare line feeds":   start + strings.Repeat("a:\n", 2000),
		"after empty lines": "\r\n\r\n" + start + strings.Repeat("a:\r\n", 2000),
	} {
		conn, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(time.Minute))
		responses := bufio.NewReader(conn)
		for i, request := range []string{valid, valid, unfinished} {
			_, _ = io.WriteString(conn, request)
			if r, err := http.ReadResponse(responses, nil); err != nil || r.StatusCode != []int{200, 200, 431}[i] {
				t.Fatalf("%s, request %d: got %v, %v", name, i, r, err)
			}
		}
	}
}

func TestConnectionsAreChargedFromAccept(t *testing.T) {
	pool := budget.NewPool(1<<20, quiet())
	l := listen(t, Limits{Memory: pool, ConnBytes: 300 << 10})
	client, user := connect(t, l)
	_, _ = client.Write(make([]byte, 10<<10))
	if _, err := io.ReadFull(user, make([]byte, 10<<10)); err != nil || pool.Stats().Used < 320<<10 {
		t.Fatalf("%d bytes are charged before login: %v", pool.Stats().Used, err)
	}
	_ = user.LogIn("ann", nil)
	if pool.Stats().Used > 304<<10 {
		t.Fatalf("%d bytes are charged after login", pool.Stats().Used)
	}
	_, oldest := connect(t, l)
	connect(t, l)
	_, newest := connect(t, l)
	if _, err := oldest.Write([]byte{0}); err == nil {
		t.Error("the oldest connection without a login is still open")
	}
	if user.Account().Evicted() || newest.Account().Evicted() {
		t.Error("another connection was evicted")
	}
}

func TestLargeTLSHandshakeIsRefused(t *testing.T) {
	client, server := connect(t, listen(t, Limits{TLS: new(tls.Config)}))
	record := make([]byte, 5+16<<10)
	copy(record, "\x16\x03\x01\x40\x00\x01\x00\xff\xff") // the start of a ClientHello of 64 KiB
	go func() {
		for range 4 {
			_, _ = client.Write(record)
		}
	}()
	_ = server.SetDeadline(time.Now().Add(time.Minute))
	if _, err := server.Read(make([]byte, 1)); !errors.Is(err, connlimit.ErrHandshakeTooLarge) {
		t.Errorf("got %v, want %v", err, connlimit.ErrHandshakeTooLarge)
	}
}
