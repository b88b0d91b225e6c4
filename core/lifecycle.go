package core

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"
)

// lifecycle tracks whether the engine is running, draining, failed or closed, and owns its goroutines.
type lifecycle struct {
	log          *slog.Logger
	leaseValid   func() bool  // Options.LeaseValid; may be nil
	confirmLease func() error // Options.ConfirmLease; may be nil

	// hooks is the context that is passed to interceptors. The close method cancels it.
	hooks       context.Context
	cancelHooks context.CancelFunc

	draining  chan struct{}
	drainOnce sync.Once
	failOnce  sync.Once
	failed    chan struct{}
	failure   error       // why the engine failed; set before the channel above is closed
	down      atomic.Bool // the engine has failed or is closed
	closing   chan struct{}
	work      sync.WaitGroup
	workMu    sync.Mutex // ensures that no background goroutine starts after the engine is closed
	closed    bool
}

func newLifecycle(log *slog.Logger, leaseValid func() bool) *lifecycle {
	hooks, cancelHooks := context.WithCancel(context.Background())
	return &lifecycle{
		log: log, leaseValid: leaseValid, hooks: hooks, cancelHooks: cancelHooks,
		draining: make(chan struct{}), failed: make(chan struct{}), closing: make(chan struct{}),
	}
}

func (lc *lifecycle) drain() { lc.drainOnce.Do(func() { close(lc.draining) }) }

// close signals background work to stop and reports whether this was the first call.
func (lc *lifecycle) close() bool {
	lc.workMu.Lock()
	defer lc.workMu.Unlock()
	if lc.closed {
		return false
	}
	lc.closed = true
	close(lc.closing)
	lc.down.Store(true)
	lc.cancelHooks()
	return true
}

// sleep waits for d, or until the cancel channel is closed or the engine stops.
func (lc *lifecycle) sleep(d time.Duration, cancel <-chan struct{}) {
	if d <= 0 {
		return
	}
	select {
	case <-time.After(d):
	case <-cancel:
	case <-lc.closing:
	case <-lc.failed:
	}
}

// isClosed reports whether ch is closed. Use it only for channels on which nothing is ever sent.
func isClosed(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}

func (lc *lifecycle) isDraining() bool { return isClosed(lc.draining) }

// fail stops the engine because of err, and returns the error to report to clients. Only the first call stops the
// engine. That call also invokes abort with the error for clients.
func (lc *lifecycle) fail(err error, abort func(error)) error {
	lc.failOnce.Do(func() {
		if !errors.Is(err, ErrStopped) {
			err = fmt.Errorf("%w: %w", ErrStopped, err)
		}
		lc.failure = err
		if errors.Is(err, ErrNotPrimary) {
			lc.log.Warn("lost primary role; no longer serving clients", "error", err)
		} else {
			lc.log.Error("commit failed; stopping node", "error", err)
		}
		abort(err)
		close(lc.failed)
		lc.down.Store(true)
	})
	return lc.failure
}

// checkServing returns an error if the engine has failed or is closed, or if the node is not the primary.
func (lc *lifecycle) checkServing() error {
	if !lc.down.Load() {
		if lc.leaseValid != nil && !lc.leaseValid() {
			return ErrNotPrimary
		}
		return nil
	}
	if err := lc.err(); err != nil {
		return err
	}
	return ErrStopped
}

// ConfirmPrimary keeps a node that has lost the primary role from sending stale results to clients. Call it after an
// operation completes and before sending the result. If it returns nil, no other node had become the primary when the
// result was produced. If it returns an error, that error wraps ErrNotPrimary, and the result must not be sent.
//
// It usually returns at once, but may wait for a round trip to the cluster's log. Do not call it from a callback of the
// engine, or while holding a lock that such a callback needs.
func (c *Client) ConfirmPrimary() error {
	if confirm := c.engine.life.confirmLease; confirm != nil {
		return confirm()
	}
	return nil
}

// logError logs a failure of background work. Failures caused by shutdown are ignored.
func (lc *lifecycle) logError(what string, err error, args ...any) {
	if !errors.Is(err, ErrStopped) {
		lc.log.Error(what, append(args, "error", err)...)
	}
}

// stopped reports whether the engine has failed or is closing.
func (lc *lifecycle) stopped() bool { return isClosed(lc.failed) || isClosed(lc.closing) }

// background runs f in a goroutine that Engine.Close waits for. If the lifecycle is already closed, f does not run.
func (lc *lifecycle) background(f func()) {
	lc.workMu.Lock()
	defer lc.workMu.Unlock()
	if lc.closed {
		return
	}
	lc.work.Go(f)
}

// err returns the error that stopped the engine, or nil.
func (lc *lifecycle) err() error {
	select {
	case <-lc.failed:
		return lc.failure
	default:
		return nil
	}
}
