package push

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"github.com/coder/websocket"

	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/internal/crash"
)

// maxUpgradeHeaderBytes limits the HTTP headers of an upgrade request.
const maxUpgradeHeaderBytes = 16 << 10

// connKey is the context key for a request's underlying connection.
type connKey struct{}

func (s *Server) acceptWebSocket(l *frontends.Listener) error {
	timeout := s.options.loginTimeout // limits only the HTTP request, not the WebSocket connection that follows
	web := &http.Server{
		Handler:        http.HandlerFunc(s.upgrade),
		ReadTimeout:    timeout,
		WriteTimeout:   timeout,
		IdleTimeout:    timeout,
		MaxHeaderBytes: maxUpgradeHeaderBytes,
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			return context.WithValue(ctx, connKey{}, c)
		},
		ConnState: frontends.HTTPConnState,
		ErrorLog:  slog.NewLogLogger(s.options.Host.Logger.Handler(), slog.LevelDebug),
	}
	// Closing the HTTP server does not close the connections that were upgraded to WebSocket. They stay open until
	// Server.drain ends them.
	defer func() { _ = web.Close() }()
	return web.Serve(l)
}

// addHandler registers a running HTTP handler, so that Server.drain waits for it. If the server is already draining,
// addHandler registers nothing and returns false. Both steps run under s.mu, so that no handler can be added after
// Server.drain has started to wait.
func (s *Server) addHandler() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil {
		return false
	}
	s.handlers.Add(1)
	return true
}

// upgrade turns an HTTP request into a WebSocket connection and starts the goroutines that serve the connection. A
// listener serves only one protocol, so any path is accepted.
func (s *Server) upgrade(w http.ResponseWriter, r *http.Request) {
	defer crash.Guard()
	o := &s.options
	switch offered := r.Header.Values("Sec-WebSocket-Protocol"); {
	case !o.allowsOrigin(r):
		peer := r.Context().Value(connKey{}).(net.Conn).RemoteAddr()
		s.refusedOrigins.Warn(peer, "origin", r.Header.Get("Origin"), "setting", "allowed_origins")
		http.Error(w, "This origin is not allowed. Add it to allowed_origins.", http.StatusForbidden)
	case len(offered) > 0 && !o.supportsAny(offered):
		supported := strings.Join(o.Subprotocols, " and ")
		http.Error(w, "The supported subprotocols are "+supported+".", http.StatusBadRequest)
	case !s.addHandler():
		http.Error(w, "The server is shutting down.", http.StatusServiceUnavailable)
	default:
		defer s.handlers.Done()
		// InsecureSkipVerify disables the library's origin check, which allowsOrigin replaces.
		socket := &webSocket{conn: r.Context().Value(connKey{}).(net.Conn), binary: o.BinaryOnly}
		accept := &websocket.AcceptOptions{
			Subprotocols: o.Subprotocols, InsecureSkipVerify: true, OnPingReceived: socket.onPing,
		}
		ws, err := websocket.Accept(w, r, accept)
		if err != nil {
			return // Accept has written the response
		}
		ws.SetReadLimit(-1) // the MQTT or STOMP parser enforces its own size limits
		socket.ws = ws
		socket.pipeReader, socket.pipeWriter = net.Pipe()
		// Some panics must crash the process (see recoverPanic), but net/http recovers every panic in a handler. Serve
		// the connection on a new goroutine to avoid that recovery.
		s.handlers.Go(func() { s.newConn(socket, socket.conn.(*frontends.Conn)).serve() })
		s.handlers.Go(socket.receive)
	}
}

// supportsAny reports whether the Sec-WebSocket-Protocol headers offer a supported subprotocol.
func (o *Options) supportsAny(offered []string) bool {
	for _, list := range offered {
		for one := range strings.SplitSeq(list, ",") {
			matches := func(known string) bool { return strings.EqualFold(known, strings.TrimSpace(one)) }
			if slices.ContainsFunc(o.Subprotocols, matches) {
				return true
			}
		}
	}
	return false
}

// allowsOrigin reports whether a request may open a WebSocket. One of these must be true:
//   - There is no Origin header.
//   - The origin matches allowed_origins.
//   - The origin has the same host as the Host header, on any port.
//
// An attacker's page can make its origin match the Host header by pointing its own domain at the broker (DNS
// rebinding). Without authentication or TLS, a match therefore counts only if [frontends.IsOwnName] or
// [frontends.IsLANName] also accepts the Host header.
func (o *Options) allowsOrigin(r *http.Request) bool {
	origin := r.Header.Get("Origin")
	if origin == "" {
		return true // not a browser: browsers always send an Origin header
	}
	u, err := url.Parse(origin)
	if err != nil {
		return false
	}
	requested := &url.URL{Host: r.Host}
	conn, _ := r.Context().Value(connKey{}).(net.Conn)
	accepted, _ := conn.(*frontends.Conn)
	needsLogin := o.Host.AuthRequired() && (accepted == nil || !accepted.AllowsAnonymous())
	local, _ := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	ownName := frontends.IsOwnName(r.Host, o.Host.AllowedHosts) || frontends.IsLANName(r.Host, local)
	trusted := needsLogin || frontends.IsTLS(conn) || ownName
	if u.Hostname() != "" && strings.EqualFold(u.Hostname(), requested.Hostname()) && trusted {
		return true
	}
	return o.Host.Protocols.AllowsOrigin(origin)
}

// webSocket adapts a WebSocket connection to net.Conn.
//
// A net.Conn must stay usable after a read times out, but package websocket closes the connection when a read is
// canceled. To avoid canceling those reads, a goroutine copies incoming messages into a pipe. Read and its deadline
// then affect only the pipe.
type webSocket struct {
	ws         *websocket.Conn
	conn       net.Conn // underlying connection
	pipeReader net.Conn // read end of the pipe
	pipeWriter net.Conn
	binary     bool         // if set, a text message closes the connection
	text       atomic.Bool  // the client's first message was text
	linger     atomic.Int64 // how long Close waits for the client's close frame, in nanoseconds
	once       sync.Once
	err        error

	mu            sync.Mutex
	writeDeadline time.Time          // zero means none
	writeTimer    *time.Timer        // cancels the current Write at the deadline
	cancelWrite   context.CancelFunc // nil unless a Write is in progress
	inMessage     bool               // a message has been begun but not completely written
	pong          []byte             // the frame to send after that message, or nil
}

// onPing reports whether package websocket may respond to a ping. It would close the connection if the pong had to wait
// five seconds for a message that the client reads slowly. Such a pong follows the message instead. Only the latest ping
// needs one (RFC 6455, section 5.5.3).
func (s *webSocket) onPing(_ context.Context, payload []byte) bool {
	const finalPong = 0x8a // the FIN bit and the opcode of a pong (RFC 6455, section 5.2)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.inMessage {
		s.pong = append([]byte{finalPong, byte(len(payload))}, payload...) // a ping has at most 125 bytes
	}
	return !s.inMessage
}

// sendDelayedPong sends the pong that has waited for a message. The context is that of the message's write.
func (s *webSocket) sendDelayedPong(ctx context.Context) error {
	for {
		s.mu.Lock()
		pong := s.pong
		s.pong = nil
		s.inMessage = pong != nil // a ping that arrives during the write below must wait too
		s.mu.Unlock()
		if pong == nil {
			return nil
		}
		stop := context.AfterFunc(ctx, func() { _ = frontends.Unwrap(s).Close() }) // enforces the write deadline
		_, err := s.conn.Write(pong)
		stop()
		if err != nil {
			return err
		}
	}
}

// receive copies the client's messages into the pipe until the connection ends.
func (s *webSocket) receive() {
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
			// Copying the message failed, either because the socket failed or because the pipe was closed. Setting a
			// deadline succeeds only on an open pipe. If the call below succeeds, it was therefore the socket that
			// failed.
			if s.pipeReader.SetReadDeadline(time.Time{}) == nil {
				return
			}
			// The pipe was closed, so webSocket.Close has been called. Discard input until the client's close frame
			// arrives.
			if _, err := io.Copy(io.Discard, message); err != nil {
				return
			}
		}
	}
}

// NetConn returns the underlying connection.
func (s *webSocket) NetConn() net.Conn { return s.conn }

// Read reads the client's messages as a byte stream.
func (s *webSocket) Read(p []byte) (int, error) { return s.pipeReader.Read(p) }

// Write sends p as one WebSocket message.
func (s *webSocket) Write(p []byte) (int, error) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	s.setCancelWrite(cancel) // applies the write deadline, and delays pongs until the message ends
	defer s.setCancelWrite(nil)
	if err := s.ws.Write(ctx, s.messageType(p), p); err != nil {
		return 0, err
	}
	return len(p), s.sendDelayedPong(ctx)
}

// messageType returns text if all parts of a message are valid UTF-8 and the client's first message was text, and
// otherwise binary.
func (s *webSocket) messageType(parts ...[]byte) websocket.MessageType {
	if s.text.Load() && !slices.ContainsFunc(parts, func(p []byte) bool { return !utf8.Valid(p) }) {
		return websocket.MessageText
	}
	return websocket.MessageBinary
}

// chunkWriter returns a function that writes the next chunks of the given output. Unless the protocol is a binary stream,
// all chunks form one message, because clients expect whole frames and a chunk can end inside a UTF-8 character.
func (s *webSocket) chunkWriter(output [][]byte) func(net.Buffers) error {
	var w io.Writer = s
	if !s.binary {
		f := &fragmentWriter{socket: s, parts: output}
		for _, part := range output {
			f.unwritten += len(part)
		}
		w = f
	}
	return func(chunks net.Buffers) error {
		_, err := chunks.WriteTo(w)
		return err
	}
}

// SetLinger sets how long Close waits for the client's close frame.
func (s *webSocket) SetLinger(d time.Duration) { s.linger.Store(int64(d)) }

// Close closes the connection. If SetLinger has set a timeout, Close first performs the WebSocket closing handshake.
func (s *webSocket) Close() error {
	s.once.Do(func() {
		_ = s.pipeReader.Close() // closing a pipe never fails
		if d := time.Duration(s.linger.Load()); d > 0 {
			// Close the socket itself, because CloseNow only waits for a handshake that has begun.
			timeout := time.AfterFunc(d, func() { _ = frontends.Unwrap(s).Close() })
			s.err = s.ws.Close(websocket.StatusNormalClosure, "")
			timeout.Stop()
		}
		_ = s.ws.CloseNow() // fails if already closed
	})
	return s.err
}

// LocalAddr returns the server's address.
func (s *webSocket) LocalAddr() net.Addr { return s.conn.LocalAddr() }

// RemoteAddr returns the client's address.
func (s *webSocket) RemoteAddr() net.Addr { return s.conn.RemoteAddr() }

// SetDeadline sets the read and write deadlines.
func (s *webSocket) SetDeadline(t time.Time) error {
	if err := s.SetWriteDeadline(t); err != nil {
		return err
	}
	return s.SetReadDeadline(t)
}

// SetReadDeadline sets the read deadline. A read that times out leaves the connection usable.
func (s *webSocket) SetReadDeadline(t time.Time) error { return s.pipeReader.SetReadDeadline(t) }

// SetWriteDeadline sets the deadline of current and future writes. A write that times out closes the connection.
func (s *webSocket) SetWriteDeadline(t time.Time) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.writeDeadline = t
	s.watchWriteLocked()
	return nil
}

// setCancelWrite records the function that cancels the Write in progress. Pass nil when that Write has ended.
func (s *webSocket) setCancelWrite(f context.CancelFunc) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cancelWrite = f
	s.inMessage = s.inMessage || f != nil // sendDelayedPong clears it, because a message can take several writes
	s.watchWriteLocked()
}

// watchWriteLocked applies the deadline to the current Write. Package websocket has no deadlines, only contexts.
func (s *webSocket) watchWriteLocked() {
	if s.writeTimer != nil {
		s.writeTimer.Stop()
		s.writeTimer = nil
	}
	if s.cancelWrite != nil && !s.writeDeadline.IsZero() {
		s.writeTimer = time.AfterFunc(time.Until(s.writeDeadline), s.cancelWrite)
	}
}

// fragmentWriter sends one WebSocket message in fragments (RFC 6455, section 5.4), so that each can have its own write
// deadline.
type fragmentWriter struct {
	socket    *webSocket
	parts     [][]byte // the message
	unwritten int      // bytes of it
	ctx       context.Context
	w         io.WriteCloser // nil before the first Write
	cancel    context.CancelFunc
}

// Write sends p, which must be the next part of the message. The last part ends the message.
func (f *fragmentWriter) Write(p []byte) (n int, err error) {
	if f.w == nil {
		f.ctx, f.cancel = context.WithCancel(context.Background())
		f.w, err = f.socket.ws.Writer(f.ctx, f.socket.messageType(f.parts...))
		if err != nil {
			return 0, err
		}
	}
	f.socket.setCancelWrite(f.cancel)
	defer f.socket.setCancelWrite(nil)
	n, err = f.w.Write(p)
	f.unwritten -= n
	if err != nil || f.unwritten > 0 {
		return n, err
	}
	if err := f.w.Close(); err != nil {
		return n, err
	}
	return n, f.socket.sendDelayedPong(f.ctx)
}
