package trigger

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/plugins"
)

const (
	maxResponseBytes = 6 << 20 // as on AWS
	smallBodyBytes   = 8 << 10 // of a request or response; part of requestBytes
	maxHeaderBytes   = 32 << 10
	maxProblemRunes  = 300

	connectTimeout = 10 * time.Second
	// idleTimeout is shorter than that of common servers. A request on a connection that the worker is just closing would
	// count as a failure.
	idleTimeout = time.Second
	// maxRetryAfter keeps a wrong header or clock from stopping a queue for hours.
	maxRetryAfter = 5 * time.Minute
)

// result classifies a request. It is the value of a metric's label.
type result string

const (
	success     result = "success"
	partial     result = "partial"     // the response names the messages that have failed
	failure     result = "failure"     // all messages have failed
	unavailable result = "unavailable" // the worker has not taken the request
	interrupted result = "interrupted" // by the broker
)

// outcome describes how a request has ended.
type outcome struct {
	result  result
	problem string          // for operators; empty if the result is success or interrupted
	words   string          // what the worker has said about the problem; it may quote a message, unlike problem
	failed  map[string]bool // IDs of the failed messages, if the result is partial
	// noResponse marks a failure that the worker itself has not reported: a timeout, a lost connection, or a gateway's 502
	// or 504. The worker may be down, or a message may have made it crash or hang.
	noResponse bool
	retryAfter time.Duration // how long an unavailable worker has asked to get no request
}

func failed(format string, args ...any) outcome {
	return outcome{result: failure, problem: fmt.Sprintf(format, args...)}
}

// saying returns o with the worker's own words.
func (o outcome) saying(format string, args ...any) outcome {
	o.words = fmt.Sprintf(format, args...)
	return o
}

// cause returns the text that a dead letter keeps.
func (o outcome) cause() string {
	if o.words == "" {
		return o.problem
	}
	return o.problem + ": " + o.words
}

// format expresses messages as a request, and interprets the response.
type format interface {
	encode(messages []core.Delivery) (http.Header, []byte, error)
	// interpret gets every response whose status is not 429 or 503.
	interpret(leases []lease, r *response) outcome
}

// worker calls a trigger's URL.
type worker struct {
	name      string // the URL without its user, path and query, which may hold secrets
	url       string
	headers   http.Header
	secrets   []string // kept out of errors, in case the worker repeats them
	timeout   time.Duration
	transport *http.Transport
	userAgent string
}

// newWorker expects a definition that has been validated.
func newWorker(d *definition, host plugins.Host) *worker {
	u, _ := url.Parse(string(d.URL))
	headers, _ := configs.ParseHeaders("", string(d.Headers))
	w := &worker{
		name: u.Scheme + "://" + u.Host, url: string(d.URL), headers: headers, timeout: d.timeout(),
		userAgent: "LeaseMQ/" + host.Version,
		// A Transport follows no redirects, which could take the messages and headers to another host.
		transport: &http.Transport{
			DialContext:            (&net.Dialer{Timeout: connectTimeout}).DialContext,
			TLSClientConfig:        d.tlsConfig(host.Now),
			TLSHandshakeTimeout:    connectTimeout,
			MaxIdleConnsPerHost:    d.concurrency(),
			IdleConnTimeout:        idleTimeout,
			MaxResponseHeaderBytes: maxHeaderBytes,
			DisableCompression:     true,
		},
	}
	password, _ := u.User.Password()
	if u.User != nil && headers.Get("Authorization") == "" {
		(&http.Request{Header: headers}).SetBasicAuth(u.User.Username(), password)
	}
	w.secrets = []string{u.RequestURI(), u.EscapedPath(), password}
	for _, values := range headers {
		w.secrets = append(w.secrets, strings.Fields(strings.Join(values, " "))...) // as in "Bearer TOKEN"
	}
	for pair := range strings.SplitSeq(u.RawQuery, "&") {
		_, encoded, _ := strings.Cut(pair, "=")
		decoded, _ := url.QueryUnescape(encoded)
		w.secrets = append(w.secrets, encoded, decoded)
	}
	return w
}

func (w *worker) close() { w.transport.CloseIdleConnections() }

// call makes one request. It charges a large response to the account. If the request is large, call runs freed once it has
// sent the messages and no longer holds them, but never after it has returned.
func (w *worker) call(ctx context.Context, f format, b *batch, account *budget.Account, freed func()) outcome {
	limited, cancel := context.WithTimeout(ctx, w.timeout)
	defer cancel()
	o := w.exchange(limited, f, b, account, freed)
	switch {
	case o.result == success || o.result == partial:
	case ctx.Err() != nil:
		return outcome{result: interrupted}
	case limited.Err() != nil && o.result == failure:
		o.problem = fmt.Sprintf("no complete response within the timeout of %v", w.timeout)
	}
	o.problem = w.redact(o.problem)
	o.words = w.redact(o.words)
	return o
}

func (w *worker) exchange(ctx context.Context, f format, b *batch, account *budget.Account, freed func()) outcome {
	header, data, err := f.encode(b.messages)
	b.messages = nil
	if err != nil {
		return failed("encode the request: %v", err)
	}
	length := len(data)
	body := &requestBody{data: data}
	defer body.drop(func() {})
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		// The transport tries another connection if it could write nothing to an idle one. Only a small request can fit
		// into its buffer, so that this happens after WroteRequest.
		GetConn:      func(string) { b.sent.Store(false) },
		WroteHeaders: func() { b.sent.Store(true) },
		WroteRequest: func(info httptrace.WroteRequestInfo) {
			if info.Err == nil && length > smallBodyBytes {
				body.drop(freed)
			}
		},
	})
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, w.url, http.NoBody)
	if err != nil {
		return outcome{result: unavailable, problem: "invalid URL"}
	}
	if length > 0 {
		request.ContentLength = int64(length)
		request.GetBody = func() (io.ReadCloser, error) { return body.open(), nil }
		request.Body = body.open()
	}
	request.Header = header
	header.Set("User-Agent", w.userAgent)
	maps.Copy(header, w.headers)
	request.Host = header.Get("Host") // if empty, that of the URL

	res, err := w.transport.RoundTrip(request)
	switch {
	case err != nil && !b.sent.Load(), isTLSRefusal(err):
		return outcome{result: unavailable, problem: err.Error()}
	case errors.As(err, new(*net.OpError)), errors.Is(err, io.EOF), err != nil && ctx.Err() != nil:
		return outcome{result: failure, problem: "no response: " + err.Error(), noResponse: true}
	case err != nil: // the error may quote a malformed response
		return outcome{result: failure, problem: "no valid response", words: err.Error(), noResponse: true}
	}
	defer res.Body.Close()
	r := &response{Response: res, account: account}
	defer r.release()
	if res.StatusCode == http.StatusTooManyRequests || res.StatusCode == http.StatusServiceUnavailable {
		return r.refusal()
	}
	return f.interpret(b.leases, r)
}

// requestBody holds a request's body until it has been sent, so that a worker that hangs keeps no messages in memory.
type requestBody struct {
	mu   sync.Mutex
	data []byte // nil after drop
}

func (b *requestBody) open() io.ReadCloser {
	return io.NopCloser(io.NewSectionReader(b, 0, math.MaxInt64))
}

// ReadAt implements io.ReaderAt.
func (b *requestBody) ReadAt(p []byte, offset int64) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return bytes.NewReader(b.data).ReadAt(p, offset)
}

// drop frees the data and calls freed, unless an earlier call has done so.
func (b *requestBody) drop(freed func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.data != nil {
		b.data = nil
		freed()
	}
}

// isTLSRefusal reports whether the worker has ended the TLS handshake. With TLS 1.3, a client learns that only after it
// has written its request.
func isTLSRefusal(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "remote error"
}

// redact makes a problem safe to log and show.
func (w *worker) redact(problem string) string {
	const minSecretBytes = 4 // shorter values would match ordinary text
	for _, secret := range w.secrets {
		if len(secret) >= minSecretBytes {
			problem = strings.ReplaceAll(problem, secret, "HIDDEN")
		}
	}
	return printable.Escape(fmt.Sprintf("%.*s", maxProblemRunes, problem), "")
}

// response is a worker's response, whose body has not been read yet.
type response struct {
	*http.Response
	account *budget.Account
	charged int
}

var errResponseTooLarge = fmt.Errorf("the response is larger than %d MiB", maxResponseBytes>>20)

func (r *response) ok() bool { return r.StatusCode/100 == 2 }

func (r *response) status() string {
	return strings.TrimSpace(fmt.Sprintf("status %d %s", r.StatusCode, http.StatusText(r.StatusCode)))
}

// refusal returns the outcome of status 429 or 503. It ignores an invalid Retry-After (RFC 9110, section 10.2.3).
func (r *response) refusal() outcome {
	o := outcome{result: unavailable, problem: r.status()}
	header := r.Header.Get("Retry-After")
	seconds, _ := strconv.ParseUint(header, 10, 32) // 0 if it is no number, and the maximum if it is too large
	delay := time.Duration(seconds) * time.Second
	if date, err := http.ParseTime(header); err == nil {
		delay = time.Until(date)
	}
	if delay > 0 {
		o.retryAfter = min(delay, maxRetryAfter)
		o.problem += fmt.Sprintf(", retry after %v", o.retryAfter.Round(time.Second))
	}
	return o
}

// statusFailure returns the outcome of a response that says nothing but its status, which is not 2xx.
func (r *response) statusFailure() outcome {
	fromGateway := r.StatusCode == http.StatusBadGateway || r.StatusCode == http.StatusGatewayTimeout
	return outcome{result: failure, problem: r.status(), noResponse: fromGateway}
}

// read returns the whole body. It fails if the body exceeds maxResponseBytes or the memory that is available.
func (r *response) read() ([]byte, error) {
	body := make([]byte, 0, 512)
	for {
		n, err := r.Body.Read(body[len(body):cap(body)])
		body = body[:len(body)+n]
		switch {
		case len(body) > maxResponseBytes:
			return nil, errResponseTooLarge
		case errors.Is(err, io.EOF):
			return body, nil
		case err != nil:
			return nil, err
		case len(body) < cap(body):
			continue
		}
		size := min(2*cap(body), maxResponseBytes+1)
		if size > smallBodyBytes {
			if !r.account.TryReserve(size - r.charged) {
				return nil, errors.New("the broker has no memory for the response")
			}
			r.charged = size
		}
		body = append(make([]byte, 0, size), body...)
	}
}

func (r *response) release() { r.account.Add(-r.charged) }
