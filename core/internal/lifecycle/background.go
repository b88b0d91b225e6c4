package lifecycle

import (
	"context"
	"runtime/pprof"
	"sync"
	"time"
)

// Background runs f in a goroutine that Wait waits for. After Close, f does not run.
//
// The name says what f does. Profiles show it as the goroutine's label "job".
func (s *State) Background(name string, f func()) {
	s.workMu.Lock()
	defer s.workMu.Unlock()
	if s.closed {
		return
	}
	s.work.Go(func() {
		pprof.SetGoroutineLabels(pprof.WithLabels(context.Background(), pprof.Labels("job", name)))
		f()
	})
}

// Every calls pass in the background after each interval, until the engine stops.
func (s *State) Every(name string, interval time.Duration, pass func()) {
	s.Background(name, func() { repeat(s, time.Tick(interval), pass) })
}

// OnSignal calls pass in the background for each value of the channel, until the engine stops.
func (s *State) OnSignal(name string, signal <-chan struct{}, pass func()) {
	s.Background(name, func() { repeat(s, signal, pass) })
}

func repeat[T any](s *State, due <-chan T, pass func()) {
	for {
		select {
		case <-due:
			pass()
		case <-s.Closing:
			return
		case <-s.Failed:
			return
		}
	}
}

// OnDemand returns a function that starts pass in the background, unless the previous pass is still running.
func (s *State) OnDemand(name string, pass func()) (start func()) {
	var running sync.Mutex
	return func() {
		if running.TryLock() {
			s.Background(name, func() {
				defer running.Unlock()
				pass()
			})
		}
	}
}

// Wait waits for the goroutines that Background has started. Call it after Close.
func (s *State) Wait() { s.work.Wait() }
