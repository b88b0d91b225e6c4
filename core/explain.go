package core

import (
	"cmp"
	"math"
	"strings"

	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// annotateLocked fills in the delivery state of v, given its headers, Place and Expired; its body is not loaded. It
// returns false if the message is being deleted. It must not read storage, because a search calls it for every message.
func (q *queue) annotateLocked(v *Peeked) (exists bool) {
	now := q.engine.clock.Now()
	v.Status = inspect.Status{State: inspect.Ready, ExpiresAt: v.Status.ExpiresAt}
	_, le := q.leases.Find(v.Seq)
	switch {
	case le == nil && v.Place.Kind == PlaceDelayed:
		v.Status.DueAt = int64(v.Place.N)
	case le == nil && q.lanes.FIFO() && q.config().Delay > 0:
		v.Status.DueAt = v.EnqueuedAt + q.config().Delay.Milliseconds()
	case le != nil && le.Status == lanes.LeaseDeleting:
		return false
	case le != nil:
		v.State = le.State()
		v.InFlight = le.Status == lanes.LeaseInFlight || le.Status == lanes.LeaseHidden || le.Status == lanes.LeaseDead
		v.Status.DueAt = v.State.VisibleAt
	}
	if v.Status.DueAt <= now {
		v.Status.DueAt = 0
	}
	switch {
	case le != nil && le.Status == lanes.LeaseInFlight:
		v.Status.State = inspect.InFlight
		v.Status.Receiver = le.Receiver
		v.Status.ReceivedAt = le.ReceivedAt
	case v.Expired:
		v.Status.State = inspect.Expired
	case le != nil && le.Status == lanes.LeaseDead:
		v.Status.State = inspect.InFlight
	case v.Status.DueAt != 0 && le != nil:
		v.Status.State = inspect.Backoff
	case v.Status.DueAt != 0:
		v.Status.State = inspect.Delayed
	case len(v.Group) > 0:
		q.annotateGroupLocked(v)
	}
	if v.Status.State == inspect.Ready && q.rec.Config.Paused() {
		v.Status.State = inspect.Paused
	}
	return true
}

// annotateGroupLocked marks v as blocked if it waits for another message of its group, or for the group's consumer.
func (q *queue) annotateGroupLocked(v *Peeked) {
	if le := q.lanes.Blocker(q.lanes.Get(v.Place), v.Seq); le != nil {
		v.Status.State = inspect.Blocked
		v.blocker = le.Seq
		if le.Status == lanes.LeaseInFlight {
			v.Status.Receiver = le.Receiver
			v.Status.ReceivedAt = le.ReceivedAt
		}
	} else if q.dispatch.Sticky != nil {
		if c := q.dispatch.HolderOf(settings.GroupHash(string(v.Group))); c != nil {
			v.Status.State = inspect.Blocked
			v.Status.Receiver = c.Receiver
		}
	}
}

// firstAt returns the ID and the group of the first stored message of a lane in the range [r.Seq, end). The results are
// zero if there is none.
func (e *Engine) firstAt(r Ref, end Seq) (id MessageID, group string, err error) {
	err = e.store.Messages(r.QID, r.Place, r.Seq, end, func(_ Seq, rec []byte) bool {
		if message.CheckRecord(rec) == nil {
			id = message.RecordID(rec)
			group = strings.ToValidUTF8(string(message.RecordGroup(rec)), "\uFFFD")
		}
		return false
	})
	return id, group, err
}

// countBlocked returns QueueReport.Blocked for this shard, or 0 if the queue cannot be loaded.
func (e *Engine) countBlocked(name string) (n int64) {
	_ = e.withQueue(name, func(q *queue) error {
		for _, waiting := range q.dispatch.BlockedGroups(&q.mu) {
			n += max(waiting, 0)
		}
		if q.dispatch.Sticky == nil {
			return nil
		}
		assigned, err := q.pagerLocked().CountAssigned(q.checkCountLocked)
		n += assigned
		return err
	})
	return n
}

// Explain reports what keeps the messages in this shard's partition of a queue from moving. It leases nothing, and
// reads at most one message for each example and examined lane.
func (e *Engine) Explain(name string) (facts inspect.Facts, err error) {
	var groupHeads []Ref
	var qid QID
	var state record.QueueState
	var expiry lanes.Expiry
	hasDelayedLane := false
	err = e.withQueue(name, func(q *queue) error {
		delayed, err := q.countDelayedLocked()
		if err != nil {
			return err
		}
		if q.lanes.FIFO() && delayed > 0 {
			facts.NextDue = q.ages.NextDue(q.rec.Config.Delay.Milliseconds())
		}
		facts.PolledAt = q.receives.polledAt.Load()
		facts.Poller = q.receives.poller.Load()
		facts.AckedAt = q.backlog.ackedAt
		facts.RateLimitedAt = q.rateLimitedAtLocked()
		progress := q.progressLocked(e.Now(), delayed)
		facts.Flow = progress.Flow
		facts.Stalled = progress.Trouble() == inspect.Stalled
		if q.flow != nil {
			facts.Flow.Producers = q.flow.Producers()
		}
		groupHeads = q.dispatch.Explain(&q.mu, &facts)
		qid = q.journal.QID()
		hasDelayedLane = delayed > 0 && !q.lanes.FIFO()
		state = q.journal.State
		expiry = q.lanes.Expiry()
		q.explainRefusalLocked(&facts)
		q.explainMemoryLocked(&facts)
		facts.SkippedSettings = e.skippedSettings(q.rec)
		return nil
	})

	// The remaining facts come from the store, which is read without the lock.
	if state.Messages > 0 {
		visitHeads(e.store, qid, &state, sweepLanes, math.MaxUint64, func(t lanes.Times, _ []byte) bool {
			facts.NextExpiry = clock.Earliest(facts.NextExpiry, e.clock.ToClient(expiry.At(t)))
			return true
		})
	}
	if hasDelayedLane {
		err = e.store.Delayed(qid, uint64(e.Now())+1, 0, lanes.MaxDueTime, func(due uint64, _ Seq, _ []byte) bool {
			facts.NextDue = int64(due)
			return false
		})
	}
	if err != nil {
		return facts, err
	}
	err = e.identifyGroups(&facts, qid, groupHeads)
	return facts, err
}

// explainRefusalLocked records why the queue would refuse a message of average size, if it would.
func (q *queue) explainRefusalLocked(facts *inspect.Facts) {
	st := q.journal.State
	averageBytes := st.Bytes / max(st.Messages, 1)
	facts.Full = q.wouldExceedLocked(1, averageBytes)
	noSpace, refusal := q.engine.publishRefusals()
	if q.memory == nil {
		refusal = cmp.Or(refusal, noSpace, q.checkSpaceLocked(0))
	}
	if refusal == nil && st.Publishers != "" && !facts.Full {
		refusal = q.publishersLocked().checkLargest(q.rec, averageBytes)
	}
	if refusal != nil {
		facts.Refusal = refusal.Error()
	}
}

// noteRefusal records why a receive had to leave its first message in the queue.
func (w *backlogWatch) noteRefusal(o *ReceiveOptions, reason lanes.FindResult, now int64) {
	if reason == lanes.NoLease {
		w.leaseRefusedAt = now
	} else if o.Owner == nil {
		w.pollRefusedAt = now
	}
}

// explainMemoryLocked records how a shortage of the client budget has affected the queue.
func (q *queue) explainMemoryLocked(facts *inspect.Facts) {
	facts.LeaseRefusedAt = q.backlog.leaseRefusedAt
	if pool := q.engine.budget.Pool; pool != nil && pool.Stats().DeliveriesWait {
		facts.PollRefusedAt = q.backlog.pollRefusedAt
	}
	if q.memory != nil {
		facts.BacklogLimitedAt = q.memory.ShrunkAt
		if q.memory.ShortOfMemory(q.rec.Config) {
			facts.BacklogLimitedAt = q.engine.Now()
		}
	}
}

// identifyGroups reads the name and the first message's ID for each of facts.Groups, starting at its position in heads.
func (e *Engine) identifyGroups(facts *inspect.Facts, qid QID, heads []Ref) error {
	for i, head := range heads {
		group := &facts.Groups[i]
		head.QID = qid
		end := Seq(math.MaxUint64)
		if group.Reason == inspect.GroupInFlight || group.Reason == inspect.GroupBackoff {
			end = head.Seq + 1 // never blame the next message if this one has just been deleted
		}
		id, name, err := e.firstAt(head, end)
		group.Name = name
		if id != (MessageID{}) {
			group.Message = id.String()
		}
		if err != nil {
			return err
		}
	}
	return nil
}
