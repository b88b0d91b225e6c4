package trigger

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/plugins"
)

const (
	maxResponseBytes   = 6 << 20 // as on AWS
	smallResponseBytes = 8 << 10 // part of requestBytes
	maxHeaderBytes     = 32 << 10
	maxProblemRunes    = 300

	connectTimeout = 10 * time.Second
	// idleTimeout is shorter than that of common servers. A request on a connection that the worker is just closing would
	// count as a failure.
	idleTimeout = time.Second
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
	failed  map[string]bool // IDs of the failed messages, if the result is partial
}

func failed(format string, args ...any) outcome {
	return outcome{result: failure, problem: fmt.Sprintf(format, args...)}
}

// format expresses messages as a request, and interprets the response.
type format interface {
	encode(messages []core.Delivery) (http.Header, []byte, error)
	// interpret gets every response whose status is not 429 or 503.
	interpret(messages []core.Delivery, r *response) outcome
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
	values := slices.Concat(slices.Concat(slices.Collect(maps.Values(headers))...),
		slices.Concat(slices.Collect(maps.Values(u.Query()))...), []string{password})
	for _, value := range values {
		w.secrets = append(w.secrets, strings.Fields(value)...) // as in "Bearer TOKEN"
	}
	return w
}

func (w *worker) close() { w.transport.CloseIdleConnections() }

// call makes one request. It charges a large response to the account.
func (w *worker) call(ctx context.Context, f format, messages []core.Delivery, account *budget.Account) outcome {
	limited, cancel := context.WithTimeout(ctx, w.timeout)
	defer cancel()
	o := w.exchange(limited, f, messages, account)
	switch {
	case o.result == success || o.result == partial:
	case ctx.Err() != nil:
		return outcome{result: interrupted}
	case limited.Err() != nil && o.result == failure:
		o.problem = fmt.Sprintf("no complete response within the timeout of %v", w.timeout)
	}
	o.problem = w.redact(o.problem)
	return o
}

func (w *worker) exchange(ctx context.Context, f format, messages []core.Delivery, account *budget.Account) outcome {
	header, body, err := f.encode(messages)
	if err != nil {
		return failed("encode the request: %v", err)
	}
	// The transport tries another connection if it could write nothing to an idle one.
	var sent atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn:      func(string) { sent.Store(false) },
		WroteHeaders: func() { sent.Store(true) },
	})
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, w.url, bytes.NewReader(body))
	if err != nil {
		return outcome{result: unavailable, problem: "invalid URL"}
	}
	request.Header = header
	header.Set("User-Agent", w.userAgent)
	maps.Copy(header, w.headers)
	request.Host = header.Get("Host") // if empty, that of the URL

	res, err := w.transport.RoundTrip(request)
	switch {
	case err != nil && !sent.Load(), isTLSRefusal(err):
		return outcome{result: unavailable, problem: err.Error()}
	case err != nil:
		return failed("no response: %v", err)
	}
	defer res.Body.Close()
	r := &response{Response: res, account: account}
	defer r.release()
	if res.StatusCode == http.StatusTooManyRequests || res.StatusCode == http.StatusServiceUnavailable {
		return outcome{result: unavailable, problem: r.status()}
	}
	return f.interpret(messages, r)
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
		if size > smallResponseBytes {
			if !r.account.TryReserve(size - r.charged) {
				return nil, errors.New("the broker has no memory for the response")
			}
			r.charged = size
		}
		body = append(make([]byte, 0, size), body...)
	}
}

func (r *response) release() { r.account.Add(-r.charged) }
