package push

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/plugintest"
)

// testTimeout bounds waits for events that should happen immediately.
const testTimeout = time.Minute

// socketHandler is a stub protocol handler that runs a function supplied by the test.
type socketHandler struct {
	plugins.Conn
	serve func()
}

func (h socketHandler) Serve() error { h.serve(); return nil }
func (h socketHandler) Finish(error) {}

// serveWebSockets calls serve for each WebSocket connection until the test ends.
func serveWebSockets(t *testing.T, timeout time.Duration, serve func(net.Conn)) net.Listener {
	t.Helper()
	return serveLoopback(t, "test_ws", timeout, func(c *Conn) { serve(c.Socket) })
}

// serveLoopback calls serve for each connection to a loopback listener with the given name, until the test ends.
func serveLoopback(t *testing.T, listener string, timeout time.Duration, serve func(*Conn)) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	serveOn(t, l, listener, timeout, serve)
	return l
}

// serveOn is like serveLoopback, for any listener.
func serveOn(t *testing.T, l net.Listener, listener string, timeout time.Duration, serve func(*Conn)) {
	s := NewServer(Options{
		Name: "test", Host: plugintest.NewHost(), Subprotocols: []string{"known", "other"}, loginTimeout: timeout,
		NewHandler: func(c *Conn) Handler { return socketHandler{serve: func() { serve(c) }} },
	})
	served := make(chan error, 1)
	go func() { served <- s.Serve(t.Context(), map[string]net.Listener{listener: l}) }()
	t.Cleanup(func() {
		if err := <-served; err != nil {
			t.Errorf("serve: %v", err)
		}
	})
}

// requestMessage connects a text client to a server that responds with message. The channel is closed when the server
// has written the message or given up.
func requestMessage(t *testing.T, message string) (*websocket.Conn, io.Reader, <-chan struct{}) {
	l, done := frontendtest.NewPipeListener(), make(chan struct{})
	serveOn(t, l, "test_ws", time.Hour, func(c *Conn) {
		defer close(done)
		if _, err := c.Socket.Read(make([]byte, 1)); err != nil {
			t.Error(err)
		}
		c.Lock()
		defer c.Unlock()
		c.WriteStatelessLocked(append(c.BufferLocked(), message...))
		c.WaitFlushedLocked()
	})
	transport := &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) { return l.Dial(t), nil }}
	ws, _, err := websocket.Dial(t.Context(), "ws://broker/", &websocket.DialOptions{HTTPClient: &http.Client{Transport: transport}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ws.CloseNow() })
	ws.SetReadLimit(-1)
	if err := ws.Write(t.Context(), websocket.MessageText, []byte("?")); err != nil {
		t.Fatal(err)
	}
	kind, r, err := ws.Reader(t.Context())
	if err != nil || kind != websocket.MessageText {
		t.Fatalf("got %v, %v; want a text message", kind, err)
	}
	return ws, r, done
}

func TestLargeWebSocketMessageReachesASlowClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const bytesPerSecond = 2 << 10
		want := strings.Repeat("€", 1<<20) // fragments end inside a character
		_, r, _ := requestMessage(t, want)
		var got strings.Builder
		var err error
		for err == nil {
			time.Sleep(time.Second)
			_, err = io.CopyN(&got, r, bytesPerSecond)
		}
		if !errors.Is(err, io.EOF) || got.String() != want {
			t.Fatalf("got %d bytes and %v; want one intact message of %d bytes", got.Len(), err, len(want))
		}
	})
}

func TestWebSocketClientThatStopsReadingALargeMessageTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, r, done := requestMessage(t, strings.Repeat("x", 16<<20))
		if _, err := io.CopyN(io.Discard, r, 1<<20); err != nil {
			t.Fatal(err)
		}
		select {
		case <-done:
		case <-time.After(2 * time.Minute):
			t.Error("the server is still writing")
		}
	})
}

func dial(t *testing.T, l net.Listener) net.Conn {
	t.Helper()
	c, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// A client sends HTTP headers but never finishes the body. The server must close the connection.
func TestWebSocketRequestsThatNeverEndAreClosed(t *testing.T) {
	l := serveWebSockets(t, 50*time.Millisecond, func(s net.Conn) { _ = s.Close() })
	for _, path := range []string{"/ws", "/"} {
		c := dial(t, l)
		if _, err := io.WriteString(c, "POST "+path+" HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\nx"); err != nil {
			t.Fatal(err)
		}
		if err := c.SetReadDeadline(time.Now().Add(testTimeout)); err != nil {
			t.Fatal(err)
		}
		if _, err := io.Copy(io.Discard, c); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("POST %s: the server did not close the connection: %v", path, err)
		}
	}
}

// The HTTP request timeout does not apply after the upgrade.
func TestRequestTimeoutEndsAtUpgrade(t *testing.T) {
	// The test needs a short timeout, but on a busy machine the upgrade itself may exceed it. Keep doubling the timeout
	// until an upgrade succeeds.
	var ws *websocket.Conn
	timeout := 25 * time.Millisecond
	for ws == nil {
		timeout *= 2
		l := serveWebSockets(t, timeout, func(s net.Conn) {
			_ = s.SetReadDeadline(time.Time{}) // clear the login timeout
			_, _ = io.Copy(s, s)
			_ = s.Close()
		})
		var err error
		ws, _, err = websocket.Dial(t.Context(), "ws://"+l.Addr().String()+"/ws", nil)
		if err != nil && timeout > testTimeout {
			t.Fatal(err)
		}
	}
	defer func() { _ = ws.CloseNow() }()
	for end := time.Now().Add(3 * timeout); time.Now().Before(end); {
		if err := ws.Write(t.Context(), websocket.MessageBinary, []byte("x")); err != nil {
			t.Fatal(err)
		}
		if _, _, err := ws.Read(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}

func TestWebSocketSubprotocols(t *testing.T) {
	l := serveWebSockets(t, testTimeout, func(s net.Conn) { _ = s.Close() })
	for _, c := range []struct {
		offered string
		status  int
		chosen  string
	}{
		{"", http.StatusSwitchingProtocols, ""},
		{"Sec-WebSocket-Protocol: other\r\n", http.StatusSwitchingProtocols, "other"},
		{"Sec-WebSocket-Protocol: foreign, known\r\n", http.StatusSwitchingProtocols, "known"},
		{"Sec-WebSocket-Protocol: foreign\r\nSec-WebSocket-Protocol: known\r\n", http.StatusSwitchingProtocols, "known"},
		{"Sec-WebSocket-Protocol: foreign\r\n", http.StatusBadRequest, ""},
		{"Sec-WebSocket-Protocol: foreign, knownish\r\n", http.StatusBadRequest, ""},
	} {
		conn := dial(t, l)
		_, err := io.WriteString(conn, "GET /ws HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"+
			"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n"+c.offered+"\r\n")
		if err != nil {
			t.Fatal(err)
		}
		res, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			t.Fatal(err)
		}
		if got := res.Header.Get("Sec-WebSocket-Protocol"); res.StatusCode != c.status || got != c.chosen {
			t.Errorf("client offered %q: got status %d and subprotocol %q, want %d and %q", c.offered, res.StatusCode, got, c.status, c.chosen)
		}
		if res.StatusCode == http.StatusBadRequest {
			if b, err := io.ReadAll(res.Body); err != nil || !strings.Contains(string(b), "known and other") {
				t.Errorf("%q: response %q does not list the subprotocols, error %v", c.offered, b, err)
			}
		}
		_ = res.Body.Close()
	}
}

// A new deadline interrupts a write that is already blocked.
func TestWebSocketDeadlineInterruptsWrite(t *testing.T) {
	begun, over := make(chan struct{}), make(chan struct{})
	l := serveWebSockets(t, testTimeout, func(s net.Conn) {
		defer close(over)
		ended := make(chan error, 1)
		go func() {
			_, err := s.Write(bytes.Repeat([]byte("x"), 32<<20)) // exceeds the socket buffers
			ended <- err
		}()
		<-begun
		_ = s.SetWriteDeadline(time.Now())
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Errorf("blocked Write returned %v, want context.Canceled", err)
		}
		_ = s.Close()
	})
	ws, _, err := websocket.Dial(t.Context(), "ws://"+l.Addr().String()+"/ws", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = ws.CloseNow() }()
	if _, r, err := ws.Reader(t.Context()); err != nil {
		t.Fatal(err)
	} else if _, err := io.ReadFull(r, make([]byte, 1)); err != nil { // the write has started
		t.Fatal(err)
	}
	close(begun)
	select {
	case <-over:
	case <-time.After(testTimeout):
		t.Error("the write is still blocked")
	}
}

func TestOriginPatterns(t *testing.T) {
	var log strings.Builder
	host := plugintest.NewHost()
	host.Logger = slog.New(slog.NewTextHandler(&log, nil))
	host.Protocols.AllowedOrigins = []string{"http://localhost:*", "https://*.example.org:*", "http://app:3000", "http://[::1]:*"}
	s := NewServer(Options{Name: "test", Host: host})
	conn, _ := net.Pipe()
	for origin, want := range map[string]bool{
		"http://localhost:3000": true, "https://a.example.org:8443": true, "http://app:3000": true, "http://[::1]:3000": true,
		"http://app:3001": false, "http://localhost.evil.example": false, "null": false,
	} {
		r := httptest.NewRequestWithContext(context.WithValue(t.Context(), connKey{}, conn), "GET", "/", nil)
		r.Header.Set("Origin", origin)
		// Offer an unsupported subprotocol. A request that passes the origin check then fails at the next step, so the
		// test never opens a real WebSocket.
		r.Header.Set("Sec-WebSocket-Protocol", "unknown")
		w := httptest.NewRecorder()
		s.upgrade(w, r)
		logged := strings.Contains(log.String(), "origin="+origin+" setting=allowed_origins")
		if (w.Code != http.StatusForbidden) != want || logged == want {
			t.Errorf("origin %s: status %d, refusal logged = %t; want allowed = %t, and a log entry only if refused", origin, w.Code, logged, want)
		}
	}
}

// During the closing handshake, the WebSocket library waits for the rest of a data frame without a timeout.
func TestWebSocketLingerEndsDespiteUnfinishedFrame(t *testing.T) {
	c := dial(t, serveWebSockets(t, testTimeout, func(s net.Conn) {
		_, _ = s.Read(make([]byte, 1))
	}))
	_ = c.SetDeadline(time.Now().Add(testTimeout))
	_, _ = io.WriteString(c, "GET /ws HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
		"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n")
	r := bufio.NewReader(c)
	if response, err := http.ReadResponse(r, nil); err != nil || response.StatusCode != http.StatusSwitchingProtocols {
		t.Fatalf("upgrade: %v, %v", response, err)
	}
	const whole, unfinished = "\x82\x81\x00\x00\x00\x00x", "\x82\x82\x00\x00\x00\x00x" // masked binary frames
	_, _ = io.WriteString(c, whole)
	if _, err := r.ReadByte(); err != nil { // the server's close frame
		t.Fatal(err)
	}
	_, _ = io.WriteString(c, strings.Repeat(whole, 100)+unfinished)
	if _, err := io.Copy(io.Discard, r); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("the server did not close the connection")
	}
}

func TestLANNamesAreAcceptedExceptOnLoopback(t *testing.T) {
	o := Options{Host: plugintest.NewHost()}
	for host, onLAN := range map[string]bool{
		"raspberrypi.local:8083": true, "Pi.LOCAL.": true, "pi.home.arpa": true, "pi.local.example.org": false, "a.myhome.arpa": false,
	} {
		for local, want := range map[string]bool{"192.168.1.2": onLAN, "127.0.0.1": false, "::1": false} {
			ctx := context.WithValue(t.Context(), http.LocalAddrContextKey, &net.TCPAddr{IP: net.ParseIP(local)})
			r := httptest.NewRequestWithContext(ctx, http.MethodGet, "http://"+host, nil)
			r.Header.Set("Origin", "http://"+host)
			if got := o.allowsOrigin(r); got != want {
				t.Errorf("%s at %s: allowed = %t, want %t", host, local, got, want)
			}
		}
	}
}

func TestWebSocketPingDoesNotDisconnectASlowClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		want := strings.Repeat("x", 1<<20)
		ws, r, _ := requestMessage(t, want)
		pong := make(chan error, 1)
		go func() { pong <- ws.Ping(t.Context()) }()
		time.Sleep(30 * time.Second)
		if got, err := io.ReadAll(r); err != nil || string(got) != want {
			t.Fatalf("read %d of %d bytes: %v", len(got), len(want), err)
		}
		ws.CloseRead(t.Context())
		if err := <-pong; err != nil {
			t.Errorf("no pong: %v", err)
		}
	})
}
