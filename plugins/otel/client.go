package otel

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"

	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

const (
	maxResponseBytes = 64 << 10
	firstRetryDelay  = 250 * time.Millisecond // doubles with each retry
)

// client posts spans to an OTLP/HTTP collector. It implements otlptrace.Client. The SDK's own HTTP client is not used,
// because it would link gRPC into the broker.
type client struct {
	url     string
	headers http.Header
	timeout time.Duration
	http    http.Client
}

// newClient returns a client for the settings in c and in the environment.
func newClient(c *Config) (*client, error) {
	url, urlErr := c.tracesURL()
	headers, headersErr := c.headers()
	timeout, timeoutErr := exportTimeout()
	tlsConfig, tlsErr := c.tlsConfig()
	if err := errors.Join(urlErr, headersErr, timeoutErr, tlsErr); err != nil {
		return nil, err
	}
	headers.Set("Content-Type", "application/x-protobuf")
	return &client{url: url, headers: headers, timeout: timeout, http: http.Client{
		Transport: &http.Transport{
			Proxy:               http.ProxyFromEnvironment,
			TLSClientConfig:     tlsConfig,
			TLSHandshakeTimeout: timeout,
			IdleConnTimeout:     time.Minute,
		},
		// Following a redirect could send the headers, which may contain credentials, to another host.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}, nil
}

// Start does nothing, because the client connects on first use.
func (*client) Start(context.Context) error { return nil }

// Stop closes the connection to the collector.
func (c *client) Stop(context.Context) error {
	c.http.CloseIdleConnections()
	return nil
}

// UploadTraces posts one batch. It retries temporary failures until the client's timeout elapses.
func (c *client) UploadTraces(ctx context.Context, spans []*tracepb.ResourceSpans) error {
	// TracesData has the same encoding as ExportTraceServiceRequest, whose package imports gRPC.
	body, err := proto.Marshal(&tracepb.TracesData{ResourceSpans: spans})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	for delay := firstRetryDelay; ; delay *= 2 {
		retry, after, err := c.post(ctx, body)
		if !retry {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(max(delay, after)):
		}
	}
}

// post sends one request. It reports whether OTLP allows a retry, and the delay that the collector asked for.
func (c *client) post(ctx context.Context, body []byte) (retry bool, after time.Duration, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, c.url, bytes.NewReader(body))
	if err != nil {
		return false, 0, err
	}
	req.Header = c.headers.Clone()
	res, err := c.http.Do(req)
	if err != nil {
		return true, 0, err
	}
	defer res.Body.Close()
	response, _ := io.ReadAll(io.LimitReader(res.Body, maxResponseBytes)) // the status alone decides about success
	if res.StatusCode/100 == 2 {
		if n := rejectedSpans(response); n > 0 {
			return false, 0, rejectedError(n)
		}
		return false, 0, nil
	}
	switch res.StatusCode {
	case http.StatusTooManyRequests, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		retry = true
	}
	seconds, _ := strconv.ParseUint(res.Header.Get("Retry-After"), 10, 16) // 0 if the header is missing
	return retry, time.Duration(seconds) * time.Second, fmt.Errorf("the collector responded with status %d",
		res.StatusCode)
}

// rejectedError is the number of spans that the collector rejected from a batch that it otherwise accepted.
type rejectedError uint64

func (n rejectedError) Error() string {
	return fmt.Sprintf("the collector rejected %d spans", uint64(n))
}

// rejectedSpans returns partial_success.rejected_spans from an ExportTraceServiceResponse, or 0 if the response has no
// such field or is malformed.
func rejectedSpans(response []byte) uint64 {
	partial, _ := protowire.ConsumeBytes(firstField(response, protowire.BytesType))
	n, _ := protowire.ConsumeVarint(firstField(partial, protowire.VarintType))
	return n
}

// firstField returns the encoded value of field number 1 of a protobuf message, or nil.
func firstField(b []byte, want protowire.Type) []byte {
	for {
		number, kind, n := protowire.ConsumeField(b)
		if n < 0 {
			return nil
		}
		if number == 1 && kind == want {
			_, _, tag := protowire.ConsumeTag(b)
			return b[tag:n]
		}
		b = b[n:]
	}
}
