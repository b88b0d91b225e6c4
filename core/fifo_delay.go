package core

import (
	"cmp"

	"github.com/leasemq/broker/core/internal/lanes"
)

// countFIFODelayedLocked counts the messages held back by a FIFO queue's delay. It may release q.mu for I/O.
func (q *queue) countFIFODelayedLocked() (int64, error) {
	for {
		delay, now := q.rec.Config.Delay.Milliseconds(), q.engine.clock.Now()
		a := &q.ages
		switch {
		case delay == 0:
			return 0, nil
		case a.Scanned:
			a.Prune(now, delay)
			return min(a.Count, max(q.journal.state.Messages-q.leases.Held(), 0)), nil
		case a.Scan != nil:
			q.pagerLocked().Paged.Wait()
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
// recorded by lanes.AgeTracker.Track and lanes.AgeTracker.Drop.
func (q *queue) scanAgesLocked(after, delay int64) error {
	r := &lanes.AgeScan{Store: q.engine.store, QID: q.journal.qid, After: after, Deleted: make(map[Seq]struct{})}
	r.End = cmp.Or(q.ages.From, q.engine.seq.lastSeq()+1)
	q.ages.Scan = r
	q.mu.Unlock()
	err := r.Run()
	q.mu.Lock()
	q.pagerLocked().Paged.Broadcast()
	a := &q.ages
	if a.Scan != r {
		// The result is outdated: during the scan, the queue was reset or its delay was changed.
		return nil
	}
	a.Scan = nil
	if err != nil {
		return err
	}
	a.Merge(r, delay, func(m lanes.AgedMessage) bool {
		l := q.lanes.Get(m.Place)
		return q.leases.Has(m.Seq) || l != nil && m.Seq < l.Pos
	})
	return nil
}
