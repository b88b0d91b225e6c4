package core

import (
	"time"

	"github.com/leasemq/broker/core/message"
)

// sweepInterval is how often idle queues are looked at: for retention, and to let
// their memory go.
const sweepInterval = time.Minute

// evictAfter is how many sweeps, or trims of the table, a queue is idle before it
// leaves memory.
const evictAfter = 2

// minCatalogLimit is how many queues are in memory before the table is trimmed; after
// that, whenever it has grown by an eighth.
const minCatalogLimit = 16 << 10

// expirePause is how long a queue is not looked at again for what has expired: one
// that is nearly full, or has dead letters to give. A look is at the heads of all
// lanes: each expireLanes of them make the pause as much longer.
const (
	expirePause = time.Second
	expireLanes = 1000
)

// dropBatch bounds what one Change expires.
const dropBatch = 512

// sweep runs until the engine closes.
func (e *Engine) sweep() {
	t := time.NewTicker(sweepInterval)
	defer t.Stop()
	heads := make(map[QID]int64)
	for {
		select {
		case <-t.C:
			heads = e.sweepOnce(heads)
			e.retained.sweep()
		case <-e.queues.trimWake:
			e.trim()
		case <-e.life.closing:
			return
		case <-e.life.failed:
			return
		}
	}
}

// sweepOnce walks all queues by pages of names, so that it holds nothing long.
// heads are the enqueue times of the heads of queues that had been swept before
// they left memory; it returns those of now.
func (e *Engine) sweepOnce(heads map[QID]int64) map[QID]int64 {
	const pageNames = 1000
	type named struct {
		name string
		qid  QID
	}
	after := ""
	kept := make(map[QID]int64)
	for !e.life.stopped() {
		var page []named
		err := e.store.Names("", after, func(name string, qid QID) bool {
			page = append(page, named{name, qid})
			return len(page) < pageNames
		})
		if err != nil {
			e.life.logError("sweep", err)
			return heads
		}
		for _, n := range page {
			if head := e.sweepQueue(n.name, n.qid, heads[n.qid]); head != 0 {
				kept[n.qid] = head
			}
		}
		if len(page) < pageNames {
			break
		}
		after = page[len(page)-1].name
	}
	return kept
}

// sweepQueue expires what a queue has kept too long and evicts it when idle. A
// queue that is not loaded is loaded only if its oldest message may be over, or,
// when it has been swept before, the head that was found then. It returns the
// head of now, 0 if it is not known.
func (e *Engine) sweepQueue(name string, qid QID, head int64) int64 {
	q := e.queues.get(name)
	if q == nil {
		if !e.mayHaveExpired(qid, head) {
			return head
		}
		var err error
		if q, err = e.queue(name); err != nil {
			return 0
		}
	}
	q.mu.Lock()
	over := !q.deleted && !q.evicted && q.journal.state.Messages > 0 && (q.rec.Config.deadLettersExpired() || q.rec.Config.pastRetention(max(q.journal.state.OldestAt, q.headAt), e.clock.Now()))
	q.mu.Unlock()
	if over {
		q.expireAll()
	}
	return q.evict()
}

// mayHaveExpired tells whether a queue that is not loaded may have kept a message too
// long.
func (e *Engine) mayHaveExpired(qid QID, head int64) bool {
	st, err := readQueueState(e.store, qid)
	if err != nil || st.Messages == 0 {
		return false
	}
	rb, err := e.store.QueueRecord(qid)
	if err != nil {
		return false
	}
	rec, err := decodeQueueRecord(rb)
	return err == nil && (rec.Config.ExpiredToDLQ || rec.Config.pastRetention(max(st.OldestAt, head), e.clock.Now()))
}

// evict lets an idle queue leave memory. Whoever still holds it looks it up
// again. It returns the queue's head as of the last sweep.
func (q *queue) evict() int64 {
	e := q.engine
	q.mu.Lock()
	defer q.mu.Unlock()
	q.idleSweeps++
	q.dispatch.selectors.dropIdle(e.clock.Now())
	parked := q.dispatch.parked()
	busy := parked > 0 || q.leases.held() > 0 || q.trimming || len(q.dedup) > 0 || len(q.journal.deferred) > 0 ||
		q.expiryScanAt != 0 && q.journal.state.Messages > 0 || q.journal.lastBatch > e.seq.durableBatch() ||
		q.lanes.due.paging || q.lanes.tail.paging || q.lanes.due.next != 0 && parked > 0
	if q.deleted || busy || q.idleSweeps < evictAfter {
		return q.headAt
	}
	if q.timer != nil {
		q.timer.Stop()
	}
	q.evicted, q.lanes.closed = true, true
	q.dispatch.selectors.reset()
	q.lanes.release()
	e.queues.remove(q)
	return q.headAt
}

// trim evicts the queues that nobody has used since the trim before. Who sends to
// a great many, a few messages each, would else fill the memory within a minute.
func (e *Engine) trim() {
	for _, q := range e.queues.all() {
		if q.memory == nil && !e.life.stopped() {
			q.evict()
		}
	}
	e.queues.resetLimit()
}

// expireAll drops what is over, or moves it to the dead-letter queue, from the
// heads of all lanes, a batch a Change.
func (q *queue) expireAll() {
	for !q.engine.life.stopped() {
		dlq := q.expiredQueue()
		seqs, err := q.expireBatch(dlq != nil)
		if err == nil && dlq != nil && len(seqs) > 0 {
			err = q.engine.deadLetter(q, dlq, seqs)
		}
		if err != nil {
			q.engine.life.logError("expire", err, "queue", q.name)
			return
		}
		if len(seqs) == 0 {
			return
		}
		if done := q.engine.seq.barrier(); done != nil && done.wait() != nil {
			return
		}
	}
}

// expiredQueue returns where expired messages go, nil if they are dropped.
func (q *queue) expiredQueue() *queue {
	if !q.config().ExpiredToDLQ {
		return nil
	}
	return q.engine.deadLetterQueue(q)
}

// scheduleExpiryLocked x
func (q *queue) scheduleExpiryLocked(at int64) { q.expiryScanAt = earliest(q.expiryScanAt, at) }

// scheduleExpiryNowLocked has the timer look for dead letters at once, where there may be any.
func (q *queue) scheduleExpiryNowLocked() {
	if q.rec.Config.deadLettersExpired() && q.journal.state.Messages > 0 {
		q.scheduleExpiryLocked(q.engine.clock.Now())
	}
}

// expireBatch takes up to dropBatch messages out of what is ready and drops
// them, or leaves that to the caller.
func (q *queue) expireBatch(setAside bool) ([]Seq, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if err := q.usableLocked(); err != nil {
		return nil, nil
	}
	picks, oldest, err := q.expireHeadsLocked(q.engine.clock.Now())
	if len(picks) == 0 {
		if err == nil && q.leases.len() == 0 && q.lanes.due.count == 0 {
			q.headAt = oldest
		}
		q.armLocked()
		return nil, err
	}
	seqs := make([]Seq, len(picks))
	var records []pick
	for i := range picks {
		seqs[i] = picks[i].ref.Seq
		if setAside {
			q.reserveDeadLetterLocked(picks[i].index, q.engine.clock.Now(), &records)
		}
	}
	if setAside {
		picks = records
	}
	if _, e := q.writePicksLocked(picks, nil); err == nil {
		err = e
	}
	return seqs, err
}

// expireHeadsLocked takes what is over off the heads of all lanes, and tells the
// enqueue time of the oldest head that is not.
func (q *queue) expireHeadsLocked(now int64) (picks []pick, oldest int64, err error) {
	for _, l := range q.lanes.all() {
		var head int64
		if head, err = q.expireLaneLocked(l, now, &picks); err != nil || len(picks) >= dropBatch {
			return picks, 0, err
		}
		oldest = earliest(oldest, head)
	}
	return picks, oldest, q.expireDueLocked(now, &picks)
}

// expireLaneLocked sets aside what is over at the head of l, and returns the enqueue
// time of the first message that is not.
func (q *queue) expireLaneLocked(l *lane, now int64, picks *[]pick) (int64, error) {
	for len(*picks) < dropBatch && q.lanes.contains(l) {
		c, f := q.nextToExpireLocked(l)
		switch f {
		case foundNone:
			return 0, nil
		case needPage:
			if len(*picks) > 0 {
				return 0, nil // the page comes with the next batch
			}
			if err := q.pager.fetch(l); err != nil {
				return 0, err
			}
		case foundOne:
			rec, err := q.recordOfLocked(&c)
			if err != nil {
				return 0, err
			}
			if !q.config().expired(rec, now) {
				q.scheduleExpiryLocked(q.rec.Config.deadLetterAt(rec))
				return message.EnqueuedAt(rec), nil
			}
			*picks = append(*picks, q.dropPickLocked(q.takeLocked(&c)))
		}
	}
	return 0, nil
}

// nextToExpireLocked finds the message of a lane that may expire next. What the consumer of
// a session's queue may have been given, it gets again.
func (q *queue) nextToExpireLocked(l *lane) (candidate, findResult) {
	if !q.rec.Config.InOrder {
		return q.lanes.nextInLane(l)
	}
	c, f := q.lanes.nextInWindow(l)
	if f == foundOne && q.maybeDeliveredLocked(c.e.seq) {
		return candidate{}, foundNone
	}
	return c, f
}

// expireDueLocked sets aside what is over at the head of the messages that are due. One
// that is not due yet keeps until it is.
func (q *queue) expireDueLocked(now int64, picks *[]pick) error {
	for len(*picks) < dropBatch && !q.deleted && !q.evicted {
		c, f := q.lanes.nextDue()
		switch {
		case f == foundNone || f == needPage && len(*picks) > 0:
			return nil
		case f == needPage:
			if err := q.pager.fetchDue(); err != nil {
				return err
			}
			continue
		}
		rec, err := q.recordOfLocked(&c)
		if err != nil {
			return err
		}
		if !q.config().expired(rec, now) {
			q.scheduleExpiryLocked(q.rec.Config.deadLetterAt(rec))
			return nil
		}
		*picks = append(*picks, q.dropPickLocked(q.takeLocked(&c)))
	}
	return nil
}

// dropExpired deletes messages that a receive found to be over, or moves them to
// the dead-letter queue.
func (q *queue) dropExpired(seqs []Seq) {
	// What they block in a FIFO queue is free when that is durable: the caller
	// looks for it next.
	if q.config().Kind == KindFIFO {
		defer q.engine.seq.flush()
	}
	dlq := q.expiredQueue()
	if err := q.dropLeased(seqs, dlq != nil); err != nil {
		q.engine.life.logError("expire", err, "queue", q.name)
		return
	}
	if dlq != nil {
		if err := q.engine.deadLetter(q, dlq, seqs); err != nil {
			q.engine.life.logError("expire", err, "queue", q.name)
		}
	}
}

// dropLeased deletes messages that have just been leased, or sets them aside.
func (q *queue) dropLeased(seqs []Seq, setAside bool) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.deleted || q.evicted {
		return nil
	}
	var picks []pick
	for _, s := range seqs {
		i, le := q.leases.find(s)
		if le == nil || le.status == leaseDeleting || le.status == leaseDead {
			continue
		}
		if _, err := q.readLocked(le); err != nil {
			continue
		}
		q.markDeletingLocked(i)
		if setAside {
			le.status = leaseDead
			le.receives-- // nobody was given it
			continue
		}
		picks = append(picks, pick{ref: le.ref(q.journal.qid), index: i, drop: true})
	}
	_, err := q.writePicksLocked(picks, nil)
	return err
}

// startTrimLocked drops the oldest messages of a queue that is over its bounds, if it
// is to.
func (q *queue) startTrimLocked() {
	if q.trimming || q.rec.Config.Overflow != OverflowDropOldest || !q.needsTrimLocked(0, 0) {
		return
	}
	q.trimming = true
	q.engine.life.background(func() {
		for q.trimBatch() && !q.engine.life.stopped() {
			if done := q.engine.seq.barrier(); done != nil && done.wait() != nil {
				return
			}
		}
	})
}

// startExpiryLocked drops what has expired, unless that was looked for a moment ago.
func (q *queue) startExpiryLocked() {
	now := q.engine.clock.Now()
	if q.trimming || now < q.expiryPausedUntil {
		if q.rec.Config.deadLettersExpired() {
			q.scheduleExpiryLocked(max(q.expiryPausedUntil, now+expirePause.Milliseconds()))
		}
		return
	}
	q.trimming, q.expiryPausedUntil = true, now+expirePause.Milliseconds()*int64(1+len(q.lanes.byPlace)/expireLanes)
	q.engine.life.background(func() {
		q.expireAll()
		q.mu.Lock()
		q.trimming = false
		q.mu.Unlock()
	})
}

// trimBatch drops a batch, and tells whether to look for more once that is
// durable.
func (q *queue) trimBatch() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	now := q.engine.clock.Now()
	var picks []pick
	freed := int64(0)
	for len(picks) < dropBatch && q.usableLocked() == nil && q.needsTrimLocked(-int64(len(picks)), -freed) {
		c, f := q.dispatch.next(now, nil, quota{})
		if f == needPage && len(picks) == 0 && q.pager.readMore(&c) == nil {
			continue
		}
		if f != foundOne {
			break
		}
		if _, err := q.recordOfLocked(&c); err != nil {
			break
		}
		i := q.takeLocked(&c)
		freed += int64(q.leases.slab[i].size)
		picks = append(picks, q.dropPickLocked(i))
		q.dispatch.rotate(&c, nil, false)
	}
	if len(picks) > 0 {
		if _, err := q.writePicksLocked(picks, nil); err == nil {
			return true
		}
	}
	q.trimming = false
	return false
}

// needsTrimLocked tells whether more messages wait than the bounds allow, were there n
// and size more. What consumers hold cannot be dropped: it does not count, or the
// newest message would go, not the oldest. Of its bytes only the whole is known,
// which leaves one message.
func (q *queue) needsTrimLocked(n, size int64) bool {
	c := &q.rec.Config
	waiting := q.journal.state.Messages - q.leases.held() + n
	return c.MaxMessages > 0 && waiting > c.MaxMessages || c.MaxBytes > 0 && waiting > 1 && q.journal.state.Bytes+size > c.MaxBytes
}

// wouldExceedLocked tells whether the queue would be beyond its bounds with so many messages
// and bytes more.
func (q *queue) wouldExceedLocked(n, size int64) bool {
	return q.rec.Config.exceeded(q.journal.state.Messages+n, q.journal.state.Bytes+size)
}
