// Package lifecycle tells the parts of an engine when to stop.
package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/change"
)

// State tracks whether the engine is running, draining, failed or closed, and owns its goroutines.
type State struct {
	Log        *slog.Logger
	leaseValid func() bool // may be nil

	// Hooks is the context that is passed to interceptors. The Close method cancels it.
	Hooks       context.Context
	cancelHooks context.CancelFunc

	Draining  chan struct{} // closed by Drain
	drainOnce sync.Once
	failOnce  sync.Once
	Failed    chan struct{} // closed by Fail
	failure   error         // why the engine failed; set before the channel above is closed
	down      atomic.Bool   // the engine has failed or is closed
	Closing   chan struct{} // closed by Close
	work      sync.WaitGroup
	workMu    sync.Mutex // ensures that no background goroutine starts after the engine is closed
	closed    bool
}

// New returns the state of a running engine. The leaseValid function may be nil; see core.Options.LeaseValid.
func New(log *slog.Logger, leaseValid func() bool) *State {
	hooks, cancelHooks := context.WithCancel(context.Background())
	return &State{
		Log: log, leaseValid: leaseValid, Hooks: hooks, cancelHooks: cancelHooks,
		Draining: make(chan struct{}), Failed: make(chan struct{}), Closing: make(chan struct{}),
	}
}

// Drain closes Draining. It may be called more than once.
func (s *State) Drain() { s.drainOnce.Do(func() { close(s.Draining) }) }

// Close signals background work to stop and reports whether this was the first call.
func (s *State) Close() bool {
	s.workMu.Lock()
	defer s.workMu.Unlock()
	if s.closed {
		return false
	}
	s.closed = true
	close(s.Closing)
	s.down.Store(true)
	s.cancelHooks()
	return true
}

// Sleep waits for d, or until the cancel channel is closed or the engine stops.
func (s *State) Sleep(d time.Duration, cancel <-chan struct{}) {
	if d <= 0 {
		return
	}
	select {
	case <-time.After(d):
	case <-cancel:
	case <-s.Closing:
	case <-s.Failed:
	}
}

// IsDraining reports whether Drain has been called.
func (s *State) IsDraining() bool { return isClosed(s.Draining) }

// Fail stops the engine because of err, and returns the error to report to clients. Only the first call stops the
// engine. That call also invokes abort with the error for clients.
func (s *State) Fail(err error, abort func(error)) error {
	s.failOnce.Do(func() {
		if !errors.Is(err, change.ErrStopped) {
			err = fmt.Errorf("%w: %w", change.ErrStopped, err)
		}
		s.failure = err
		if errors.Is(err, change.ErrNotPrimary) {
			s.Log.Warn("lost primary role; no longer serving clients", "error", err)
		} else {
			s.Log.Error("commit failed; stopping node", "error", err)
		}
		abort(err)
		close(s.Failed)
		s.down.Store(true)
	})
	return s.failure
}

// CheckServing returns an error if the engine has failed or is closed, or if the node is not the primary.
func (s *State) CheckServing() error {
	if !s.down.Load() {
		if s.leaseValid != nil && !s.leaseValid() {
			return change.ErrNotPrimary
		}
		return nil
	}
	if err := s.Err(); err != nil {
		return err
	}
	return change.ErrStopped
}

// LogError logs a failure of background work. Failures caused by shutdown are ignored.
func (s *State) LogError(what string, err error, args ...any) {
	if !errors.Is(err, change.ErrStopped) {
		s.Log.Error(what, append(args, "error", err)...)
	}
}

// Stopped reports whether the engine has failed or is closing.
func (s *State) Stopped() bool { return isClosed(s.Failed) || isClosed(s.Closing) }

// Err returns the error that stopped the engine, or nil.
func (s *State) Err() error {
	if isClosed(s.Failed) {
		return s.failure
	}
	return nil
}

func isClosed(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}
