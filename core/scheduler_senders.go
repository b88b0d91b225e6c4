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
func (e *Engine) replaceSenders(ctx context.Context, queue string, replace func(access.User) access.User) error {
	return e.scheduler.paused(ctx, queue, func() (err error) {
		o := SearchOptions{Limit: schedulerBatch, Filter: inspect.Filter{States: inspect.States()}}
		for page := (SearchPage{More: true}); page.More; o.After = page.Next {
			if err := e.readBarrier(ctx); err != nil { // a search finds only durable messages
				return err
			}
			if page, err = e.search(ctx, queue, o); err != nil {
				return err
			}
			for i := range page.Messages {
				if err := e.replaceSender(queue, &page.Messages[i], replace); err != nil {
					return err
				}
			}
		}
		return e.readBarrier(ctx)
	})
}

// replaceSender replaces one message by a copy with another user. It does not wait for the commit.
func (e *Engine) replaceSender(queue string, old *Peeked, replace func(access.User) access.User) error {
	m := e.withSender(&old.Stored, replace)
	if m == nil {
		return nil
	}
	job, err := readJobEntry(e.store, queue, jobIDOf(queue, &old.Stored), old.Seq)
	if err != nil {
		return err
	}
	m.Job = job != nil
	m.Internal = true
	tx := e.broker.Begin()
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
		e.broker.Discards().AddInQueue(discard.Denied, queue, 1)
		return settleAndCommit(e.broker.Begin(), queue, deletion)
	}
	return err
}

// withSender returns a schedule or a delayed topic message with its user replaced, or nil if that changes nothing.
func (e *Engine) withSender(stored *Stored, replace func(access.User) access.User) *Message {
	keeps := func(u *access.User) bool { return u == nil || replace(*u).Equal(*u) }
	if s, m, ok := decodeSchedule(stored); ok {
		if keeps(s.by) {
			return nil
		}
		s.by = new(replace(*s.by))
		return s.encode(m)
	}
	p := e.scheduler.decodeDelayedPublish(stored)
	if p == nil || keeps(p.by.User()) {
		return nil
	}
	p.by = e.actAs(replace(*p.by.User()))
	m := republished(stored)
	m.Topic = p.Topic
	m.Attributes[len(m.Attributes)-1] = encodeDelayedPublish(p)
	return &m
}
