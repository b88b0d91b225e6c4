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
func (e *Engine) Explain(name string) (f inspect.Facts, err error) {
	var refs []Ref
	var qid QID
	var st record.QueueState
	var expiry lanes.Expiry
	delayed := false
	err = e.withQueue(name, func(q *queue) error {
		n, err := q.countDelayedLocked()
		if err != nil {
			return err
		}
		if q.lanes.FIFO() && n > 0 {
			f.NextDue = q.ages.NextDue(q.rec.Config.Delay.Milliseconds())
		}
		f.PolledAt = q.backlog.polledAt.Load()
		f.Poller = q.backlog.poller.Load()
		f.AckedAt = q.backlog.ackedAt
		progress := q.progressLocked(e.Now(), n)
		f.Flow = progress.Flow
		f.Stalled = progress.Trouble() == inspect.Stalled
		if q.flow != nil {
			f.Flow.Producers = q.flow.Producers()
		}
		refs = q.dispatch.Explain(&q.mu, &f)
		qid = q.journal.QID()
		delayed = n > 0 && !q.lanes.FIFO()
		st = q.journal.State
		expiry = q.lanes.Expiry()
		f.Full = q.wouldExceedLocked(1, st.Bytes/max(st.Messages, 1))
		noSpace, refusal := e.publishRefusals()
		if q.memory == nil {
			refusal = cmp.Or(refusal, noSpace, q.checkSpaceLocked(0))
		}
		if refusal == nil && st.Publishers != "" && !f.Full {
			refusal = q.publishersLocked().checkLargest(q.rec, st.Bytes/max(st.Messages, 1))
		}
		if refusal != nil {
			f.Refusal = refusal.Error()
		}
		return nil
	})
	if st.Messages > 0 {
		visitHeads(e.store, qid, &st, sweepLanes, math.MaxUint64, func(t lanes.Times) bool {
			f.NextExpiry = clock.Earliest(f.NextExpiry, e.clock.ToClient(expiry.At(t)))
			return true
		})
	}
	if delayed {
		err = e.store.Delayed(qid, uint64(e.Now())+1, 0, lanes.MaxDueTime, func(due uint64, _ Seq, _ []byte) bool {
			f.NextDue = int64(due)
			return false
		})
	}
	for i := 0; i < len(refs) && err == nil; i++ {
		g := &f.Groups[i]
		end := Seq(math.MaxUint64)
		refs[i].QID = qid
		if g.Reason == inspect.GroupInFlight || g.Reason == inspect.GroupBackoff {
			end = refs[i].Seq + 1 // never blame the next message if this one has just been deleted
		}
		var id MessageID
		if id, g.Name, err = e.firstAt(refs[i], end); id != (MessageID{}) {
			g.Message = id.String()
		}
	}
	return f, err
}
