package cluster

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/clock"
)

// clusterTime continues the time of the latest log record at the rate of the local monotonic clock. No record takes its time
// from a wall clock: only the core's changes move the cluster's time, under the rules of package clock. It is safe for
// concurrent use.
type clusterTime struct {
	elapsed func() time.Duration
	base    atomic.Int64 // the time minus elapsed, in Unix microseconds; 0 before the cluster's first change
}

// set makes the time continue from the given Unix milliseconds, unless that is 0.
func (t *clusterTime) set(ms int64) {
	if ms != 0 {
		t.base.Store(ms*1000 - t.elapsed().Microseconds())
	}
}

// now returns the time in Unix milliseconds, or 0 if it is unknown.
func (t *clusterTime) now() int64 {
	base := t.base.Load()
	if base == 0 {
		return 0
	}
	return (base + t.elapsed().Microseconds()) / 1000
}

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
