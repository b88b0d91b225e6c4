package sqs

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/valyala/fasthttp"

	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/bufpool"
	"github.com/leasemq/broker/plugins"
)

// Per-connection buffer sizes. The read buffer must hold the request line and all headers. These can be long: a GET
// request carries its parameters in the URL, and a header may contain an AWS session token.
const (
	readBufferBytes  = 16 << 10
	writeBufferBytes = 4 << 10
)

// Size and connection limits.
const (
	maxMessageBytes = 1 << 20 // per message and per batch, as on AWS
	// defaultMaxBodyBytes limits an HTTP request body. It allows for escaping, which can turn a 1 MiB batch into 6 MiB.
	defaultMaxBodyBytes = 8 << 20
	// defaultMaxConnections is the connection limit of each listener. It is high enough for 10,000 waiting long polls
	// plus the producers that send to their queues.
	defaultMaxConnections = 16_384
)

// HTTP timeouts.
const (
	headerTimeout = 10 * time.Second  // from the first byte of a request to the end of its header
	bodyTimeout   = 30 * time.Second  // for reading a body that is chunked or larger than the read buffer
	idleTimeout   = 120 * time.Second // between requests
	writeTimeout  = 30 * time.Second  // per response
)

// server handles requests on all SQS listeners. A new server is created each time this node becomes the primary.
type server struct {
	config  Config
	host    plugins.Host
	broker  plugins.Broker
	latency *prometheus.HistogramVec
	actions map[string]action

	keysSet         chan struct{} // closed once access keys are configured
	anonymous       *backend
	keys            atomic.Pointer[keyring] // nil if signatures are not checked
	requests        sync.Pool               // holds *request values
	buffers         bufpool.Pool            // for large request and response bodies
	bodyDigests     *digestCache
	purged, deleted cooldowns
	buffered        atomic.Int64 // bytes in large responses that are being built or written
	accountWarning  sync.Once
}

func (p *Plugin) newServer(b plugins.Broker) *server {
	s := &server{
		config: p.config.resolve(p.host.Dev), host: p.host, broker: b, latency: p.latency,
		actions: make(map[string]action), keysSet: make(chan struct{}), anonymous: newBackend(b, ""),
		bodyDigests: newDigestCache(),
	}
	for _, a := range actions() {
		s.actions[a.name] = a
	}
	s.requests.New = func() any { return newRequest(s) }
	return s
}

// serve handles requests on ln until ctx is canceled, then waits for active requests to finish. Long polls end early
// when ctx is canceled or the engine starts to shut down.
func (s *server) serve(ctx context.Context, ln net.Listener) error {
	l := frontends.NewListener(ln, frontends.Limits{
		Connections: s.config.maxConnections,
		Evict:       true,
		Refusal:     refusal(),
	}, s.host.Logger)
	http := s.newHTTP(ctx)
	served := make(chan error, 1)
	go func() { served <- http.Serve(trackingListener{l, s.host.Memory}) }()
	select {
	case err := <-served:
		_ = l.Close() // ignore this error and report the accept error instead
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

// drain waits for the requests in progress to complete, then closes all connections.
func (s *server) drain(http *fasthttp.Server, l *frontends.Listener) {
	ctx, cancel := context.WithTimeout(context.Background(), frontends.MaxDrain)
	defer cancel()
	// Busy connections close themselves after sending their response, but the idle ones must be closed here. Otherwise,
	// fasthttp would wait several seconds before closing a connection that has never sent a request.
	stopped := make(chan error, 1)
	go func() { stopped <- http.ShutdownWithContext(ctx) }()
	l.CloseIdle()
	if err := <-stopped; err != nil {
		open, _, _ := l.Counts()
		s.host.Logger.Warn("closing connections that did not drain", "frontend", "sqs", "connections", open, "error", err)
	}
	l.CloseConns()
}

// newHTTP returns a fasthttp server whose long polls end when ctx is canceled.
func (s *server) newHTTP(ctx context.Context) *fasthttp.Server {
	return &fasthttp.Server{
		Handler:            func(rc *fasthttp.RequestCtx) { s.handle(ctx, rc) },
		ErrorHandler:       s.badHTTP,
		HeaderReceived:     s.refuseLarge,
		ConnState:          connState,
		Concurrency:        math.MaxInt32, // no limit here, because frontends.Listener enforces one
		ReadBufferSize:     readBufferBytes,
		WriteBufferSize:    writeBufferBytes,
		ReadTimeout:        headerTimeout,
		IdleTimeout:        idleTimeout,
		MaxRequestBodySize: s.config.maxBodyBytes,
		// Let the handler read the body as it arrives. Otherwise fasthttp would allocate a buffer for the full
		// Content-Length in advance.
		StreamRequestBody:            true,
		DisablePreParseMultipartForm: true,
		NoDefaultServerHeader:        true,
		NoDefaultContentType:         true,
		LazyRequestTime:              true,
		SecureErrorLogMessage:        true,
		Logger:                       httpLog{s.host.Logger},
	}
}

// httpLog forwards fasthttp's log messages to slog. It uses the debug level, because the messages only report client
// disconnects and malformed requests.
type httpLog struct{ log *slog.Logger }

// Printf logs at debug level.
func (l httpLog) Printf(format string, args ...any) {
	if l.log.Enabled(context.Background(), slog.LevelDebug) {
		l.log.Debug("HTTP connection error", "message", fmt.Sprintf(format, args...))
	}
}
