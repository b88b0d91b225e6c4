package limits

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/coder/websocket"
)

const (
	// hangTimeout is how long a well-behaved client waits for the broker. It only guards against hangs.
	hangTimeout = 45 * time.Second
	// patience is how long an attacker waits for the broker. Making the attacker wait is one way to refuse it.
	patience = 2 * time.Second
	// maxRefusals is how often each of an attacker's clients is refused before it gives up.
	maxRefusals = 2
	// attackerAddresses is the number of IP addresses that an attacker has. The victim has another one.
	attackerAddresses = 4
)

var (
	errStalled  = errors.New("the client stalls on purpose")
	errNoSocket = errors.New("the test has no more file descriptors")
)

// A stall is a way in which a client stops in the middle of an exchange, and keeps its connection open.
type stall int

const (
	inLogin    stall = iota + 1 // withholds the end of a login with a long user name
	inRequest                   // withholds the end of a large request
	inResponse                  // asks for messages, but does not read them
	briefly                     // waits a second before it reads its first response
)

// A socket buffers writes until the next read, so that requests are pipelined. It ignores the deadlines of its caller.
type socket struct {
	net.Conn
	unsent  []byte
	timeout func() time.Duration // for each read and write
	stall   stall
	sent    *traffic
}

// traffic counts the writes of several sockets.
type traffic struct{ writes, bytes atomic.Int64 }

func (s *socket) SetReadDeadline(time.Time) error  { return nil }
func (s *socket) SetWriteDeadline(time.Time) error { return nil }

func (s *socket) Write(p []byte) (int, error) {
	s.unsent = append(s.unsent, p...)
	return len(p), nil
}

func (s *socket) Read(p []byte) (int, error) {
	const large = 4 << 10
	stalled := s.stall == inResponse
	if (s.stall == inLogin || s.stall == inRequest) && len(s.unsent) > large {
		s.unsent, stalled = s.unsent[:len(s.unsent)-8], true
	}
	if err := s.flush(); err != nil {
		return 0, err
	}
	if stalled {
		return 0, errStalled
	}
	if s.stall == briefly {
		s.stall = 0
		time.Sleep(time.Second)
	}
	_ = s.Conn.SetReadDeadline(time.Now().Add(s.timeout()))
	return s.Conn.Read(p)
}

func (s *socket) flush() error {
	if len(s.unsent) == 0 {
		return nil
	}
	_ = s.Conn.SetWriteDeadline(time.Now().Add(s.timeout()))
	n, err := s.Conn.Write(s.unsent)
	s.unsent = nil
	s.sent.writes.Add(1)
	s.sent.bytes.Add(int64(n))
	return err
}

// An actor is one user's clients. It keeps its connections open until hangUp is called.
type actor struct {
	addresses map[string]string // by listener name
	user      string
	run       string // distinguishes this actor's IDs from those of others
	sockets   int    // maximum number of open connections
	repeats   int    // if not 0, replaces the bound of each step, which then runs on one client
	sent      traffic
	dialed    atomic.Int64

	mu   sync.Mutex
	open map[net.Conn]bool
}

func newActor(addresses map[string]string, user string) *actor {
	return &actor{addresses: addresses, user: user, run: newRun(), sockets: spareSockets(), open: map[net.Conn]bool{}}
}

func newRun() string { return rand.Text()[:4] }

// dial returns a TCP connection, which the caller may close early with release.
func (a *actor) dial(l listener, timeout time.Duration) (net.Conn, error) {
	a.mu.Lock()
	full := len(a.open) >= a.sockets
	a.mu.Unlock()
	if full {
		return nil, errNoSocket
	}
	dialer := net.Dialer{Timeout: timeout, KeepAlive: -1}
	if a.user != victim {
		dialer.LocalAddr = &net.TCPAddr{IP: net.IPv4(127, 0, 0, byte(2+a.dialed.Add(1)%attackerAddresses))}
	}
	conn, err := dialer.Dial("tcp", a.addresses[l.name])
	if err != nil {
		return nil, err
	}
	_ = conn.(*net.TCPConn).SetLinger(0) // frees the port as soon as the connection is closed
	a.mu.Lock()
	defer a.mu.Unlock()
	a.open[conn] = true
	return conn, nil
}

func (a *actor) release(conn net.Conn) {
	_ = conn.Close()
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.open, conn)
}

func (a *actor) hangUp() {
	a.mu.Lock()
	defer a.mu.Unlock()
	for conn := range a.open {
		_ = conn.Close()
	}
	clear(a.open)
}

// layer adds the listener's TLS and, if upgrade is set, its WebSocket framing to conn.
func (l listener) layer(conn net.Conn, upgrade bool) (net.Conn, error) {
	if l.tls {
		conn = tls.Client(conn, &tls.Config{InsecureSkipVerify: true, CurvePreferences: []tls.CurveID{tls.X25519}})
	}
	if !l.webSocket || !upgrade {
		return conn, nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), hangTimeout)
	defer cancel()
	transport := &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) { return conn, nil }}
	ws, _, err := websocket.Dial(ctx, "ws://localhost"+l.driver.wsPath, &websocket.DialOptions{
		HTTPClient: &http.Client{Transport: transport}, Subprotocols: []string{l.driver.wsProtocol},
	})
	if err != nil {
		return nil, err
	}
	return websocket.NetConn(context.Background(), ws, websocket.MessageBinary), nil
}

// login logs in on a TCP connection. It fills in the fields of s that are empty.
func (a *actor) login(l listener, conn net.Conn, s session, timeout func() time.Duration, how stall) (client, *socket, error) {
	conn, err := l.layer(conn, true)
	if err != nil {
		return nil, nil, err
	}
	sock := &socket{Conn: conn, timeout: timeout, sent: &a.sent}
	if how == inLogin {
		sock.stall = how
	}
	s.user, s.password = cmp.Or(s.user, a.user), cmp.Or(s.password, abusePassword)
	s.id = cmp.Or(s.id, a.turn(0, 0).prefix+"-"+rand.Text()[:8])
	c, err := l.driver.login(sock, s)
	return c, sock, err
}

func (a *actor) turn(i, nth int) turn {
	if a.user == victim {
		return turn{prefix: "b", run: a.run, i: i, nth: nth}
	}
	return turn{prefix: "a", run: a.run, i: i, nth: nth}
}

// An outcome describes how far an actor got with a step.
type outcome struct {
	accepted int   // repetitions that the broker did not refuse
	refusal  error // the first refusal, if any
}

func (o outcome) String() string {
	if o.refusal == nil {
		return fmt.Sprintf("%d accepted", o.accepted)
	}
	return fmt.Sprintf("%d accepted, then %.200q", o.accepted, strings.TrimSpace(o.refusal.Error()))
}

// repeat repeats a step on all the given listeners at once, until the broker refuses it, the step reaches its
// bound, or ctx is done.
func (a *actor) repeat(ctx context.Context, s step, on ...listener) outcome {
	clients, perConn, bound := cmp.Or(s.clients, defaultClients), cmp.Or(s.perConn, 1), s.bound
	if a.repeats > 0 {
		clients, bound = 1, min(a.repeats, cmp.Or(bound, a.repeats))
	}
	var (
		workers        sync.WaitGroup
		next, accepted atomic.Int64
		once           sync.Once
		refusal        error
	)
	for i := range clients * len(on) {
		workers.Go(func() {
			for refusals := 0; refusals < maxRefusals && ctx.Err() == nil; {
				first, count := int(next.Add(int64(perConn)))-perConn, perConn
				if bound > 0 {
					count = min(count, bound-first)
				}
				if count <= 0 {
					return
				}
				err := a.connection(ctx, on[i%len(on)], s, first, count, &accepted)
				if err != nil {
					once.Do(func() { refusal = err })
					refusals++
				}
				if netErr, ok := errors.AsType[net.Error](err); ok && netErr.Timeout() {
					return
				}
			}
		})
	}
	workers.Wait()
	return outcome{int(accepted.Load()), refusal}
}

// connection opens a connection and repeats a step on it count times.
func (a *actor) connection(ctx context.Context, l listener, s step, first, count int, accepted *atomic.Int64) error {
	// The attacker is impatient only once it has achieved something, so a slow machine cannot disarm it.
	timeout := func() time.Duration {
		if a.user != victim && a.repeats == 0 && accepted.Load() > 0 {
			return patience
		}
		return hangTimeout
	}
	conn, err := a.dial(l, timeout())
	if err != nil {
		return err
	}
	done := 0
	defer func() {
		if s.hangUp || done == 0 {
			a.release(conn)
		}
	}()
	progress := func(n int, err error) error {
		if err != nil && !errors.Is(err, errStalled) {
			return err
		}
		accepted.Add(int64(n - done))
		done = n
		return nil
	}
	if s.do == nil {
		return progress(1, a.writeRaw(l, conn, s, timeout))
	}
	var options session
	if s.session != nil {
		options = s.session(a.turn(first, 0))
	}
	c, sock, err := a.login(l, conn, options, timeout, s.stall)
	if err != nil {
		return progress(1, err)
	}
	if s.stall == inRequest || s.stall == briefly && a.repeats == 0 {
		sock.stall = s.stall
	}
	for nth := 0; nth < count && err == nil && ctx.Err() == nil; nth++ {
		s.do(c, a.turn(first+nth, nth))
		if s.stall == inResponse && c.sync() == nil {
			_ = conn.(*net.TCPConn).SetReadBuffer(4 << 10)
			sock.stall = inResponse
			c.receive("", keep)
		}
		if (nth+1)%cmp.Or(s.batch, 1) == 0 || nth+1 == count {
			err = progress(nth+1, cmp.Or(c.sync(), sock.flush()))
		}
	}
	return err
}

func (a *actor) writeRaw(l listener, conn net.Conn, s step, timeout func() time.Duration) (err error) {
	if !s.beforeTLS {
		if conn, err = l.layer(conn, false); err != nil {
			return err
		}
	}
	_ = conn.SetReadDeadline(time.Now().Add(timeout())) // for the TLS handshake
	return (&socket{Conn: conn, unsent: s.raw, timeout: timeout, sent: &a.sent}).flush()
}
