package cluster

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/clock"
)

// newBootClock returns a monotonic clock that keeps counting while the machine is suspended.
func newBootClock() func() time.Duration {
	start := time.Now()
	wallStart := start.Round(0)
	return bootClock(func() (run, wall time.Duration) {
		now := time.Now()
		return now.Sub(start), now.Round(0).Sub(wallStart)
	}, clock.Suspended)
}

// bootClock returns a clock that adds the time spent suspended to the monotonic time. Reading the suspended
// time takes system calls, and the lease is checked several times per message. It is therefore read only when
// the wall clock has shifted relative to the monotonic clock, as it does after every suspension.
func bootClock(read func() (run, wall time.Duration), suspended func() time.Duration) func() time.Duration {
	// A suspended time below noise is measurement error, because the clocks are not read at the same instant.
	const noise = 50 * time.Millisecond
	var (
		mu    sync.Mutex // serializes updates of the two variables below, which are written in that order
		slept atomic.Int64
		ahead atomic.Int64 // wall time minus monotonic time when slept was last updated
	)
	base := suspended()
	return func() time.Duration {
		run, wall := read()
		if moved := wall - run - time.Duration(ahead.Load()); moved > time.Millisecond || moved < -time.Millisecond {
			mu.Lock()
			run, wall = read()
			if s := suspended() - base; s > noise {
				slept.Store(int64(s))
			}
			ahead.Store(int64(wall - run))
			mu.Unlock()
		}
		return run + time.Duration(slept.Load())
	}
}
