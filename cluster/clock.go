package cluster

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/clock"
)

// newBootClock returns a clock that goes on while the machine is suspended.
func newBootClock() func() time.Duration {
	start := time.Now()
	wallStart := start.Round(0)
	return bootClock(func() (run, wall time.Duration) {
		now := time.Now()
		return now.Sub(start), now.Round(0).Sub(wallStart)
	}, clock.Suspended)
}

// bootClock adds up how long the monotonic clock has run and how long the machine has
// been suspended, which takes system calls to know. They are made only when the wall
// clock has moved against the monotonic one, as each suspension makes it: the lease is
// asked for several times a message.
func bootClock(read func() (run, wall time.Duration), suspended func() time.Duration) func() time.Duration {
	// Less is what passes between two readings that are not taken at once.
	const noise = 50 * time.Millisecond
	var (
		mu    sync.Mutex // held while the two are written, slept first
		slept atomic.Int64
		ahead atomic.Int64 // the wall clock, when slept was read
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
