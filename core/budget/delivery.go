package budget

import (
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/internal/wait"
)

// Deliveries wait before they fill the pool. They wait only for memory that earlier deliveries hold. Waiting for any
// other memory could deadlock, because it may take a delivery to free it.

// Levels of the pool's usage, in eighths of its capacity. The package comment says what happens at each.
const (
	backlogLevel  = 1 // what deliveries leave to backlogs
	prefetchLevel = 4
	sendLevel     = 6
	nearLevel     = 7
)

const (
	deliveryParts    = 32      // a user holds many deliveries if they exceed one such part of the pool
	crowdParts       = 5       // many users do if, counting at most one delivery part of each, they exceed one such part
	guaranteedOutput = 4 << 10 // bytes per connection that never wait

	maxReplayWait         = time.Minute     // see Account.ReplayOverdue
	overdueReplayInterval = 5 * time.Second // between two overdue replays in the whole pool

	// MaxRetryPause is the longest result of [RetryPause].
	MaxRetryPause = 250 * time.Millisecond
	// A wait continues while refusals are less than maxRefusalGap apart, which spans the pause between a client's polls.
	maxRefusalGap = 5 * time.Second
	// Stalled connections are blamed only for a wait that has lasted longer than a burst takes to pass.
	lastingWait = 5 * time.Second
)

// A Kind says what has to happen before memory is freed.
type Kind uint8

// The values of Kind.
const (
	Output Kind = iota // the client reads it
	Leased             // the client acknowledges a message
	Replay             // the client consumes its own copy of a retained message
	Queued             // the client consumes a message of a memory queue, or the queue gives way; see Backlog
	kinds
)

// deliveries is the memory of each Kind that a user, or all users, hold.
type deliveries struct {
	bytes  [kinds]atomic.Int64
	waits  [kinds]waitTracker // of the messages that wait for this memory
	permit atomic.Pointer[leasePermit]
}

// Charge is like Add for memory of the given kind.
func (a *Account) Charge(kind Kind, n int) {
	a.Add(n)
	a.classify(kind, n)
}

// classify records that n more bytes of the account's usage are of the given kind.
func (a *Account) classify(kind Kind, n int) {
	if a == nil || n == 0 {
		return
	}
	total := a.byKind[kind].Add(int64(n))
	if total/reportBytes == (total-int64(n))/reportBytes { // the shared totals change only in steps
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if u := a.user.Load(); u != nil {
		a.reportKindLocked(u, kind, a.byKind[kind].Load())
	}
}

// reportKindLocked sets the account's part of the totals of u and of the pool.
func (a *Account) reportKindLocked(u *user, kind Kind, bytes int64) {
	change := bytes - bytes%reportBytes - a.reportedByKind[kind]
	a.reportedByKind[kind] += change
	a.pool.classify(u, kind, change)
	if kind == Queued {
		a.pool.queued.Add(change)
	}
}

// classify records that u holds n more bytes of the given kind.
//
// The pool's total counts at most one share of each user, so that one user alone cannot make all others wait.
func (p *Pool) classify(u *user, kind Kind, n int64) {
	total := u.deliveries.bytes[kind].Add(n)
	part := p.maxCapacity / deliveryParts
	p.deliveries.bytes[kind].Add(min(total, part) - min(total-n, part))
}

// waitsFor returns the deliveries that the account waits for when memory is short: those of its user, or else those of
// all users. It returns nil if they hold too little memory to wait for.
func (a *Account) waitsFor(kind Kind) *deliveries {
	if a == nil {
		return nil
	}
	p := a.pool
	unreported := a.unreported() // its kind is not known yet
	if u := a.user.Load(); u != nil && unreported+u.deliveries.bytes[kind].Load() > p.maxCapacity/deliveryParts {
		return &u.deliveries
	}
	if p.deliveries.bytes[kind].Load() > p.capacity()/crowdParts {
		return &p.deliveries
	}
	return nil
}

// level returns the given number of eighths of the capacity.
func (p *Pool) level(eighths int64) int64 { return p.capacity() / 8 * eighths }

// fits reports whether n more bytes stay within a level. Backlogs do not count, because they give way.
func (p *Pool) fits(n int, level int64) bool {
	return p.used.Load()-p.queued.Load()+int64(n) <= p.level(level)
}

// holds returns the account's memory of one kind, with shared buffers counted in full.
func (a *Account) holds(kind Kind) int64 { return a.byKind[kind].Load() + a.shared[kind].Load() }

// mayGrow reports whether the account may hold n more bytes of a kind. The level applies if it would hold more than
// SmallBytes.
func (a *Account) mayGrow(kind Kind, n int, level int64) bool {
	if a.waitsFor(kind) == nil { // earlier deliveries hold too little for waiting to help
		return true
	}
	total := a.holds(kind) + int64(n)
	if total <= SmallBytes {
		return total <= guaranteedOutput || a.fits(n, nearLevel)
	}
	return a.fits(n, level)
}

// MaySend reports whether a message of n bytes may join the account's output now. It reserves nothing. If the client
// still has earlier messages to read, the result is that of MayPrefetch. Otherwise a refusal counts as a wait; see
// DelaysOthers.
func (a *Account) MaySend(n int) bool { return a.maySend(n, sendLevel) }

// MaySendQueued is like MaySend for a message of a memory queue. It waits later than a stored message, because it is in
// memory already, and its subscriber loses messages if the wait is long.
func (a *Account) MaySendQueued(n int) bool { return a.maySend(n, nearLevel) }

func (a *Account) maySend(n int, level int64) bool {
	if a != nil && a.holds(Output) > guaranteedOutput { // the client still has earlier messages to read
		return a.mayGrow(Output, n, prefetchLevel)
	}
	if a.mayGrow(Output, n, level) {
		return true
	}
	a.noteWait(Output)
	return false
}

// MayPrefetch is like MaySend for memory that is taken ahead of need, such as the later messages of a batch or a Replay.
// It leaves room for the next message of every client that has read all earlier ones.
func (a *Account) MayPrefetch(kind Kind, n int) bool { return a.mayGrow(kind, n, prefetchLevel) }

// AwaitSend pauses a request that has just been refused memory, until MaySend(n) is true. It returns false if done is
// closed, or once patience has elapsed since the request began. Even a short poll gets a patience of one second.
func (a *Account) AwaitSend(done <-chan struct{}, n int, began time.Time, patience time.Duration) bool {
	for wait.For(done, RetryPause(began)) && time.Since(began) <= max(patience, time.Second) {
		if a.MaySend(n) {
			return true
		}
	}
	return false
}

// ReplayOverdue reports whether a Replay that has waited for MayPrefetch since the given time may proceed anyway. Clients
// that never acknowledge would otherwise block it forever. The pool admits such copies too slowly to overwhelm healthy
// clients. Each call counts as a wait; see DelaysOthers.
func (a *Account) ReplayOverdue(since time.Time) (admitted bool) {
	a.noteWait(Replay)
	if time.Since(since) >= maxReplayWait {
		a.pool.overdueReplays.Do(func() { admitted = true }) // at most once per overdueReplayInterval
	}
	return admitted
}

// waitTracker joins the refusals of deliveries into periods of waiting.
type waitTracker struct{ latest atomic.Pointer[waitPeriod] }

type waitPeriod struct{ firstRefusal, lastRefusal time.Time }

// noteRefusal extends the current period of waiting, or starts one.
func (t *waitTracker) noteRefusal() {
	now := time.Now()
	period := waitPeriod{now, now}
	if t.waiting() {
		period.firstRefusal = t.latest.Load().firstRefusal
	}
	t.latest.Store(&period)
}

func (t *waitTracker) waiting() bool {
	w := t.latest.Load()
	return w != nil && time.Since(w.lastRefusal) < maxRefusalGap
}

// lasting reports whether deliveries have waited for lastingWait, and are still retrying.
func (t *waitTracker) lasting() bool {
	w := t.latest.Load()
	return w != nil && w.lastRefusal.Sub(w.firstRefusal) >= lastingWait && time.Since(w.lastRefusal) <= 4*MaxRetryPause
}

// noteWait records that one of the account's messages waits for memory of the given kind.
func (a *Account) noteWait(kind Kind) {
	if d := a.waitsFor(kind); d != nil {
		d.waits[kind].noteRefusal()
	}
	if !a.pool.waits.waiting() {
		a.pool.signal() // Run logs the warning
	}
	a.pool.waits.noteRefusal()
}

// DelaysOthers reports whether deliveries keep waiting for memory that the account's client would help to free by reading.
func (a *Account) DelaysOthers() bool {
	return a != nil && (a.delaysWith(Output) || a.delaysWith(Replay))
}

// delaysWith reports whether the account holds memory of a kind for which its user, or all users, have long been
// waiting.
func (a *Account) delaysWith(kind Kind) bool {
	u := a.user.Load()
	if u == nil || a.holds(kind) <= guaranteedOutput {
		return false
	}
	return u.deliveries.waits[kind].lasting() || a.pool.deliveries.waits[kind].lasting()
}

// TryReserveOutput is like Charge for Output, but fails where TryReserve does, or TryOverdraw if overdraw is set.
func (a *Account) TryReserveOutput(n int, overdraw bool) bool {
	reserve := a.TryReserve
	if overdraw {
		reserve = a.TryOverdraw
	}
	if !reserve(n) {
		return false
	}
	a.classify(Output, n)
	return true
}

// RetryPause returns how soon to retry a delivery that has waited for memory since the given time. The result is random,
// so that the subscribers of one message do not all retry together.
func RetryPause(since time.Time) time.Duration {
	half := min(max(time.Since(since), pollInterval), MaxRetryPause) / 2
	return half + rand.N(half)
}
