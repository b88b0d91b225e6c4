package sqs

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/valyala/fasthttp"

	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/internal/awswire"
	"github.com/leasemq/broker/frontends/internal/bufpool"
	"github.com/leasemq/broker/internal/loglimit"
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
	writeTimeout  = 30 * time.Second  // for writing a response
)

// progressBytes is how much of a body must be transferred for bodyTimeout or writeTimeout to start again.
const progressBytes = 256 << 10

// server handles requests on all SQS listeners. A new server is created each time this node becomes the primary,
// and after each reset.
type server struct {
	config   Config
	host     plugins.Host
	broker   plugins.Broker
	latency  *prometheus.HistogramVec
	actions  map[string]action
	endpoint *awswire.Endpoint

	keysSet         chan struct{} // closed once access keys are configured
	anonymous       *backend
	keys            atomic.Pointer[keySet] // nil if signatures are not checked
	requests        sync.Pool              // holds *request values
	buffers         bufpool.Pool           // for large request and response bodies
	bodyDigests     *digestCache
	purged, deleted cooldowns
	buffered        atomic.Int64             // bytes in large responses that are being built or written
	closed          atomic.Pointer[[]string] // the warnings about closed queues; see survey
	accountWarning  sync.Once
	tooLarge        *frontends.SampledLogger
	failures        loglimit.Limiter
}

func (p *Plugin) newServer(b plugins.Broker) *server {
	s := &server{
		config:      p.config.resolve(p.host),
		host:        p.host,
		broker:      b,
		latency:     p.latency,
		endpoint:    awswire.SharedEndpoint(p.host),
		actions:     make(map[string]action),
		keysSet:     make(chan struct{}),
		anonymous:   newBackend(b, ""),
		bodyDigests: newDigestCache(),
		tooLarge:    frontends.NewSampledLogger("sqs", frontends.LogTooLarge, p.host.Logger),
		failures:    loglimit.Limiter{Burst: loglimit.FailureBurst},
	}
	for _, a := range actions {
		s.actions[a.name] = a
	}
	s.requests.New = func() any { return newRequest(s) }
	return s
}

// serve passes the requests on ln to g until g.ctx is canceled, then waits for active requests to finish. Long polls end early
// when g.ctx is canceled or the engine starts to shut down.
func (s *server) serve(g *gate, ln net.Listener) error {
	l := frontends.NewListener(ln, frontends.Limits{
		Connections:   s.config.maxConnections,
		Evict:         true,
		Refusal:       s.refusal(),
		RefuseOverTLS: true,
		Memory:        s.host.Memory,
		ConnBytes:     connBytes,
	}, s.host.Logger)
	http := s.newHTTP(g)
	served := make(chan error, 1)
	go func() { served <- http.Serve(trackingListener{l}) }()
	select {
	case err := <-served:
		_ = l.Close() // ignore this error and report the accept error instead
		s.drain(http, l)
		if err == nil {
			err = net.ErrClosed // the listener was closed externally
		}
		return fmt.Errorf("sqs: serve %s: %w", ln.Addr(), err)
	case <-g.ctx.Done():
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
		s.host.Logger.Warn("closing connections that did not drain",
			"frontend", "sqs", "connections", open, "error", err)
	}
	l.CloseConns()
}

// newHTTP returns a fasthttp server that passes its requests to g.
func (s *server) newHTTP(g *gate) *fasthttp.Server {
	return &fasthttp.Server{
		Handler:            g.handle,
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
		NoDefaultDate:                true, // see resetHeader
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

// These internal headers flag oversized requests. Clients cannot forge them, because header names cannot contain a
// colon.
const (
	tooLargeMark       = "too:large"
	tooManyHeadersMark = "too:many"
)

// refuseLarge runs when a request's headers have arrived. If the body is too large or there are too many headers, it
// marks the request for rejection by the handler.
//
// For such a request, refuseLarge also sets the content length to 0, so that the handler is called at once. Otherwise
// fasthttp would first wait for 8 KiB of the body.
func (s *server) refuseLarge(h *fasthttp.RequestHeader) fasthttp.RequestConfig {
	var mark string
	if bytes.Count(h.RawHeaders(), []byte{'\n'}) > frontends.MaxHeaders+1 {
		*h = fasthttp.RequestHeader{} // fasthttp would keep the parsed headers' memory for reuse
		mark = tooManyHeadersMark
	} else if h.ContentLength() > s.config.maxBodyBytes {
		mark = tooLargeMark
	}
	if mark != "" {
		h.Del("Expect") // do not send "100 Continue", which would invite the client to upload the body
		h.SetContentLength(0)
		h.SetCanonical([]byte(mark), []byte{'1'})
	}
	return fasthttp.RequestConfig{}
}

// maxLinger is how long the server may wait before closing a connection after an error response. The client may still
// be uploading its request, and the wait gives it time to read the error.
const maxLinger = 500 * time.Millisecond

// closeAfter closes the connection after the response, without processing the rest of the request.
func closeAfter(rc *fasthttp.RequestCtx) {
	rc.SetConnectionClose()
	if c, ok := rc.Conn().(*conn); ok {
		c.SetLinger(maxLinger)
	}
}

// badHTTP responds to a request that fasthttp could not parse. At this point, it is usually unknown whether the client
// expects JSON or XML. Like AWS, badHTTP responds with XML.
func (s *server) badHTTP(rc *fasthttp.RequestCtx, err error) {
	var f *failure
	var small *fasthttp.ErrSmallBuffer
	switch {
	case errors.As(err, &small):
		f = failTooLarge(faultHeadersTooLarge, "The request header is larger than %d bytes.", readBufferBytes)
	case isTimeout(err):
		f = fail(faultTimeout, "Timed out reading the request.")
	case errors.Is(err, fasthttp.ErrBodyTooLarge):
		f = failTooLarge(faultTooLarge, "The request body is larger than %d bytes.", s.config.maxBodyBytes)
	default:
		f = fail(faultBadHTTP, "The request is not valid HTTP.")
	}
	if c, ok := rc.Conn().(*conn); ok {
		c.Traffic().Add(traffic.Errors, 1)
		c.Activity().Refuse(f)
		c.Activity().SetCause(f)
	}
	s.refuse(rc, f)
}

// refuse responds with an error to a request that has not been dispatched, and closes its connection.
func (s *server) refuse(rc *fasthttp.RequestCtx, f *failure) {
	req := s.requests.Get().(*request)
	req.http = rc
	req.beginResponse()
	req.response.xml = true
	req.exposeToOrigin()
	req.fail(f)
	closeAfter(rc)
	req.finish()
	req.reset()
	s.requests.Put(req)
}

func isTimeout(err error) bool {
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return true
	}
	var t net.Error
	return errors.As(err, &t) && t.Timeout()
}

// refusal returns the raw HTTP response that a new client gets when the server has reached its connection limit.
func (s *server) refusal() []byte {
	w := responseWriter{xml: true}
	f := fail(faultUnavailable, "The server has reached its connection limit.")
	w.fail(f, "-")
	b := fmt.Appendf(nil, "HTTP/1.1 503 Service Unavailable\r\nContent-Type: %s\r\nContent-Length: %d\r\n",
		contentXML, len(w.b))
	b = fmt.Appendf(b, "%s: %s\r\n", retryAfterHeader, seconds(f.retryDelay()))
	b = fmt.Appendf(b, "%s: %d\r\n", awsRetryAfterHeader, f.retryDelay().Milliseconds())
	if len(s.host.Protocols.AllowedOrigins) > 0 { // the origin is unknown, but the response has no secrets
		b = append(b, "Access-Control-Allow-Origin: *\r\nAccess-Control-Expose-Headers: "+exposedHeaders+"\r\n"...)
	}
	return fmt.Appendf(b, "Connection: close\r\n\r\n%s", w.b)
}

// allowedOrigin returns the request's Origin header if allowed_origins allows it, and nil otherwise.
func (req *request) allowedOrigin() []byte {
	origin := req.http.Request.Header.Peek("Origin")
	if len(origin) > 0 && req.server.host.Protocols.AllowsOrigin(string(origin)) {
		return origin
	}
	return nil
}

// exposedHeaders lists the response headers that browser scripts may read. AWS SDKs need Date to correct for clock skew.
const exposedHeaders = "x-amzn-RequestId, x-amzn-query-error, Date, " + retryAfterHeader + ", " + awsRetryAfterHeader

// exposeToOrigin adds the CORS response headers if the request's origin is allowed, and reports whether it is.
func (req *request) exposeToOrigin() bool {
	if len(req.server.host.Protocols.AllowedOrigins) == 0 {
		return false
	}
	out := &req.http.Response.Header
	out.Set("Vary", "Origin")
	origin := req.allowedOrigin()
	if origin == nil {
		return false
	}
	out.SetBytesV("Access-Control-Allow-Origin", origin)
	out.Set("Access-Control-Expose-Headers", exposedHeaders)
	return true
}

// cors calls exposeToOrigin. It returns true if the request was a CORS preflight and needs no further handling. Preflight
// requests skip authentication, because browsers never sign them.
func (req *request) cors() bool {
	if !req.exposeToOrigin() || !req.http.IsOptions() {
		return false
	}
	in := &req.http.Request.Header
	out := &req.http.Response.Header
	out.Set("Access-Control-Allow-Methods", "GET, POST")
	out.SetBytesV("Access-Control-Allow-Headers", in.Peek("Access-Control-Request-Headers"))
	out.Set("Access-Control-Max-Age", "600")
	req.skipBody()
	return true
}
