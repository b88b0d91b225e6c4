package sqs

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/plugins"
)

// Per-connection buffer sizes. The read buffer must hold the whole header, including the URL of a Query GET
// and a session token.
const (
	readBufferBytes  = 16 << 10
	writeBufferBytes = 4 << 10
)

// Server is the SQS frontend. It is made by New and serves any number of
// listeners.
type Server struct {
	options        Options
	client         door         // of nobody in particular
	broker         door         // the broker's own
	now            func() int64 // the core's clock, milliseconds since the epoch
	actions        map[string]action
	doorOf         func(core.Principal) door
	keys           atomic.Pointer[keyring] // nil: signatures are not looked at
	requests       sync.Pool               // of *call
	purged         cooldowns               // names of queues
	deleted        cooldowns
	unread         unread
	accountWarning sync.Once // another account was named, and the log tells
	handler        func(ctx context.Context, rc *fasthttp.RequestCtx)
}

// NewServer returns the frontend of engine.
func NewServer(engine plugins.Broker, o Options) (*Server, error) {
	client := func(p core.Principal) door {
		c := engine.Client(p)
		return door{messages: c, queues: c, moves: c}
	}
	return newServer(client, engine.Now, o)
}

// newServer returns a Server whose principals reach the core by the doors that
// doorOf opens.
func newServer(doorOf func(core.Principal) door, now func() int64, o Options) (*Server, error) {
	o, err := o.withDefaults()
	if err != nil {
		return nil, fmt.Errorf("sqs: %w", err)
	}
	s := &Server{
		options: o, client: doorOf(core.Principal{}), broker: doorOf(core.Principal{Broker: true}), doorOf: doorOf, now: now,
		actions: make(map[string]action),
	}
	for _, a := range actions() {
		s.actions[a.name] = a
	}
	if err := s.SetAccessKeys(o.AccessKeys); err != nil {
		return nil, fmt.Errorf("sqs: %w", err)
	}
	s.requests.New = func() any { return newRequest(s) }
	s.handler = s.handle
	return s, nil
}

// Name is "sqs".
func (s *Server) Name() string { return "sqs" }

// serve handles requests on ln until ctx is canceled, then drains. Long polls end when ctx is canceled or the
// engine drains.
func (s *Server) Serve(ctx context.Context, ln net.Listener) error {
	l := frontends.NewListener(ln, frontends.Limits{
		Connections: s.options.MaxConnections,
		PerAddress:  s.options.MaxPerAddress,
		Refusal:     refusal(),
	}, s.options.Logger)
	http := s.newHTTP(ctx)
	served := make(chan error, 1)
	go func() { served <- http.Serve(l) }()
	select {
	case err := <-served:
		_ = l.Close() // the accept error is the one to report
		s.drain(http, l)
		if err == nil {
			err = net.ErrClosed // the listener was closed externally
		}
		return fmt.Errorf("sqs: serve %s: %w", ln.Addr(), err)
	case <-ctx.Done():
	}
	err := l.Close()
	s.drain(http, l)
	<-served
	if err != nil {
		return fmt.Errorf("sqs: close %s: %w", ln.Addr(), err)
	}
	return nil
}

// drain waits for in-flight requests to complete, then closes all connections.
func (s *Server) drain(http *fasthttp.Server, l *frontends.Listener) {
	ctx, cancel := context.WithTimeout(context.Background(), frontends.MaxDrain)
	defer cancel()
	// Responses now carry Connection: close. fasthttp would wait several seconds for new connections that
	// have not sent a request, so close those here.
	stopped := make(chan error, 1)
	go func() { stopped <- http.ShutdownWithContext(ctx) }()
	l.CloseIdle()
	if err := <-stopped; err != nil {
		open, _, _ := l.Counts()
		s.options.Logger.Warn("closing connections that did not drain", "frontend", s.Name(), "connections", open, "error", err)
	}
	l.CloseConns()
}

// newHTTP returns a fasthttp server whose long polls end with ctx.
func (s *Server) newHTTP(ctx context.Context) *fasthttp.Server {
	return &fasthttp.Server{
		Handler:            func(rc *fasthttp.RequestCtx) { s.handler(ctx, rc) },
		ErrorHandler:       s.badHTTP,
		HeaderReceived:     s.refuseLarge,
		ConnState:          markBusy,
		Concurrency:        s.options.MaxConnections + 1, // lets the Listener reject first, with an SQS error
		ReadBufferSize:     readBufferBytes,
		WriteBufferSize:    writeBufferBytes,
		ReadTimeout:        s.options.HeaderTimeout,
		IdleTimeout:        s.options.IdleTimeout,
		MaxRequestBodySize: s.options.BodyBytesMax,
		// The handler reads the body itself, because fasthttp would allocate the full Content-Length up
		// front.
		StreamRequestBody:            true,
		DisablePreParseMultipartForm: true,
		NoDefaultServerHeader:        true,
		NoDefaultContentType:         true,
		LazyRequestTime:              true,
		SecureErrorLogMessage:        true,
		Logger:                       httpLog{s.options.Logger},
	}
}

// markBusy tells the Listener which connections owe an answer.
func markBusy(c net.Conn, state fasthttp.ConnState) {
	if c, ok := c.(*frontends.Conn); ok {
		c.SetBusy(state == fasthttp.StateActive)
	}
}

// httpLog adapts fasthttp's logger. Its messages concern client disconnects and malformed requests, which
// need no operator attention.
type httpLog struct{ log *slog.Logger }

// Printf logs at debug level.
func (l httpLog) Printf(format string, args ...any) {
	if l.log.Enabled(context.Background(), slog.LevelDebug) {
		l.log.Debug("http", "message", fmt.Sprintf(format, args...))
	}
}

// maxCooldowns limits the size of a cooldowns set. Further queues are simply not rate-limited.
const maxCooldowns = 10_000

// cooldownMillis is the waiting period behind PurgeQueueInProgress and QueueDeletedRecently.
const cooldownMillis = int64(time.Minute / time.Millisecond)

// cooldowns tracks queues that were purged or deleted in the last minute. It is not persisted, because these
// limits exist only for compatibility with AWS.
type cooldowns struct {
	mu sync.Mutex
	at map[string]int64 // start times, in Unix milliseconds
}

// start begins a cooldown for name. It returns false if one is already active.
func (r *cooldowns) start(name string, now int64) (fresh bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.activeLocked(name, now) {
		return false
	}
	if r.at == nil {
		r.at = make(map[string]int64)
	}
	if len(r.at) >= maxCooldowns {
		for n := range r.at {
			if !r.activeLocked(n, now) {
				delete(r.at, n)
			}
		}
	}
	if len(r.at) < maxCooldowns {
		r.at[name] = now
	}
	return true
}

// active reports whether name is in its cooldown period.
func (r *cooldowns) active(name string, now int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.activeLocked(name, now)
}

func (r *cooldowns) activeLocked(name string, now int64) bool {
	at, ok := r.at[name]
	return ok && now-at < cooldownMillis
}

// forget ends the cooldown for name.
func (r *cooldowns) forget(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.at, name)
}
