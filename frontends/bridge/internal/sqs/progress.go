package sqs

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/leasemq/broker/frontends/bridge/internal/driver"
)

// A request fails if it takes progressTimeout to transfer another progressBytes.
const (
	progressTimeout = pollWait + driver.KeepAlive
	progressBytes   = 16 << 10
)

// roundTripWhileProgressing makes a request that may take any time, as long as it makes progress.
func roundTripWhileProgressing(transport http.RoundTripper, r *http.Request) (*http.Response, error) {
	ctx, cancel := context.WithCancelCause(r.Context())
	timer := time.AfterFunc(progressTimeout, func() {
		cancel(fmt.Errorf("the request has made no progress for %v", progressTimeout))
	})
	finish := func() {
		timer.Stop()
		cancel(nil)
	}
	r = r.WithContext(ctx)
	if r.Body != nil {
		r.Body = &progressBody{ReadCloser: r.Body, timer: timer, closed: func() {}}
	}
	response, err := transport.RoundTrip(r)
	if err != nil {
		finish()
		return nil, err
	}
	response.Body = &progressBody{ReadCloser: response.Body, timer: timer, closed: finish}
	return response, nil
}

// progressBody restarts a request's timer while it is being read.
type progressBody struct {
	io.ReadCloser
	timer  *time.Timer
	closed func()
	bytes  int // since the latest restart
}

// Read implements [io.Reader].
func (b *progressBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.bytes += n
	if b.bytes >= progressBytes {
		b.bytes = 0
		b.timer.Reset(progressTimeout)
	}
	return n, err
}

// Close implements [io.Closer].
func (b *progressBody) Close() error {
	defer b.closed()
	return b.ReadCloser.Close()
}
