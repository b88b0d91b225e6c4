package lanes

import (
	"cmp"
	"math"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// Dispatcher decides which message is delivered next and which receiver is woken for it. It works only in memory.
//
// Three structures help it find a ready message: the round-robin list of lanes (the ring), the index of the lanes in send
// order, and each selector's known matches. The dispatcher updates them whenever a lane changes.
type Dispatcher struct {
	lanes *Set
	clock *clock.Clock

	Waiters   waitQueue
	Selectors selectorSet
	Sticky    *stickyGroups // nil unless the queue has a sticky consumer
	Ranking   ranking
	order     laneIndex
	// skipPoison is toggled so that deliveries alternate between a repeatedly redelivered (poison) message and other
	// messages. See Dispatcher.Next.
	skipPoison bool
	// stalled is set when a search has reached the lookahead. Taking any message may let that search succeed.
	stalled bool
	// returning counts the consumers that are between two receives and have credit for more messages. They count as
	// ready although they are not waiting; see core.Watch.
	returning atomic.Int32
	// emptied estimates how many empty lanes have built up in the ring since sweepRing last removed such lanes.
	emptied int
	// forgotten collects the messages whose deletion becomes durable during Pager.readForCount. It is nil at other times.
	forgotten map[change.Seq]bool
}

// Init prepares a dispatcher for the given lanes. Call Reset before using it.
func (dp *Dispatcher) Init(lanes *Set, clk *clock.Clock) {
	dp.lanes = lanes
	dp.clock = clk
	lanes.clock = clk
	dp.Selectors = selectorSet{lanes: lanes, waiters: &dp.Waiters, clock: clk}
}

// Reset discards all message state and restarts from the cursors in st. Waiting receivers keep waiting.
func (dp *Dispatcher) Reset(st *record.QueueState) {
	dp.lanes.Reset(st)
	dp.Selectors.Reset()
	dp.order = laneIndex{}
	// The consumers of a closed queue may already have joined its successor, whose lock then guards them.
	if dp.Sticky != nil && !dp.lanes.Closed {
		for c := range dp.Sticky.Consumers {
			clear(c.Held)
		}
		dp.handOver() // no message is in flight any more
	}
}

// Add appends a new message to the lane at p and returns the lane. The lane may cache the encoded message rec, which
// must not share its buffer with other messages. The lane must not be paged out.
func (dp *Dispatcher) Add(p change.Place, s change.Seq, rec []byte) *Lane {
	l := dp.lanes.Tail
	if p.Kind != change.PlaceTail {
		if l = dp.lanes.ByPlace[p]; l == nil {
			l = dp.EnsureLane(p, record.Lane{Cursor: s}, true)
			if len(dp.lanes.ByPlace) == 1 {
				dp.Schedule(dp.lanes.Tail)
			}
		}
		if l.Count == 0 && dp.lanes.paged != nil {
			l.Head = record.HeadOf(s, rec)
			l.Pos = cmp.Or(l.Pos, s)
		}
		l.Count++
	}
	l.add(s, rec, dp.mayCache(rec))
	dp.lanes.cache.enforceLimit()
	return l
}

// EnsureLane returns the lane at p, creating it with state ls if needed. Pass fresh=true if the lane has no messages in
// storage, so that a new lane does not try to read any.
func (dp *Dispatcher) EnsureLane(p change.Place, ls record.Lane, fresh bool) *Lane {
	if p.Kind == change.PlaceTail {
		return dp.lanes.Tail
	}
	if l := dp.lanes.ByPlace[p]; l != nil {
		return l
	}
	l := dp.lanes.newLane(p, ls)
	l.AtTail = fresh
	if dp.lanes.ByPlace == nil {
		dp.lanes.ByPlace = make(map[change.Place]*Lane)
	}
	dp.lanes.ByPlace[p] = l
	dp.lanes.countGroups(len(dp.lanes.ByPlace))
	dp.restoreHolder(l)
	if dp.lanes.overLaneLimit() {
		dp.lanes.requestPageOut()
	}
	return l
}

// Restore rebuilds a lease from its delivery record while the queue loads.
func (dp *Dispatcher) Restore(r change.Ref, ms change.MessageState, now int64) {
	l := dp.lanes.Get(r.Place)
	ready := ms.VisibleAt <= now || ms.Flags&change.StateSession != 0
	// To save memory, skip loading this lease if the lane already holds too many messages that await redelivery. The
	// lease is read from storage later.
	//
	// Skipping is safe only if the lane's cursor has passed the message. Otherwise the cursor would reach the message,
	// find no lease in memory, and deliver the message as new.
	maySkip := ready && l != nil && r.Seq < l.Pos
	if maySkip && (l.Spill != 0 || int64(l.NumReturned) >= dp.lanes.Budget.ReturnedMax.Load()) {
		if l.Spill == 0 {
			l.Spill = r.Seq
		}
		return
	}
	i, le := dp.lanes.Leases.restore(r, l, ms)
	if ready {
		dp.Requeue(le)
		return
	}
	dp.lanes.Leases.holdRestored(i, ms.VisibleAt)
	dp.lanes.BlockGroup(le)
}

// RestoreDead is like Restore, for a message that is on its way to the dead-letter queue.
func (dp *Dispatcher) RestoreDead(r change.Ref, ms change.MessageState) {
	i, le := dp.lanes.Leases.restore(r, dp.lanes.Get(r.Place), ms)
	dp.lanes.SetAside(i)
	dp.lanes.BlockGroup(le)
}

// adopt is called when a client presents a receipt whose lease is not in memory. It rebuilds the lease, marks the
// message as ready and returns the lease's index.
//
// If recorded is true, the receive counts come from the delivery record st. Otherwise they come from the receipt.
func (dp *Dispatcher) adopt(r *message.Receipt, l *Lane, rec []byte, st change.MessageState, recorded bool) int32 {
	i, le := dp.lanes.Leases.Add(r.Ref.Seq)
	le.join(r.Ref.Place, l)
	dp.lanes.Leases.describe(le, &entry{Record: rec})
	if recorded {
		le.FirstReceived = st.FirstReceived
		le.Receives = st.Receives
		le.Failures = st.Failures
		le.releases = st.Flags.Releases()
		le.Nonce = st.Nonce
		le.Sets = SetsMany
		le.Recorded = true
	} else {
		// With no delivery record, the message still looks new. Remove it from the caches of never-received messages so
		// that it is not delivered twice.
		le.Receives = r.Receives
		le.Failures = r.Receives
		le.Nonce = r.Nonce
		le.FirstReceived = dp.clock.Now()
		if l != nil {
			l.remove(r.Ref.Seq)
		} else {
			dp.lanes.Due.remove(Position{Due: r.Ref.Place.N, Seq: r.Ref.Seq})
		}
	}
	dp.Requeue(le)
	return i
}

// Seize prepares the removal of a stored message, whatever its state. It returns the index of the message's lease, and
// creates that lease if necessary, from the delivery record st if the lease was spilled. The message must exist and must
// not be in the process of being deleted. The caller must set the lease's status.
func (dp *Dispatcher) Seize(p change.Place, s change.Seq, rec []byte, st change.MessageState) int32 {
	i, le := dp.lanes.Leases.Find(s)
	if le == nil {
		l := dp.lanes.Get(p)
		if l != nil && s < l.Pos {
			i, le = dp.lanes.Leases.restore(change.Ref{Place: p, Seq: s}, l, st) // the lease was spilled
		} else {
			dp.lanes.takeAt(&Candidate{Lane: l, Index: -1, Entry: entry{Seq: s, Due: dueOf(p)}})
			i, le = dp.lanes.Leases.Add(s)
			le.join(p, l)
		}
	}
	dp.lanes.Leases.describe(le, &entry{Record: rec})
	// If a crash undoes the removal, the rest of a FIFO group must not have overtaken the message.
	dp.lanes.BlockGroup(le)
	return i
}

func dueOf(p change.Place) uint64 {
	if p.Kind == change.PlaceDelayed {
		return p.N
	}
	return 0
}

// Take removes c, the message chosen for delivery, from the ready messages.
func (dp *Dispatcher) Take(c *Candidate) {
	dp.lanes.lastWasDelayed = c.Lane == nil
	if g := dp.lanes.paged; g != nil && c.Lane != nil {
		c.Lane.round = g.round
		c.Lane.awaitsFirstTake = false
	}
	if c.cl != nil {
		c.cl.setPinned(false)
	}
	if dp.stalled {
		dp.stalled = false
		dp.Waiters.Wakeups.Skipped = true
		for _, v := range dp.Selectors.Cursors {
			v.Waiters.Skipped = true
		}
	}
	switch {
	case c.cl != nil && !dp.lanes.FIFO():
		dp.Selectors.take(c)
	case c.inner:
		dp.lanes.takeAt(c)
	default:
		dp.lanes.takeHead(c)
	}
}

// Requeue makes a leased message ready again at its original position.
func (dp *Dispatcher) Requeue(le *Lease) {
	le.Status = LeaseReturned
	defer dp.Selectors.onReturned(le)
	defer dp.settled(le.Seq)
	dp.lanes.Timer.ScheduleExpiryNowLocked() // the message may have expired while leased
	if le.Lane == nil {
		dp.lanes.Leases.pushReturned(&dp.lanes.Due.Returned, le.Seq, dp.lanes.Due.NumReturned)
		dp.lanes.Due.NumReturned++
		return
	}
	dp.lanes.Leases.pushReturned(&le.Lane.Returned, le.Seq, le.Lane.NumReturned)
	le.Lane.NumReturned++
	if dp.lanes.FIFO() {
		le.Lane.Unblock(le.Seq)
	}
}

// spilled is called instead of Requeue if the message's lease is dropped from memory.
func (dp *Dispatcher) spilled(le *Lease) {
	le.Lane.SpillAt(le.Seq)
	dp.Selectors.onSpilled(le)
	dp.settled(le.Seq)
}

// Forget removes the lease of a durably deleted message. It reports whether the message had a lease.
func (dp *Dispatcher) Forget(s change.Seq) bool {
	i, le := dp.lanes.Leases.Find(s)
	if le == nil || le.Status != LeaseDeleting {
		return false
	}
	l := le.Lane
	dp.lanes.Leases.Remove(i)
	dp.Selectors.forget(s)
	if dp.forgotten != nil {
		dp.forgotten[s] = true
	}
	dp.settled(s)
	switch {
	case l == nil && dp.lanes.Due.Paging:
		dp.lanes.Due.deleted = append(dp.lanes.Due.deleted, s)
	case l != nil && l.Paging && (s >= l.Next || l.Spill != 0):
		l.Deleted = append(l.Deleted, s)
	}
	if l != nil && l != dp.lanes.Tail {
		l.Unblock(s)
		dp.reschedule(l)
	}
	return true
}

// Schedule puts a lane in line for delivery if it has a ready message. The tail lane (ungrouped messages) needs a turn in
// the ring only when it competes with message groups on a standard queue.
//
// If a group is assigned to a consumer, Schedule wakes that consumer. For any other group, it wakes one sticky consumer.
func (dp *Dispatcher) Schedule(l *Lane) {
	dp.wakeReader(l)
	if dp.enlist(l) && dp.lanes.FIFO() {
		dp.Selectors.onNewHead(l)
	}
}

// enlist is like Schedule, but does not notify the selectors. It reports whether l is a group or priority that is ready.
func (dp *Dispatcher) enlist(l *Lane) bool {
	ls := dp.lanes
	outsideRing := l == ls.Tail && (!ls.MultiLane() || ls.Config.Kind != settings.KindStandard)
	if outsideRing || !ls.Ready(l) {
		return false
	}
	if !l.InRing {
		l.InRing = true
		ls.Ring = append(ls.Ring, l)
	}
	if l == ls.Tail {
		return false
	}
	head, _ := ls.head(l)
	if l.NumReturned > 0 {
		head = min(head, l.Pos) // see Set.NextInLane
	}
	if dp.order.add(&l.Slot, head) && l.Holder == nil && l.Place.Kind == change.PlaceGroup {
		dp.Waiters.signalSticky(1)
	}
	dp.Waiters.wakeHolder(l, &dp.Waiters.Sticky)
	return true
}

// reschedule is called when a lane's delay or storage read ends. It puts the lane back in line for delivery, or frees
// the lane if it has become empty in the meantime.
func (dp *Dispatcher) reschedule(l *Lane) {
	dp.Schedule(l)
	dp.dropIfEmpty(l)
}

// dropIfEmpty frees the lane of a message group or priority if the lane has no messages and is not in use.
//
// Checking l.Window for cached messages is enough. The other cache, l.Recent, is always empty when the lane is empty.
func (dp *Dispatcher) dropIfEmpty(l *Lane) {
	if l.InRing && l.Count == 0 {
		dp.sweepRing()
	}
	hasMessages := l.Count > 0 || len(l.InFlight) > 0 || l.Window.Len() > 0
	if l == dp.lanes.Tail || hasMessages || l.InRing || l.Paging || l.Asleep {
		return
	}
	// Until its deletion is durable, Pager.LoadLane would find the lane's outdated record.
	if dp.lanes.paged == nil || l.batch <= dp.lanes.durableBatch {
		dp.removeLane(l)
	}
}

// removeLane drops a group or priority lane from memory. It does not update the ring.
func (dp *Dispatcher) removeLane(l *Lane) {
	ls := dp.lanes
	l.evict()
	if ls.ByPlace[l.Place] != l {
		return
	}
	delete(ls.ByPlace, l.Place)
	ls.countGroups(len(ls.ByPlace))
	l.Slot.remove()
	dp.Selectors.forgetLane(l)
	dp.rememberHolder(l)
	if g := ls.paged; g != nil {
		g.kept = min(g.kept, len(ls.ByPlace))
		if g.removedDuringRead != nil {
			g.removedDuringRead[l.Place.N] = l.Head
		}
	}
}

// leaveRing removes the first lane from the ring. An empty lane is also freed.
func (dp *Dispatcher) leaveRing() {
	l := dp.lanes.Ring[0]
	l.InRing = false
	l.awaitsFirstTake = false
	dp.lanes.Ring = popFirst(dp.lanes.Ring)
	dp.dropIfEmpty(l)
}

// SkipBlocked removes the lanes without a deliverable message from the front of the ring.
func (dp *Dispatcher) SkipBlocked() {
	for len(dp.lanes.Ring) > 0 && !dp.lanes.Ready(dp.lanes.Ring[0]) {
		dp.leaveRing()
	}
}

// sweepRing removes lanes with nothing to deliver from the round-robin ring.
//
// A round-robin receive removes empty lanes as it reaches them. But ordered receives bypass the ring, so empty lanes
// would pile up there.
//
// To limit the cost, most calls only count one more lane that may be empty. The ring is scanned once that count
// reaches about half of the lanes in it.
func (dp *Dispatcher) sweepRing() {
	const minSweep = 64
	dp.emptied++
	if dp.emptied < minSweep+len(dp.lanes.Ring)/2 {
		return
	}
	dp.emptied = 0
	all := dp.lanes.Ring
	dp.lanes.Ring = nil
	for _, l := range all {
		if l.InRing = dp.lanes.Ready(l); l.InRing {
			dp.lanes.Ring = append(dp.lanes.Ring, l)
		} else {
			dp.dropIfEmpty(l)
		}
	}
}

// NextDueAt returns the time at which the queue's timer must fire because a message's delay ends. It returns 0 if no
// delayed message needs the timer.
func (dp *Dispatcher) NextDueAt() int64 {
	at := int64(dp.lanes.Due.Next)
	if len(dp.lanes.sleeping) > 0 && (at == 0 || dp.lanes.sleeping[0].at < at) {
		at = dp.lanes.sleeping[0].at
	}
	return at
}

// Advance makes the delayed messages that are now due available to receives. It reports whether there were any.
func (dp *Dispatcher) Advance(now int64) bool {
	found := false
	if d := dp.lanes.Due; d.Next != 0 && int64(d.Next) <= now {
		d.Unread = true
		d.Next = 0
		d.dueDuringRead = true
		found = true
		dp.Selectors.onDue()
	}
	return dp.resume(now) > 0 || found
}

// resume restarts delivery from each FIFO lane whose delay has ended. It returns the number of restarted lanes.
func (dp *Dispatcher) resume(now int64) (n int) {
	for ; len(dp.lanes.sleeping) > 0 && dp.lanes.sleeping[0].at <= now; n++ {
		l := dp.lanes.sleeping.pop(delayedHead.before).l
		if dp.lanes.IsPlaceholder(l) {
			dp.resumePlaceholder()
			continue
		}
		l.Asleep = false
		dp.reschedule(l)
	}
	return n
}

// RecheckDelays is called after a configuration change, which may have altered the queue's delay. It reschedules every
// FIFO lane that is waiting for that delay to end.
func (dp *Dispatcher) RecheckDelays() { dp.Wake(dp.resume(math.MaxInt64)) }

// maxImmediateWait is how long a TTLImmediate message waits for a consumer that is ready but slow.
const maxImmediateWait = 5 * time.Second

// Expired reports whether a message has expired while waiting for its first delivery.
//
// It differs from Expiry.Expired only for a message with core.TTLImmediate. Such a message stays
// deliverable for up to maxImmediateWait, provided that a consumer has been ready ever since the message arrived.
func (ls *Set) Expired(e *entry, now int64) bool {
	if !ls.Expiry().Expired(e.times(), now) {
		return false
	}
	sent := message.EnqueuedAt(e.Record)
	expires := message.ExpiresAt(e.Record)
	byRetention := ls.Config.Retention == settings.RetentionImmediate && (expires == 0 || expires > now)
	immediate := expires == sent || byRetention
	return !immediate || e.Seq <= ls.unattended || now >= max(sent, int64(e.Due))+maxImmediateWait.Milliseconds()
}

// ExpireUnattended marks the queue's messages with a time to live of zero (TTLImmediate) as expired if no consumer is
// ready to take them. Call it before taking messages from the queue.
func (dp *Dispatcher) ExpireUnattended() {
	if !dp.attended() {
		dp.lanes.unattended = dp.lanes.DurableTail
	}
}

// attended reports whether a consumer is ready to take messages.
func (dp *Dispatcher) attended() bool {
	return dp.returning.Load() != 0 || dp.Waiters.Wakeups.Waiters != 0 || dp.Parked() != 0
}

// AddReturning changes the number of consumers that are between two receives. It needs no lock.
func (dp *Dispatcher) AddReturning(n int32) { dp.returning.Add(n) }
