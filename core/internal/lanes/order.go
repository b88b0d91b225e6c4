package lanes

import (
	"slices"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// lookahead is how many waiting messages of a mixed lane a receive examines to find one that it may take, like
// ActiveMQ's maxPageSize. A lane is mixed if its messages can belong to different groups or priorities. That applies to
// the delayed lane, to priority lanes, and to the lane of a memory queue.
const lookahead = 1024

// lookaheadPages limits the size of those messages, and the memory that they take while the cache is short of room.
const lookaheadPages = 10

// withinLookahead reports whether a search may read another page into w.
func (ls *Set) withinLookahead(w *window) bool {
	held := w.Bytes
	if w.item != nil {
		held = min(held, w.item.bytes) // bodies that are not cached take no memory
	}
	return w.Len()-w.Holes < lookahead &&
		w.Bytes < lookaheadPages*pageBytes &&
		held < lookaheadPages*ls.Budget.Cache.pageBytes()
}

// tag holds the properties of a message that decide when it is delivered, and to whom.
type tag struct {
	group uint64 // hash of the message group; 0 if there is none
	rank  uint8  // 0 for the highest priority
}

func tagOf(rec []byte) tag {
	t := tag{rank: message.MaxPriority - message.RecordPriority(rec)}
	if group := message.RecordGroup(rec); len(group) > 0 {
		t.group = settings.GroupHash(string(group))
	}
	return t
}

// orderKey is a message's place in the order of delivery: by priority on a priority queue, and then as sent. The zero
// value comes before every message.
type orderKey struct {
	rank uint8
	seq  change.Seq
}

func (k orderKey) before(o orderKey) bool {
	if k.rank != o.rank {
		return k.rank < o.rank
	}
	return k.seq < o.seq
}

// keyOf returns the key of the result of a search. For NeedPage, no message that the read can find has a lower key.
func (ls *Set) keyOf(c *Candidate, f FindResult) (k orderKey) {
	if c.Lane == nil && f == NeedPage {
		return k
	}
	k.seq = c.Entry.Seq
	if f == FoundOne {
		k.seq = ls.Leases.seqOf(c)
	}
	if ls.Config.Kind == settings.KindPriority {
		k.rank = c.tag.rank
	}
	return k
}

// nextOrdered returns the message with the lowest orderKey among those that the receive may take.
func (dp *Dispatcher) nextOrdered(s *Search) (Candidate, FindResult) {
	if s.wholeGroups && s.last != nil {
		if c, f := dp.head(s, s.last); f != FoundNone {
			return c, f
		}
	}
	var best Candidate
	found := FoundNone
	consider := func(c Candidate, f FindResult) {
		if f != FoundOne && f != NeedPage {
			return
		}
		if found == FoundNone || dp.lanes.keyOf(&c, f).before(dp.lanes.keyOf(&best, found)) {
			best = c
			found = f
		}
	}
	consider(dp.head(s, dp.lanes.Tail))
	if s.cursor != nil || dp.lanes.Due.available() {
		consider(dp.head(s, nil))
	}
	// A requeued delayed message must not be overtaken by the rest of its group.
	if dp.lanes.MultiLane() && !(s.fresh && dp.lanes.Due.NumReturned > 0) {
		consider(dp.firstLane(s))
	}
	best.ordered = true
	return best, found
}

// firstLane returns the first message of the group and priority lanes that the receive may take.
func (dp *Dispatcher) firstLane(s *Search) (Candidate, FindResult) {
	order := &dp.order
	cursor := s.cursor
	if cursor != nil {
		order = &cursor.order
	}
	var passed []*slot  // lanes whose ready messages this search must skip
	var postponed *Lane // the placeholder, if it is among them
	defer func() {
		for _, top := range passed {
			order.add(top, top.key)
		}
	}()

	for examined := 0; ; examined++ {
		top := order.first(s.Holder)
		switch {
		case cursor != nil && dp.lanes.FIFO() && examined == maxHeads:
			// Let other operations take the queue lock during a long search. Returning NeedPage without a lane makes
			// readSelected release the lock briefly.
			return Candidate{cl: cursor.Due}, NeedPage
		case cursor != nil && cursor.enqueueHead(top):
			continue
		case top == nil && postponed != nil:
			return dp.head(s, postponed)
		case top == nil || len(passed) == maxHeads:
			return Candidate{}, FoundNone
		}

		c, f := dp.head(s, top.lane)
		if cursor != nil && f == NeedPage && dp.lanes.IsPlaceholder(top.lane) && cursor.pinnedLanes > DefaultMaxLanes {
			// An older match may be in any group, but the cursor must deliver some before it can hold more.
			f = foundHeld
			postponed = top.lane
		}
		switch {
		case f == foundHeld:
			top.remove()
			passed = append(passed, top)
		case f == FoundNone && cursor != nil:
			cursor.dequeue(cursor.Lanes[top.lane])
		case f == FoundNone:
			top.remove()
		case top.lane.Place.Kind == change.PlacePriority || dp.lanes.keyOf(&c, f).seq <= top.key:
			return c, f
		default: // the lane's key was out of date, so another lane may come first
			top.setKey(dp.lanes.keyOf(&c, f).seq)
		}
	}
}

// head returns the first message of lane l that the receive may take. A nil l means the delayed lane.
func (dp *Dispatcher) head(s *Search, l *Lane) (c Candidate, f FindResult) {
	ls := dp.lanes
	skipsPoison := l == nil && s.fresh
	skipsHeld := s.Holder != nil && (l == nil || ls.Config.Kind != settings.KindStandard)
	maySkipFront := ls.orderedByRank(l) || skipsPoison || skipsHeld

	// Start with the message at the front of the lane.
	switch {
	case s.cursor != nil:
		c, f = dp.Selectors.head(s, l)
	case l == nil:
		c, f = ls.earliestDue()
	default:
		c, f = ls.NextInLane(l)
		if f == FoundOne && ls.blocked(l, &c, s.Now) {
			return c, FoundNone
		}
		if f == FoundOne && s.fresh && l == ls.Tail && ls.isPoison(&c) {
			maySkipFront = true // another requeued message comes before the new ones
		}
	}
	if maySkipFront && f != FoundNone {
		c, f = dp.acceptOrScan(s, l, c, f)
	}
	if l == nil {
		return c, f
	}

	// The lane's place gives either the group or the rank of all its messages.
	if l.Place.Kind != change.PlaceGroup {
		c.tag.rank = uint8(l.Place.N)
		return c, f
	}
	c.tag.group = l.Place.N
	if f == FoundOne && s.fresh && ls.isPoison(&c) {
		return c, foundHeld
	}
	return c, f
}

// orderedByRank reports whether l is the delayed lane (nil) of a priority queue, which delivers its due messages by
// priority instead of by position.
func (ls *Set) orderedByRank(l *Lane) bool {
	return l == nil && ls.Config.Kind == settings.KindPriority
}

// earliestDue is like NextDue, but does not prefer a requeued message, which may have been taken ahead of others.
func (ls *Set) earliestDue() (Candidate, FindResult) {
	c, f := ls.NextDue()
	requeued := f == FoundOne && c.Index >= 0
	if !requeued {
		return c, f
	}
	fresh, found := ls.nextDueFresh()
	overtaken := found == FoundOne && ls.positionOf(&fresh).before(ls.positionOf(&c))
	if found == NeedPage || overtaken {
		return fresh, found
	}
	return c, f
}

// acceptOrScan returns front, the first message of the mixed lane l, if the receive may take it and no other message
// can outrank it. Otherwise it scans the lane. The lookup of front returned f, which must not be FoundNone.
func (dp *Dispatcher) acceptOrScan(s *Search, l *Lane, front Candidate, f FindResult) (Candidate, FindResult) {
	byRank := dp.lanes.orderedByRank(l)
	if s.cursor != nil {
		// The cursor knows a match's tag even if the message has yet to be read.
		refused := !byRank && front.tag.group != 0 && !dp.accepts(s, &front)
		if byRank || refused {
			return dp.scanMatches(s, front.cl)
		}
		return front, f
	}

	if f != FoundOne {
		return front, f
	}
	if !dp.lanes.readTag(&front) {
		front.inner = true
		return front, NeedPage
	}
	if byRank || !dp.accepts(s, &front) {
		return dp.scanLane(s, l)
	}
	return front, FoundOne
}

// readTag sets c.tag. It returns false if the message must first be read from storage.
func (ls *Set) readTag(c *Candidate) bool {
	if c.Index < 0 {
		c.tag = tagOf(c.Entry.Record)
		return true
	}
	le := &ls.Leases.Slab[c.Index]
	c.tag = tag{le.group, le.rank}
	return le.tagged
}

// accepts reports whether the receive may take c, a message of a mixed lane. If the message is for another consumer,
// accepts wakes that consumer, because the message's arrival may have woken this receive instead.
func (dp *Dispatcher) accepts(s *Search, c *Candidate) bool {
	if s.fresh {
		return c.tag.group == 0 && !dp.lanes.isPoison(c)
	}
	if c.tag.group == 0 {
		return true
	}
	holder := dp.HolderOf(c.tag.group)
	if s.Holder == nil || holder == nil || holder == s.Holder {
		return true
	}
	w := holder.Waiter
	if w == nil {
		return false
	}
	// A consumer with another selector may not want the message. Two such consumers would wake each other forever.
	noSelector := w.List == &dp.Waiters.Sticky
	sameSelector := s.cursor != nil && w.List == &s.cursor.Waiters
	if (noSelector || sameSelector) && !dp.limited() {
		dp.Waiters.signalOne(w, 1)
	}
	return false
}

// firstUncached reports whether storage holds further messages of lane l, and where they start. A nil l means the
// delayed lane.
func (ls *Set) firstUncached(l *Lane) (from Position, exists bool) {
	switch {
	case l == nil:
		return Position{ls.Due.Due, ls.Due.Seq}, ls.Due.Unread
	case l.Spill != 0:
		return Position{Seq: l.Spill}, true
	default:
		return Position{Seq: l.Next}, l.unread(ls.DurableTail)
	}
}

// scanLane searches the cached messages of a mixed lane for the first one that the receive may take. A nil l means the
// delayed lane. The result is foundHeld if there is none.
func (dp *Dispatcher) scanLane(s *Search, l *Lane) (Candidate, FindResult) {
	ls := dp.lanes
	returned := &ls.Due.Returned
	cached := &ls.Due.Window
	if l != nil {
		returned = &l.Returned
		cached = &l.Window
	}
	uncachedFrom, hasUncached := ls.firstUncached(l)
	cached.compact()
	byRank := ls.orderedByRank(l)
	mayReadMore := ls.withinLookahead(cached) && hasUncached
	if mayReadMore && byRank {
		return Candidate{}, NeedPage // the next page may hold a higher priority
	}

	var best Candidate
	var bestAt Position
	found := false
	consider := func(c Candidate, at Position) {
		better := !found || at.before(bestAt)
		if found && byRank && c.tag.rank != best.tag.rank {
			better = c.tag.rank < best.tag.rank
		}
		// An older message of the same group may be among those that are not cached.
		mayOvertake := hasUncached && !byRank && !at.before(uncachedFrom)
		if better && !mayOvertake && dp.accepts(s, &c) {
			best = c
			bestAt = at
			found = true
		}
	}

	// Consider the requeued messages, and drop the stale entries among them.
	slices.Sort(*returned) // a sorted slice is also a heap
	for i := 0; i < min(len(*returned), lookahead); {
		index, le := ls.Leases.Find((*returned)[i])
		if le == nil || le.Status != LeaseReturned {
			*returned = slices.Delete(*returned, i, i+1)
			continue
		}
		c := Candidate{Lane: l, Index: index, inner: true}
		if !ls.readTag(&c) {
			return c, NeedPage
		}
		consider(c, PositionOf(le))
		i++
	}
	moreReturned := len(*returned) > lookahead

	// Consider the other messages, up to the first requeued one that was left out.
	examined := 0
	for i := cached.Head; i < len(cached.Buf) && examined < lookahead; i++ {
		e := &cached.Buf[i]
		at := Position{e.Due, e.Seq}
		notDurable := l != nil && e.Seq > ls.DurableTail
		afterBest := found && !byRank && bestAt.before(at)
		afterLeftOut := moreReturned && e.Seq > (*returned)[lookahead]
		if notDurable || afterBest || afterLeftOut {
			break
		}
		if e.Record != nil {
			examined++
			consider(Candidate{Lane: l, Index: -1, Entry: *e, tag: tagOf(e.Record), inner: true}, at)
		}
	}

	if found {
		return best, FoundOne
	}
	if mayReadMore && !moreReturned {
		return Candidate{Lane: l}, NeedPage
	}
	if hasUncached || moreReturned || cached.Len()-cached.Holes > lookahead {
		dp.stalled = true
	}
	return Candidate{}, foundHeld
}

// scanMatches is like scanLane, for the messages that match a selector.
func (dp *Dispatcher) scanMatches(s *Search, cl *cursorLane) (Candidate, FindResult) {
	byRank := dp.lanes.orderedByRank(cl.Lane)
	nextPage := Candidate{Lane: cl.Lane, Index: -1, Entry: entry{Seq: cl.pos.Seq, Due: cl.pos.Due}, cl: cl}
	unread := cl.Behind && len(cl.Ready) < lookahead
	if unread && byRank {
		return nextPage, NeedPage // it may hold a higher priority
	}

	if !s.fresh {
		cl.Ready = append(cl.Ready, cl.Poison...)
		cl.Poison = nil
	}
	slices.SortFunc(cl.Ready, func(a, b match) int { return a.compare(b.Position) }) // a sorted slice is also a heap
	best := Candidate{}
	found := foundHeld
	for i := 0; i < min(len(cl.Ready), lookahead); i++ {
		m := cl.Ready[i]
		if cl.Behind && !m.before(cl.pos) {
			unread = true
			break
		}
		if found != foundHeld && m.rank >= best.tag.rank {
			continue
		}
		c, f := dp.Selectors.candidate(cl, m)
		if f == FoundNone {
			cl.remove(i)
			i--
			continue
		}
		if !dp.accepts(s, &c) {
			continue
		}
		if !byRank {
			return c, f
		}
		best = c
		found = f
	}
	if found != foundHeld {
		return best, found
	}

	mayScanMore := cl.Behind && len(cl.Ready) < lookahead // the loop may have removed matches
	if unread || mayScanMore {
		return nextPage, NeedPage
	}
	if len(cl.Ready) >= lookahead {
		dp.stalled = true
	}
	return Candidate{}, foundHeld
}
