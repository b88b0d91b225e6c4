package core

import (
	"math"
	"sync/atomic"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
)

// dispatcher decides which message is delivered next and which receiver is woken for it. It works only in memory.
//
// Three structures help it find a ready message: the round-robin list of lanes (the ring), the assignment of sticky
// groups to consumers, and each selector's known matches. The dispatcher updates them whenever a lane changes.
type dispatcher struct {
	lanes *laneSet
	clock *clock.Clock

	waiters   waitQueue
	selectors selectorSet
	sticky    *stickyGroups // nil unless the queue has a sticky Consumer
	// skipPoison is toggled so that deliveries alternate between a repeatedly redelivered (poison) message and other
	// messages. See dispatcher.next.
	skipPoison bool
	// returning counts the consumers that are between two receives and have credit for more messages. They count as
	// ready although they are not waiting; see Watch.setReturning.
	returning atomic.Int32
	// emptied estimates how many empty lanes have built up in the rings since sweepRing last removed such lanes.
	emptied int
}

func (dp *dispatcher) init(lanes *laneSet, clk *clock.Clock) {
	dp.lanes, dp.clock = lanes, clk
	dp.selectors = selectorSet{lanes: lanes, waiters: &dp.waiters, clock: clk}
}

// reset discards all message state and restarts from the cursors in st. Waiting receivers keep waiting.
func (dp *dispatcher) reset(st *record.QueueState) {
	dp.lanes.reset(st)
	dp.selectors.reset()
	dp.sticky.reset()
}

// add appends a new message to the lane at p and returns the lane. The keep argument says whether the lane may cache
// the encoded message rec in memory.
func (dp *dispatcher) add(p Place, s Seq, rec []byte, keep bool) *lane {
	l := dp.lanes.tail
	if p.Kind != PlaceTail {
		if l = dp.lanes.byPlace[p]; l == nil {
			l = dp.ensureLane(p, record.Lane{Cursor: s}, true)
			if len(dp.lanes.byPlace) == 1 {
				dp.schedule(dp.lanes.tail)
			}
		}
		l.count++
	}
	l.add(s, rec, keep)
	return l
}

// ensureLane returns the lane at p, creating it with state ls if needed. Pass fresh=true if the lane has no messages in
// storage, so that a new lane does not try to read any.
func (dp *dispatcher) ensureLane(p Place, ls record.Lane, fresh bool) *lane {
	if p.Kind == PlaceTail {
		return dp.lanes.tail
	}
	if l := dp.lanes.byPlace[p]; l != nil {
		return l
	}
	l := dp.lanes.newLane(p, ls)
	l.atTail = fresh
	if dp.lanes.byPlace == nil {
		dp.lanes.byPlace = make(map[Place]*lane)
	}
	dp.lanes.byPlace[p] = l
	dp.lanes.countGroups(len(dp.lanes.byPlace))
	dp.sticky.restoreHolder(l)
	return l
}

// restore rebuilds a lease from its delivery record while the queue loads.
func (dp *dispatcher) restore(r Ref, ms MessageState, now int64) {
	l := dp.lanes.get(r.Place)
	ready := ms.VisibleAt <= now || ms.Flags&change.StateSession != 0
	// To save memory, skip loading this lease if the lane already holds too many messages that await redelivery. The
	// lease is read from storage later.
	//
	// Skipping is safe only if the lane's cursor has passed the message. Otherwise the cursor would reach the message,
	// find no lease in memory, and deliver the message as new.
	if ready && l != nil && r.Seq < l.pos && (l.spill != 0 || int64(l.numReturned) >= dp.lanes.budget.returnedMax.Load()) {
		if l.spill == 0 {
			l.spill = r.Seq
		}
		return
	}
	i, le := dp.lanes.leases.restore(r, l, ms)
	if ready {
		dp.requeue(le)
		return
	}
	dp.lanes.leases.hold(le, leaseInFlight)
	dp.lanes.blockGroup(le)
	dp.lanes.leases.schedule(i, ms.VisibleAt)
}

// adopt is called when a client presents a receipt whose lease is not in memory. It rebuilds the lease, marks the
// message as ready and returns the lease's index.
//
// If recorded is true, the receive counts come from the delivery record st. Otherwise they come from the receipt.
func (dp *dispatcher) adopt(r *Receipt, l *lane, rec []byte, st MessageState, recorded bool) int32 {
	i, le := dp.lanes.leases.add(r.Ref.Seq)
	le.place, le.lane = r.Ref.Place, l
	le.setRecordInfo(rec)
	if recorded {
		le.firstReceived, le.receives, le.failures, le.nonce = st.FirstReceived, st.Receives, st.Failures, st.Nonce
		le.sets, le.recorded = setsMany, true
	} else {
		// With no delivery record, the message still looks new. Remove it from the caches of never-received messages so
		// that it is not delivered twice.
		le.receives, le.failures, le.nonce = r.Receives, r.Receives, r.Nonce
		le.firstReceived = dp.clock.Now()
		if l != nil {
			l.win.remove(position{seq: r.Ref.Seq})
			l.recent.remove(position{seq: r.Ref.Seq})
		} else {
			dp.lanes.due.win.remove(position{due: r.Ref.Place.N, seq: r.Ref.Seq})
			dp.lanes.due.count--
		}
	}
	dp.requeue(le)
	return i
}

// take removes c, the message chosen for delivery, from the ready messages.
func (dp *dispatcher) take(c *candidate) {
	dp.lanes.lastWasDelayed = c.l == nil
	if c.cl != nil && !dp.lanes.fifo() {
		dp.selectors.take(c)
	} else {
		dp.lanes.takeHead(c)
	}
}

// requeue makes a leased message ready again at its original position.
func (dp *dispatcher) requeue(le *lease) {
	le.status = leaseReturned
	defer dp.selectors.onReturned(le)
	dp.lanes.timer.scheduleExpiryNowLocked() // the message may have expired while leased
	if le.lane == nil {
		dp.lanes.leases.pushReturned(&dp.lanes.due.returned, le.seq, dp.lanes.due.numReturned)
		dp.lanes.due.numReturned++
		return
	}
	dp.lanes.leases.pushReturned(&le.lane.returned, le.seq, le.lane.numReturned)
	le.lane.numReturned++
	if dp.lanes.fifo() {
		le.lane.unblock(le.seq)
	}
}

// forget removes the lease of a durably deleted message. It reports whether the message had a lease.
func (dp *dispatcher) forget(s Seq) bool {
	i, le := dp.lanes.leases.find(s)
	if le == nil || le.status != leaseDeleting {
		return false
	}
	l := le.lane
	dp.lanes.leases.remove(i)
	dp.selectors.forget(s)
	switch {
	case l == nil && dp.lanes.due.paging:
		dp.lanes.due.deleted = append(dp.lanes.due.deleted, s)
	case l != nil && l.paging && (s >= l.next || l.spill != 0):
		l.deleted = append(l.deleted, s)
	}
	if l != nil && l != dp.lanes.tail {
		l.unblock(s)
		dp.reschedule(l)
	}
	return true
}

// schedule gives a lane a turn in the round robin if it has a ready message. The tail lane (ungrouped messages) needs a
// turn only when it competes with message groups on a standard queue.
func (dp *dispatcher) schedule(l *lane) {
	if l == dp.lanes.tail && (!dp.lanes.multiLane() || dp.lanes.cfg.Kind != settings.KindStandard) {
		return
	}
	if !l.inRing && dp.lanes.ready(l) {
		l.inRing = true
		dp.lanes.ring = append(dp.lanes.ring, l)
	}
	dp.sticky.schedule(l)
	if dp.lanes.fifo() {
		dp.selectors.onNewHead(l)
	}
}

// reschedule is called when a lane's delay or storage read ends. It puts the lane back in line for delivery, or frees
// the lane if it has become empty in the meantime.
func (dp *dispatcher) reschedule(l *lane) {
	dp.schedule(l)
	dp.dropIfEmpty(l)
}

// dropIfEmpty frees the lane of a message group or priority if the lane has no messages and is not in use.
//
// Checking l.win for cached messages is enough. The other cache, l.recent, is always empty when the lane is empty.
func (dp *dispatcher) dropIfEmpty(l *lane) {
	if (l.inRing && (len(dp.selectors.cursors) > 0 || dp.sticky != nil) || l.inStickyRing) && l.count == 0 {
		dp.sweepRing()
	}
	if l == dp.lanes.tail || l.count > 0 || l.inRing || l.inStickyRing || l.paging || l.asleep || len(l.inFlight) > 0 || l.win.len() > 0 {
		return
	}
	l.recent.reset()
	if dp.lanes.byPlace[l.place] == l {
		delete(dp.lanes.byPlace, l.place)
		dp.lanes.countGroups(len(dp.lanes.byPlace))
		dp.sticky.rememberHolder(l)
		dp.selectors.forgetLane(l)
	}
}

// leaveRing removes the first lane from the ring. An empty lane is also freed.
func (dp *dispatcher) leaveRing() {
	l := dp.lanes.ring[0]
	l.inRing = false
	dp.lanes.ring = popFirst(dp.lanes.ring)
	dp.dropIfEmpty(l)
}

// skipBlocked removes the first lane from the ring if it has no deliverable message.
func (dp *dispatcher) skipBlocked() {
	if len(dp.lanes.ring) > 0 && !dp.lanes.ready(dp.lanes.ring[0]) {
		dp.leaveRing()
	}
}

// sweepRing removes lanes with nothing to deliver from the round-robin rings.
//
// An ordinary receive removes empty lanes as it reaches them. But receives with a selector or sticky groups bypass the
// main ring, so empty lanes would pile up there.
//
// To limit the cost, most calls only count one more lane that may be empty. The rings are scanned once that count
// reaches about half of the lanes in them.
func (dp *dispatcher) sweepRing() {
	const minSweep = 64
	if dp.emptied++; dp.emptied < minSweep+max(len(dp.lanes.ring), dp.sticky.scheduledLanes())/2 {
		return
	}
	dp.emptied = 0
	dp.sticky.sweep()
	all := dp.lanes.ring
	dp.lanes.ring = nil
	for _, l := range all {
		if l.inRing = dp.lanes.ready(l); l.inRing {
			dp.lanes.ring = append(dp.lanes.ring, l)
		} else {
			dp.dropIfEmpty(l)
		}
	}
}

// nextDueAt returns the time at which the queue's timer must fire because a message's delay ends. It returns 0 if no
// delayed message needs the timer.
func (dp *dispatcher) nextDueAt() int64 {
	at := int64(dp.lanes.due.next)
	if dp.lanes.due.unread && len(dp.selectors.cursors) == 0 {
		at = 0
	}
	if len(dp.lanes.sleeping) > 0 && (at == 0 || dp.lanes.sleeping[0].at < at) {
		at = dp.lanes.sleeping[0].at
	}
	return at
}

// advance makes the delayed messages that are now due available to receives. It reports whether there were any.
func (dp *dispatcher) advance(now int64) bool {
	found := false
	if d := dp.lanes.due; d.next != 0 && int64(d.next) <= now {
		d.unread, d.next, d.dueDuringRead, found = true, 0, true, true
		dp.selectors.onDue()
	}
	return dp.resume(now) > 0 || found
}

// resume restarts delivery from each FIFO lane whose delay has ended. It returns the number of restarted lanes.
func (dp *dispatcher) resume(now int64) (n int) {
	for ; len(dp.lanes.sleeping) > 0 && dp.lanes.sleeping[0].at <= now; n++ {
		l := dp.lanes.sleeping.pop(delayedHead.before).l
		l.asleep = false
		dp.reschedule(l)
	}
	return n
}

// recheckDelays is called after a configuration change, which may have altered the queue's delay. It reschedules every
// FIFO lane that is waiting for that delay to end.
func (dp *dispatcher) recheckDelays() { dp.wake(dp.resume(math.MaxInt64)) }

// joinGroups registers a consumer for sticky message groups. It creates dp.sticky for the first such consumer.
func (dp *dispatcher) joinGroups(c *groupHolder) {
	if dp.sticky == nil {
		dp.sticky = newStickyGroups(dp.lanes, &dp.waiters, dp.dropIfEmpty)
	}
	dp.sticky.join(c)
}

// leaveGroups unregisters a consumer of sticky message groups. dp.sticky is discarded when the last such consumer
// leaves.
func (dp *dispatcher) leaveGroups(c *groupHolder) {
	g := dp.sticky
	if g == nil || !g.leave(c) {
		return
	}
	dp.sticky = nil
	for _, l := range g.free {
		l.inStickyRing = false
		if l.count == 0 && l.inRing {
			dp.emptied++
		}
		dp.dropIfEmpty(l)
	}
	dp.sweepRing()
}

// dismissHolders unregisters every consumer of sticky message groups.
func (dp *dispatcher) dismissHolders() {
	if g := dp.sticky; g != nil {
		for c := range g.consumers {
			dp.leaveGroups(c)
		}
	}
}
