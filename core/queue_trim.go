package core

import (
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/wait"
)

// startTrimLocked starts dropping the oldest messages in the background if the queue is over its limits and uses
// settings.OverflowDropOldest.
func (q *queue) startTrimLocked() {
	if m := q.memory; m != nil && m.UnlimitedPrefetch() &&
		q.journal.State.Messages-int64(len(m.Leased)) > q.rec.Config.MaxMessages &&
		m.Uncounted(q.rec.Config, &q.dispatch) > len(m.Leased) {
		// This memory queue holds more than MaxMessages. The excess is allowed only while the subscriber keeps taking
		// messages (see lanes.MemoryBuffer.Uncounted). Schedule another check, in case the subscriber stalls.
		q.scheduleExpiryLocked(q.engine.clock.Now() + lanes.ReadyGraceMS)
		q.ArmLocked()
	}
	if !q.needsTrimLocked(0, 0) {
		return
	}
	t := q.maintenanceLocked()
	t.trim = true
	wait.Signal(t.wake)
}

// trimQueue loads a queue and calls startTrimLocked. If that fails, the next publish to the queue trims it.
func (e *Engine) trimQueue(name string) {
	if e.queues.postponed.addTrim(name) {
		return
	}
	_ = e.withQueue(name, func(q *queue) error {
		q.startTrimLocked()
		return nil
	})
}

// trimBatchLocked drops a batch of the oldest messages from a queue that is over its limits, and reports whether it dropped any.
func (q *queue) trimBatchLocked() bool {
	var reader lanes.Reader
	defer reader.Close()
	now := q.engine.clock.Now()
	var picks []pick
	freed := int64(0)
	for len(picks) < dropBatch && freed < commit.TargetBatchBytes {
		if q.usableLocked() != nil || !q.needsTrimLocked(-int64(len(picks)), -freed) {
			break
		}
		// If groups are paged out, round-robin would start with the active ones, which are often the newest.
		c, f := q.dispatch.Next(&lanes.Search{Now: now, Ordered: q.lanes.IndexFrom() != 0})
		if f == lanes.NeedPage && len(picks) == 0 && q.pagerLocked().ReadMore(&reader, &c, nil) == nil {
			continue
		}
		if f != lanes.FoundOne {
			break
		}
		if _, err := q.describeLocked(&c); err != nil {
			break
		}
		i := q.takeLocked(&c)
		freed += int64(q.leases.Slab[i].Size)
		p := q.dropPickLocked(i)
		p.dropReason = discard.Overflow
		picks = append(picks, p)
		q.dispatch.Rotate(&c, false)
	}
	if len(picks) > 0 {
		if _, err := q.writePicksLocked(picks, nil); err == nil {
			return true
		}
	}
	return false
}

// needsTrimLocked reports whether a queue with settings.OverflowDropOldest must drop a message, assuming that n more
// messages with the given total size are added.
//
// In-flight messages cannot be dropped, so a queue filled with them would drop every new message on arrival. Each limit
// has a rule that prevents this:
//   - MaxMessages does not count in-flight messages.
//   - MaxBytes has to count them, because their size is not tracked separately. Instead, the last waiting
//     message is never dropped to meet MaxBytes.
//
// Messages that are on their way to the dead-letter queue count toward neither limit. After a restart, MaxBytes therefore
// applies only once their sizes are known.
func (q *queue) needsTrimLocked(n, size int64) bool {
	if q.historyOf != "" {
		st := &q.journal.State
		return st.Messages+n > 0 && st.StoredBytesWith(n, size) > q.engine.histories.limit.Load()
	}
	c := q.rec.Config
	if c.Overflow != settings.OverflowDropOldest || q.lanes.DiscardsHeld {
		return false
	}
	waiting := q.journal.State.Messages - q.leases.Held() + n
	if q.memory != nil && waiting > c.MaxMessages {
		waiting = min(waiting, q.journal.State.Messages+n-int64(q.memory.Uncounted(c, &q.dispatch)))
	} else if q.use.prefetch > 0 && c.LimitExcludesPrefetch() {
		waiting = min(waiting, q.journal.State.Messages+n-min(q.use.prefetch, MaxInFlight))
	}
	maxMessages := q.rec.PartitionLimit(c.MaxMessages)
	maxBytes := q.rec.PartitionLimit(c.MaxBytes)
	tooMany := maxMessages > 0 && waiting > maxMessages
	sizeKnown := q.leases.DeadUndescribed == 0
	tooLarge := maxBytes > 0 && waiting > 1 && sizeKnown && q.journal.State.Bytes-q.leases.DeadBytes+size > maxBytes
	return tooMany || tooLarge
}
