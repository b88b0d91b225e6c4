package core

import "github.com/leasemq/broker/core/internal/lanes"

// maxAttempts is how many receive results a FIFO queue keeps for retries (see ReceiveOptions.AttemptID). The oldest
// result is dropped first.
const maxAttempts = 1000

// attempt is the result of a FIFO receive that set ReceiveOptions.AttemptID. If the response is lost, the client can
// retry with the same ID and get the same messages. Attempts are kept only in memory.
type attempt struct {
	id     string
	at     int64
	leases []attemptLease
}

type attemptLease struct {
	seq      Seq
	receives uint32
	nonce    uint32
	deadline int64
}

// attemptCache holds the recent receive attempts of a FIFO queue, oldest first.
type attemptCache []*attempt

// replayAttempt handles a retried FIFO receive. If the result for o.AttemptID is cached, it returns the same deliveries
// again and restarts their visibility timeouts.
func (q *queue) replayAttempt(o *ReceiveOptions, out []Delivery) ([]Delivery, bool, error) {
	q.mu.Lock()
	if err := q.usableLocked(); err != nil {
		q.mu.Unlock()
		return out, false, err
	}
	now := q.engine.clock.Now()
	a := q.attempts.find(&q.leases, o.AttemptID, now)
	if a == nil {
		q.mu.Unlock()
		return out, false, nil
	}
	visibility := orDefault(o.Visibility, q.rec.Config.VisibilityTimeout)
	var picks []pick
	for i := range a.leases {
		index, le := q.leases.Find(a.leases[i].seq)
		q.leases.Schedule(index, now+visibility.Milliseconds()+q.rec.Config.Redelivery.DelayAfterTimeout(le.Failures))
		a.leases[i].deadline = le.Deadline
		picks = append(picks, pick{
			ref: le.Ref(q.journal.qid), index: index, state: le.State(), setState: true,
			redelivered: le.Receives > 1,
		})
	}
	done, err := q.writePicksLocked(picks, nil)
	q.mu.Unlock()
	if err == nil && done != nil {
		err = done.wait()
	}
	if err != nil {
		return out, false, err
	}
	return q.deliver(picks, out), true, nil
}

// find returns the cached result of the receive with the given attempt ID. It returns nil in these cases:
//   - No result is cached.
//   - The result has expired.
//   - The lease of one of its messages has changed since that receive.
func (c attemptCache) find(leases *lanes.LeaseTable, id string, now int64) *attempt {
	for _, a := range c {
		if a.id != id {
			continue
		}
		if now-a.at >= dedupWindow.Milliseconds() {
			return nil
		}
		for _, g := range a.leases {
			_, le := leases.Find(g.seq)
			if le == nil || le.Status != lanes.LeaseInFlight || le.Receives != g.receives || le.Nonce != g.nonce || le.Deadline != g.deadline {
				return nil
			}
		}
		return a
	}
	return nil
}

// add caches the result of a receive under its attempt ID.
//
// It caches nothing if one of the leases has already ended. A purge or a timeout can end a lease while the receive
// waits for its commit.
func (c *attemptCache) add(leases *lanes.LeaseTable, id string, deliveries []Delivery, now int64) {
	a := &attempt{id: id, at: now}
	for i := range deliveries {
		_, le := leases.Find(deliveries[i].Seq)
		if le == nil || le.Status != lanes.LeaseInFlight || le.Nonce != deliveries[i].State.Nonce {
			return
		}
		a.leases = append(a.leases, attemptLease{seq: le.Seq, receives: le.Receives, nonce: le.Nonce, deadline: le.Deadline})
	}
	kept := (*c)[:0]
	for _, old := range *c {
		if old.id != id && now-old.at < dedupWindow.Milliseconds() {
			kept = append(kept, old)
		}
	}
	if len(kept) >= maxAttempts {
		kept = kept[1:]
	}
	*c = append(kept, a)
}
