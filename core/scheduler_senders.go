package core

import (
	"context"
	"errors"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/inspect"
)

// replaceSenders replaces the users of the schedules or delayed messages in one of the scheduler's queues. Each keeps the time
// at which it is due.
func (s *scheduler) replaceSenders(ctx context.Context, queue string, replace func(access.User) access.User) error {
	e := s.client.engine
	return s.paused(ctx, queue, func() (err error) {
		o := SearchOptions{Limit: schedulerBatch, Filter: inspect.Filter{States: inspect.States()}}
		for page := (SearchPage{More: true}); page.More; o.After = page.Next {
			if err := e.readBarrier(ctx); err != nil { // a search finds only durable messages
				return err
			}
			if page, err = e.search(ctx, queue, o); err != nil {
				return err
			}
			for i := range page.Messages {
				if err := s.replaceSender(queue, &page.Messages[i], replace); err != nil {
					return err
				}
			}
		}
		return e.readBarrier(ctx)
	})
}

// replaceSender replaces one message by a copy with another user. It does not wait for the commit.
func (s *scheduler) replaceSender(queue string, old *Peeked, replace func(access.User) access.User) error {
	m := s.withSender(&old.Stored, replace)
	if m == nil {
		return nil
	}
	job, err := readJobEntry(s.client.engine.store, queue, jobIDOf(queue, &old.Stored), old.Seq)
	if err != nil {
		return err
	}
	m.Job = job != nil
	m.Internal = true
	tx := s.client.Begin()
	tx.sends++
	tx.alreadyStored = true
	successor := txOp{queue: queue, msg: m, schedule: &scheduleOp{due: int64(old.Place.N), replaces: true}}
	deletion := Settlement{Receipt: old.Receipt, Action: SettleDelete}
	err = tx.add(successor, 1)
	if err == nil {
		err = settleAndCommit(tx, queue, deletion)
	}
	if errors.Is(err, ErrTooLarge) {
		// The message of a removed user would be discarded when it is due. It must not keep the name blocked until then.
		s.client.Discards().AddInQueue(discard.Denied, queue, 1)
		return settleAndCommit(s.client.Begin(), queue, deletion)
	}
	return err
}

// withSender returns a schedule or a delayed topic message with its user replaced, or nil if that changes nothing.
func (s *scheduler) withSender(stored *Stored, replace func(access.User) access.User) *Message {
	keeps := func(u *access.User) bool { return u == nil || replace(*u).Equal(*u) }
	if schedule, m, ok := decodeSchedule(stored); ok {
		if keeps(schedule.by) {
			return nil
		}
		schedule.by = new(replace(*schedule.by))
		return schedule.encode(m)
	}
	p := s.decodeDelayedPublish(stored)
	if p == nil || keeps(p.by.User()) {
		return nil
	}
	p.by = s.actAs(replace(*p.by.User()))
	m := republished(stored)
	m.Topic = p.Topic
	m.Attributes[len(m.Attributes)-1] = encodeDelayedPublish(p)
	return &m
}
