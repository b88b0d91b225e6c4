// Package clock provides the broker's time, which supplies every stored time and deadline. It follows the wall clock, but
// never goes backward, and keeps a wrong wall clock from expiring stored data. ADR 29 gives the rules.
//
// All times are Unix milliseconds, and all differences are milliseconds.
package clock

import (
	"cmp"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// DefaultGracePeriod is the default for Options.GracePeriod.
	DefaultGracePeriod = time.Hour
	// Tolerance is how far two clocks may differ without being reported.
	Tolerance = 5000
	// LongGap is the smallest downtime that starts a grace period, and the smallest difference from the wall clock that
	// is not corrected gradually.
	LongGap = 5 * 60_000

	sampleInterval = 1000        // between readings of the wall clock
	precision      = 1000        // smaller differences from the wall clock affect no deadline
	slewPerMille   = 10          // rate of the gradual correction
	stepAfter      = 60 * 60_000 // how long the wall clock must stay ahead before a running clock steps forward
	maxSteps       = 32          // limits State.Steps
)

// Wall returns the wall-clock time, and whether most nodes agree on it. Without agreement, it returns the reading that is
// closest to now, the broker's time. It is called with any locks held, and must not block.
type Wall func(now int64) (wall int64, agreed bool)

// SystemWall is the Wall of a standalone node.
func SystemWall(int64) (wall int64, agreed bool) { return time.Now().UnixMilli(), true }

// Options configures a Clock.
type Options struct {
	LastTime int64 // the broker's latest known time; 0 for a new store
	State    State
	Wall     Wall // defaults to SystemWall
	// GracePeriod is how long Clock.GraceDeadline protects data after a restore or a long gap. It defaults to
	// DefaultGracePeriod, and a negative value means no protection.
	GracePeriod time.Duration
	Logger      *slog.Logger // defaults to slog.Default()
}

// Clock is the broker's time. It is safe for concurrent use.
type Clock struct {
	log         *slog.Logger
	wall        Wall
	gracePeriod int64
	start       time.Time // measures monotonic time
	current     atomic.Pointer[sample]

	mu          sync.Mutex    // serializes updates of current
	synced      bool          // the nodes have agreed on the time at least once
	behindSince int64         // since when the agreed time has been ahead; 0 if it is not
	suspended   time.Duration // system suspend time already accounted for
}

// A sample is the immutable result of one comparison with the wall clock.
type sample struct {
	elapsed int64 // when it was taken, relative to Clock.start
	base    int64 // the time is base plus the elapsed time, but at least floor
	floor   int64
	offset  int64 // see Clock.Offset
	agreed  bool
	// advanced is the sum of the calls to Advance. It is also added to the wall clock, so it causes no offset.
	advanced int64
	// aheadFrom is valid if offset is positive. Data with a later time was stored while the clock was already ahead.
	aheadFrom int64
	state     *State
}

func (s *sample) time(elapsed int64) int64 { return max(s.floor, s.base+elapsed) }

// New returns a clock that continues from o.LastTime. It steps forward as soon as the nodes agree on a later time.
func New(o Options) *Clock {
	c := &Clock{
		log:         cmp.Or(o.Logger, slog.Default()),
		wall:        o.Wall,
		gracePeriod: max(cmp.Or(o.GracePeriod, DefaultGracePeriod).Milliseconds(), 0),
		suspended:   Suspended(),
	}
	if c.wall == nil {
		c.wall = SystemWall
	}
	s := sample{base: o.LastTime, state: &o.State}
	if s.base == 0 {
		s.base, _ = c.wall(0)
	}
	c.compare(&s, 0)
	c.start = time.Now()
	if s.state.Restored {
		s.state.Restored = false
		s.state.GapStart = o.LastTime
		s.state.GraceEnd = s.base + c.gracePeriod
	}
	c.current.Store(&s)
	return c
}

// Now returns the broker's time.
func (c *Clock) Now() int64 {
	s := c.current.Load()
	elapsed := time.Since(c.start).Milliseconds()
	if elapsed >= s.elapsed+sampleInterval {
		s, elapsed = c.resample()
	}
	return s.time(elapsed)
}

func (c *Clock) resample() (*sample, int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := *c.current.Load()
	elapsed := time.Since(c.start).Milliseconds()
	if elapsed >= s.elapsed+sampleInterval {
		s.floor = s.time(s.elapsed + sampleInterval - 1) // the latest time that Now may have returned
		if total := Suspended(); total > c.suspended+time.Second {
			s.base += (total - c.suspended).Milliseconds()
			c.suspended = total
		}
		c.compare(&s, elapsed)
		c.current.Store(&s)
	}
	return &s, elapsed
}

// compare moves the time in s toward the wall clock if most nodes agree on that, and records the remaining offset.
func (c *Clock) compare(s *sample, elapsed int64) {
	wall, agreed := c.wall(s.base + elapsed)
	wall += s.advanced
	if agreed {
		c.follow(s, elapsed, wall)
	} else {
		c.behindSince = 0
	}
	offset := s.base + elapsed - wall
	if abs(offset) <= precision {
		offset = 0
	}
	if offset > 0 && (s.offset <= 0 || abs(offset-s.offset) >= LongGap) {
		s.aheadFrom = max(wall, s.state.GapStart)
	}
	if lag := max(-offset, 0); agreed && abs(lag-s.state.Lag) > precision {
		s.state = new(*s.state)
		s.state.Lag = lag
	}
	c.logOffset(s.offset, offset)
	s.elapsed = elapsed
	s.offset = offset
	s.agreed = agreed
}

// follow moves s toward the agreed wall-clock time.
func (c *Clock) follow(s *sample, elapsed, wall int64) {
	now := s.base + elapsed
	behind := wall - now
	if behind <= precision {
		c.behindSince = 0
	} else if c.behindSince == 0 {
		c.behindSince = now
	}
	switch {
	case !c.synced && behind > 0 && elapsed == 0:
		// The broker was down for this long, apart from what it already lagged when it stopped.
		c.step(s, now, behind, min(behind, s.state.Lag))
	case !c.synced && behind > 0, c.behindSince != 0 && now-c.behindSince >= stepAfter:
		c.step(s, now, behind, behind)
	case abs(behind) < LongGap:
		limit := (elapsed - s.elapsed) * slewPerMille / 1000
		s.base += min(max(behind, -limit), limit)
	}
	c.synced = true
}

// step moves s forward by the given distance. The skipped part of it does not add to the age of stored data.
func (c *Clock) step(s *sample, now, distance, skipped int64) {
	s.base += distance
	s.state = new(*s.state)
	c.behindSince = 0
	if steps := s.state.Steps; skipped > precision {
		s.state.Steps = slices.Concat(steps[max(len(steps)+1-maxSteps, 0):], []Step{{At: now, Skipped: skipped}})
		c.log.Warn("broker time stepped forward; the age of stored messages is unchanged",
			"by", (time.Duration(skipped) * time.Millisecond).String())
	}
	if distance-skipped >= LongGap {
		s.state.GapStart = now
		s.state.GraceEnd = now + distance + c.gracePeriod
	} else if s.state.GraceEnd > now {
		s.state.GraceEnd += skipped
	}
}

func (c *Clock) logOffset(before, offset int64) {
	switch difference := time.Duration(offset) * time.Millisecond; {
	case abs(offset) > Tolerance && abs(before) <= Tolerance:
		c.log.Warn("broker time differs from the wall clock", "offset", difference.Round(time.Second).String(),
			"remedy", "check the system clock; if it is correct, run 'broker clock reset'")
	case abs(offset) <= Tolerance && abs(before) > Tolerance:
		c.log.Info("broker time matches the wall clock again")
	}
}

// Offset returns how far the broker's time is ahead of the wall clock, and whether most nodes agree on the wall clock. The
// offset is 0 within a second. Like the following methods, it uses the reading that was current at the latest call to Now.
func (c *Clock) Offset() (offset int64, agreed bool) {
	s := c.current.Load()
	return s.offset, s.agreed
}

// Advance moves the time forward for a test. Unlike a step, it ages all stored data.
func (c *Clock) Advance(by int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := *c.current.Load()
	s.base += by
	s.floor += by
	s.advanced += by
	c.current.Store(&s)
}

// Advanced returns the sum of the calls to Advance.
func (c *Clock) Advanced() int64 { return c.current.Load().advanced }

// State returns what must be stored with the current time. The caller must not modify it.
func (c *Clock) State() *State { return c.current.Load().state }

// Deadline returns when a period really ends that started at since, and that should have ended at the given time. The
// result is later if the broker's time has since skipped forward, or has got ahead of the wall clock. A time of 0 stays 0.
func (c *Clock) Deadline(since, at int64) int64 {
	if at <= since {
		return at
	}
	s := c.current.Load()
	at = s.state.AfterSteps(since, at)
	if s.offset > 0 && since <= s.aheadFrom {
		at += s.offset
	}
	return at
}

// GraceDeadline is like Deadline, but a period that started before a restore or a long gap also outlasts the grace period.
// It applies to retention, and to the expiry of sessions and idle queues.
func (c *Clock) GraceDeadline(since, at int64) int64 {
	if st := c.State(); since <= st.GapStart && at > since {
		return max(c.Deadline(since, at), st.GraceEnd)
	}
	return c.Deadline(since, at)
}

// FromClient converts a client's absolute expiry time to the broker's time. If the two clocks differ, either may be the
// wrong one, so the conversion never makes a message expire earlier. A time of 0 stays 0.
func (c *Clock) FromClient(at int64) int64 { return postpone(at, c.current.Load().offset) }

// ToClient is the opposite conversion, which never makes a message expire earlier either.
func (c *Clock) ToClient(at int64) int64 { return postpone(at, -c.current.Load().offset) }

func postpone(at, by int64) int64 {
	if at == 0 {
		return 0
	}
	return max(at, at+by) // also handles an overflow
}

func abs(n int64) int64 { return max(n, -n) }

// Earliest returns the earlier of two times, where 0 means never.
func Earliest[T int64 | uint64](a, b T) T {
	if a == 0 {
		return b
	}
	if b != 0 && b < a {
		return b
	}
	return a
}
