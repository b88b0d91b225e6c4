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

// bootClock returns a monotonic clock that also counts the time that the machine spends suspended.
//
// The suspended time is cached, because measuring it costs system calls and the clock is read several times per
// message. Every suspend makes the wall clock jump relative to Go's monotonic clock, so the cache is refreshed only
// after such a jump.
func bootClock(read func() (run, wall time.Duration), suspended func() time.Duration) func() time.Duration {
	// The suspended time is measured as the difference between a clock that counts suspends and one that does not. The
	// two clocks cannot be read at the same instant, so they can differ slightly even without a suspend. Ignore
	// differences below this threshold.
	const noise = 50 * time.Millisecond
	var (
		mu    sync.Mutex   // serializes updates, which must call slept.Store before ahead.Store
		slept atomic.Int64 // total time spent suspended
		ahead atomic.Int64 // wall time minus monotonic time, as of the last update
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
