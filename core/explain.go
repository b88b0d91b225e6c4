package core

import (
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/internal/lanes"
)

// annotateLocked fills in the delivery state of v, given its headers, Place and Expired; its body is not loaded. It
// returns false if the message is being deleted. It must not read storage, because a search calls it for every message.
func (q *queue) annotateLocked(v *Peeked) (exists bool) {
	now := q.engine.clock.Now()
	v.Status = inspect.Status{State: inspect.Ready}
	_, le := q.leases.Find(v.Seq)
	switch {
	case le == nil && v.Place.Kind == PlaceDelayed:
		v.Status.DueAt = int64(v.Place.N)
	case le == nil && q.lanes.FIFO() && q.config().Delay > 0:
		v.Status.DueAt = v.EnqueuedAt + q.config().Delay.Milliseconds()
	case le != nil && le.Status == lanes.LeaseDeleting:
		return false
	case le != nil:
		v.State, v.InFlight = le.State(), le.Status == lanes.LeaseInFlight || le.Status == lanes.LeaseHidden
		v.Status.DueAt = v.State.VisibleAt
	}
	if v.Status.DueAt <= now {
		v.Status.DueAt = 0
	}
	switch {
	case le != nil && le.Status == lanes.LeaseInFlight:
		v.Status.State = inspect.InFlight
	case v.Expired:
		v.Status.State = inspect.Expired
	case v.Status.DueAt != 0 && le != nil:
		v.Status.State = inspect.Backoff
	case v.Status.DueAt != 0:
		v.Status.State = inspect.Delayed
	}
	return true
}
