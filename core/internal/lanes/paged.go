package lanes

import (
	"maps"
	"math"
	"slices"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
)

// pagedGroups is the state of a queue that has too many message groups to keep a lane in memory for each (ADR 33). Storage
// then indexes every group by its oldest message, and a group that is not in use can be paged out: its lane is dropped.
//
// A group that is paged out has no lease, no consumer and no uncommitted change, and its head is current. Any receive may
// therefore take its oldest message, unless the delay of a FIFO queue holds it back.
type pagedGroups struct {
	// placeholder stands for those groups in the ring, in Dispatcher.order and in the selector cursors. A search that reaches it
	// returns NeedPage. Its field Next is a lower bound on their heads, or change.MaxSeq if there are none.
	//
	// A cursor's position in the placeholder is a position in the index. The cursor has yet to examine the groups from there
	// on, even those that another receive has paged in.
	placeholder Lane
	maxHead     change.Seq // upper bound on the heads of the groups that the placeholder stands for
	expiresFrom int64      // lower bound on Head.ExpiresAt of those that have a TTL
	// The groups from delayedFrom on wait for a FIFO queue's delay. It is change.MaxSeq if no such group is known.
	delayedFrom change.Seq
	indexFrom   change.Seq // see record.QueueState.IndexFrom; 0 while the index is being built
	// catchingUp is set while receives have yet to reach the end of the index. A send then does not keep its group in
	// memory.
	catchingUp bool

	// Round-robin receives pass through the index in rounds, and skip the groups that have had their turn.
	round               uint32
	roundNext, roundEnd change.Seq

	kept     int // lanes that the last pageOutIdle left in memory
	pagedIn  int // lanes that were paged in since indexFrom was computed
	indexing bool
	// requested is set if the queue has asked for a page-out since the current one began.
	requested bool
	// removedDuringRead holds the heads of the groups that have left memory during the current read of the index, whose result is
	// outdated for them. It is nil if there is no such read.
	removedDuringRead map[uint64]record.Head
}

func newPagedGroups() *pagedGroups {
	g := &pagedGroups{expiresFrom: math.MaxInt64, delayedFrom: change.MaxSeq}
	// The count keeps the placeholder from being freed.
	g.placeholder = Lane{Place: groupPlace(0), Count: 1, AtTail: true, Next: change.MaxSeq}
	g.placeholder.Slot.lane = &g.placeholder
	return g
}

// resetPaged restores the state of a stored queue, none of whose groups is in memory yet.
func (ls *Set) resetPaged(st *record.QueueState) {
	ls.paged = nil
	if st.IndexFrom != 0 {
		g := newPagedGroups()
		g.indexFrom = st.IndexFrom
		g.placeholder.Next = st.IndexFrom
		g.maxHead = ls.DurableTail
		g.expiresFrom = 0
		g.catchingUp = true
		ls.paged = g
	}
}

// IndexFrom returns the value for record.QueueState.IndexFrom.
func (ls *Set) IndexFrom() change.Seq {
	if ls.paged == nil {
		return 0
	}
	return ls.paged.indexFrom
}

// PagedFrom returns a lower bound on the messages of the groups that are paged out, or change.MaxSeq if there are none.
func (ls *Set) PagedFrom() change.Seq {
	if ls.paged == nil {
		return change.MaxSeq
	}
	return ls.paged.placeholder.Next
}

// MayBePagedOut reports whether only storage can tell if the lane at p exists.
func (ls *Set) MayBePagedOut(p change.Place) bool {
	return ls.PagedFrom() != change.MaxSeq && p.Kind == change.PlaceGroup && ls.ByPlace[p] == nil
}

// IsPlaceholder reports whether l stands for the groups that are paged out.
func (ls *Set) IsPlaceholder(l *Lane) bool { return ls.paged != nil && l == &ls.paged.placeholder }

// overLaneLimit reports whether it is time to page out the idle groups. If the last attempt had to keep many, their number must
// first grow, so that the cost per group stays constant.
func (ls *Set) overLaneLimit() bool {
	limit := ls.Budget.laneLimit()
	if ls.Budget.overHardLimit() && ls.cache.receivedAt == 0 {
		limit = 0 // a topic can add a few groups to each of thousands of queues that nobody reads
	}
	if g := ls.paged; g != nil {
		limit = max(limit, g.kept+g.kept/4)
	}
	return len(ls.ByPlace) > limit && ls.Config.Kind != settings.KindPriority
}

// idle reports whether a lane holds nothing that storage does not.
func (ls *Set) idle(l *Lane) bool {
	return l.users == 0 && l.Spill == 0 && !l.Paging && l.batch <= ls.durableBatch
}

// Pin keeps the lane at p, which is in memory, from being paged out. It returns the lane.
func (ls *Set) Pin(p change.Place) *Lane {
	l := ls.ByPlace[p]
	l.users++
	return l
}

// Unpin undoes Pin for the given lanes.
func (ls *Set) Unpin(pinned []*Lane) {
	for _, l := range pinned {
		l.users--
	}
	if g := ls.paged; g != nil && len(pinned) > 0 {
		g.kept = max(g.kept-len(pinned), 0)
		if ls.overLaneLimit() {
			ls.requestPageOut()
		}
	}
}

// mayPageOut reports whether the lane can be dropped from memory, and is not about to be used.
func (dp *Dispatcher) mayPageOut(l *Lane) bool {
	ls := dp.lanes
	keepsHolder := l.Holder != nil && (!ls.Budget.overSoftLimit() || ls.Leases.Has(l.lastDelayed))
	return ls.idle(l) && l.Head.Current() && !l.awaitsFirstTake && !keepsHolder && !dp.Selectors.needs(l)
}

// pageOut drops a lane for which mayPageOut is true. The caller removes it from the ring and from the sleeping lanes, and then
// calls schedulePlaceholder.
func (dp *Dispatcher) pageOut(l *Lane) {
	g := dp.lanes.paged
	head := l.Head
	g.placeholder.Next = min(g.placeholder.Next, head.Seq)
	g.maxHead = max(g.maxHead, head.Seq)
	if head.ExpiresAt != 0 {
		g.expiresFrom = min(g.expiresFrom, head.ExpiresAt)
	}
	dp.holdBackIfDelayed(head)
	dp.Selectors.onPagedOut(l)
	dp.setHolder(l, nil) // nothing is in flight, so another consumer cannot break the group's order
	dp.removeLane(l)
}

// delayEnd returns when the queue's delay ends for a group's oldest message, or 0 if no delay applies.
func delayEnd(cfg *settings.QueueConfig, head record.Head) int64 {
	if cfg.Kind != settings.KindFIFO || cfg.Delay == 0 {
		return 0
	}
	return head.EnqueuedAt + cfg.Delay.Milliseconds()
}

// holdBackIfDelayed keeps receives from paging in a group whose delay has not ended, and the newer groups.
func (dp *Dispatcher) holdBackIfDelayed(head record.Head) {
	ls := dp.lanes
	g := dp.lanes.paged
	if at := delayEnd(ls.Config, head); at != 0 && head.Seq < g.delayedFrom && at > dp.clock.Now() {
		g.delayedFrom = head.Seq
		ls.sleeping.push(delayedHead{at: at, seq: head.Seq, l: &g.placeholder}, delayedHead.before)
		ls.Timer.ArmLocked()
	}
}

// resumePlaceholder undoes holdBackIfDelayed.
func (dp *Dispatcher) resumePlaceholder() {
	g := dp.lanes.paged
	g.delayedFrom = change.MaxSeq
	dp.schedulePlaceholder()
	for _, v := range dp.Selectors.Cursors {
		v.rewindPaged(v.pagedFrom())
	}
}

// schedulePlaceholder updates the placeholder's entries after its bounds have changed.
func (dp *Dispatcher) schedulePlaceholder() {
	g := dp.lanes.paged
	l := &g.placeholder
	l.AtTail = l.Next >= g.delayedFrom
	if l.Slot.Listed() {
		l.Slot.setKey(l.Next)
	}
	dp.enlist(l)
}

// pageOutIdle pages out every group that can be. The index must be complete.
func (dp *Dispatcher) pageOutIdle() {
	ls := dp.lanes
	g := dp.lanes.paged
	dp.removeEmptyLanes()
	for _, l := range ls.ByPlace {
		if dp.mayPageOut(l) {
			dp.pageOut(l)
			g.catchingUp = true
		}
	}
	dp.removeFromSchedule(func(l *Lane) bool { return !ls.Contains(l) && l != &g.placeholder })
	// A map keeps the memory of its largest size.
	kept := make(map[change.Place]*Lane, len(ls.ByPlace))
	maps.Copy(kept, ls.ByPlace)
	ls.ByPlace = kept
	g.kept = len(kept)
	ls.advanceIndexFrom()
	dp.schedulePlaceholder()
}

// removeEmptyLanes frees the lanes that were opened for a send that failed. The caller must continue with removeFromSchedule.
func (dp *Dispatcher) removeEmptyLanes() {
	for _, l := range dp.lanes.ByPlace {
		if l.Count == 0 && dp.lanes.idle(l) {
			dp.removeLane(l)
		}
	}
}

// removeFromSchedule removes the lanes for which gone is true from the ring and from the sleeping lanes.
func (dp *Dispatcher) removeFromSchedule(gone func(*Lane) bool) {
	ls := dp.lanes
	ls.Ring = slices.Clone(slices.DeleteFunc(ls.Ring, gone))
	sleeping := ls.sleeping
	ls.sleeping = nil
	for _, h := range sleeping {
		if !gone(h.l) {
			ls.sleeping.push(h, delayedHead.before)
		}
	}
}

// advanceIndexFrom moves the start of the index past the entries that have been deleted, which are slow to skip.
func (ls *Set) advanceIndexFrom() {
	g := ls.paged
	g.indexFrom = min(g.placeholder.Next, ls.DurableTail)
	g.pagedIn = 0
	for _, l := range ls.ByPlace {
		if l.Head.Seq != 0 {
			g.indexFrom = min(g.indexFrom, l.Head.Seq)
		}
	}
}

// Published is called instead of Schedule when the messages after old have become durable, and the selectors have seen them. If
// other groups are waiting in storage, an idle lane joins them.
func (dp *Dispatcher) Published(l *Lane, old change.Seq) {
	ls := dp.lanes
	if ls.paged == nil || !ls.paged.catchingUp || l.InRing || l.Asleep {
		dp.Schedule(l)
		return
	}
	if !ls.Contains(l) {
		return // a batch can list a lane twice
	}
	if ls.FIFO() && l.Head.Seq > old {
		dp.Selectors.onNewHead(l)
	}
	if !dp.mayPageOut(l) {
		dp.Schedule(l)
		return
	}
	dp.pageOut(l)
	dp.schedulePlaceholder()
}

// StopIndexingIfSmall stops indexing new groups once the queue has few, and all of them are in memory.
func (dp *Dispatcher) StopIndexingIfSmall() {
	ls := dp.lanes
	g := dp.lanes.paged
	if g == nil || g.indexing || g.removedDuringRead != nil {
		return
	}
	if ls.PagedFrom() != change.MaxSeq || len(ls.ByPlace) > ls.Budget.laneLimit()/2 {
		return
	}
	for _, v := range dp.Selectors.Cursors {
		if v.pagedFrom() != change.MaxSeq {
			return
		}
	}
	dp.removeEmptyLanes()
	dp.removeFromSchedule(func(l *Lane) bool { return !ls.Contains(l) })
	g.placeholder.Slot.remove()
	dp.Selectors.forgetLane(&g.placeholder)
	ls.paged = nil
}

// pagedFrom returns the head from which the cursor has yet to examine the indexed groups, or change.MaxSeq.
func (v *SelectorCursor) pagedFrom() change.Seq {
	if g := v.set.lanes.paged; g != nil {
		if cl := v.Lanes[&g.placeholder]; cl != nil && cl.Behind {
			return cl.pos.Seq
		}
	}
	return change.MaxSeq
}

// rewindPaged makes the cursor examine the indexed groups from the given head on. It does nothing for change.MaxSeq.
func (v *SelectorCursor) rewindPaged(from change.Seq) {
	if from != change.MaxSeq {
		v.fallBehind(&v.set.lanes.paged.placeholder, min(from, v.pagedFrom()))
	}
}

// examine makes the cursor test the messages of a group that it has reached in the index.
func (v *SelectorCursor) examine(l *Lane) {
	cl := v.laneOf(l)
	if !v.set.lanes.FIFO() {
		cl.Behind = true
		cl.pos.Seq = l.Head.Seq
	}
	v.enqueue(cl, l.Head.Seq)
	cl.setPinned(true)
}

func (cl *cursorLane) setPinned(on bool) {
	switch {
	case on && !cl.pinned:
		cl.cursor.pinnedLanes++
	case !on && cl.pinned:
		cl.cursor.pinnedLanes--
	}
	cl.pinned = on
}

// needs reports whether a cursor keeps a lane in memory, because it would have to go back in the index to find the lane's
// matches again. A cursor keeps a limited number of lanes.
func (ss *selectorSet) needs(l *Lane) bool {
	for _, v := range ss.Cursors {
		cl := v.Lanes[l]
		if cl == nil || !cl.Slot.Listed() {
			continue
		}
		room := len(v.Lanes) <= 2*ss.lanes.Budget.laneLimit()
		// A new match behind an old head would make the cursor read most of the index again, so it may use more memory.
		if !room && l.Count > 1 {
			room = v.hasRoom(2*v.bytes + eagerHeadroom)
		}
		if cl.Paging || cl.pinned {
			return true
		}
		if room && l.Head.Seq < v.pagedFrom() {
			return true
		}
	}
	return false
}

// onPagedOut makes each cursor that may have a match in the lane find that match again in storage.
func (ss *selectorSet) onPagedOut(l *Lane) {
	for _, v := range ss.Cursors {
		cl := v.Lanes[l]
		untested := len(v.heads) > 0 && v.heads[0].seq <= l.Head.Seq
		listed := cl != nil && cl.Slot.Listed()
		if v.Started && l.Head.Seq < v.pagedFrom() && (l.Asleep || untested || listed) {
			v.rewindPaged(l.Head.Seq)
		}
		if cl != nil {
			for _, m := range cl.Ready {
				ss.unmatch(m.Seq)
			}
		}
	}
}
