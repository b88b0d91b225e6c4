package push

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/internal/bufpool"
	"github.com/leasemq/broker/internal/loglimit"
	"github.com/leasemq/broker/plugins"
)

// Options describes a protocol to a [Server].
type Options struct {
	Name       string // plugin name, as passed to [Config.Listeners]
	Host       plugins.Host
	Config     Config
	Broker     plugins.Broker // if set, consumers' permissions are rechecked whenever the ACL changes
	NewHandler func(*Conn) Handler

	Refusal      []byte   // sent to a plaintext client that exceeds the connection limit
	Subprotocols []string // WebSocket subprotocols, in order of preference
	BinaryOnly   bool     // reject WebSocket text messages

	loginTimeout time.Duration // time allowed from accept to login; default 10 seconds
}

// ErrIdle is returned by [Handler.Serve] when the client is likely to stay silent for a long time. The connection stays
// open, and the server calls Serve again on a new goroutine.
//
// The new goroutine saves memory. Executing a request grows a goroutine's stack, and the runtime does not shrink the
// stack of a blocked reader back to its initial size.
var ErrIdle = errors.New("connection is idle")

// A Handler implements the protocol for one connection.
type Handler interface {
	// The Handler also implements plugins.Conn, for the node's list of connections. The Info and Close methods are
	// called only after [Conn.BeginSession] has added the connection to that list.
	plugins.Conn
	// Serve reads and executes requests until the connection ends. It may also return [ErrIdle].
	Serve() error
	// Finish is called with Serve's result, or after a recovered panic. It must:
	//   1. Send the final responses.
	//   2. Call [Conn.StopLocked] and [Conn.WaitConsumers].
	//   3. Release the session.
	//
	// The server then flushes the write buffer and closes the socket.
	Finish(error)
}

// Server serves one protocol until this node stops being the primary.
type Server struct {
	options      Options
	ctx          context.Context // set by Serve; canceled when draining begins
	handlers     sync.WaitGroup
	workers      workerPool
	buffers      sync.Pool    // *[]byte
	largeBuffers bufpool.Pool // write buffers above maxPooledBuffer
	deliveries   sync.Pool    // *[]core.Delivery

	refusedOrigins, foreignFilters, ignoredOptions, tooLarge *frontends.SampledLogger
	ackTimeouts, slowConsumers, evictions                    *frontends.SampledLogger

	failures loglimit.Limiter // for LogError

	mu        sync.Mutex
	conns     map[net.Conn]*Conn // by socket; nil while the socket lingers
	listeners []*frontends.Listener
}

// NewServer returns a server for the given protocol.
func NewServer(o Options) *Server {
	o.loginTimeout = cmp.Or(o.loginTimeout, 10*time.Second)
	s := &Server{
		options: o,
		conns:   make(map[net.Conn]*Conn),

		refusedOrigins: frontends.NewSampledLogger(o.Name, "WebSocket origin refused", o.Host.Logger),
		ackTimeouts: frontends.NewSampledLogger(
			o.Name, "acknowledgement timeout; closing the connection", o.Host.Logger,
		),
		ignoredOptions: frontends.NewSampledLogger(o.Name, "option has no effect", o.Host.Logger),
		foreignFilters: frontends.NewSampledLogger(
			o.Name, "subscription uses the wildcards of another protocol", o.Host.Logger,
		),
		evictions:     frontends.NewSampledLogger(o.Name, "closing connection to free memory", o.Host.Logger),
		slowConsumers: frontends.NewSampledLogger(o.Name, "closing slow consumer", o.Host.Logger),
		tooLarge:      frontends.NewSampledLogger(o.Name, frontends.LogTooLarge, o.Host.Logger),
	}
	s.failures.Burst = loglimit.FailureBurst
	s.workers.wake.L = &s.workers.mu
	s.workers.seed = maphash.MakeSeed()
	return s
}

// Serve accepts connections until ctx is canceled or a listener fails. It then closes the connections gracefully. Call
// it only once.
//
// The keys of the listeners map are the names from [Config.Listeners].
func (s *Server) Serve(ctx context.Context, listeners map[string]net.Listener) error {
	defer s.workers.close()
	group, ctx := errgroup.WithContext(ctx)
	s.ctx = ctx
	o := &s.options
	if o.Broker != nil {
		group.Go(func() error { s.watchAccess(ctx, o.Broker.Client(core.Principal{Broker: true})); return nil })
	}
	for name, ln := range listeners {
		limits := frontends.Limits{
			Connections: o.Config.MaxConnections,
			Evict:       true,
			Refusal:     o.Refusal,
			Memory:      o.Host.Memory,
			ConnBytes:   connBytes,
			Traffic:     o.Host.Traffic,
		}
		accept := s.acceptTCP
		if strings.HasPrefix(name, o.Name+"_ws") {
			accept = s.acceptWebSocket
			limits.ConnBytes = webSocketBytes
		}
		l := frontends.NewListener(ln, limits, o.Host.Logger)
		s.mu.Lock()
		s.listeners = append(s.listeners, l)
		s.mu.Unlock()
		group.Go(func() error {
			if err := accept(l); ctx.Err() == nil {
				return fmt.Errorf("%s: serve %s: %w", o.Name, l.Addr(), err)
			}
			return nil
		})
	}
	<-ctx.Done()
	for _, l := range s.listeners {
		_ = l.Close()
	}
	err := group.Wait()
	s.drain()
	return err
}

func (s *Server) acceptTCP(l *frontends.Listener) error {
	for {
		socket, err := l.Accept()
		if err != nil {
			return err
		}
		s.handlers.Go(func() { s.newConn(socket, socket.(*frontends.Conn)).serve() })
	}
}

// drain stops reading from all connections and waits until pending responses have been sent. It closes any connection
// that takes too long.
func (s *Server) drain() {
	s.mu.Lock()
	conns := maps.Clone(s.conns)
	s.mu.Unlock()
	for socket, c := range conns {
		if c != nil {
			c.interrupt()
		} else {
			_ = frontends.Unwrap(socket).SetReadDeadline(time.Unix(1, 0)) // stop lingering
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), frontends.MaxDrain-time.Second)
	defer cancel()
	for _, l := range s.listeners {
		if l.Wait(ctx) != nil {
			open, _, _ := l.Counts()
			s.options.Host.Logger.Warn("closing connections that did not drain",
				"frontend", s.options.Name, "connections", open)
			l.CloseConns()
		}
	}
	s.handlers.Wait()
}

// Conns returns the connections that are open now. It leaves out those whose sockets only linger.
func (s *Server) Conns() []*Conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(slices.Collect(maps.Values(s.conns)), func(c *Conn) bool { return c == nil })
}

// LogError logs a failure whose cause no client is told, unless that cause is a shutdown. It is rate-limited.
func (s *Server) LogError(message string, err error) {
	if !errors.Is(err, core.ErrStopped) && !errors.Is(err, context.Canceled) {
		s.failures.LogError(s.options.Host.Logger, message, "frontend", s.options.Name, "error", err)
	}
}
