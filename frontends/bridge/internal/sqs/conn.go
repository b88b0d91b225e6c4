// Package sqs is the bridge's client of Amazon SQS and of compatible servers.
package sqs

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/smithy-go/logging"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
)

// Limits of SQS.
const (
	maxBatch      = 10
	maxAttributes = 10
	pollWait      = 20 * time.Second
	maxVisibility = 12 * time.Hour
)

const (
	// maxResponseBytes has room for a batch of the largest messages, with escaped characters.
	maxResponseBytes = 32 << 20
	// maxResponseValues limits what the SDK decodes, because a small value takes far more memory than its text.
	maxResponseValues = 20_000
	// responseCopies is how many times a response's size is reserved. The SDK decodes it, and the driver copies the bodies.
	responseCopies = 3
	traceHeader    = "AWSTraceHeader"
)

// conn implements [driver.Conn]. SQS has no connections to keep, so all errors concern one sender or receiver.
type conn struct {
	client       *sqs.Client
	transport    *http.Transport
	account      *budget.Account
	maxBodyBytes int
	now          func() int64
	recognized   func(message.Trust)

	// visibility is the visibility timeout that receivers ask for, in seconds.
	visibility atomic.Int32

	mu    sync.Mutex
	trust message.Trust // from the latest response
}

// Dial implements [driver.Dial] for a URL of the form sqs://REGION, which can have the query parameter "endpoint". Without
// a user, which is an access key ID, it uses the SDK's default credential chain.
func Dial(ctx context.Context, o driver.Options) (driver.Conn, error) {
	settings, err := config.LoadDefaultConfig(ctx, config.WithRegion(o.URL.Host), config.WithLogger(logging.Nop{}))
	if err != nil {
		return nil, err
	}
	c := &conn{
		transport:    awshttp.NewBuildableClient().GetTransport(),
		account:      o.Account,
		maxBodyBytes: o.MaxBodyBytes,
		now:          o.Now,
		recognized:   o.Recognized,
	}
	c.visibility.Store(int32(minVisibility / time.Second))
	c.transport.TLSClientConfig = o.TLS
	c.transport.DisableCompression = true
	c.client = sqs.NewFromConfig(settings, func(s *sqs.Options) {
		// Turn off the SDK's retries. The bridge has its own, and shows each failure in the link's status.
		s.Retryer = aws.NopRetryer{}
		s.HTTPClient = &http.Client{Transport: c, CheckRedirect: refuseRedirect}
		if endpoint := o.URL.Query().Get("endpoint"); endpoint != "" {
			s.BaseEndpoint = &endpoint
		}
		if o.User != "" {
			s.Credentials = credentials.NewStaticCredentialsProvider(o.User, o.Password, "")
		}
	})
	return c, nil
}

// refuseRedirect keeps messages and the session token from reaching a host that the operator has not chosen.
func refuseRedirect(*http.Request, []*http.Request) error {
	return errors.New("the remote responded with a redirect, which the bridge does not follow; check the endpoint")
}

// RoundTrip implements [http.RoundTripper]. It limits the size of responses, and reserves memory for them.
func (c *conn) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	announce(r)
	if r.Body != nil {
		// The SDK closes the request's body as soon as the response starts. If the transport has yet to see the body's end,
		// it takes that for a failure, and closes the connection in the middle of the response.
		body, err := io.ReadAll(r.Body)
		if err = errors.Join(err, r.Body.Close()); err != nil {
			return nil, err
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
	}
	response, err := roundTripWhileProgressing(c.transport, r)
	if err != nil {
		return nil, err
	}
	if err := c.recognize(r.Context(), response); err != nil {
		return nil, errors.Join(err, response.Body.Close())
	}
	limit := core.ScaleLimit(maxResponseBytes, int64(c.maxBodyBytes))
	response.Body = &chargedBody{
		ReadCloser: http.MaxBytesReader(nil, response.Body, limit),
		ctx:        r.Context(),
		account:    c.account,
	}
	return response, nil
}

// chargedBody reserves memory for what has been read, until it is closed.
type chargedBody struct {
	io.ReadCloser
	ctx      context.Context
	account  *budget.Account
	reserved int

	values            int // in the JSON so far
	inString, escaped bool
}

// Read implements [io.Reader].
func (b *chargedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	for _, c := range p[:n] {
		switch {
		case b.escaped:
			b.escaped = false
		case c == '"':
			b.inString = !b.inString
		case b.inString:
			b.escaped = c == '\\'
		case c == ',' || c == '[' || c == '{':
			b.values++
		}
	}
	if b.values > maxResponseValues {
		return 0, errors.New("the response has too many values")
	}
	if err := b.account.Reserve(b.ctx, responseCopies*n); err != nil {
		return 0, err
	}
	b.reserved += responseCopies * n
	return n, err
}

// Close implements [io.Closer].
func (b *chargedBody) Close() error {
	b.account.Add(-b.reserved)
	b.reserved = 0
	return b.ReadCloser.Close()
}

// Address implements [driver.Addresser]. The result is a queue's URL, or its percent-encoded name.
func (c *conn) Address(template, name string, _ bool) (string, error) {
	template = cmp.Or(template, driver.Placeholder)
	before, _, found := strings.Cut(template, driver.Placeholder)
	_, location, isURL := strings.Cut(before, "://")
	switch {
	case !strings.Contains(template, "://"):
		return url.PathEscape(strings.Replace(template, driver.Placeholder, name, 1)), nil
	case found && (!isURL || !strings.Contains(location, "/") || name == "." || name == ".."):
		return "", driver.Poison("the name %.300q would change the host or the directory in the queue's URL", name)
	}
	return strings.Replace(template, driver.Placeholder, url.PathEscape(name), 1), nil
}

// queueURL returns the URL for a result of Address.
func (c *conn) queueURL(ctx context.Context, address string) (*string, error) {
	if strings.Contains(address, "://") {
		return &address, nil
	}
	out, err := c.client.GetQueueUrl(ctx, &sqs.GetQueueUrlInput{QueueName: new(match.Unescape(address))})
	if err != nil {
		return nil, err
	}
	return out.QueueUrl, nil
}

// Close implements [driver.Conn].
func (c *conn) Close() { c.transport.CloseIdleConnections() }
