package raftlog

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/internal/inflight"
)

// maxReadTime is how long a running replica waits for one block of its log. It is about as long as it waits for a write.
const maxReadTime = 3 * time.Second

var errReadStalled = errors.New("a read of the log has not returned")

// readWatch keeps a read that hangs from blocking the node. It is safe for concurrent use.
type readWatch struct {
	inflight.Set
	// opening is set while the log is being opened. Those reads are large, so they have no time limit.
	opening atomic.Bool
}

func (w *readWatch) stalled() bool { return w.Oldest() >= maxReadTime }

// guard implements wal.Options.GuardRead. A system call cannot be interrupted, so nothing waits for the goroutine of an
// abandoned read. Their number stays small, because no read begins while the disk is stalled.
func (w *readWatch) guard(ctx context.Context, read func()) error {
	if w.stalled() {
		return errReadStalled
	}
	began := w.Begin()
	done := make(chan struct{})
	go func() {
		read()
		w.End(began)
		close(done)
	}()
	var expired <-chan time.Time
	if !w.opening.Load() {
		expired = time.After(maxReadTime)
	}
	select {
	case <-done:
		return nil
	case <-expired:
		return errReadStalled
	case <-ctx.Done():
		return errStopping
	}
}
