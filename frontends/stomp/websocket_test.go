package stomp

import (
	"cmp"
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/frontendtest"
)

// serveWebSocket serves p until the test ends and returns the address of its WebSocket listener.
func serveWebSocket(t *testing.T, p *Plugin) string {
	t.Helper()
	addresses, stop := frontendtest.Serve(t, p, newEngine(t))
	t.Cleanup(func() {
		began := time.Now()
		stop()
		if took := time.Since(began); took > 3*time.Second {
			t.Errorf("server shutdown took %v, want at most 3s", took)
		}
	})
	return addresses["stomp_ws"]
}

// frontends.PeerAlive must detect a disconnected WebSocket client by checking the underlying TCP socket.
func TestWebSocketPeerLiveness(t *testing.T) {
	plugin := newPlugin(t)
	address := serveWebSocket(t, plugin)
	peer := dialWebSocket(t, address, "/ws")
	peer.write(websocket.MessageBinary, "CONNECT\naccept-version:1.2\n\n\x00")
	peer.expect(websocket.MessageBinary, "CONNECTED")
	socket := plugin.server.Load().Conns()[0].Socket
	if !frontends.PeerAlive(socket) {
		t.Error("connected peer reported as dead")
	}
	_ = peer.conn.CloseNow()
	for deadline := time.Now().Add(time.Minute); frontends.PeerAlive(socket); {
		if time.Now().After(deadline) {
			t.Fatal("disconnected peer reported as alive")
		}
		time.Sleep(time.Millisecond)
	}
}

// wsPeer is a client over WebSocket.
type wsPeer struct {
	t    *testing.T
	ctx  context.Context
	conn *websocket.Conn
}

func dialWebSocket(t *testing.T, address, path string) wsPeer {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	conn, _, err := websocket.Dial(ctx, "ws://"+address+path, &websocket.DialOptions{Subprotocols: []string{"v12.stomp", "v11.stomp"}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.CloseNow() })
	if conn.Subprotocol() != "v12.stomp" {
		t.Errorf("negotiated subprotocol = %q, want v12.stomp", conn.Subprotocol())
	}
	return wsPeer{t: t, ctx: ctx, conn: conn}
}

func (p wsPeer) write(kind websocket.MessageType, text string) {
	p.t.Helper()
	if err := p.conn.Write(p.ctx, kind, []byte(text)); err != nil {
		p.t.Fatal(err)
	}
}

// expect reads WebSocket messages until it has seen each of the given strings, in order. Every message must be of the
// given type.
func (p wsPeer) expect(kind websocket.MessageType, texts ...string) {
	p.t.Helper()
	for read := ""; len(texts) > 0; {
		got, b, err := p.conn.Read(p.ctx)
		if err != nil || got != kind {
			p.t.Fatalf("got a WebSocket message of type %v with data %q, error %v; want type %v containing %q", got, b, err, kind, texts[0])
		}
		read += string(b)
		for len(texts) > 0 && strings.Contains(read, texts[0]) {
			_, read, _ = strings.Cut(read, texts[0])
			texts = texts[1:]
		}
	}
}

func TestWebSocket(t *testing.T) {
	const text, binary = websocket.MessageText, websocket.MessageBinary
	address := serveWebSocket(t, newPlugin(t))
	a := dialWebSocket(t, address, "/ws")
	a.write(text, "CONNECT\naccept-version:1.2\nheart-beat:0,1000\n\n\x00")
	a.expect(text, "CONNECTED\nversion:1.2\n")
	// One WebSocket message may hold more than one STOMP frame, and one frame may be split across messages.
	a.write(text, "SEND\ndestination:/queue/q\nreceipt:1\n\none\x00\nSEND\ndestination:/queue/q\nrec")
	a.expect(text, "RECEIPT\nreceipt-id:1\n")
	a.write(binary, "eipt:2\ncontent-length:3\n\n\x00\xff\x00\x00")
	a.expect(text, "RECEIPT\nreceipt-id:2\n")
	a.expect(text, "\n") // a heart-beat

	b := dialWebSocket(t, address, "/stomp")
	b.write(binary, "STOMP\naccept-version:1.2\n\n\x00")
	b.expect(binary, "CONNECTED\nversion:1.2\n")
	b.write(binary, "SUBSCRIBE\nid:1\ndestination:/queue/q\nack:client\n\n\x00")
	b.expect(binary, "MESSAGE\n", "\n\none\x00", "content-length:3\n\n\x00\xff\x00\x00")

	// After a bad frame, the client gets the STOMP ERROR before the broker closes the WebSocket.
	b.write(binary, "FOO\n\n\x00")
	b.expect(binary, "ERROR\nmessage:Bad command\n")
	if _, _, err := b.conn.Read(b.ctx); websocket.CloseStatus(err) != websocket.StatusNormalClosure {
		t.Errorf("read after ERROR returned %v, want a normal WebSocket closure", err)
	}

	// WebSocket text messages must be valid UTF-8. The broker therefore sends any other body as a binary message, even
	// to a client that uses text.
	a.write(text, "SUBSCRIBE\nid:1\ndestination:/queue/q\n\n\x00")
	for {
		kind, m, err := a.conn.Read(a.ctx)
		if err != nil {
			t.Fatal(err)
		}
		if string(m) == "\n" {
			continue
		}
		if kind != binary || !strings.Contains(string(m), "\x00\xff\x00") {
			t.Errorf("read %v %q, want a binary message with the original body", kind, m)
		}
		break
	}
	// Leave this connection open, so that the test's cleanup shuts the server down with a client connected.
}

func TestWebSocketChecksOriginOnAnyPath(t *testing.T) {
	address := serveWebSocket(t, newPlugin(t, func(p *Plugin) { p.host.Protocols.AllowedOrigins = []string{"https://*.example.org"} }))
	for _, c := range []struct {
		path, origin, host string
		status             int
	}{
		{"/", "", "", http.StatusUpgradeRequired},
		{"/any/path", "", "", http.StatusUpgradeRequired},
		{"/any/path", "http://evil.example.com", "", http.StatusForbidden},
		{"/ws", "", "", http.StatusUpgradeRequired},
		{"/ws", "http://evil.example.com", "", http.StatusForbidden},
		{"/ws", "http://evil.org/.example.org", "", http.StatusForbidden},
		{"/ws", "null", "", http.StatusForbidden},
		{"/ws", "https://app.example.org", "", http.StatusUpgradeRequired},
		{"/ws", "http://127.0.0.1:3000", "", http.StatusUpgradeRequired},
		{"/ws", "http://evil.example.com", "evil.example.com", http.StatusForbidden}, // DNS rebinding
		{"/ws", "https://app.example.org", "app.example.org", http.StatusUpgradeRequired},
		{"/ws", "http://localhost:3000", "localhost", http.StatusUpgradeRequired},
	} {
		r, err := http.NewRequest(http.MethodGet, "http://"+address+c.path, nil)
		if err != nil {
			t.Fatal(err)
		}
		r.Host = cmp.Or(c.host, r.Host)
		if c.origin != "" {
			r.Header.Set("Origin", c.origin)
		}
		a, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(r)
		if err != nil {
			t.Fatal(err)
		}
		_ = a.Body.Close()
		if a.StatusCode != c.status {
			t.Errorf("%s with origin %q: status %d, want %d", c.path, c.origin, a.StatusCode, c.status)
		}
	}
}
