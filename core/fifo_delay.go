package core

import "cmp"

// countFIFODelayedLocked counts the messages held back by a FIFO queue's delay. It may release q.mu for I/O.
func (q *queue) countFIFODelayedLocked() (int64, error) {
	for {
		delay, now := q.rec.Config.Delay.Milliseconds(), q.engine.clock.Now()
		a := &q.ages
		switch {
		case delay == 0:
			return 0, nil
		case a.scanned:
			a.prune(now, delay)
			return min(a.n, max(q.journal.state.Messages-q.leases.held(), 0)), nil
		case a.scan != nil:
			q.pagerLocked().paged.Wait()
		default:
			if err := q.scanAgesLocked(now-delay, delay); err != nil {
				return 0, err
			}
		}
		if err := q.usableLocked(); err != nil {
			return 0, err
		}
	}
}

// scanAgesLocked finds the stored messages that were enqueued after the given time and are not counted yet, and adds
// them to q.ages.
//
// It releases q.mu while it reads storage, so messages may be published or deleted during the scan. Those changes are
// recorded by ageTracker.track and ageTracker.drop.
func (q *queue) scanAgesLocked(after, delay int64) error {
	r := &ageScan{store: q.engine.store, qid: q.journal.qid, after: after, deleted: make(map[Seq]struct{})}
	r.end = cmp.Or(q.ages.from, q.engine.seq.lastSeq()+1)
	q.ages.scan = r
	q.mu.Unlock()
	err := r.run()
	q.mu.Lock()
	q.pagerLocked().paged.Broadcast()
	a := &q.ages
	if a.scan != r {
		// The result is outdated: during the scan, the queue was reset or its delay was changed.
		return nil
	}
	a.scan = nil
	if err != nil {
		return err
	}
	a.merge(r, delay, func(m agedMessage) bool {
		l := q.lanes.get(m.place)
		return q.leases.has(m.seq) || l != nil && m.seq < l.pos
	})
	return nil
}
