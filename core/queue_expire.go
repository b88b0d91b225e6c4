package core

import (
	"cmp"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/internal/lifecycle"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
)

// sweepInterval is how often the engine looks for expired messages to remove and idle queues to unload.
const sweepInterval = time.Minute

// maxExpiring limits the queues that a sweep works on at once. It also limits those that delete a batch of expired messages
// at once, so that they take turns and keep commits small.
const maxExpiring = 16

// sweepStagger is how long a sweep waits for one queue before it also starts on the next.
const sweepStagger = 10 * time.Millisecond

// maxSweepWait is how long the expiry scan of a queue counts as part of the sweep.
const maxSweepWait = 250 * time.Millisecond

// These constants set the minimum pause between on-demand expiry scans of a queue. A scan visits every lane in memory, so the
// pause grows with the queue: one second, plus another second per 1000 lanes.
const (
	expirePause = time.Second
	expireLanes = 1000
)

// sweepLanes limits how many of a queue's message groups or priorities one sweep reads from storage.
const sweepLanes = 32

// dropBatch limits how many messages one commit removes when expiring messages or trimming a queue to its limits.
const dropBatch = 512

// expirySweep calls Engine.sweepQueue for every stored queue. A slow queue continues in the background.
type expirySweep struct {
	store      Store
	life       *lifecycle.State
	policies   *atomic.Pointer[settings.Policies] // see resolver
	sweepQueue func(name string, qid QID, head int64) int64

	enabled atomic.Uint64 // counts the changes of settings that made needsSweep true
	batches chan struct{} // semaphore for the queues that are expiring a batch, in a sweep or not
	slots   chan struct{} // semaphore for the queues in busy

	mu   sync.Mutex // no other lock is taken while mu is held
	busy map[QID]bool
	// heads and previous hold the enqueue time of each queue's oldest message, as found by this sweep and the one before.
	// They let a sweep avoid loading queues whose messages are too recent to have expired.
	heads, previous map[QID]int64
	version         settingsVersion // under which the values of neverSwept were found
}

// neverSwept stands in expirySweep.heads for a queue whose settings give a sweep nothing to do, as those of an offline
// session do.
const neverSwept = -1

// settingsVersion changes whenever needsSweep may have become true for a queue.
type settingsVersion struct {
	policies any
	changes  uint64
}

// needsSweep reports whether a sweep can remove messages from a queue with these settings; see Engine.headExpired.
func needsSweep(c *settings.QueueConfig) bool {
	return !c.InOrder || c.Retention != 0 || c.ExpiredToDLQ
}

func (s *expirySweep) sweepOnce() {
	s.mu.Lock()
	s.previous = s.heads
	s.heads = make(map[QID]int64)
	if v := (settingsVersion{s.policies.Load(), s.enabled.Load()}); v != s.version {
		s.version = v
		maps.DeleteFunc(s.previous, func(_ QID, head int64) bool { return head == neverSwept })
	}
	s.mu.Unlock()
	if err := record.WalkNames(s.store, "", "", s.visit); err != nil {
		s.life.LogError("retention sweep failed", err)
	}
}

// visit starts to sweep a queue, unless an earlier sweep is still working on it.
func (s *expirySweep) visit(name string, qid QID) error {
	life := s.life
	if life.Stopped() {
		return ErrStopped
	}
	s.mu.Lock()
	head := s.previous[qid]
	busy := s.busy[qid]
	if head == neverSwept {
		s.heads[qid] = head
		s.mu.Unlock()
		return nil
	}
	s.busy[qid] = true
	s.mu.Unlock()
	if busy {
		return nil
	}
	s.slots <- struct{}{}
	done := make(chan struct{})
	life.Background("expire the messages of a queue", func() {
		defer close(done)
		head := s.sweepQueue(name, qid, head)
		<-s.slots
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.busy, qid)
		if head != 0 {
			s.heads[qid] = head
		}
	})
	life.Sleep(sweepStagger, done)
	return nil
}

// sweepQueue expires a queue's old messages. It loads the queue only if a message may have expired. It returns the enqueue
// time of the oldest message, or 0 if unknown.
func (e *Engine) sweepQueue(name string, qid QID, head int64) int64 {
	if e.histories.isHistory(name) && e.histories.syncRetention(name) != nil {
		return head
	}
	q := e.queues.acquire(name)
	if q == nil {
		cfg, st, err := e.readUnloaded(qid)
		switch {
		case err != nil || st.Messages == 0: // a queue that cannot be read is reported when it is used
			return head
		case !needsSweep(cfg):
			return neverSwept
		case !cfg.ExpiredToDLQ && !cfg.PastRetention(max(st.OldestAt, head), e.clock.Now()) &&
			!e.headExpired(qid, &st, cfg):
			return head
		}
		if q, err = e.acquire(name); err != nil {
			return 0
		}
	}
	if !q.lockIfActive() {
		q.unref()
		return head
	}
	now := e.clock.Now()
	mayExpire := q.rec.Config.DeadLettersExpired() ||
		q.rec.Config.PastRetention(max(q.journal.State.OldestAt, q.headAt), now)
	due := !q.deleted && q.journal.State.Messages > 0 && mayExpire
	due = due || q.lanes.GroupMayHaveExpired(now) // headExpired reads only a few groups
	st := q.journal.State
	q.mu.Unlock()
	if !due && q.memory == nil {
		due = e.headExpired(qid, &st, q.config())
	}
	if due {
		q.expireForSweep()
	}
	q.unref()
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.headAt
}

// expireForSweep requests an expiry scan. Unless the task was already running, it waits up to maxSweepWait for the scan,
// so that the sweep does not load all queues at once.
func (q *queue) expireForSweep() {
	q.mu.Lock()
	running := q.maintenance != nil
	t := q.maintenanceLocked()
	t.expire = true
	q.mu.Unlock()
	if !running {
		q.engine.life.Sleep(maxSweepWait, t.done)
	}
}

// readUnloaded returns the stored state of a queue, and its settings unless it is empty.
func (e *Engine) readUnloaded(qid QID) (*settings.QueueConfig, record.QueueState, error) {
	st, err := record.ReadQueueState(e.store, qid)
	if err != nil || st.Messages == 0 {
		return nil, st, err
	}
	b, err := e.store.QueueRecord(qid)
	if err != nil {
		return nil, st, err
	}
	rec, err := record.DecodeQueue(b)
	if err != nil {
		return nil, st, err
	}
	return e.resolver.resolve(rec).Config, st, nil
}

// headExpired reports whether the first stored message in one of a queue's lanes has expired. The check does not load
// the queue, so the sweep can use it on queues that have no consumer. Read errors are ignored, because a later receive
// will report them.
func (e *Engine) headExpired(qid QID, st *record.QueueState, cfg *settings.QueueConfig) (found bool) {
	// An InOrder queue is skipped, because it must redeliver a message even after the message has expired.
	if st.Messages == 0 || cfg.InOrder {
		return false
	}
	now := e.clock.Now()
	visitHeads(e.store, qid, st, sweepLanes, uint64(now)+1, func(t lanes.Times, _ []byte) bool {
		found = lanes.Expiry{Config: cfg, Clock: e.clock}.Expired(t, now)
		return !found
	})
	return found
}

// scheduleExpiryLocked requests that an expiry scan run no later than the given time. The caller must then call
// ArmLocked to set the timer. A time of 0 requests nothing.
func (q *queue) scheduleExpiryLocked(at int64) { q.expiryScanAt = clock.Earliest(q.expiryScanAt, at) }

// ScheduleExpiryNowLocked requests an immediate expiry scan if the queue dead-letters expired messages.
func (q *queue) ScheduleExpiryNowLocked() {
	if q.rec.Config.DeadLettersExpired() && q.journal.State.Messages > 0 {
		q.scheduleExpiryLocked(q.engine.clock.Now())
	}
}

// An expiryScan removes the expired messages at the front of a queue's lanes. It visits each lane in memory once, and
// of the other message groups only those that have such a message.
type expiryScan struct {
	lanes     []*lanes.Lane // lanes left to visit, or nil before the first batch; a nil element is the delayed lane
	oldest    int64         // earliest enqueue time of the messages that have not expired; 0 if there is none
	stoppedAt int           // size of the large dead letter that ended the previous batch, or 0
	pagedOut  lanes.ExpiredGroups
	finished  bool
}

// expireBatch continues a scan, and deletes the next batch of expired messages. If setAside is true, it hides them from
// consumers instead, and the caller must move them to the dead-letter queue, even after an error.
func (q *queue) expireBatch(scan *expiryScan, setAside bool) (seqs []Seq, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case q.usableLocked() != nil:
		scan.finished = true
		return nil, nil
	case scan.lanes == nil:
		scan.lanes = append(q.lanes.All(), nil)
	case len(scan.lanes) == 0 && !scan.pagedOut.Done(&q.lanes):
		expired, later, err := q.pagerLocked().ReadExpired(&scan.pagedOut)
		scan.lanes = append(scan.lanes, expired...)
		q.noteUnexpiredLocked(scan, later)
		q.ArmLocked()
		return nil, err
	case len(scan.lanes) == 0:
		if q.leases.Len() == 0 && q.lanes.Due.Count == 0 {
			q.headAt = scan.oldest
		}
		scan.finished = true
		return nil, nil
	}
	return q.expireFromLanesLocked(scan, setAside)
}

// expireFromLanesLocked implements expireBatch while the scan has lanes left to visit.
func (q *queue) expireFromLanesLocked(scan *expiryScan, setAside bool) (seqs []Seq, err error) {
	q.dispatch.ExpireUnattended()
	var reader lanes.Reader
	defer reader.Close()
	var picks []pick
	maxSize := max(maxBytesWithoutTurn, 2*scan.stoppedAt)
	scan.stoppedAt = 0
	var bytes int
	for range dropBatch {
		if bytes >= commit.TargetBatchBytes || len(scan.lanes) == 0 || err != nil || q.deleted {
			break
		}
		if err = q.reloadScannedLocked(scan); err != nil {
			break
		}
		now := q.engine.clock.Now()
		c, found := q.nextExpiredLocked(scan, now)
		if found == lanes.NeedPage {
			// The read releases the lock, so first write what has been taken.
			_, err = q.writePicksLocked(picks, nil)
			if err == nil {
				err = q.pagerLocked().ReadMore(&reader, &c, nil)
			}
			picks = picks[:0]
		}
		if found != lanes.FoundOne {
			continue
		}

		var rec []byte
		rec, err = q.describeLocked(&c)
		if rec != nil || err != nil {
			bytes += len(rec)
			continue // examine the message again, now that its times are known
		}
		size := int(q.leases.CandidateBytes(&c))
		if setAside && size > maxSize {
			scan.stoppedAt = size
			break
		}

		i := q.takeLocked(&c)
		seqs = append(seqs, q.leases.Slab[i].Seq)
		bytes += size
		if setAside {
			q.reserveDeadLetterLocked(i, now, &picks)
		} else {
			picks = append(picks, q.dropPickLocked(i))
		}
	}

	_, writeErr := q.writePicksLocked(picks, nil)
	q.dispatch.SkipBlocked() // lets the emptied lanes be freed
	return seqs, cmp.Or(err, writeErr)
}

// nextExpiredLocked calls lanes.Set.NextExpired for the scan's current lane. If that has no expired message, it moves the
// scan to the next lane, and returns lanes.FoundNone.
func (q *queue) nextExpiredLocked(scan *expiryScan, now int64) (c lanes.Candidate, f lanes.FindResult) {
	l := scan.lanes[0]
	cfg := q.rec.Config
	var head lanes.Times
	if l == nil || q.lanes.Contains(l) {
		c, head, f = q.lanes.NextExpired(l, now)
	}
	switch {
	case f == lanes.FoundOne && cfg.InOrder && l != nil && q.maybeDeliveredLocked(c.Entry.Seq):
		// it must be redelivered
	case f != lanes.FoundNone:
		return c, f
	default:
		q.noteUnexpiredLocked(scan, head)
	}
	scan.lanes = scan.lanes[1:]
	return c, lanes.FoundNone
}

// reloadScannedLocked pages the scan's current lane in again if it has been paged out.
func (q *queue) reloadScannedLocked(scan *expiryScan) error {
	l := scan.lanes[0]
	if l == nil || l.Count == 0 || q.lanes.Contains(l) {
		return nil
	}
	again, err := q.pagerLocked().LoadLane(l.Place)
	scan.lanes[0] = cmp.Or(again, l)
	return err
}

// noteUnexpiredLocked records a message at which the scan has stopped. It does nothing for zero times.
func (q *queue) noteUnexpiredLocked(scan *expiryScan, head lanes.Times) {
	if head == (lanes.Times{}) {
		return
	}
	scan.oldest = clock.Earliest(scan.oldest, head.EnqueuedAt)
	if q.rec.Config.DeadLettersExpired() {
		q.scheduleExpiryLocked(q.lanes.Expiry().At(head))
	}
}

// startExpiryLocked requests a background expiry scan, unless one has been requested recently.
func (q *queue) startExpiryLocked() {
	now := q.engine.clock.Now()
	if now < q.expiryPausedUntil {
		if q.rec.Config.DeadLettersExpired() {
			q.scheduleExpiryLocked(max(q.expiryPausedUntil, now+expirePause.Milliseconds()))
		}
		return
	}
	q.expiryPausedUntil = now + expirePause.Milliseconds()*int64(1+len(q.lanes.ByPlace)/expireLanes)
	q.maintenanceLocked().expire = true
}
