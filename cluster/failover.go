package cluster

import (
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/internal/wait"
)

// failoverTimer decides when a standby tries to take over. It keeps two deadlines: the normal one, and an earlier one
// that applies while the primary is suspected to have crashed. Neither deadline falls within the primary's cover, the
// period during which the primary may respond to clients without waiting for the log.
//
// Any goroutine may call suspect, crashSuspected, remaining and wait. The other methods belong to the goroutine of Member.Run.
type failoverTimer struct {
	clock   func() time.Duration
	rand    *rand.Rand
	rank    int
	lease   time.Duration
	silence time.Duration // how long the primary may write nothing before a normal failover

	// jitter is a random delay that is added to the wait before a takeover. It is chosen once per epoch.
	jitter time.Duration
	// minSilence is the shortest safe wait before a takeover: the primary's cover period plus a margin for clock drift.
	// It is 0 if the primary has not announced a cover period.
	minSilence time.Duration

	coveredEpoch atomic.Uint32 // the current epoch if its primary has announced a cover period, or else 0
	suspected    atomic.Uint32 // epoch whose primary has probably crashed, or 0
	normalAt     atomic.Int64
	suspectedAt  atomic.Int64
	changed      chan struct{} // signals that the deadline may have moved to an earlier time; capacity 1
}

// beginEpoch prepares the timer for a new primary. It picks a new jitter, and forgets the cover period that the
// previous primary announced.
func (t *failoverTimer) beginEpoch() {
	t.jitter = t.newJitter()
	t.setCover(0, 0)
}

// setCover records the cover period announced by the primary of the current epoch (see failoverTimer).
func (t *failoverTimer) setCover(epoch uint32, cover time.Duration) {
	t.minSilence = cover * failoverPerMille / validityPerMille
	t.coveredEpoch.Store(epoch)
	t.notify()
}

func (t *failoverTimer) suspect(epoch uint32) {
	t.suspected.Store(epoch)
	t.notify()
}

// crashSuspected reports whether the earlier deadline applies.
func (t *failoverTimer) crashSuspected() bool {
	epoch := t.suspected.Load()
	return epoch != 0 && epoch == t.coveredEpoch.Load()
}

// restart resets the countdown to failover. Call it whenever the primary may have just renewed its lease.
func (t *failoverTimer) restart() {
	t.set(max(t.silence, t.minSilence)+t.jitter, max(shorten(t.silence), t.minSilence)+shorten(t.jitter))
}

// retry schedules another attempt after a promotion has failed.
func (t *failoverTimer) retry() {
	delay := t.lease/retryDivisor + t.newJitter()
	t.set(delay, shorten(delay))
}

// expireIn sets both the normal deadline and the deadline for a suspected crash to delay from now. A suspected crash of
// the primary therefore does not shorten this wait.
func (t *failoverTimer) expireIn(delay time.Duration) { t.set(delay, delay) }

func (t *failoverTimer) set(normal, suspected time.Duration) {
	now := t.clock()
	normalAt := int64(now + normal)
	suspectedAt := int64(now + suspected)
	// Wake t.wait only if a deadline has moved earlier. t.wait notices a later deadline by itself when its timer fires.
	oldNormalAt := t.normalAt.Swap(normalAt)
	oldSuspectedAt := t.suspectedAt.Swap(suspectedAt)
	if normalAt < oldNormalAt || suspectedAt < oldSuspectedAt {
		t.notify()
	}
}

func (t *failoverTimer) notify() { wait.Signal(t.changed) }

// remaining returns the time until the deadline that currently applies.
func (t *failoverTimer) remaining() time.Duration {
	if t.crashSuspected() {
		return time.Duration(t.suspectedAt.Load()) - t.clock()
	}
	return time.Duration(t.normalAt.Load()) - t.clock()
}

// wait blocks until the deadline passes or the channel is closed.
func (t *failoverTimer) wait(canceled <-chan struct{}) {
	// Check the deadline again after each sleep, because it may have been extended. Also, t.clock may run at a
	// different rate than the clock that time.After uses.
	for left := t.remaining(); left > 0; left = t.remaining() {
		select {
		case <-time.After(left):
		case <-t.changed:
		case <-canceled:
			return
		}
	}
}

// newJitter returns a random delay that grows with Options.Rank. It keeps standbys from all trying to take over at once.
func (t *failoverTimer) newJitter() time.Duration {
	step := t.lease / jitterDivisor
	return time.Duration(t.rank)*step + time.Duration(t.rand.Int64N(int64(step/2)+1))
}

// shorten converts a normal failover delay to the shorter delay that applies when the primary is suspected to have
// crashed.
func shorten(d time.Duration) time.Duration { return d * coverPerMille / validityPerMille }
