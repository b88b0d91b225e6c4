package core

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/leasemq/broker/core/access"
)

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
// [Tx.AddSchedule] for the other errors. A replacement with the same cron expression, zone and dialect keeps a run that is due.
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
	if err := c.engine.schedules.index(ctx); err != nil {
		return false, err
	}
	err = c.engine.scheduler.pausedAndStored(ctx, op.queue, func() error {
		tx := c.engine.broker.Begin()
		var current any
		_, err := c.engine.schedules.visit(ctx, op.queue, s.Name, func(old *foundSchedule) error {
			current = old.named()
			sameTimes := old.Cron == s.Cron && old.Zone == s.Zone && old.Dialect == s.Dialect
			if old.Queue != s.Queue || old.Topic != s.Topic || !sameTimes {
				c.engine.schedules.noteRun(op.queue, &old.storedSchedule, nil) // the delayed run is replaced
			}
			op.schedule.replaces = true
			if s.Cron != "" && sameTimes {
				op.schedule.due = old.entry.due()
			}
			return old.entry.deleteIn(tx)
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

// CheckRoom returns ErrInvalidArgument if operators cannot add that many schedules, or that much to their total size.
func (x *Schedules) CheckRoom(count int, bytes int64) error {
	stats, err := x.engine.stats(namedScheduleQueue)
	if err != nil && !errors.Is(err, ErrNoQueue) {
		return err
	}
	switch total := stats.Messages + int64(count); {
	case count > 0 && total > maxSchedules:
		return fmt.Errorf("%w: there would be %d named schedules, and the limit is %d",
			ErrInvalidArgument, total, maxSchedules)
	case count > 0 && stats.Bytes+bytes > maxSchedulerQueueBytes:
		return fmt.Errorf("%w: the named schedules would exceed %d GiB", ErrInvalidArgument, maxSchedulerQueueBytes>>30)
	}
	return nil
}

// RemoveSchedule removes a schedule that [Client.Schedules] lists, or returns ErrNoSchedule. No run follows its return.
// Several users' schedules can have the same name. It removes those that the client's precondition accepts.
func (c *Client) RemoveSchedule(ctx context.Context, name string) error {
	if name == "" || len(name) > MaxGroupBytes {
		return ErrNoSchedule
	}
	removed := false
	var refusal error
	err := c.removeSchedules(ctx, (&Schedule{Name: name}).JobID(), func(s NamedSchedule) bool {
		err := c.CheckPrecondition(s)
		refusal = cmp.Or(refusal, err)
		removed = removed || err == nil
		return err == nil
	})
	if err == nil && !removed {
		return cmp.Or(refusal, ErrNoSchedule)
	}
	return err
}

// RemoveSchedules removes every schedule that [Client.Schedules] lists.
func (c *Client) RemoveSchedules(ctx context.Context) error {
	return c.removeSchedules(ctx, "", func(NamedSchedule) bool { return true })
}

// removeSchedules deletes the accepted schedules with the given job ID, or with any if that is empty.
func (c *Client) removeSchedules(ctx context.Context, id string, accept func(NamedSchedule) bool) error {
	e := c.engine
	queues, err := c.scheduleQueues(ctx)
	if err != nil {
		return err
	}
	if id != "" { // pause only the queues that have it
		holders := map[string]bool{}
		err := e.jobs.walk(ctx, schedulePrefix(id), func(j *jobEntry) error {
			holders[j.holder] = true
			return nil
		})
		if err != nil {
			return err
		}
		queues = slices.DeleteFunc(queues, func(queue string) bool { return !holders[queue] })
	}
	for _, queue := range queues {
		err := e.scheduler.pausedAndStored(ctx, queue, func() error {
			tx := e.broker.Begin()
			_, err := e.schedules.visit(ctx, queue, id, func(s *foundSchedule) error {
				if !accept(s.named()) {
					return nil
				}
				e.schedules.noteRun(queue, &s.storedSchedule, nil)
				return s.entry.deleteIn(tx)
			})
			if err != nil || len(tx.ops) == 0 {
				return err
			}
			if err := e.readBarrier(ctx); err != nil { // a client can add a schedule during the pause; see jobEntry.deleteIn
				return err
			}
			_, err = tx.Commit(ctx)
			return err
		})
		if err != nil && !errors.Is(err, ErrNoQueue) {
			return err
		}
	}
	return nil
}
