package core

import (
	"context"
	"fmt"
)

// Stats counts the messages of a queue; asking loads it. Counters include what
// is decided and not yet durable. Delayed is exact up to maxDelayedCount due
// messages that nobody has received.
func (c *Client) Stats(_ context.Context, name string) (QueueStats, error) {
	var st QueueStats
	if err := c.authorize(0, name); err != nil {
		return st, err
	}
	err := c.engine.withQueue(name, func(q *queue) error {
		delayed, err := q.countDelayedLocked()
		if err != nil {
			return err
		}
		st = QueueStats{
			Messages: q.journal.state.Messages, Bytes: q.journal.state.Bytes,
			InFlight: q.leases.held(), Delayed: delayed,
			OldestAt: q.journal.state.OldestAt, Waiters: q.dispatch.parked(), Arrived: q.journal.state.Ordinal,
		}
		st.Ready = max(st.Messages-st.InFlight-st.Delayed, 0)
		return nil
	})
	return st, err
}

// Refused counts the copies, of what was published to topics or sent to queues with
// routes, that did not come into their queues since the node was started.
type Refused struct {
	Full     int64 // the queue was full
	TooLarge int64 // over QueueConfig.MaxMessageBytes
	NoQueue  int64 // a route led to a queue that was not there
}

// Engine.refused, by index.
const (
	refusedFull = iota
	refusedTooLarge
	refusedNoQueue
	refusedReasons
)

// Refused returns the counts of the node.
func (e *Engine) Refused() Refused {
	return Refused{
		Full: e.refused[refusedFull].Load(), TooLarge: e.refused[refusedTooLarge].Load(), NoQueue: e.refused[refusedNoQueue].Load(),
	}
}

func (e *Engine) countRefused(parts []queueOps) {
	for i := range parts {
		for j := range parts[i].pending {
			switch parts[i].pending[j].skip {
			case skipFull:
				e.refused[refusedFull].Add(1)
			case skipTooLarge:
				e.refused[refusedTooLarge].Add(1)
			}
		}
	}
}

// Backlog tells how many messages a queue holds, and how many it has got.
type Backlog struct {
	Name     string
	Messages int64
	Arrived  uint64 // as in QueueStats
}

// Backlogs returns the backlogs of up to max queues whose names sort after the
// given one, by name. Unlike Stats it loads no queue.
func (c *Client) Backlogs(ctx context.Context, after string, max int) ([]Backlog, error) {
	e := c.engine
	if err := e.life.checkServing(); err != nil {
		return nil, err
	}
	var out []Backlog
	var qids []QID
	err := e.store.Names("", after, func(name string, q QID) bool {
		if c.authorize(0, name) != nil {
			return true
		}
		out, qids = append(out, Backlog{Name: name}), append(qids, q)
		return len(out) < max
	})
	for i := range out {
		if err == nil {
			err = e.backlog(ctx, &out[i], qids[i])
		}
	}
	return out, err
}

// backlog completes b, which has the name of the queue.
func (e *Engine) backlog(ctx context.Context, b *Backlog, qid QID) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	q := e.queues.get(b.Name)
	if q != nil {
		q.mu.Lock()
		defer q.mu.Unlock()
		b.Messages, b.Arrived = q.journal.state.Messages, q.journal.state.Ordinal
		return nil
	}
	st, err := readQueueState(e.store, qid)
	if err != nil {
		return fmt.Errorf("queue %q: %w", b.Name, err)
	}
	b.Messages, b.Arrived = st.Messages, st.Ordinal
	return nil
}

// maxDelayedCount bounds what counting due messages may cost.
const maxDelayedCount = 100_000

// countDelayedLocked counts the messages that are not due yet.
func (q *queue) countDelayedLocked() (int64, error) {
	if q.lanes.fifo() {
		return q.countFIFODelayedLocked()
	}
	n := q.lanes.due.count - int64(q.lanes.due.win.len()-q.lanes.due.win.holes)
	if !q.lanes.due.unread || n <= 0 {
		return max(n, 0), nil
	}
	counted := 0
	err := q.engine.store.Delayed(q.journal.qid, q.lanes.due.due, q.lanes.due.seq, q.lanes.due.end(q.engine.clock.Now()), func(_ uint64, s Seq, _ []byte) bool {
		if !q.leases.has(s) {
			counted++
		}
		return counted < maxDelayedCount
	})
	return max(n-int64(counted), 0), err
}
