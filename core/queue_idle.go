package core

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/wait"
)

// Idle expiry deletes unused queues. It has two parts:
//   - Each queue stores the time of its last use, rounded up to save writes (see useTracker).
//   - The idleExpirer keeps one deadline per queue in memory. It loads a queue only when that deadline has passed.

// maxIdleGrace is the longest grace period after a restart or failover. No idle queue is deleted during the grace
// period. A queue's idle period may have run out while the broker was down, and the grace period gives its clients time
// to reconnect.
const maxIdleGrace = 5 * time.Minute

// These constants set the pause between searches for queues whose idle check is due. A search reads the deadline of
// every queue, so the pause grows with the number of queues.
const (
	idlePause         = 50 * time.Millisecond
	idlePausePerQueue = 20 * time.Microsecond
)

// idlePage is how many queues the idleExpirer checks before waiting for a commit.
const idlePage = 512

// idleRule says when an unused queue is deleted. The zero value means never.
type idleRule struct {
	after time.Duration
	// discard allows an idle queue to be deleted even if it still has messages. When discard is true, publishing to the
	// queue does not count as use, so it does not postpone the deletion.
	discard bool
}

// idleExpirer deletes queues that have been unused for as long as their idleRule allows.
type idleExpirer struct {
	engine    *Engine
	permanent func(name string) bool // may be nil
	startedAt int64
	wake      chan struct{}
	held      atomic.Bool // a queue was spared because its discards are held, so the end of the hold must rescan

	checking sync.Mutex // held by checkOnce; comes before the locks of queues

	mu sync.Mutex // take no other lock while holding it
	// checkAt maps a queue's name to the time of its next idle check. That time is at or before the time at which the
	// queue would expire.
	checkAt map[string]int64
	next    int64 // lower bound on the times in checkAt; 0 if there is nothing to check
	stale   bool  // checkAt may be incomplete, so all stored queues must be scanned
}

func newIdleExpirer(e *Engine, permanent func(string) bool) *idleExpirer {
	return &idleExpirer{
		engine: e, permanent: permanent, startedAt: e.clock.Now(),
		wake: make(chan struct{}, 1), checkAt: make(map[string]int64), stale: true,
	}
}

// rule returns the idle expiry settings that apply to a queue. It takes no locks.
func (x *idleExpirer) rule(rec *record.Queue) idleRule {
	switch c := rec.Config; {
	case c.IdleExpiry == 0 && c.OrphanExpiry == 0, c.Kind == settings.KindMemory:
		return idleRule{}
	case rec.Placement != nil || x.engine.shard != HomeShard:
		return idleRule{} // this shard does not see every use of the queue
	case x.permanent != nil && x.permanent(rec.Name) && (c.OrphanExpiry > 0 || c.InheritedFrom("idle_expiry") != ""):
		return idleRule{}
	case c.OrphanExpiry > 0 && Seq(rec.ID) < x.engine.firstSeq:
		return idleRule{after: c.OrphanExpiry, discard: true}
	case c.Paused():
		return idleRule{} // its consumers may have been stopped for the pause
	default:
		subscription := !c.ForDeadLetters && x.engine.names.reservedQueue(rec.Name)
		optedIn := c.DiscardIdle && c.InheritedFrom("idle_expiry") == ""
		return idleRule{after: c.IdleExpiry, discard: subscription || optedIn}
	}
}

// deadline returns the time at which a queue will expire if it stays unused. The time of the queue's last use may be
// unknown. In that case, deadline returns a time in the past, so that the queue is checked at once.
func (x *idleExpirer) deadline(rec *record.Queue, rule idleRule) int64 {
	if rule.needsStart(rec, x.engine.clock.Now()) {
		return x.startedAt
	}
	end := x.engine.clock.GraceDeadline(rec.UsedUntil-rule.margin(), rec.UsedUntil+ceilMS(rule.after))
	return max(end, x.startedAt+ceilMS(min(rule.after/10, maxIdleGrace)))
}

// planCheck requests a check of the named queue at or before the given time.
func (x *idleExpirer) planCheck(name string, at int64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.checkAt[name] = clock.Earliest(x.checkAt[name], at)
	if x.next == 0 || at < x.next {
		x.next = at
		wait.Signal(x.wake)
	}
}

// forget cancels the scheduled idle check of a queue that has been deleted.
func (x *idleExpirer) forget(name string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	delete(x.checkAt, name)
}

// rescan requests a new scan of the stored queues, because their idle expiry settings may have changed.
func (x *idleExpirer) rescan() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.stale = true
	wait.Signal(x.wake)
}

func (x *idleExpirer) run() {
	e := x.engine
	for !e.life.Stopped() && !e.life.IsDraining() {
		x.mu.Lock()
		stale := x.stale
		next := x.next
		queues := len(x.checkAt)
		x.mu.Unlock()
		if now := e.clock.Now(); !stale && (next == 0 || next > now) {
			// Sleep for at most an hour at a time, because the wall clock can jump.
			e.life.Sleep(time.Duration(clock.Earliest(next, now+time.Hour.Milliseconds())-now)*time.Millisecond, x.wake)
		} else if err := x.checkOnce(now); err != nil {
			e.life.LogError("failed to scan for idle queues", err)
			e.life.Sleep(sweepInterval, nil)
		} else if next != 0 && next <= now {
			e.life.Sleep(idlePause+time.Duration(queues)*idlePausePerQueue, nil)
		}
	}
}

// checkOnce deletes the idle queues that have expired by now.
func (x *idleExpirer) checkOnce(now int64) error {
	x.checking.Lock()
	defer x.checking.Unlock()
	x.mu.Lock()
	stale := x.stale
	x.stale = false
	x.mu.Unlock()
	if stale {
		if err := x.scan(); err != nil {
			x.rescan()
			return err
		}
	}
	if life := x.engine.life; life.Stopped() || life.IsDraining() {
		return nil
	}
	for i, name := range x.takeDue(now) {
		x.check(name)
		if (i+1)%idlePage == 0 {
			// Wait for the deletions so far to commit before adding more. Clients' writes share these commits, so a large
			// commit would delay them.
			x.engine.seq.Flush()
		}
	}
	return nil
}

// takeDue removes and returns the names of the queues to check now.
func (x *idleExpirer) takeDue(now int64) (names []string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.next > now {
		return nil
	}
	x.next = 0
	for name, at := range x.checkAt {
		if at <= now {
			names = append(names, name)
			delete(x.checkAt, name)
		} else {
			x.next = clock.Earliest(x.next, at)
		}
	}
	return names
}

// scan schedules an idle check for every stored queue that can expire. It does not load the queues into memory.
func (x *idleExpirer) scan() error {
	err := record.WalkQueues(x.engine.store, func(qid QID) error {
		if x.engine.life.Stopped() {
			return ErrStopped
		}
		x.scanQueue(qid)
		return nil
	})
	if x.engine.life.Stopped() {
		return nil
	}
	return err
}

func (x *idleExpirer) scanQueue(qid QID) {
	e := x.engine
	b, readErr := e.store.QueueRecord(qid)
	rec, err := record.DecodeQueue(b)
	if cmp.Or(readErr, err) != nil {
		// Schedule no check. Either the queue has just been deleted or purged, or its record is damaged. A damaged
		// queue must not be deleted automatically.
		return
	}
	rule := x.rule(e.resolver.resolve(rec))
	if rule.after == 0 {
		return
	}
	if !rule.discard && rec.UsedUntil == 0 {
		if st, err := record.ReadQueueState(e.store, qid); err != nil || st.Messages > 0 {
			// A queue with messages cannot expire under this rule. The queue schedules its own idle check when it
			// becomes empty.
			return
		}
	}
	x.planCheck(rec.Name, x.deadline(rec, rule))
}

// check deletes the named queue if it has expired. It holds the queue lock from the decision until the deletion, so no
// message or consumer can arrive in between.
func (x *idleExpirer) check(name string) {
	e := x.engine
	_, err := e.deleteIf(e.broker, name, x.expiredLocked)
	switch {
	case err == nil:
		e.life.Log.Info("idle queue deleted", "queue", name)
	case err != ErrInUse && err != ErrNoQueue:
		if !errors.Is(err, ErrNotPrimary) {
			e.life.LogError("failed to check idle queue", err, "queue", name)
		}
		x.planCheck(name, e.clock.Now()+sweepInterval.Milliseconds())
	}
}

// expiredLocked reports whether q must be deleted. For a queue that is kept, it schedules the next idle check as
// needed.
func (x *idleExpirer) expiredLocked(q *queue) bool {
	q.use.scheduled = false
	rule := x.rule(q.rec)
	now := q.engine.clock.Now()
	switch {
	case rule.after == 0:
	case !rule.discard && q.journal.State.Messages > 0:
		// A queue with messages cannot expire under this rule. Clear its time of last use, because its idle period
		// starts only when it becomes empty.
		q.use.store(q, nil, 0)
	case rule.needsStart(q.rec, now), q.use.consumers > 0, q.dispatch.Parked() > 0, q.leases.Held() > 0:
		q.use.touch(q, nil)
	case x.deadline(q.rec, rule) > now:
		q.use.planCheck(q, rule)
	case !q.journal.ConfigDurable():
		// A change to q's settings has not committed yet. It may come from a new subscriber that is waiting for that
		// commit and is about to use q, so check again later.
		x.planCheck(q.name, now+rule.margin())
	case !rule.discard && !q.rec.Config.ForDeadLetters && q.engine.sources.HasSources(q.name):
		// Keep q, because it is another queue's dead-letter queue. The broker did not create q on demand, and would not
		// create it again when a message needs it.
		x.planCheck(q.name, now+ceilMS(rule.after))
	case q.engine.histories.hasEntries(q.name): // deleting the queue would delete its history
		x.planCheck(q.name, now+sweepInterval.Milliseconds())
	case q.lanes.DiscardsHeld:
		x.held.Store(true)
	default:
		return true
	}
	return false
}

// Idle expiry needs to know when a queue was last used. Storing every use would cost too many writes, so the queue
// stores a time slightly in the future: the current time plus a margin. Uses before that stored time need no write.
//
// The margin is a tenth of the idle period, within the bounds below. A queue expires late by at most the margin.
const (
	minUseMargin = 250 * time.Millisecond
	maxUseMargin = 10 * time.Minute
)

func (r idleRule) margin() int64 { return ceilMS(min(max(r.after/10, minUseMargin), maxUseMargin)) }

// needsStart reports whether the queue's idle period must be counted from now, because the stored time of last use
// (rec.UsedUntil) is unusable. There are two cases:
//   - No time is stored.
//   - The time is more than r.margin() in the future. It was stored when the idle period and the margin were longer.
func (r idleRule) needsStart(rec *record.Queue, now int64) bool {
	return rec.UsedUntil == 0 || rec.UsedUntil > now+r.margin()
}

// useTracker records when a queue was last used (record.Queue.UsedUntil), for idle expiry. Callers must hold the queue
// lock. Its methods that take a commit batch also accept nil, in which case they get the open batch from the sequencer.
type useTracker struct {
	consumers int32        // number of attached subscribers; see Attachment
	forwarded atomic.Int32 // how many of those are connected to other shards; may be read without the lock
	prefetch  int64        // total prefetch limit of the subscribers of a durable subscription
	scheduled bool         // the idleExpirer is already due to check this queue
}

// touch records that a client is using q.
func (u *useTracker) touch(q *queue, batch *commit.Batch) {
	rule := q.engine.idle.rule(q.rec)
	switch {
	case q.memory != nil, q.lanes.Closed: // a memory queue never expires, and may be dormant
	case rule.after == 0 || u.consumers > 0:
		u.store(q, batch, 0)
	default:
		if now := q.engine.clock.Now(); now > q.rec.UsedUntil || rule.needsStart(q.rec, now) {
			u.store(q, batch, now+rule.margin())
		}
		u.planCheck(q, rule)
	}
}

// published restarts q's idle period after a publish.
//
// If idle expiry may delete the queue while it holds messages (idleRule.discard), a publish does not count as use. Only
// consumers keep such a queue from expiring.
func (u *useTracker) published(q *queue, batch *commit.Batch) {
	if !q.engine.idle.rule(q.rec).discard {
		u.touch(q, batch)
	}
}

// replanCheck schedules a new idle check for q. Call it when the queue's idle expiry settings may have changed.
func (u *useTracker) replanCheck(q *queue) {
	u.scheduled = false
	u.planCheck(q, q.engine.idle.rule(q.rec))
}

// planCheck makes sure that the idleExpirer has a check pending for q, unless q has subscribers or never expires.
func (u *useTracker) planCheck(q *queue, rule idleRule) {
	if !u.scheduled && rule.after > 0 && u.consumers == 0 {
		u.scheduled = true
		q.engine.idle.planCheck(q.name, q.engine.idle.deadline(q.rec, rule))
	}
}

func (*useTracker) store(q *queue, batch *commit.Batch, until int64) {
	if q.rec.UsedUntil == until {
		return
	}
	if batch == nil {
		var err error
		if batch, err = q.engine.seq.Begin(); err != nil {
			// The engine has stopped. The time of last use need not be stored, because a stopped engine deletes no idle
			// queues.
			return
		}
		defer q.engine.seq.End()
	}
	rec := *q.rec
	rec.UsedUntil = until
	if rec.Own != nil {
		rec.Own = new(*rec.Own)
		rec.Own.UsedUntil = until
	}
	q.journal.PutConfig(batch, rec.WithoutPolicies())
	q.setRecordLocked(&rec)
}

// touch restarts the idle period of a queue and returns its description.
func (e *Engine) touch(ctx context.Context, name string) (Queue, error) {
	err := e.withQueue(name, func(q *queue) error {
		q.use.touch(q, nil)
		return nil
	})
	if err != nil {
		return Queue{}, err
	}
	return e.lookUp(ctx, name)
}
