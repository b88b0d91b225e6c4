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
	x := &dp.order
	v := s.cursor
	if v != nil {
		x = &v.order
	}
	var passed []*slot  // lanes whose ready messages this search must skip
	var postponed *Lane // the placeholder, if it is among them
	defer func() {
		for _, top := range passed {
			x.add(top, top.key)
		}
	}()
	for n := 0; ; n++ {
		top := x.first(s.Holder)
		switch {
		case v != nil && dp.lanes.FIFO() && n == maxHeads:
			// Let other operations take the queue lock during a long search. Returning NeedPage without a lane makes
			// readSelected release the lock briefly.
			return Candidate{cl: v.Due}, NeedPage
		case v != nil && v.enqueueHead(top):
			continue
		case top == nil && postponed != nil:
			return dp.head(s, postponed)
		case top == nil || len(passed) == maxHeads:
			return Candidate{}, FoundNone
		}
		c, f := dp.head(s, top.lane)
		if v != nil && f == NeedPage && dp.lanes.IsPlaceholder(top.lane) && v.pinnedLanes > DefaultMaxLanes {
			// An older match may be in any group, but the cursor must deliver some before it can hold more.
			f = foundHeld
			postponed = top.lane
		}
		switch {
		case f == foundHeld:
			top.remove()
			passed = append(passed, top)
		case f == FoundNone && v != nil:
			v.dequeue(v.Lanes[top.lane])
		case f == FoundNone:
			top.remove()
		case top.lane.Place.Kind == change.PlacePriority || dp.lanes.keyOf(&c, f).seq <= top.key:
			return c, f
		default:
			top.setKey(dp.lanes.keyOf(&c, f).seq)
		}
	}
}

// head returns the first message of lane l that the receive may take. A nil l means the delayed lane.
func (dp *Dispatcher) head(s *Search, l *Lane) (c Candidate, f FindResult) {
	ls := dp.lanes
	kind := dp.lanes.Config.Kind
	byRank := l == nil && kind == settings.KindPriority
	skipsPoison := l == nil && s.fresh
	skipsHeld := s.Holder != nil && (l == nil || kind != settings.KindStandard)
	mixed := byRank || skipsPoison || skipsHeld
	switch {
	case s.cursor != nil:
		c, f = dp.Selectors.head(s, l)
	case l == nil:
		if c, f = ls.NextDue(); f == FoundOne && c.Index >= 0 {
			// The requeued message may have been taken ahead of others.
			fresh, found := ls.nextDueFresh()
			overtaken := found == FoundOne && ls.positionOf(&fresh).before(ls.positionOf(&c))
			if found == NeedPage || overtaken {
				c = fresh
				f = found
			}
		}
	default:
		if c, f = ls.NextInLane(l); f == FoundOne && ls.blocked(l, &c, s.Now) {
			return c, FoundNone
		} else if f == FoundOne && s.fresh && l == ls.Tail && ls.isPoison(&c) {
			mixed = true // another requeued message comes before the new ones
		}
	}
	switch {
	case !mixed:
	case s.cursor != nil:
		// The cursor knows a match's tag even if the message has yet to be read.
		refused := f != FoundNone && !byRank && c.tag.group != 0 && !dp.accepts(s, &c)
		if f != FoundNone && (byRank || refused) {
			c, f = dp.scanMatches(s, c.cl)
		}
	case f == FoundOne && !ls.readTag(&c):
		c.inner = true
		f = NeedPage
	case f == FoundOne && (byRank || !dp.accepts(s, &c)):
		c, f = dp.scanLane(s, l)
	}
	if l != nil && l.Place.Kind == change.PlaceGroup {
		c.tag.group = l.Place.N
		if f == FoundOne && s.fresh && ls.isPoison(&c) {
			f = foundHeld
		}
	} else if l != nil {
		c.tag.rank = uint8(l.Place.N)
	}
	return c, f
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

// scanLane searches the cached messages of a mixed lane for the first one that the receive may take. A nil l means the
// delayed lane. The result is foundHeld if there is none.
func (dp *Dispatcher) scanLane(s *Search, l *Lane) (Candidate, FindResult) {
	ls := dp.lanes
	// If storage holds further messages, they start at the position next.
	returned := &ls.Due.Returned
	w := &ls.Due.Window
	stored := ls.Due.Unread
	next := Position{ls.Due.Due, ls.Due.Seq}
	if l != nil {
		returned = &l.Returned
		w = &l.Window
		stored = l.unread(ls.DurableTail)
		next = Position{Seq: l.Next}
		if l.Spill != 0 {
			stored = true
			next.Seq = l.Spill
		}
	}
	w.compact()
	byRank := l == nil && ls.Config.Kind == settings.KindPriority
	room := ls.withinLookahead(w)
	if stored && room && byRank {
		return Candidate{}, NeedPage
	}
	var best Candidate
	var bestAt Position
	found := foundHeld
	consider := func(c Candidate, at Position) {
		better := found != FoundOne || at.before(bestAt)
		if found == FoundOne && byRank && c.tag.rank != best.tag.rank {
			better = c.tag.rank < best.tag.rank
		}
		// An older message of the same group may be among those that are not cached.
		if better && (!stored || byRank || at.before(next)) && dp.accepts(s, &c) {
			best = c
			bestAt = at
			found = FoundOne
		}
	}
	slices.Sort(*returned) // a sorted slice is also a heap
	n := 0
	for ; n < min(len(*returned), lookahead); n++ {
		i, le := ls.Leases.Find((*returned)[n])
		if le == nil || le.Status != LeaseReturned {
			*returned = slices.Delete(*returned, n, n+1)
			n--
		} else if c := (Candidate{Lane: l, Index: i, inner: true}); ls.readTag(&c) {
			consider(c, PositionOf(le))
		} else {
			return c, NeedPage
		}
	}
	// Newer messages may be considered only if no requeued one has been left out.
	full := n < len(*returned)
	for i, n := w.Head, 0; i < len(w.Buf) && n < lookahead; i++ {
		e := &w.Buf[i]
		at := Position{e.Due, e.Seq}
		notDurable := l != nil && e.Seq > ls.DurableTail
		afterBest := found == FoundOne && !byRank && bestAt.before(at)
		if notDurable || afterBest {
			break
		}
		if full && e.Seq > (*returned)[lookahead] {
			break
		}
		if e.Record != nil {
			n++
			consider(Candidate{Lane: l, Index: -1, Entry: *e, tag: tagOf(e.Record), inner: true}, at)
		}
	}
	if found == foundHeld && stored && room && !full {
		return Candidate{Lane: l}, NeedPage
	}
	if found == foundHeld && (stored || full || w.Len()-w.Holes > lookahead) {
		dp.stalled = true
	}
	return best, found
}

// scanMatches is like scanLane, for the messages that match a selector.
func (dp *Dispatcher) scanMatches(s *Search, cl *cursorLane) (Candidate, FindResult) {
	byRank := cl.Lane == nil && dp.lanes.Config.Kind == settings.KindPriority
	more := Candidate{Lane: cl.Lane, Index: -1, Entry: entry{Seq: cl.pos.Seq, Due: cl.pos.Due}, cl: cl}
	unread := cl.Behind && len(cl.Ready) < lookahead
	if unread && byRank {
		return more, NeedPage
	}
	if !s.fresh {
		cl.Ready = append(cl.Ready, cl.Poison...)
		cl.Poison = nil
	}
	slices.SortFunc(cl.Ready, func(a, b match) int { return a.compare(b.Position) }) // a sorted slice is also a heap
	best := Candidate{}
	found := foundHeld
	for i := 0; i < min(len(cl.Ready), lookahead) && (found == foundHeld || byRank); i++ {
		m := cl.Ready[i]
		if cl.Behind && !m.before(cl.pos) {
			unread = true
			break
		}
		if found != foundHeld && m.rank >= best.tag.rank {
			continue
		}
		if c, f := dp.Selectors.candidate(cl, m); f == FoundNone {
			cl.remove(i)
			i--
		} else if dp.accepts(s, &c) {
			best = c
			found = f
		}
	}
	mayScanMore := cl.Behind && len(cl.Ready) < lookahead
	if found == foundHeld && (unread || mayScanMore) {
		return more, NeedPage
	}
	if found == foundHeld && len(cl.Ready) >= lookahead {
		dp.stalled = true
	}
	return best, found
}
