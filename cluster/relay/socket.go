package relay

import (
	"net"
	"slices"
	"sync"
	"weak"
)

// Socket keeps a listening socket bound while the node switches between primary and standby.
//
// While the node is the primary, a frontend accepts the socket's connections. While it is a standby, a [Forwarder]
// accepts them. Connections that arrive during a switch wait in the accept queue.
type Socket struct {
	ln       net.Listener
	accepted chan acceptResult
	closed   chan struct{}
	once     sync.Once
	done     chan struct{} // closed when the accept loop has exited

	mu       sync.Mutex // keeps requeue from starting a goroutine after the socket is closed
	requeued sync.WaitGroup

	connsMu sync.Mutex
	// conns holds the connections that listeners have returned. Wrapping them to learn when they close would hide their
	// vectored writes and splicing.
	conns []weak.Pointer[net.TCPConn]
}

type acceptResult struct {
	conn net.Conn
	err  error
}

// NewSocket takes ownership of ln.
func NewSocket(ln net.Listener) *Socket {
	s := &Socket{ln: ln, accepted: make(chan acceptResult), closed: make(chan struct{}), done: make(chan struct{})}
	go s.accept()
	return s
}

// accept calls ln.Accept in a loop. It hands each connection to the frontend or Forwarder that is currently accepting
// through [Socket.Listener]. It hands over errors too, so that the recipient can decide whether to retry.
func (s *Socket) accept() {
	defer close(s.done)
	for {
		c, err := s.ln.Accept()
		if !s.offer(c, err) {
			return
		}
	}
}

// offer waits for a listener to take the result of an Accept call. If the socket is closed first, offer closes the
// connection and returns false.
func (s *Socket) offer(c net.Conn, err error) bool {
	select {
	case s.accepted <- acceptResult{c, err}:
		return true
	case <-s.closed:
		if c != nil {
			_ = c.Close()
		}
		return false
	}
}

// requeue puts an accepted connection back, so that it can be accepted again. The caller must not have read from the
// connection.
func (s *Socket) requeue(c net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	select {
	case <-s.closed:
		_ = c.Close()
	default:
		s.requeued.Go(func() { s.offer(c, nil) })
	}
}

// track remembers a connection, which may be nil, for CloseAccepted.
func (s *Socket) track(c net.Conn) {
	if proxied, ok := c.(interface{ NetConn() net.Conn }); ok {
		c = proxied.NetConn()
	}
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return
	}
	s.connsMu.Lock()
	defer s.connsMu.Unlock()
	if len(s.conns) == cap(s.conns) {
		s.conns = slices.DeleteFunc(s.conns, func(p weak.Pointer[net.TCPConn]) bool { return p.Value() == nil })
		s.conns = slices.Grow(s.conns, len(s.conns))
	}
	s.conns = append(s.conns, weak.Make(tcp))
}

// CloseAccepted closes the connections that the socket's listeners have returned so far, without waiting for their users.
func (s *Socket) CloseAccepted() {
	s.connsMu.Lock()
	conns := s.conns
	s.conns = nil
	s.connsMu.Unlock()
	for _, p := range conns {
		if c := p.Value(); c != nil {
			_ = c.Close() // most are closed already
		}
	}
}

// Close unbinds the socket and unblocks Accept on its listeners. It may be called more than once.
func (s *Socket) Close() {
	s.once.Do(func() {
		s.mu.Lock()
		close(s.closed)
		s.mu.Unlock()
		s.requeued.Wait()
		_ = s.ln.Close()
		<-s.done
	})
}

// Listener returns a net.Listener that accepts the socket's connections. If an extra listener is given, the result
// accepts connections from both.
//
// Closing the result closes the extra listener, but the socket stays bound.
func (s *Socket) Listener(extra net.Listener) net.Listener {
	l := &socketListener{socket: s, extra: extra, merged: make(chan net.Conn), closed: make(chan struct{})}
	if extra != nil {
		l.merging.Go(l.merge)
	}
	return l
}

type socketListener struct {
	socket  *Socket
	extra   net.Listener
	merged  chan net.Conn
	closed  chan struct{}
	once    sync.Once
	merging sync.WaitGroup
}

// merge passes connections from the extra listener to Accept until that listener is closed.
func (l *socketListener) merge() {
	for {
		c, err := l.extra.Accept()
		if err != nil {
			return
		}
		select {
		case l.merged <- c:
		case <-l.closed:
			_ = c.Close()
		}
	}
}

func (l *socketListener) Accept() (net.Conn, error) {
	select {
	// Check first whether this listener is closed, because the select below picks at random among its ready cases. A
	// closed listener could otherwise take a connection meant for the socket's next listener.
	case <-l.closed:
		return nil, net.ErrClosed
	default:
	}
	select {
	case a := <-l.socket.accepted:
		l.socket.track(a.conn)
		return a.conn, a.err
	case c := <-l.merged:
		return c, nil
	case <-l.closed:
	case <-l.socket.closed:
	}
	return nil, net.ErrClosed
}

func (l *socketListener) Close() error {
	var err error
	l.once.Do(func() {
		close(l.closed)
		if l.extra != nil {
			err = l.extra.Close()
		}
		l.merging.Wait()
	})
	return err
}

func (l *socketListener) Addr() net.Addr { return l.socket.ln.Addr() }
