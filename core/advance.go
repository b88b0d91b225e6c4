package core

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/internal/wait"
)

const (
	maxAdvance = 100 * 365 * 24 * time.Hour // in total; keeps times within the range of time.Time.UnixNano
	// maxAdvanceStops limits the deadlines of one advance. It is enough for a schedule that runs every minute for a month.
	maxAdvanceStops = 50_000
	// advanceSweeps limits the sweeps of one advance, each of which visits every stored queue.
	advanceSweeps = 32

	advancePoll     = 20 * time.Microsecond // between two checks for unfinished background work
	maxStopTime     = 10 * time.Second      // for the work at one deadline, which may be stuck
	maxReceiverWait = time.Second           // for woken receives, which a stalled client can hold up
)

// An AdvanceFunc finishes a frontend's work that is due by now, and returns when more is due, or 0. Times are in Unix
// milliseconds. It must return when the context ends.
type AdvanceFunc func(ctx context.Context, now int64) (next int64)

// advancer moves an engine's time from one deadline to the next.
type advancer struct {
	engine   *Engine
	inMemory bool

	running sync.Mutex  // held during an advance; comes before all other locks
	holding atomic.Bool // clients receive nothing

	mu        sync.Mutex
	frontends map[*AdvanceFunc]bool
}

func (a *advancer) init(e *Engine, inMemory bool) {
	a.engine = e
	a.inMemory = inMemory
	a.frontends = make(map[*AdvanceFunc]bool)
}

// OnAdvance makes [Controls.Advance] call f at each deadline, until stop is called. Only a frontend that has its own timers
// for the broker's time needs it.
func (c *Client) OnAdvance(f AdvanceFunc) (stop func()) {
	if c.engine.controls == nil {
		return func() {}
	}
	a := &c.engine.controls.advance
	a.mu.Lock()
	defer a.mu.Unlock()
	a.frontends[&f] = true
	return func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		delete(a.frontends, &f)
	}
}

// holdsReceives reports whether receives from q must wait for the end of an advance. Otherwise a message could be delivered
// and time out within one advance, before its consumer has seen it. The controls may be nil.
func (c *Controls) holdsReceives(q *queue) bool {
	return c != nil && c.advance.holding.Load() && !isSchedulerQueue(q.name)
}

// Advance moves the broker's time forward, as if d had passed while no client received anything. It stops at each deadline on
// the way, and returns when the resulting work is committed.
//
// It fails with ErrNotInMemory unless ControlOptions.InMemory is set, and with ErrInvalidArgument if d is out of range or
// spans more than 50,000 deadlines. If it has to stop on the way, the error says how far it has got.
func (c *Controls) Advance(ctx context.Context, d time.Duration) error {
	a := &c.advance
	a.running.Lock()
	defer a.running.Unlock()
	if err := a.check(ctx, d); err != nil {
		return err
	}
	before := a.engine.clock.Advanced()
	a.holding.Store(true)
	err := a.pass(ctx, ceilMS(d))
	a.holding.Store(false)
	a.resumeReceives(ctx)

	passed := time.Duration(a.engine.clock.Advanced()-before) * time.Millisecond
	a.engine.life.Log.Info("broker time advanced", "by", passed.String())
	if err != nil {
		return fmt.Errorf("%w; the time has advanced by %v of %v", err, passed, d)
	}
	return nil
}

// check refuses an advance before it changes anything.
func (a *advancer) check(ctx context.Context, d time.Duration) error {
	e := a.engine
	if !a.inMemory {
		return ErrNotInMemory
	}
	if d <= 0 || d > maxAdvance-e.ClockStatus().Advanced {
		return fmt.Errorf("%w: cannot advance by %v: use a positive duration, up to 100 years in total",
			ErrInvalidArgument, d)
	}
	end := e.clock.Now() + ceilMS(d)
	var tooFrequent error
	err := e.Client(Principal{Broker: true, Operator: true}).VisitSchedules(ctx, "", func(s NamedSchedule) bool {
		if s.runsMoreOften(maxAdvanceStops, end) {
			tooFrequent = fmt.Errorf("%w: cannot advance by %v: the schedule %q would run more than %d times; "+
				"advance by less, or remove the schedule", ErrInvalidArgument, d, s.Name, maxAdvanceStops)
		}
		return tooFrequent == nil
	})
	return cmp.Or(tooFrequent, err)
}

// runsMoreOften reports whether the schedule has more than n runs until the given time.
func (s *NamedSchedule) runsMoreOften(n, end int64) bool {
	if s.Cron == "" {
		endless := s.Repeats < 0
		return (endless || s.Repeats >= n) && (end-s.Next)/ceilMS(s.Period) >= n
	}
	c, err := s.parseCron()
	if err != nil {
		return false // it does not run
	}
	for at := time.UnixMilli(s.Next); n >= 0; at = c.next(at, at) {
		if at.IsZero() || at.UnixMilli() > end {
			return false
		}
		n--
	}
	return true
}

// pass advances the clock by the given milliseconds. Retention has no timers, so pass also stops for a few sweeps.
func (a *advancer) pass(ctx context.Context, total int64) error {
	clk := a.engine.clock
	between := max(total/advanceSweeps, sweepInterval.Milliseconds())
	sweepAt := min(between, total)
	for passed, stops := int64(0), 0; ; stops++ {
		if passed == sweepAt {
			if err := a.sweep(ctx); err != nil {
				return err
			}
			sweepAt = min(sweepAt+between, total)
		}
		next, err := a.finishDue(ctx)
		if err != nil {
			return err
		}
		if passed == total {
			return a.finishLeases(ctx, next)
		}
		if stops == maxAdvanceStops+advanceSweeps {
			return fmt.Errorf("%w: an advance can span at most %d deadlines, so use smaller steps",
				ErrInvalidArgument, maxAdvanceStops)
		}
		by := sweepAt - passed
		if next != 0 {
			by = min(by, max(next-clk.Now(), 1))
		}
		clk.Advance(by)
		passed += by
	}
}

// finishLeases ends the leases that have just timed out, given the next deadline. A queue notices that up to a tick late, but
// a test that advances by exactly the visibility timeout expects its message back.
func (a *advancer) finishLeases(ctx context.Context, next int64) error {
	clk := a.engine.clock
	tickEnd := (clk.Now()/lanes.LeaseTickMS + 1) * lanes.LeaseTickMS
	if next == 0 || next > tickEnd {
		return nil
	}
	for clk.Now() < tickEnd {
		time.Sleep(time.Millisecond)
	}
	_, err := a.finishDue(ctx)
	return err
}

// sweep requests the removal of the messages whose retention has ended. The next finishDue waits for it.
func (a *advancer) sweep(ctx context.Context) error {
	e := a.engine
	if _, err := a.finishDue(ctx); err != nil { // a delayed message expires only once it is due
		return err
	}
	e.retained.Sweep()
	return record.WalkNames(e.store, "", "", func(name string, qid QID) error {
		e.sweepQueue(name, qid, 0)
		return a.checkRunning(ctx)
	})
}

func (a *advancer) checkRunning(ctx context.Context) error {
	if a.engine.life.IsDraining() {
		return fmt.Errorf("a reset or shutdown has interrupted the advance: %w", ErrDraining)
	}
	return cmp.Or(context.Cause(ctx), a.engine.life.CheckServing())
}

var errAdvanceStuck = fmt.Errorf("%w: the work at one deadline did not finish within %v", context.DeadlineExceeded, maxStopTime)

// finishDue does all work that is due, including the work that this causes. It returns the next deadline, or 0.
func (a *advancer) finishDue(ctx context.Context) (next int64, _ error) {
	e := a.engine
	now := e.clock.Now()
	ctx, cancel := context.WithTimeoutCause(ctx, maxStopTime, errAdvanceStuck)
	defer cancel()
	// One quiet round is not enough: work that has just ended may have left a commit, which sets further timers.
	for quiet := 0; quiet < 2; quiet++ {
		if err := a.checkRunning(ctx); err != nil {
			return 0, err
		}
		// Idle checks are no deadlines, because those of a queue that is kept can repeat without end.
		if err := e.idle.checkOnce(now); err != nil {
			return 0, err
		}
		next = a.finishFrontends(ctx, now)
		busy := e.scheduler.isBusy()
		e.seq.Flush()
		for _, q := range e.queues.all() {
			at, working := q.tickIfDue(now)
			next = clock.Earliest(next, at)
			busy = busy || working
		}
		if busy {
			quiet = -1
			time.Sleep(advancePoll)
		}
	}
	return next, nil
}

func (a *advancer) finishFrontends(ctx context.Context, now int64) (next int64) {
	a.mu.Lock()
	frontends := slices.Collect(maps.Keys(a.frontends))
	a.mu.Unlock()
	for _, f := range frontends {
		next = clock.Earliest(next, (*f)(ctx, now))
	}
	return next
}

// resumeReceives sets the timers for the new time, and lets the waiting receives take their messages or dead-letter them.
func (a *advancer) resumeReceives(ctx context.Context) {
	e := a.engine
	wait.Signal(e.idle.wake)
	queues := e.queues.all()
	for _, q := range queues {
		if q.lockIfActive() {
			q.wakeAllLocked()
			q.mu.Unlock()
			q.tick()
		}
	}
	deadline := time.Now().Add(maxReceiverWait)
	for slices.ContainsFunc(queues, (*queue).isReceiving) && time.Now().Before(deadline) && a.checkRunning(ctx) == nil {
		time.Sleep(advancePoll)
	}
	e.seq.Flush()
}

// tickIfDue handles the queue's deadlines up to now. It returns the next one, and whether the queue had or still has work.
func (q *queue) tickIfDue(now int64) (next int64, working bool) {
	if !q.lockIfActive() {
		return 0, false
	}
	next = q.timerAt
	working = q.maintenance != nil
	q.mu.Unlock()
	if next != 0 && next <= now {
		q.tick()
		return 0, true
	}
	return next, working
}

// isReceiving reports whether a woken receive has not run yet, or the dead letters that one has found have not moved yet.
func (q *queue) isReceiving() bool {
	if !q.lockIfActive() {
		return false
	}
	defer q.mu.Unlock()
	return q.dispatch.Waiters.Wakeups.Waiters > 0 || q.leases.Dead > 0
}
