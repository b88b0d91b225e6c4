package command

import (
	"context"
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/wait"
)

// A request may take hours, so its duration says nothing. A node counts as frozen if it ignores a liveness check too.
const (
	watchdogInterval = 2 * time.Second
	watchdogWait     = 10 * time.Second
)

var errFrozen = errors.New("the node has stopped responding")

// watch returns a context for one request, which ends with errFrozen if the node at base freezes. The caller must call
// stop when it has read the response.
func (c *Client) watch(parent context.Context, base string) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(parent)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for wait.For(ctx.Done(), watchdogInterval) {
			if c.isFrozen(ctx, base) {
				cancel(errFrozen)
			}
		}
	}()
	return ctx, func() {
		cancel(nil)
		<-done
	}
}

// isFrozen reports whether a liveness check times out. A refused connection does not count, because a node that shuts
// down still completes its requests.
func (c *Client) isFrozen(ctx context.Context, base string) bool {
	ctx, cancel := context.WithTimeout(ctx, watchdogWait)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, base+adminapi.CheckLiveness.Path, nil)
	if err != nil {
		return false
	}
	res, err := c.http.Do(req)
	if err != nil {
		timeout, ok := errors.AsType[interface {
			error
			Timeout() bool
		}](err)
		return ok && timeout.Timeout()
	}
	defer res.Body.Close()
	_, _ = io.Copy(io.Discard, io.LimitReader(res.Body, maxHealthBytes)) // so that the connection is reused
	return false
}

// watchedBody is a response body that stops its watchdog when it is closed.
type watchedBody struct {
	io.ReadCloser
	stop func()
}

func (b watchedBody) Close() error {
	defer b.stop()
	return b.ReadCloser.Close()
}
