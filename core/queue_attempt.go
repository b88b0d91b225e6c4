package core

// maxAttempts bounds the receive attempts that a queue remembers; beyond it the
// oldest are forgotten early.
const maxAttempts = 1000

// attempt is what a FIFO receive with an attempt id gave, so that a client whose
// answer was lost gets the same again. It is kept in memory: after a restart a
// repeat is a new receive.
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

// replayAttempt answers an attempt id that was used within the last 5 minutes, if every
// message it gave is still held as it was given. It resets their visibility.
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
	visibility := o.Visibility
	if visibility < 0 {
		visibility = q.rec.Config.VisibilityTimeout
	}
	var picks []pick
	for i := range a.leases {
		index, le := q.leases.find(a.leases[i].seq)
		q.leases.schedule(index, now+visibility.Milliseconds())
		a.leases[i].deadline = le.deadline
		picks = append(picks, pick{
			ref: le.ref(q.journal.qid), index: index, state: le.state(), setState: true,
			redelivered: le.receives > 1,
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

// attemptOf returns the attempt of that id, nil if it is over or any of its
// messages was deleted, changed or came back.
func (c attemptCache) find(leases *leaseTable, id string, now int64) *attempt {
	for _, a := range c {
		if a.id != id {
			continue
		}
		if now-a.at >= dedupWindow.Milliseconds() {
			return nil
		}
		for _, g := range a.leases {
			_, le := leases.find(g.seq)
			if le == nil || le.status != leaseInFlight || le.receives != g.receives || le.nonce != g.nonce || le.deadline != g.deadline {
				return nil
			}
		}
		return a
	}
	return nil
}

// rememberAttempt keeps what a receive gave under its attempt id, if all of it is
// still held as it was given: a purge, or a short visibility, may have ended that
// while the receive waited for its commit.
func (c *attemptCache) add(leases *leaseTable, id string, deliveries []Delivery, now int64) {
	a := &attempt{id: id, at: now}
	for i := range deliveries {
		_, le := leases.find(deliveries[i].Seq)
		if le == nil || le.status != leaseInFlight || le.nonce != deliveries[i].State.Nonce {
			return
		}
		a.leases = append(a.leases, attemptLease{seq: le.seq, receives: le.receives, nonce: le.nonce, deadline: le.deadline})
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
