// Package clock provides the broker's time source, which follows the wall clock but never goes backward.
package clock

import (
	"log/slog"
	"sync"
	"time"
)

// Parameters for slewing, which is the gradual correction of Clock toward the wall clock.
const (
	clockSlewPerMille = 10          // maximum correction rate (1%)
	clockStepMS       = 1000        // a warning is logged if Clock and the wall clock differ by more than this
	clockSample       = time.Second // minimum interval between corrections
)

// Clock is the time source for deadlines, retention and timestamps. It starts at the wall-clock time or the last stored
// time, whichever is later, and never goes backward. If the wall clock jumps, Clock follows it gradually.
type Clock struct {
	log   *slog.Logger
	start time.Time // when the Clock was created; used to measure monotonic elapsed time
	base  int64     // Unix milliseconds at start

	mu        sync.Mutex
	sampled   time.Duration // time of the last correction, relative to start
	offset    int64         // accumulated correction in milliseconds
	alarmed   bool
	last      int64
	suspended time.Duration // system suspend time already accounted for
}

// New returns a clock that starts no earlier than lastTime, in Unix milliseconds.
func New(lastTime int64, log *slog.Logger) *Clock {
	now := time.Now()
	return &Clock{log: log, start: now, base: max(now.UnixMilli(), lastTime), suspended: Suspended()}
}

// Now returns the time in Unix milliseconds.
func (c *Clock) Now() int64 {
	wall := time.Now()
	run := wall.Sub(c.start)
	c.mu.Lock()
	defer c.mu.Unlock()
	if run-c.sampled >= clockSample {
		c.slewLocked(wall, run)
	}
	c.last = max(c.last, c.base+run.Milliseconds()+c.offset)
	return c.last
}

// slewLocked moves the clock gradually toward the wall clock, by at most 1% of the elapsed time. Time that the machine
// spent suspended is added all at once.
func (c *Clock) slewLocked(wall time.Time, run time.Duration) {
	if s := Suspended(); s > c.suspended+clockSample {
		c.offset += (s - c.suspended).Milliseconds()
		c.suspended = s
	}
	diff := wall.Round(0).UnixMilli() - (c.base + run.Milliseconds() + c.offset)
	limit := (run - c.sampled).Milliseconds() * clockSlewPerMille / 1000
	c.offset += min(max(diff, -limit), limit)
	c.sampled = run
	if off := diff > clockStepMS || diff < -clockStepMS; off != c.alarmed {
		c.alarmed = off
		if off {
			c.log.Warn("wall clock jumped; adjusting gradually", "difference_ms", diff)
		} else {
			c.log.Info("clock resynchronized with wall clock")
		}
	}
}

// Earliest returns the earlier of two times, where 0 means never.
func Earliest[T int64 | uint64](a, b T) T {
	if a == 0 || b != 0 && b < a {
		return b
	}
	return a
}
