package sqs

import (
	"bufio"
	"context"
	"encoding/binary"
	"encoding/hex"
	"io"
	"math/rand/v2"
	"runtime/debug"
	"strings"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/internal/bufpool"
	"github.com/leasemq/broker/frontends/sqs/internal/sigv4"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/plugins"
)

// request holds the state and buffers of one HTTP request. Requests are pooled.
type request struct {
	traffic  *traffic.Counters // of the connection, or of SNS
	activity *activity.Source

	server *server
	client *backend
	ctx    context.Context // canceled when the server starts to shut down
	http   *fasthttp.RequestCtx
	alive  func() bool      // req.peerAlive, stored once so that passing it as a callback does not allocate
	grant  func(int64) bool // req.grantBytes, stored once so that passing it as a callback does not allocate

	action    string        // the name of the SQS action, once it runs
	trust     message.Trust // message.Foreign unless the request comes from a LeaseMQ bridge
	claim     sigv4.Claim
	requestID [36]byte
	body      []byte
	// reservation counts the body buffer toward the node's memory budget for incoming requests.
	reservation plugins.Reservation
	arena       arena
	params      params
	response    responseWriter
	lastPolicy  parsedPolicy // kept when the request is reused

	attributes  []core.Attribute
	order       []int // indexes into attributes, sorted by name for the MD5 digest
	scratch     []byte
	messages    []core.Message
	published   []core.Published
	deliveries  []core.Delivery
	settlements []core.Settlement
	errs        []error
	results     []result
	serviceCode string // the error code in a response from SNS
	waited      bool   // whether ReceiveMessage had to wait for messages
	wanted      int    // size of the response for which grantBytes found no memory, if it refused the first message
	granted     int64  // total size of the messages accepted into the response so far
	held        int64  // bytes that this request has added to server.buffered
}

// result is the outcome of one batch entry.
type result struct {
	failure *failure
	// index locates the core's result for this entry. It is an index into request.published for a send, or into
	// request.errs for a delete or visibility change.
	index   int
	digests digests
}

func newRequest(s *server) *request {
	req := &request{server: s, reservation: plugins.Reservation{Budget: s.host.Budget}}
	req.alive = req.peerAlive
	req.grant = req.grantBytes
	return req
}

// reset clears the request for reuse, keeping buffers that are not too large.
func (req *request) reset() {
	req.releaseHeld()
	req.ctx = nil
	req.http = nil
	req.client = nil
	req.waited = false
	req.serviceCode = ""
	if req.server.keys.Load() != nil {
		req.claim.Close()
	}
	req.trust = message.Foreign
	req.params.reset()
	req.arena.reset()
	req.response = responseWriter{}
	if cap(req.body) > maxPooledBufferBytes {
		req.server.buffers.Put(req.body)
		req.body = nil
	}
	_ = req.reservation.Resize(context.Background(), 0) // shrinking never fails
	req.reservation.Account = nil
	req.traffic = nil
	req.activity = nil
	if cap(req.scratch) > maxPooledBufferBytes {
		req.scratch = nil
	}
	const keep = 16 * maxBatchEntries
	req.attributes = resetSlice(req.attributes, keep)
	req.order = resetSlice(req.order, keep)
	req.messages = resetSlice(req.messages, keep)
	req.published = resetSlice(req.published, keep)
	req.deliveries = resetSlice(req.deliveries, keep)
	req.settlements = resetSlice(req.settlements, keep)
	req.errs = resetSlice(req.errs, keep)
	req.results = resetSlice(req.results, keep)
}

// handle serves one request.
func (s *server) handle(ctx context.Context, rc *fasthttp.RequestCtx) {
	req := s.requests.Get().(*request)
	req.server = s
	req.ctx = ctx
	req.http = rc
	req.client = s.anonymous
	if c, ok := rc.Conn().(*conn); ok {
		req.reservation.Account = c.Account()
		req.traffic = c.Traffic()
		req.activity = c.Activity()
	}
	req.beginResponse()
	start := time.Now()
	name, code := req.serve()
	if code != "" {
		req.traffic.Add(traffic.Errors, 1)
	}
	if ctx.Err() != nil {
		rc.SetConnectionClose() // the server is draining
	}
	req.finish()
	if name != "" {
		s.latency.WithLabelValues(name, code).Observe(time.Since(start).Seconds())
	}
	req.reset()
	s.requests.Put(req)
}

// serve runs the request and always writes a response, even after a panic outside the core. It returns the action
// name and the error code, either of which may be empty.
func (req *request) serve() (name, code string) {
	defer func() {
		if r := recover(); r != nil {
			crash.IfInCore(r)
			req.server.host.Logger.Error("request handler panicked", "frontend", "sqs", "action", name,
				"request_id", req.id(), "panic", r, "stack", string(debug.Stack()))
			code = req.fail(fail(faultInternal, textInternal))
		}
	}()
	if req.http.Request.Header.Peek(tooManyHeadersMark) != nil {
		closeAfter(req.http)
		req.response.xml = true
		return "", req.fail(fail(faultHeadersTooLarge, "The request has more than %d headers.", frontends.MaxHeaders))
	}
	if req.cors() || req.health() {
		return "", ""
	}
	name, err := req.dispatch()
	if deposed := req.client.ConfirmPrimary(); deposed != nil {
		err = deposed
	}
	if err != nil && (name == "" || name == unauthenticated) {
		if service := req.unservedService(); service != "" {
			req.refuseService(service, asFailure(err))
			return name, codeUnserved
		}
	}
	if err != nil {
		f := asFailure(err)
		req.reportRefusal(name, f)
		return name, req.fail(f)
	}
	req.reportSuccess(name)
	return name, req.serviceCode
}

// fail replaces the response with an error and returns the error code.
func (req *request) fail(f *failure) string {
	info := f.fault.info()
	req.logFailure(f)
	req.response.fail(f, req.id())
	req.http.SetStatusCode(f.status())
	if !req.response.query() {
		req.http.Response.Header.Set("x-amzn-query-error", info.code+";"+info.side())
	}
	setRetryDelay(&req.http.Response.Header, f.retryDelay())
	if info.status == fasthttp.StatusRequestEntityTooLarge || info.status == fasthttp.StatusRequestTimeout {
		closeAfter(req.http)
	}
	return info.code
}

// finish passes the response to fasthttp.
func (req *request) finish() {
	h := &req.http.Response.Header
	if len(h.ContentType()) == 0 {
		switch {
		case req.response.xml:
			h.SetContentType(contentXML)
		case req.response.wrapped:
			h.SetContentType(contentWrapped)
		default:
			h.SetContentType(contentJSON)
		}
	}
	// fasthttp keeps a response's body buffer until the connection closes. Pass a large response as a stream instead,
	// so that its memory is freed once it has been written.
	req.chargeKeptBuffers()
	if cap(req.response.b) > maxPooledBufferBytes {
		req.http.Response.SetBodyStream(req.largeBody(), len(req.response.b))
	} else {
		req.http.Response.SwapBody(req.response.b)
	}
	// Set a write deadline, because fasthttp then flushes every response immediately.
	//
	// Without a deadline, fasthttp may buffer this response until the client's next pipelined request completes. If
	// that request is a long poll, the delay can be long.
	_ = req.http.SetWriteDeadline(time.Now().Add(writeTimeout))
}

// beginResponse generates a request ID and sets the x-amzn-RequestId header. To avoid a copy, it also arranges for the
// response to be written directly into fasthttp's body buffer.
func (req *request) beginResponse() {
	var b [16]byte
	binary.LittleEndian.PutUint64(b[:8], rand.Uint64())
	binary.LittleEndian.PutUint64(b[8:], rand.Uint64())
	b[6] = b[6]&0x0F | 0x40 // UUID version 4
	b[8] = b[8]&0x3F | 0x80 // UUID variant defined by RFC 9562
	id := req.requestID[:]
	hex.Encode(id[0:8], b[0:4])
	hex.Encode(id[9:13], b[4:6])
	hex.Encode(id[14:18], b[6:8])
	hex.Encode(id[19:23], b[8:10])
	hex.Encode(id[24:36], b[10:16])
	id[8], id[13], id[18], id[23] = '-', '-', '-', '-'
	h := &req.http.Response.Header
	resetHeader(h, req.server.host.Now())
	h.DisableNormalizing()
	h.SetBytesV("x-amzn-RequestId", id)
	req.response.b = req.http.Response.SwapBody(nil)[:0]
}

// resetHeader leaves only a Date in h. AWS SDKs adjust their timestamps to that header, so it must show the clock against
// which signatures are checked.
func resetHeader(h *fasthttp.ResponseHeader, now time.Time) {
	if time.Since(now).Abs() < time.Second {
		h.Reset() // overrides NoDefaultDate, so that fasthttp adds the system clock's time without allocating
		h.SetNoDefaultContentType(true)
		return
	}
	// fasthttp ignores a Date that is set, but keeps one that it has parsed.
	header := "HTTP/1.1 200 OK\r\nContent-Length: 0\r\nDate: " + string(fasthttp.AppendHTTPDate(nil, now)) + "\r\n\r\n"
	_ = h.Read(bufio.NewReaderSize(strings.NewReader(header), len(header))) // the header is valid
	h.SetStatusMessage(nil)
}

// id returns the request ID. The string is valid only until the request ends.
func (req *request) id() string { return text(req.requestID[:]).view() }

// readBody reads the request body, enforcing the size limit.
func (req *request) readBody() error {
	req.body = req.body[:0]
	stream := req.http.RequestBodyStream()
	length := req.http.Request.Header.ContentLength() // -1 if chunked
	limit := req.server.config.maxBodyBytes
	if stream == nil || length == 0 {
		if req.http.Request.Header.Peek(tooLargeMark) != nil {
			return req.tooLarge()
		}
		return nil
	}
	large := length < 0 || length > readBufferBytes
	for extendAt := 0; ; {
		if large && len(req.body) >= extendAt {
			_ = req.http.SetReadDeadline(time.Now().Add(bodyTimeout))
			extendAt = len(req.body) + progressBytes
		}
		if len(req.body) == cap(req.body) {
			if err := req.growBody(length); err != nil {
				return err
			}
		}
		n, err := stream.Read(req.body[len(req.body):min(cap(req.body), len(req.body)+progressBytes)])
		req.body = req.body[:len(req.body)+n]
		switch {
		case len(req.body) > limit:
			return req.tooLarge()
		case err == io.EOF && length >= 0 && len(req.body) < length:
			return fail(faultBadHTTP, "The body ended before its Content-Length.")
		case err == io.EOF:
			return nil
		case isTimeout(err):
			return fail(faultTimeout, "Timed out reading the request body.")
		case err != nil:
			return fail(faultBadHTTP, "The body could not be read.")
		}
	}
}

// growBody enlarges the buffer for the request body. The buffer grows only as data arrives, so a client cannot waste
// memory by announcing a large Content-Length and sending little.
func (req *request) growBody(length int) error {
	size := bufpool.NextSize(cap(req.body))
	if length >= 0 {
		// The buffer needs only one byte more than the announced length. The spare byte lets the final read report EOF
		// without another call to growBody.
		size = min(size, length+1)
	}
	if req.reservation.Resize(req.ctx, bufpool.Size(size)) != nil {
		return fail(faultUnavailable, "Too many large requests are in progress. Try again later.")
	}
	old := req.body
	req.body = append(req.server.buffers.Get(size), old...)
	req.server.buffers.Put(old)
	return nil
}

func (req *request) tooLarge() error {
	return failTooLarge(faultTooLarge, "The request body is larger than %d bytes.", req.server.config.maxBodyBytes)
}
