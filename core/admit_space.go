package core

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/internal/record"
)

// isSubscription reports whether a stored queue belongs to a session, a durable subscription or a consumer of a virtual
// topic. Its messages count toward Engine.subscriptions instead of its payer's share of the store.
func (e *Engine) isSubscription(queue string) bool {
	if e.names.reservedQueue(queue) {
		return !e.resolver.exempt(queue)
	}
	return e.names.consumesVirtualTopic(queue)
}

// spaceIsScarce reports whether the store is full enough for the shares of it to apply; see budget.Space.
func (e *Engine) spaceIsScarce() bool { return e.subscriptions.Scarce() }

// checkSpaceLocked returns ErrQuota if the queue has no space in the store for size more bytes.
func (q *queue) checkSpaceLocked(size int64) error {
	if q.subscription {
		return q.engine.subscriptions.Check(q.name, size, !q.offlineLocked())
	}
	return q.engine.space.Check(q.lanes.Usage.Payer, q.journal.PayerBytes()+size)
}

// admitSpaceLocked is like checkSpaceLocked for the messages of an operation, of which d is the last.
func (q *queue) admitSpaceLocked(from source, d *pendingMessage, size int64) error {
	e := q.engine
	switch {
	case !e.spaceIsScarce():
		return nil
	case from == fromWill:
		err := q.admitSpaceLocked(fromCopy, d, size)
		if err != nil && !e.subscriptions.Space.Overdraw(d.counted) { // nobody could be told of a refusal
			return err
		}
		return nil
	case q.subscription:
		deferred := from == fromDeferred || from == fromReader && e.deferred.defers(d.via)
		if deferred {
			return nil // splitDeferred has checked the publish
		}
		if q.rec.Config.DropsOldest() && q.wouldExceedLocked(1, d.counted) {
			return nil // the queue is at a limit that someone has chosen, and does not grow
		}
	case d.copy && e.users.ACL() == nil:
		// Without an ACL, only a queue's own producers may fill the store. Those of a topic do not know the queue.
		return e.subscriptions.Space.Check(budget.Payer{Queue: q.name}, q.journal.State.StoredBytes()+size)
	}
	return q.checkSpaceLocked(size)
}

// checkSubscriptionSpace is like checkSpaceLocked for the queue of b, which it does not load. It returns nil unless that
// queue is a subscription.
func (f *fanout) checkSubscriptionSpace(b *binding, online bool) error {
	if !b.stored() || !f.engine.isSubscription(b.Queue) {
		return nil
	}
	return f.engine.subscriptions.Check(b.Queue, f.countedBytes(), online)
}

// countedBytes returns the size that the messages add to each queue.
func (f *fanout) countedBytes() (size int64) {
	for i := range f.base {
		size += f.base[i].counted
	}
	return size
}

// countSubscriptions adds the subscriptions of an earlier run to e.subscriptions. A loaded queue reports its own backlog.
func (e *Engine) countSubscriptions() {
	defer close(e.subscriptionsCounted)
	err := record.WalkNames(e.store, "", "", func(name string, _ QID) error {
		if e.life.Stopped() {
			return ErrStopped
		}
		if e.isSubscription(name) {
			e.countSubscription(name)
		}
		return nil
	})
	if err != nil && err != ErrStopped {
		e.life.LogError("failed to count the stored subscriptions", err)
	}
}

// countSubscription skips a queue that cannot be read. That error is reported when the queue is used.
func (e *Engine) countSubscription(name string) {
	e.queues.loadMu.Lock()
	defer e.queues.loadMu.Unlock()
	if e.queues.get(name) != nil {
		return
	}
	qid, err := e.store.QueueID(name) // the queue may have been purged or deleted since its name was listed
	if err != nil || qid == 0 {
		return
	}
	if st, err := record.ReadQueueState(e.store, qid); err == nil {
		e.subscriptions.Set(budget.Subscription{Name: name, Bytes: st.StoredBytes(), Shared: st.SharedBytes})
	}
}

// awaitSubscriptions waits for countSubscriptions if its result can refuse a publish. The caller holds no lock.
func (e *Engine) awaitSubscriptions() {
	if !isClosed(e.subscriptionsCounted) && e.spaceIsScarce() {
		<-e.subscriptionsCounted
	}
}

const (
	maxOfflineBacklogs = 3 // see Engine.OfflineBacklogs
	// A search for offline backlogs visits every subscription, so its result is kept longer the more there are.
	offlineSearchPause                = time.Second
	offlineSearchPausePerSubscription = 50 * time.Microsecond
)

// offlineBacklogs caches the result of Engine.OfflineBacklogs.
type offlineBacklogs struct {
	mu      sync.Mutex
	largest []budget.Subscription
	next    time.Time // when the next search may start
}

// OfflineBacklogs returns the largest offline sessions and durable subscriptions, if all offline ones together take
// much of their share. Publishes that match them will be the first to be refused.
// The result can be a few seconds old, and must not be modified.
func (e *Engine) OfflineBacklogs() []budget.Subscription {
	if !e.subscriptions.Notable(e.subscriptions.Bytes()) {
		return nil
	}
	c := &e.offlineBacklogs
	c.mu.Lock()
	largest := c.largest
	fresh := time.Now().Before(c.next)
	if !fresh {
		c.next = time.Now().Add(offlineSearchPause) // other callers get the previous result during the search
	}
	c.mu.Unlock()
	if fresh {
		return largest
	}

	all := e.subscriptions.List()
	largest = e.largestOffline(all)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.largest = largest
	c.next = c.next.Add(time.Duration(len(all)) * offlineSearchPausePerSubscription)
	return largest
}

// largestOffline chooses the result of OfflineBacklogs. It overwrites all.
func (e *Engine) largestOffline(all []budget.Subscription) []budget.Subscription {
	offline := slices.DeleteFunc(all, func(b budget.Subscription) bool { return !e.offlineQueue(b.Name) })
	var total int64
	for _, b := range offline {
		total += b.Charged
	}
	if !e.subscriptions.Notable(total) {
		return nil
	}
	slices.SortFunc(offline, func(a, b budget.Subscription) int {
		return cmp.Or(cmp.Compare(b.Bytes, a.Bytes), cmp.Compare(a.Name, b.Name))
	})
	largest := slices.Clone(offline[:min(len(offline), maxOfflineBacklogs)])
	const minorParts = 8 // a backlog is not worth naming next to one that is this many times as large
	return slices.DeleteFunc(largest, func(b budget.Subscription) bool { return b.Bytes < offline[0].Bytes/minorParts })
}
