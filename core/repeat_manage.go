package core

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/inspect"
)

// NamedSchedule is a stored schedule.
type NamedSchedule struct {
	Schedule
	// Message is set only for an operator's schedule. Those of clients could add up to more than the broker's memory.
	Message  Message
	Next     int64  // when the next run is due, in Unix milliseconds; in the past while that run is delayed
	ByClient bool   // a client has created it with Tx.AddSchedule
	User     string // that client's user
}

var scheduleName = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9._-]{0,127}$`)

// CheckSchedule returns the error of [Client.PutSchedule] for a schedule that is invalid on any broker.
func CheckSchedule(s Schedule) error {
	if !scheduleName.MatchString(s.Name) {
		return fmt.Errorf(`%w: invalid schedule name %.100q: use 1-128 letters, digits, ".", "-" or "_", `+
			`not starting with "." or "-"`, ErrInvalidArgument, s.Name)
	}
	return s.check(time.Now().UnixMilli())
}

// PutSchedule creates or replaces an operator's schedule, and waits until that is durable. It needs a Broker principal. See
// [Tx.AddSchedule] for the other errors. A replacement with the same cron expression and zone keeps a run that is due.
func (c *Client) PutSchedule(ctx context.Context, s Schedule, m Message) (created bool, err error) {
	if !c.principal.Broker {
		denied := &denial{user: c.principal.Name, kind: "schedule", verb: access.Manage, resource: s.Name}
		return false, c.auditDenial(denied)
	}
	if err := CheckSchedule(s); err != nil {
		return false, err
	}
	op, trace, err := c.prepareSchedule(s, m)
	defer func() { trace.end(err) }()
	if err != nil {
		return false, err
	}
	err = c.engine.schedule.paused(ctx, op.queue, func() error {
		tx := c.engine.broker.Begin()
		var current any
		err := c.engine.visitSchedules(ctx, op.queue, s.Name, func(p *Peeked, old *storedSchedule, m Message) error {
			current = old.named(p, m)
			if old.Queue != s.Queue || old.Topic != s.Topic || old.Zone != s.Zone || old.Cron != s.Cron ||
				old.Dialect != s.Dialect {
				c.engine.noteRun(op.queue, old, nil) // the delayed run is replaced
			}
			op.schedule.replaces = true
			if s.Cron != "" && old.Cron == s.Cron && old.Zone == s.Zone && old.Dialect == s.Dialect {
				op.schedule.due = int64(p.Place.N)
			}
			return tx.Settle(op.queue, Settlement{Receipt: p.Receipt, Action: SettleDelete})
		})
		if err != nil {
			return err
		}
		if err := c.CheckPrecondition(current); err != nil {
			return err
		}
		if err := tx.add(op, 1); err != nil {
			return err
		}
		tx.sends++
		_, err = tx.Commit(ctx)
		return err
	})
	return err == nil && !op.schedule.replaces, err
}

// Schedules returns the schedules of the client's user, or for an operator those of all users, sorted by name.
func (c *Client) Schedules(ctx context.Context) (all []NamedSchedule, _ error) {
	err := c.VisitSchedules(ctx, func(s NamedSchedule) { all = append(all, s) })
	slices.SortStableFunc(all, func(a, b NamedSchedule) int { return cmp.Compare(a.Name, b.Name) })
	return all, err
}

// VisitSchedules is like Schedules, but keeps none in memory and has no order. The visit function delays runs, so it must
// be fast.
func (c *Client) VisitSchedules(ctx context.Context, visit func(NamedSchedule)) error {
	return c.eachRepeatQueue(ctx, func(queue string) error {
		return c.engine.visitSchedules(ctx, queue, "", func(p *Peeked, s *storedSchedule, m Message) error {
			visit(s.named(p, m))
			return nil
		})
	})
}

// named returns the public form of a schedule that visitSchedules has found.
func (s *storedSchedule) named(p *Peeked, m Message) NamedSchedule {
	named := NamedSchedule{Schedule: s.Schedule, Next: int64(p.Place.N), ByClient: s.by != nil}
	if named.ByClient {
		named.User = s.by.Name
	} else {
		named.Message = m
	}
	return named
}

// RemoveSchedule removes a schedule that [Client.Schedules] lists, or returns ErrNoSchedule. No run follows its return.
// Several users' schedules can have the same name. It removes those that the client's precondition accepts.
func (c *Client) RemoveSchedule(ctx context.Context, name string) error {
	if name == "" || len(name) > MaxGroupBytes {
		return ErrNoSchedule
	}
	total := 0
	var refusal error
	accept := func(s NamedSchedule) bool {
		err := c.CheckPrecondition(s)
		refusal = cmp.Or(refusal, err)
		return err == nil
	}
	err := c.eachRepeatQueue(ctx, func(queue string) error {
		n, err := c.engine.removeSchedules(ctx, queue, name, accept)
		total += n
		return err
	})
	if err == nil && total == 0 {
		return cmp.Or(refusal, ErrNoSchedule)
	}
	return err
}

// RemoveSchedules removes every schedule that [Client.Schedules] lists.
func (c *Client) RemoveSchedules(ctx context.Context) error {
	return c.eachRepeatQueue(ctx, func(queue string) error {
		_, err := c.engine.removeSchedules(ctx, queue, "", func(NamedSchedule) bool { return true })
		return err
	})
}

// eachRepeatQueue calls f for each queue whose schedules c may manage, while the runs of that queue are paused.
func (c *Client) eachRepeatQueue(ctx context.Context, f func(queue string) error) (err error) {
	e := c.engine
	if e.shard != HomeShard {
		return errScheduleShard
	}
	queues := []string{c.repeatQueueName()}
	if c.principal.Broker && c.principal.Operator {
		if queues, err = e.repeatQueues(ctx); err != nil {
			return err
		}
	}
	for _, queue := range queues {
		err := e.schedule.paused(ctx, queue, func() error { return f(queue) })
		if err != nil && !errors.Is(err, ErrNoQueue) {
			return err
		}
	}
	return nil
}

func (e *Engine) repeatQueues(ctx context.Context) (queues []string, _ error) {
	if err := e.readBarrier(ctx); err != nil {
		return nil, err
	}
	err := e.store.Names(repeatQueue, "", func(name string, _ QID) bool {
		queues = append(queues, name)
		return true
	})
	return queues, err
}

// visitSchedules visits a queue's schedules with the given name, or all if that is empty. Unless the queue is paused, it
// may miss or repeat a schedule that runs meanwhile.
func (e *Engine) visitSchedules(
	ctx context.Context, queue, name string, visit func(*Peeked, *storedSchedule, Message) error,
) (err error) {
	if err := e.readBarrier(ctx); err != nil { // a search finds only durable messages
		return err
	}
	o := SearchOptions{Limit: scheduleBatch, Filter: inspect.Filter{States: inspect.States()}}
	if name != "" {
		o.Filter.IDs = []string{scheduleID(name).String()}
	}
	for page := (SearchPage{More: true}); page.More; o.After = page.Next {
		if page, err = e.search(ctx, queue, o); err != nil {
			return err
		}
		for i := range page.Messages {
			s, m, ok := decodeSchedule(&page.Messages[i].Stored)
			if !ok {
				continue
			}
			if err := visit(&page.Messages[i], &s, m); err != nil {
				return err
			}
		}
	}
	return nil
}

// removeSchedules deletes the accepted schedules that visitSchedules finds in a paused queue, and returns their number.
func (e *Engine) removeSchedules(
	ctx context.Context, queue, name string, accept func(NamedSchedule) bool,
) (int, error) {
	var found []Settlement
	err := e.visitSchedules(ctx, queue, name, func(p *Peeked, s *storedSchedule, m Message) error {
		if accept(s.named(p, m)) {
			found = append(found, Settlement{Receipt: p.Receipt, Action: SettleDelete})
			e.noteRun(queue, s, nil)
		}
		return nil
	})
	if err != nil || len(found) == 0 {
		return 0, err
	}
	errs, err := e.broker.Settle(ctx, queue, found, nil)
	return len(found), cmp.Or(err, cmp.Or(errs...))
}

// paused calls f while no schedule of the named queue runs. A run would replace the message that f has found by a successor
// that f misses. Other users' queues are not paused.
func (s *scheduler) paused(ctx context.Context, queue string, f func() error) error {
	if _, err := s.client.engine.queueRecord(queue); err != nil { // a user who has no queue gets no lock
		return err
	}
	lock := s.lockOf(queue)
	select {
	case lock.held <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	case <-s.life.Draining: // the scheduler would not give the lock back
		return ErrDraining
	case <-s.life.Closing:
		return ErrStopped
	case <-s.life.Failed:
		return s.life.Err()
	}
	defer func() {
		if lock.release() {
			s.wake(queue)
		}
	}()
	return f()
}

func (s *scheduler) lockOf(queue string) *scheduleLock {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.locks[queue] == nil {
		s.locks[queue] = &scheduleLock{held: make(chan struct{}, 1)}
	}
	return s.locks[queue]
}

// scheduleLock is held while the schedules of a queue run or are paused. The scheduler cannot wait for it, because it serves
// other queues too. If it has missed a turn, it gets the lock next, so that a series of pauses cannot keep it out.
type scheduleLock struct {
	held chan struct{} // holds a value while the lock is taken

	mu         sync.Mutex
	wanted     bool // the scheduler has missed a turn
	handedOver bool // the lock is held for the scheduler's next turn
}

// tryAcquire reports whether the scheduler has got the lock.
func (l *scheduleLock) tryAcquire() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.handedOver {
		l.handedOver = false
		return true
	}
	select {
	case l.held <- struct{}{}:
		return true
	default:
		l.wanted = true
		return false
	}
}

// release reports whether it has handed the lock over to the scheduler, which the caller must then wake.
func (l *scheduleLock) release() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.handedOver = l.wanted
	l.wanted = false
	if !l.handedOver {
		<-l.held
	}
	return l.handedOver
}
