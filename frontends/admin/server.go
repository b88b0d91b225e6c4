package admin

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/pprof"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/admin/console"
)

// HTTP server limits.
const (
	maxHeaderBytes      = 64 << 10
	headerWait          = 10 * time.Second
	readWait            = 60 * time.Second
	writeWait           = 90 * time.Second
	idleWait            = 2 * time.Minute
	maxConnections      = 256
	defaultMetricQueues = 200 // default for Options.MetricQueues
)

// Options configures a Server. The zero value serves health, metrics and API.
type Options struct {
	Logger *slog.Logger // defaults to slog.Default()
	// Checks are run by /readyz and /healthz, in addition to the engine check.
	Checks []Check
	// Collectors and Gatherers add metrics to /metrics.
	Collectors []prometheus.Collector
	Gatherers  prometheus.Gatherers
	// MetricQueues limits the number of queues that get per-queue metrics. Zero means 200; negative means none.
	MetricQueues int
	// SetAttributes validates and replaces a queue's protocol-specific attributes. If the function is nil, attributes
	// are stored without validation.
	SetAttributes func(cfg *core.QueueConfig, attributes map[string]string) error
	// Profiles enables /debug/pprof. It is meant for development: profiling exposes internals and slows the
	// process.
	Profiles bool
	// Primary returns the base URL of the primary's admin API. While this node has no engine, requests that need one
	// are relayed to that URL.
	//
	// The function returns false if the primary is unknown or is this node. It must not block. On a standalone node,
	// the field is nil.
	Primary func() (url string, ok bool)
	// DialPrimary opens the connections for requests that are relayed to the primary. If it is nil, the host in the
	// primary's URL is dialed directly.
	DialPrimary func(ctx context.Context, network, address string) (net.Conn, error)
	// Cluster serves /api/v1/cluster. It is nil on a standalone node.
	Cluster Cluster
	// Backups serves /api/v1/backups. It is nil if the node stores no messages on disk.
	Backups Backups
	// Node serves /api/v1/node. If nil, the response has only zero values.
	Node func() (Node, error)
	// Connections returns one page of client connections, starting after the given connection ID. The limit argument is
	// the page size. The function may be nil.
	Connections func(after uint64, limit int) (ConnectionList, error)
	// Plugins maps plugin names to the handlers for /api/v1/plugins/NAME.
	Plugins map[string]http.Handler
	// Console serves the web console at /console/ and redirects / to it.
	Console bool
}

// Server is the admin frontend of one node.
type Server struct {
	backend atomic.Pointer[backend] // nil while the node has no engine
	log     *slog.Logger
	options Options
	proxy   http.Handler
	handler http.Handler
	large   chan struct{} // semaphore for large request bodies
}

// New returns a Server that uses the given engine. The engine may be nil and set later with [Server.SetEngine]. New
// fails if two Prometheus collectors register the same metric.
func New(engine *core.Engine, o Options) (*Server, error) {
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	if o.MetricQueues == 0 {
		o.MetricQueues = defaultMetricQueues
	}
	s := &Server{log: o.Logger, options: o, large: make(chan struct{}, maxLargeBodies)}
	s.SetEngine(engine)
	s.proxy = s.newProxy()
	metrics, err := s.metrics()
	if err != nil {
		return nil, err
	}
	s.handler = crashOnPanic(sameOriginOnly(s.routes(metrics)))
	return s, nil
}

func (s *Server) routes(metrics http.Handler) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /livez", s.livez)
	mux.HandleFunc("GET /readyz", s.readyz)
	mux.HandleFunc("GET /healthz", s.readyz)
	mux.HandleFunc("GET /health", s.readyz)
	mux.Handle("GET /metrics", metrics)

	s.apiRoutes(mux)
	for name, h := range s.options.Plugins {
		s.mountPlugin(mux, name, h)
	}
	if s.options.Console {
		mux.Handle("GET "+console.Path, console.New())
		mux.Handle("GET /{$}", http.RedirectHandler(console.Path, http.StatusTemporaryRedirect))
	}
	if s.options.Profiles {
		mux.HandleFunc("GET /debug/pprof/", pprof.Index)
		mux.HandleFunc("GET /debug/pprof/cmdline", pprof.Cmdline)
		mux.HandleFunc("GET /debug/pprof/profile", pprof.Profile)
		mux.HandleFunc("GET /debug/pprof/symbol", pprof.Symbol)
		mux.HandleFunc("GET /debug/pprof/trace", pprof.Trace)
	}
	return mux
}

// apiRoutes registers the routes below /api.
func (s *Server) apiRoutes(mux *http.ServeMux) {
	noBody := func(pattern string, h func(*backend, *http.Request) (int, any, error)) {
		mux.Handle(pattern, s.api(0, func(a *backend, r *http.Request, _ []byte) (int, any, error) { return h(a, r) }))
	}
	withBody := func(pattern string, maxBody int64, h handler) { mux.Handle(pattern, s.api(maxBody, h)) }

	noBody("GET /api/v1/overview", (*backend).overview)
	noBody("GET /api/v1/connections", s.listConnections)
	noBody("GET /api/v1/dead-letters", (*backend).deadLetters)
	noBody("GET /api/v1/queues", (*backend).listQueues)
	withBody("POST /api/v1/queues", maxSettingsBytes, (*backend).createQueue)
	noBody("GET /api/v1/queues/{queue}", (*backend).getQueue)
	withBody("PATCH /api/v1/queues/{queue}", maxSettingsBytes, (*backend).patchQueue)
	noBody("DELETE /api/v1/queues/{queue}", (*backend).deleteQueue)
	noBody("POST /api/v1/queues/{queue}/purge", (*backend).purgeQueue)
	noBody("GET /api/v1/queues/{queue}/messages", (*backend).peek)
	withBody("POST /api/v1/queues/{queue}/messages", maxPublishBytes, (*backend).publish)
	withBody("POST /api/v1/queues/{queue}/receive", maxSettingsBytes, (*backend).receive)
	withBody("POST /api/v1/queues/{queue}/settle", maxSettingsBytes, (*backend).settle)
	noBody("GET /api/v1/queues/{queue}/moves", (*backend).listMoves)
	withBody("POST /api/v1/queues/{queue}/moves", maxSettingsBytes, (*backend).startMove)
	noBody("DELETE /api/v1/queues/{queue}/moves/{move}", (*backend).cancelMove)
	noBody("GET /api/v1/topics/bindings", (*backend).listBindings)
	withBody("POST /api/v1/topics/bindings", maxSettingsBytes, (*backend).bind)
	noBody("DELETE /api/v1/topics/bindings", (*backend).unbind)
	withBody("POST /api/v1/topics/messages", maxPublishBytes, (*backend).publishTopic)
	noBody("GET /api/v1/topics/retained", (*backend).listRetained)

	mux.Handle("GET /api/v1/node", s.local(s.node))
	mux.Handle("GET /api/v1/backups", s.local(s.listBackups))
	mux.Handle("POST /api/v1/backups", s.local(s.createBackup))
	mux.Handle("DELETE /api/v1/backups/{backup}", s.local(s.deleteBackup))
	mux.Handle("GET /api/v1/cluster", s.local(s.clusterStatus))
	mux.Handle("POST /api/v1/cluster/handover", s.local(s.clusterHandover))
	mux.Handle("POST /api/v1/cluster/verify", s.local(s.clusterVerify))
	mux.Handle("POST /api/v1/cluster/reseed", s.local(s.clusterReseed))
	mux.Handle("/api/", s.local(func(http.ResponseWriter, *http.Request) (int, any, error) { return 0, nil, errNoRoute }))
}

// Serve handles requests on ln until ctx is canceled. It then closes ln, lets active requests finish, and
// returns nil.
func (s *Server) Serve(ctx context.Context, ln net.Listener) error {
	// Requests that are running at shutdown should still get their responses, so they use a context that outlives ctx.
	// Long polls do not delay the shutdown, because Engine.Drain ends them.
	requests, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	srv := &http.Server{
		Handler:           checkHost(s.handler),
		ReadHeaderTimeout: headerWait,
		ReadTimeout:       readWait,
		WriteTimeout:      writeWait,
		IdleTimeout:       idleWait,
		MaxHeaderBytes:    maxHeaderBytes,
		ErrorLog:          slog.NewLogLogger(s.log.Handler(), slog.LevelDebug),
		BaseContext:       func(net.Listener) context.Context { return requests },
		ConnState: func(c net.Conn, state http.ConnState) {
			if c, ok := c.(*frontends.Conn); ok {
				c.SetBusy(state == http.StateActive)
			}
		},
	}
	limited := frontends.NewListener(ln, frontends.Limits{Connections: maxConnections, Replace: true}, s.log)
	served := make(chan error, 1)
	go func() { served <- srv.Serve(limited) }()

	select {
	case err := <-served:
		return err
	case <-ctx.Done():
	}
	// Close idle connections first. Otherwise Shutdown would wait for connections that have never sent a request.
	_ = limited.Close()
	limited.CloseIdle()
	wait, done := context.WithTimeout(context.WithoutCancel(ctx), frontends.MaxDrain)
	defer done()
	if err := srv.Shutdown(wait); err != nil {
		cancel()
		if err := srv.Close(); err != nil {
			s.log.Warn("closing the admin listener failed", "error", err)
		}
	}
	if err := <-served; !errors.Is(err, http.ErrServerClosed) && !errors.Is(err, net.ErrClosed) {
		return err
	}
	return nil
}

// crashOnPanic terminates the process if a handler panics. net/http would recover and keep running, possibly
// with an engine lock still held.
func crashOnPanic(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer func() {
			p := recover()
			if p == http.ErrAbortHandler {
				panic(p)
			}
			if p != nil {
				stack := debug.Stack()
				// To crash the process, panic again in a new goroutine. net/http cannot recover from a panic there.
				go func() { panic(fmt.Sprintf("admin: %s %s: %v\n\n%s", r.Method, r.URL.Path, p, stack)) }()
				select {}
			}
		}()
		next.ServeHTTP(w, r)
	})
}
