package core

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/leasemq/broker/core/message"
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

// SizeBytes returns what an operator's schedule adds to the size of all; see [Schedules.CheckRoom].
func (s *NamedSchedule) SizeBytes() int {
	return (&storedSchedule{Schedule: s.Schedule}).encode(s.Message).CountedBytes()
}

// Schedules returns what VisitSchedules visits.
func (c *Client) Schedules(ctx context.Context) (all []NamedSchedule, _ error) {
	err := c.VisitSchedules(ctx, "", func(s NamedSchedule) bool {
		all = append(all, s)
		return true
	})
	return all, err
}

// VisitSchedules visits the schedules of the client's user, or for an operator those of all users, in the order of
// [Schedule.JobID]. It starts at the given ID. If visit returns false, it stops after the other schedules with the same ID.
// The schedules keep running meanwhile.
func (c *Client) VisitSchedules(ctx context.Context, from string, visit func(NamedSchedule) (more bool)) error {
	e := c.engine
	queues, err := c.scheduleQueues(ctx)
	if err != nil || len(queues) == 0 {
		return err
	}
	var id string
	var visited []string // the queues whose schedules with that ID have been visited
	more := true
	errEnough := errors.New("enough")
	err = e.jobs.walkFrom(ctx, scheduleRecordPrefix, from, func(j *jobEntry) error {
		if j.id != id && !more {
			return errEnough
		} else if j.id != id {
			id, visited = j.id, visited[:0]
		}
		if _, listed := slices.BinarySearch(queues, j.holder); !listed || slices.Contains(visited, j.holder) {
			return nil
		}
		visited = append(visited, j.holder)
		found, err := e.schedules.read(ctx, j.holder, id)
		for _, s := range found {
			more = visit(s) && more
		}
		return err
	})
	if errors.Is(err, errEnough) {
		return nil
	}
	return err
}

// Named returns the schedule that [Client.PutSchedule] has stored under a name, or ErrNoSchedule.
func (x *Schedules) Named(ctx context.Context, name string) (NamedSchedule, error) {
	if !scheduleName.MatchString(name) {
		return NamedSchedule{}, ErrNoSchedule
	}
	if err := x.index(ctx); err != nil {
		return NamedSchedule{}, err
	}
	found, err := x.read(ctx, namedScheduleQueue, name)
	if len(found) == 0 {
		return NamedSchedule{}, cmp.Or(err, ErrNoSchedule)
	}
	return found[0], err
}

// scheduleQueues returns the sorted names of the queues whose schedules c may manage, once the index has those schedules.
func (c *Client) scheduleQueues(ctx context.Context) (queues []string, _ error) {
	schedules, err := c.unchecked().schedules() // a client needs no permission for its own schedules
	if err != nil {
		return nil, err
	}
	if err := schedules.index(ctx); err != nil {
		return nil, err
	}
	if err := c.engine.readBarrier(ctx); err != nil {
		return nil, err
	}
	prefix, all := c.scheduleQueueName(), c.principal.Broker && c.principal.Operator
	if all {
		prefix = scheduleQueue
	}
	err = c.engine.store.Names(prefix, "", func(name string, _ QID) bool {
		if all || name == prefix {
			queues = append(queues, name)
		}
		return all
	})
	return queues, err
}

// read returns a queue's schedules with the given job ID. It pauses the queue only if one of them may just have run.
func (x *Schedules) read(ctx context.Context, queue, id string) (found []NamedSchedule, _ error) {
	read := func() (complete bool, _ error) {
		found = nil
		return x.visit(ctx, queue, id, func(s *foundSchedule) error {
			found = append(found, s.named())
			return nil
		})
	}
	complete, err := read()
	if err == nil && !complete {
		err = x.engine.scheduler.pausedAndStored(ctx, queue, func() error {
			_, err := read()
			return err
		})
	}
	if errors.Is(err, ErrNoQueue) {
		return nil, nil
	}
	return found, err
}

// foundSchedule is a schedule with its message and its record in the index.
type foundSchedule struct {
	storedSchedule
	message Message
	entry   *jobEntry
}

func (s *foundSchedule) named() NamedSchedule {
	named := NamedSchedule{Schedule: s.Schedule, Next: s.entry.due(), ByClient: s.by != nil}
	if named.ByClient {
		named.User = s.by.Name
	} else {
		named.Message = s.message
	}
	return named
}

// visit visits a queue's schedules with the given job ID, or all if that is empty. Call index
// first. Unless the queue is paused, a schedule that runs meanwhile may be missed, and complete is then false.
func (x *Schedules) visit(
	ctx context.Context, queue, id string, visit func(*foundSchedule) error,
) (complete bool, _ error) {
	prefix := scheduleRecordPrefix
	if id != "" {
		prefix = schedulePrefix(id)
	}
	complete = true
	err := x.engine.jobs.walk(ctx, prefix, func(j *jobEntry) error {
		if j.holder != queue {
			return nil
		}
		stored, err := x.engine.jobs.pending(j)
		if stored == nil && err == nil {
			complete = false
			return nil
		} else if errors.Is(err, ErrCorrupt) {
			return nil // a damaged schedule cannot run either, and must not hide the others
		} else if err != nil {
			return err
		}
		s, m, ok := decodeSchedule(stored)
		if !ok {
			return nil
		}
		return visit(&foundSchedule{storedSchedule: s, message: m, entry: j})
	})
	return complete, err
}

// JobID returns the name under which the schedule is indexed. It differs from Name only if that is unusual for a message ID.
func (s *Schedule) JobID() string { return message.NormalizeJobID([]byte(s.Name)) }
