package frontends

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"github.com/coder/websocket"
)

// maxUpgradeHeader bounds the header of a request, in bytes.
const maxUpgradeHeader = 16 << 10

// WebSockets says how a wire is spoken over WebSocket.
type WebSockets struct {
	Paths        []string // where it is spoken, such as "/ws"
	Subprotocols []string // in the order of preference
	// Origins lists the hosts whose pages may connect, such as "*.example.org",
	// besides the broker's own host.
	Origins []string
	// UsesAuth says that clients have to prove who they are. Else a page may connect by a
	// name of its own that stands for this machine only if Origins lists it.
	UsesAuth bool
	// BinaryOnly ends a connection that sends text. Otherwise answers are text for
	// a client whose first message was text, and binary where they are not UTF-8.
	BinaryOnly bool
	Timeout    time.Duration // of a request and its answer
	Logger     *slog.Logger
	// Conn serves one connection to its end and closes it.
	Conn func(socket *WebSocket)
}

// Serve accepts connections on l until ctx is done. It returns what has to be
// waited for, besides l, until no connection is left, and an error if l failed.
func (o *WebSockets) Serve(ctx context.Context, l *Listener) (*sync.WaitGroup, error) {
	h := &upgrader{options: o}
	web := &http.Server{
		Handler:        h,
		ReadTimeout:    o.Timeout, // of a whole request: it ends with the upgrade
		WriteTimeout:   o.Timeout, // the same
		IdleTimeout:    o.Timeout,
		MaxHeaderBytes: maxUpgradeHeader,
		ConnContext:    func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, connKey{}, c) },
		ErrorLog:       slog.NewLogLogger(o.Logger.Handler(), slog.LevelDebug),
	}
	// Close spares the connections that have been upgraded: those drain.
	stop := context.AfterFunc(ctx, func() { _ = web.Close() })
	defer stop()
	err := web.Serve(l)
	if ctx.Err() == nil {
		_ = web.Close() // it has failed already
	} else {
		err = nil
	}
	return h.close(), err
}

// connKey is where the context of a request has its connection.
type connKey struct{}

// upgrader answers HTTP requests: it makes WebSocket connections of them.
type upgrader struct {
	options *WebSockets

	mu      sync.Mutex
	closed  bool
	serving sync.WaitGroup
}

// close lets no further connection in.
func (u *upgrader) close() *sync.WaitGroup {
	u.mu.Lock()
	u.closed = true
	u.mu.Unlock()
	return &u.serving
}

func (u *upgrader) enter() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if !u.closed {
		u.serving.Add(1)
	}
	return !u.closed
}

// ServeHTTP serves one connection to its end.
func (u *upgrader) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	o := u.options
	if !slices.Contains(o.Paths, r.URL.Path) {
		http.Error(w, "WebSocket is spoken at "+strings.Join(o.Paths, " and ")+".", http.StatusNotFound)
		return
	}
	if !o.allowsOrigin(r) {
		http.Error(w, "Pages of this origin may not connect.", http.StatusForbidden)
		return
	}
	if offered := r.Header.Values("Sec-WebSocket-Protocol"); len(offered) > 0 && !o.speaks(offered) {
		http.Error(w, "What is spoken here is "+strings.Join(o.Subprotocols, " and ")+".", http.StatusBadRequest)
		return
	}
	if !u.enter() {
		http.Error(w, "The server is shutting down.", http.StatusServiceUnavailable)
		return
	}
	defer u.serving.Done()
	ws, err := websocket.Accept(w, r, &websocket.AcceptOptions{
		Subprotocols:       o.Subprotocols,
		InsecureSkipVerify: true, // allowsOrigin has looked
	})
	if err != nil {
		return // it has answered
	}
	ws.SetReadLimit(-1) // what is spoken has its own limits
	socket := newWebSocket(ws, r, o.BinaryOnly)
	o.Conn(socket)
	_ = socket.Close() // Conn has closed it
	socket.receiver.Wait()
}

// speaks tells whether one of the subprotocols that a client offers is spoken.
func (o *WebSockets) speaks(offered []string) bool {
	for _, list := range offered {
		for one := range strings.SplitSeq(list, ",") {
			if slices.ContainsFunc(o.Subprotocols, func(known string) bool { return strings.EqualFold(known, strings.TrimSpace(one)) }) {
				return true
			}
		}
	}
	return false
}

// allowsOrigin tells whether the page that asks for a connection, if it is one,
// may have it: one of the same host, on any port, or of a host that is listed.
func (o *WebSockets) allowsOrigin(r *http.Request) bool {
	origin := r.Header.Get("Origin")
	if origin == "" {
		return true // no browser
	}
	u, err := url.Parse(origin)
	if err != nil {
		return false
	}
	asked := &url.URL{Host: r.Host}
	local, _ := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	if u.Hostname() != "" && strings.EqualFold(u.Hostname(), asked.Hostname()) && (o.UsesAuth || IsOwnName(r.Host, local)) {
		return true
	}
	for _, pattern := range o.Origins {
		if ok, err := path.Match(strings.ToLower(pattern), strings.ToLower(u.Host)); ok && err == nil {
			return true
		}
	}
	return false
}

// WebSocket adapts a WebSocket connection to net.Conn. A goroutine copies incoming messages into a pipe,
// because canceling a read in package websocket would close the connection.
type WebSocket struct {
	ws         *websocket.Conn
	conn       net.Conn // underlying connection
	pipeReader net.Conn // read end of the pipe
	pipeWriter net.Conn
	receiver   sync.WaitGroup
	remote     wsAddr
	binary     bool         // a text message closes the connection
	text       atomic.Bool  // the client's first message was text
	linger     atomic.Int64 // nanoseconds
	once       sync.Once
	err        error

	mu            sync.Mutex
	writeDeadline time.Time          // zero means none
	writeTimer    *time.Timer        // cancels the current Write at the deadline
	cancelWrite   context.CancelFunc // nil unless a Write is in progress
}

type wsAddr string

// Network is "websocket".
func (a wsAddr) Network() string { return "websocket" }

// String returns the address of the peer.
func (a wsAddr) String() string { return string(a) }

func newWebSocket(ws *websocket.Conn, r *http.Request, binary bool) *WebSocket {
	near, far := net.Pipe()
	s := &WebSocket{ws: ws, pipeReader: near, pipeWriter: far, remote: wsAddr(r.RemoteAddr), binary: binary}
	if s.conn, _ = r.Context().Value(connKey{}).(net.Conn); s.conn == nil {
		s.conn = near
	}
	s.receiver.Go(s.receive)
	return s
}

// receive copies the client's messages into the pipe until the connection ends.
func (s *WebSocket) receive() {
	defer func() { _ = s.pipeWriter.Close() }()
	first := true
	for {
		kind, message, err := s.ws.Reader(context.Background())
		if err != nil {
			return
		}
		if s.binary && kind != websocket.MessageBinary {
			_ = s.ws.Close(websocket.StatusUnsupportedData, "only binary messages are supported")
			return
		}
		if first {
			s.text.Store(kind == websocket.MessageText)
			first = false
		}
		if _, err := io.Copy(s.pipeWriter, message); err != nil {
			if s.pipeReader.SetReadDeadline(time.Time{}) == nil { // the pipe is open, so the connection failed
				return
			}
			// Close is in progress: discard input until the client's close frame.
			if _, err := io.Copy(io.Discard, message); err != nil {
				return
			}
		}
	}
}

// NetConn returns the underlying connection.
func (s *WebSocket) NetConn() net.Conn { return s.conn }

// Read reads the client's messages as a byte stream.
func (s *WebSocket) Read(p []byte) (int, error) { return s.pipeReader.Read(p) }

// Write sends p as one message. It uses text if the client's first message was text and p is valid UTF-8.
func (s *WebSocket) Write(p []byte) (int, error) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	s.setCancelWrite(cancel)
	defer s.setCancelWrite(nil)
	kind := websocket.MessageBinary
	if s.text.Load() && utf8.Valid(p) {
		kind = websocket.MessageText
	}
	if err := s.ws.Write(ctx, kind, p); err != nil {
		return 0, err
	}
	return len(p), nil
}

// SetLinger sets how long Close waits for the client's close frame.
func (s *WebSocket) SetLinger(d time.Duration) { s.linger.Store(int64(d)) }

// Close closes the connection, with a closing handshake if a linger time is set.
func (s *WebSocket) Close() error {
	s.once.Do(func() {
		_ = s.pipeReader.Close() // closing a pipe never fails
		if d := time.Duration(s.linger.Load()); d > 0 {
			late := time.AfterFunc(d, func() { _ = s.ws.CloseNow() })
			s.err = s.ws.Close(websocket.StatusNormalClosure, "")
			late.Stop()
		}
		_ = s.ws.CloseNow() // fails if already closed
	})
	return s.err
}

// LocalAddr is that of the pipe.
func (s *WebSocket) LocalAddr() net.Addr { return s.pipeReader.LocalAddr() }

// RemoteAddr is that of the client.
func (s *WebSocket) RemoteAddr() net.Addr { return s.remote }

// SetDeadline sets both deadlines.
func (s *WebSocket) SetDeadline(t time.Time) error {
	if err := s.SetWriteDeadline(t); err != nil {
		return err
	}
	return s.SetReadDeadline(t)
}

// SetReadDeadline sets the read deadline. The connection remains usable after it expires.
func (s *WebSocket) SetReadDeadline(t time.Time) error { return s.pipeReader.SetReadDeadline(t) }

// SetWriteDeadline sets the deadline of current and future writes. A write that times out closes the
// connection.
func (s *WebSocket) SetWriteDeadline(t time.Time) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.writeDeadline = t
	s.watchWriteLocked()
	return nil
}

// setCancelWrite records the current Write's cancel function, or nil when the Write has ended.
func (s *WebSocket) setCancelWrite(f context.CancelFunc) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cancelWrite = f
	s.watchWriteLocked()
}

func (s *WebSocket) watchWriteLocked() {
	if s.writeTimer != nil {
		s.writeTimer.Stop()
		s.writeTimer = nil
	}
	if s.cancelWrite != nil && !s.writeDeadline.IsZero() {
		s.writeTimer = time.AfterFunc(time.Until(s.writeDeadline), s.cancelWrite)
	}
}
