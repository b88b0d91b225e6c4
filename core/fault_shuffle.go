package core

import (
	"time"

	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/fault"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

const (
	// shuffleWait is how long a long poll leaves a lone new message in the queue. That is enough for a test's next send.
	shuffleWait = 100 * time.Millisecond
	// minShuffleLifetime is how long a message must have left to be shuffled, so that the fault does not make it expire.
	minShuffleLifetime = 10 * time.Second
)

// shuffleLocked may replace c, the next message for a receive that has taken n, with a later one. It may also make a
// long poll wait for such a message.
func (q *queue) shuffleLocked(
	o *ReceiveOptions, s *lanes.Search, c lanes.Candidate, n int,
) (lanes.Candidate, lanes.FindResult) {
	controls := q.engine.controls
	overRate := n >= s.Allowance // the receive will not take the message
	if overRate || !q.mayShuffleLocked(o, s, &c) || !controls.faults.Applies(fault.Shuffle, q.name, "") {
		return c, lanes.FoundOne
	}
	if later := q.lanes.Overtakers(); len(later) > 0 {
		if number, fired := controls.faults.Fire(fault.Shuffle, q.name, ""); fired {
			c = later[number%len(later)]
			controls.reportFault(fault.Shuffle, Target{Queue: q.name}, message.RecordID(c.Entry.Record), o.client.receiver())
		}
		return c, lanes.FoundOne
	}

	waits := n == 0 && o.Wait > shuffleWait
	lone := q.lanes.Tail.Window.Len() == 1 // the window has holes behind a message that has been overtaken
	sent := message.EnqueuedAt(c.Entry.Record)
	until := sent + shuffleWait.Milliseconds()
	isNew := sent <= s.Now && s.Now < until
	if !waits || !lone || !isNew {
		return c, lanes.FoundOne
	}
	q.shuffleEndsAt = clock.Earliest(q.shuffleEndsAt, until)
	q.ArmLocked()
	return lanes.Candidate{}, lanes.FoundNone
}

// mayShuffleLocked reports whether nothing promises that the receive gets c first. The streaming protocols promise order,
// so that holds only for polls.
func (q *queue) mayShuffleLocked(o *ReceiveOptions, s *lanes.Search, c *lanes.Candidate) bool {
	cfg := q.rec.Config
	polls := o.Owner == nil && o.Watch == nil && o.Selector == nil && !s.Ordered
	unordered := cfg.Kind == settings.KindStandard && !cfg.InOrder && !q.internal
	neverDelivered := c.Index < 0 && c.Lane == q.lanes.Tail
	return polls && unordered && neverDelivered && !q.lanes.Expired(&c.Entry, s.Now+minShuffleLifetime.Milliseconds())
}

// endShuffleWaitLocked wakes the long polls once the message that they have left in the queue has waited long enough.
func (q *queue) endShuffleWaitLocked(now int64) {
	if q.shuffleEndsAt != 0 && q.shuffleEndsAt <= now {
		q.shuffleEndsAt = 0
		q.dispatch.WakeAll()
	}
}
