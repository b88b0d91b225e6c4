package core

import (
	"cmp"
	"slices"

	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/selector"
)

// Bounds of the views of a queue.
const (
	cursorPageEntries = 256 // records that a lane keeps of a page
	cursorPageBytes   = 64 << 10

	maxSelectors     = 1024            // selectors in use; further ones answer ErrOverLimit
	maxCursorMatches = 4096            // matching messages of a lane known ahead
	cursorActiveMS   = 10 * 1000       // milliseconds for which a view that nobody uses looks at what is sent
	maxLeases        = 2 * MaxInFlight // leases of a queue beyond which a selector takes nothing new
	cursorIdleMS     = minuteMS        // milliseconds for which a view that nobody uses is kept
)

// selectorSet holds the selector cursors of one queue and the matches they have found.
type selectorSet struct {
	lanes   *laneSet
	waiters *waitQueue
	clock   *clock.Clock

	cursors map[string]*selectorCursor // by selector text
	matches map[Seq][]*selectorCursor  // cursors known to match each live message
	index   *selectorIndex             // built on demand
	scans   int                        // page scans in progress
	deleted map[Seq]struct{}           // messages deleted during those scans, which may still return them
	limited bool                       // a receive stopped at a lease limit
}

// selectorCursor is what a queue knows of the messages that one selector selects, so that a
// receive with it looks at no message twice. It is made by the first such receive
// and forgotten when it is not used. What matches stays at its place, for others
// as well; what does not is never looked at again.
//
// A view judges each lane from the oldest live message on, whatever its status:
// what has come back is known without reading it again. Once it has judged all
// that is durable it judges each message as it becomes durable, and wakes its own
// waiters only.
type selectorCursor struct {
	sel        *selector.Selector
	env        *message.SelectorEnv // used under the queue's lock
	waiters    waiterList
	usedAt     int64
	evaluating bool // it judges what is being shown
	assigned   int  // of that, how many its waiters are to have
	started    bool
	skipPoison bool // starvation: one that keeps coming back was given last

	// lanes holds those that are behind, hold a match or, on FIFO queues, had one
	// at their head. In others everything is judged, and nothing that is ready
	// matches.
	lanes map[*lane]*cursorLane
	ring  []*cursorLane // lanes that may have something to give, in turn
	heads []*lane       // FIFO: those that had something when the view began, not looked at yet
	due   *cursorLane   // the delayed space
}

// cursorLane is the part of a view in one lane.
type cursorLane struct {
	cursor *selectorCursor
	l      *lane // nil: the delayed space
	inRing bool

	behind        bool // storage holds messages from pos on that are not judged
	dueDuringRead bool // delayed space: something has become due since a page was begun
	paging        bool // a page is being read, by one goroutine
	pos           position

	ready  minHeap[position] // what matches and may be ready
	poison minHeap[position] // of these, what keeps coming back
	win    window            // records of what matched in the last page

	// head is a record that was read for the next message. On FIFO queues it is
	// nil, and fits tells whether the message at the head of the lane matches.
	headSeq     Seq
	head        []byte
	headMatches bool
}

func (v *selectorCursor) laneOf(l *lane) *cursorLane {
	if l == nil {
		return v.due
	}
	cl := v.lanes[l]
	if cl == nil {
		cl = &cursorLane{cursor: v, l: l, win: window{budget: v.due.win.budget}}
		v.lanes[l] = cl
	}
	return cl
}

// release gives the memory of a view back to the node's budget.
func (v *selectorCursor) release() {
	if !v.started {
		return
	}
	v.due.win.reset()
	for _, cl := range v.lanes {
		cl.win.reset()
	}
}

// enqueue gives a lane its turn.
func (v *selectorCursor) enqueue(cl *cursorLane) {
	if cl.l != nil && !cl.inRing {
		cl.inRing = true
		v.ring = append(v.ring, cl)
	}
}

// leaveRing ends the turn of the lane at i, and forgets what is known of it if
// that is nothing.
func (v *selectorCursor) leaveRing(i int) {
	cl := v.ring[i]
	cl.inRing = false
	if i == 0 {
		v.ring = popFirst(v.ring)
	} else {
		v.ring = slices.Delete(v.ring, i, i+1)
	}
	if len(cl.ready)+len(cl.poison) == 0 && !cl.behind && cl.headSeq == 0 && v.lanes[cl.l] == cl {
		cl.win.reset()
		delete(v.lanes, cl.l)
	}
}

// available tells whether a receive may find something.
func (v *selectorCursor) available() bool {
	return !v.started || len(v.ring)+len(v.heads) > 0 || v.due.behind || len(v.due.ready)+len(v.due.poison) > 0
}

func posOf(le *lease) position {
	if le.lane == nil {
		return position{due: le.place.N, seq: le.seq}
	}
	return position{seq: le.seq}
}

// selectorIndex finds the views that may select a message.
type selectorIndex struct {
	env    *message.SelectorEnv
	names  []cursorsByValue
	others []*selectorCursor // those whose selectors demand no value
}

// cursorsByValue are the views that demand a value of one name, by it.
type cursorsByValue struct {
	name    string
	cursors map[string][]*selectorCursor
}

func newSelectorIndex(cursors map[string]*selectorCursor) *selectorIndex {
	x := &selectorIndex{env: message.NewSelectorEnv()}
	for _, v := range cursors {
		name, text, ok := v.sel.Equality()
		if !ok {
			x.others = append(x.others, v)
			continue
		}
		i := slices.IndexFunc(x.names, func(n cursorsByValue) bool { return n.name == name })
		if i < 0 {
			i = len(x.names)
			x.names = append(x.names, cursorsByValue{name: name, cursors: make(map[string][]*selectorCursor)})
		}
		x.names[i].cursors[text] = append(x.names[i].cursors[text], v)
	}
	return x
}

// evaluate shows the message of x's subject to those of views that judge.
func (x *selectorIndex) evaluate(ss *selectorSet, cursors []*selectorCursor, l *lane, s Seq) {
	for _, v := range cursors {
		if v.evaluating && x.env.Match(v.sel) {
			ss.addMatch(v.laneOf(l), position{seq: s}, nil)
		}
	}
}

// cursorFor returns the view of a selector. q.mu is held and the queue is loaded.
func (ss *selectorSet) cursorFor(sel *selector.Selector) (*selectorCursor, error) {
	v := ss.cursors[sel.Text()]
	if v == nil {
		if len(ss.cursors) >= maxSelectors && !ss.dropOldest() {
			return nil, ErrOverLimit
		}
		v = &selectorCursor{sel: sel, env: message.NewSelectorEnv()}
		if ss.cursors == nil {
			ss.cursors = make(map[string]*selectorCursor)
		}
		ss.cursors[sel.Text()], ss.index = v, nil
		// What is due ahead may have no timer: without views a receive would find it.
		ss.lanes.timer.armLocked()
	}
	if !v.started {
		ss.start(v)
	}
	v.usedAt = ss.clock.Now()
	return v, nil
}

// start puts a view before all live messages.
func (ss *selectorSet) start(v *selectorCursor) {
	v.started = true
	v.lanes = make(map[*lane]*cursorLane)
	v.due = &cursorLane{
		cursor: v, behind: !ss.lanes.fifo(), pos: ss.lanes.due.cursor,
		win: window{budget: &ss.lanes.budget.windowBytes},
	}
	if ss.lanes.fifo() {
		v.heads = slices.Clone(ss.lanes.ring)
		return
	}
	lanes := ss.lanes.all()
	slices.SortFunc(lanes, func(a, b *lane) int {
		return cmp.Or(cmp.Compare(a.place.Kind, b.place.Kind), cmp.Compare(a.place.N, b.place.N))
	})
	for _, l := range lanes {
		cl := v.laneOf(l)
		cl.behind, cl.pos.seq = true, l.pos
		if l.spill != 0 {
			cl.pos.seq = min(l.spill, l.pos)
		}
		v.enqueue(cl)
	}
	for s, i := range ss.lanes.leases.bySeq.each() {
		switch le := &ss.lanes.leases.slab[i]; {
		case le.status == leaseDeleting: // its lane may be gone before it
		case le.lane != nil:
			cl := v.lanes[le.lane]
			cl.pos.seq = min(cl.pos.seq, s)
		case (position{due: le.place.N, seq: s}).before(v.due.pos):
			v.due.pos = position{due: le.place.N, seq: s}
		}
	}
}

// addMatch notes a message that matches. It may be ready if le, its lease, is nil or
// returned.
func (ss *selectorSet) addMatch(cl *cursorLane, p position, le *lease) {
	if le != nil && le.status == leaseDeleting {
		return
	}
	if ss.matches == nil {
		ss.matches = make(map[Seq][]*selectorCursor)
	}
	known := ss.matches[p.seq]
	if slices.Contains(known, cl.cursor) {
		return
	}
	ss.matches[p.seq] = append(known, cl.cursor)
	if le == nil || le.status == leaseReturned {
		ss.pushMatch(cl, p, le)
	}
}

func (ss *selectorSet) pushMatch(cl *cursorLane, p position, le *lease) {
	if le != nil && ss.lanes.cfg.Kind == KindStandard && !ss.lanes.cfg.InOrder && le.receives > poisonThreshold {
		cl.poison.push(p, position.before)
	} else {
		cl.ready.push(p, position.before)
	}
	cl.cursor.enqueue(cl)
}

// onReturned tells the views that select it that a message has come back.
func (ss *selectorSet) onReturned(le *lease) {
	cursors := ss.matches[le.seq]
	for _, v := range cursors {
		ss.pushMatch(v.laneOf(le.lane), posOf(le), le)
	}
	if v := ss.waiters.assign(cursors, le.lane); v != nil {
		ss.waiters.signal(1, &v.waiters, nil)
	}
}

// onSpilled has a message that leaves memory judged again: what is known of
// it must not outgrow what is known of leases.
func (ss *selectorSet) onSpilled(le *lease) {
	for _, v := range ss.matches[le.seq] {
		cl := v.laneOf(le.lane)
		if p := posOf(le); !cl.behind || p.before(cl.pos) {
			cl.behind, cl.pos = true, p
		}
		v.enqueue(cl)
		ss.waiters.signal(1, &v.waiters, nil)
	}
	delete(ss.matches, le.seq)
}

// onDurable has every view judge what has become durable of the lanes that a group
// sent to; before that it was durable up to old. It returns for how many messages it
// has woken waiters.
func (ss *selectorSet) onDurable(lanes []*lane, old Seq) (reserved int) {
	reserved = ss.onLaneDurable(ss.lanes.tail, old)
	for _, l := range lanes {
		if ss.lanes.get(l.place) == l {
			reserved += ss.onLaneDurable(l, old)
		}
	}
	return reserved
}

func (ss *selectorSet) onLaneDurable(l *lane, old Seq) (reserved int) {
	from := max(old, l.evaluated) + 1
	l.evaluated = ss.lanes.durableTail
	fresh, all := l.since(from)
	if all && len(fresh) == 0 || ss.lanes.fifo() {
		return 0 // of a FIFO queue heads are judged
	}
	now, some := ss.clock.Now(), false
	for _, v := range ss.cursors {
		if v.evaluating = false; !v.started {
			ss.waiters.signal(1, &v.waiters, nil)
			continue
		}
		cl := v.lanes[l]
		switch {
		case cl != nil && cl.behind:
		case !all, v.waiters.n == 0 && v.usedAt+cursorActiveMS < now, cl != nil && len(cl.ready) > maxCursorMatches:
			cl = v.laneOf(l)
			cl.behind, cl.pos.seq = true, from
			v.enqueue(cl)
			ss.waiters.signal(1, &v.waiters, nil)
		default:
			v.evaluating, some = true, true
		}
	}
	if some {
		return ss.evaluateNew(l, fresh)
	}
	return 0
}

// evaluateNew has the views that judge look at messages that have just become
// durable. One that demands a value is shown only messages that have it.
func (ss *selectorSet) evaluateNew(l *lane, fresh []entry) (reserved int) {
	if ss.index == nil {
		ss.index = newSelectorIndex(ss.cursors)
	}
	x := ss.index
	for i := range fresh {
		e := &fresh[i]
		if e.seq > ss.lanes.durableTail {
			break
		}
		if x.env.Load(e.rec) != nil {
			continue
		}
		x.evaluate(ss, x.others, l, e.seq)
		for j := range x.names {
			if value, ok := x.env.Value(x.names[j].name); ok {
				if text, ok := value.Text(); ok {
					x.evaluate(ss, x.names[j].cursors[text], l, e.seq)
				}
			}
		}
		if v := ss.waiters.assign(ss.matches[e.seq], l); v != nil {
			v.assigned++
			reserved++
		}
	}
	x.env.Reset()
	for _, v := range ss.cursors {
		if v.assigned > 0 {
			ss.waiters.signal(v.assigned, &v.waiters, nil)
			v.assigned = 0
		}
	}
	return reserved
}

// onDue has every view look for what has become due.
func (ss *selectorSet) onDue() {
	for _, v := range ss.cursors {
		if v.started {
			v.due.behind, v.due.dueDuringRead = true, true
		}
		ss.waiters.signal(1, &v.waiters, nil)
	}
}

// onNewHead tells the views of a FIFO queue that a lane may have another message
// at its head.
func (ss *selectorSet) onNewHead(l *lane) {
	if len(ss.cursors) == 0 || !ss.lanes.ready(l) {
		return
	}
	c, f := ss.lanes.nextInLane(l)
	var buf [8]*selectorCursor
	cursors := buf[:0]
	for _, v := range ss.cursors {
		if !v.started {
			ss.waiters.signal(1, &v.waiters, nil)
			continue
		}
		if f == foundOne && c.index < 0 {
			ok, err := v.env.MatchRecord(v.sel, c.e.rec)
			if err == nil && !ok && !ss.lanes.cfg.expired(c.e.rec, ss.clock.Now()) {
				continue
			}
		}
		v.enqueue(v.laneOf(l))
		cursors = append(cursors, v)
	}
	head, _ := ss.lanes.head(l)
	if l.offered == head {
		ss.waiters.markSkipped(cursors, nil) // it is decided, unless that came to nothing
		return
	}
	l.offered = head
	if v := ss.waiters.assign(cursors, l); v != nil {
		ss.waiters.signal(1, &v.waiters, nil)
	}
}

// forget drops a durably deleted message.
func (ss *selectorSet) forget(s Seq) {
	delete(ss.matches, s)
	ss.liftLimit()
	if ss.scans > 0 {
		if ss.deleted == nil {
			ss.deleted = make(map[Seq]struct{})
		}
		ss.deleted[s] = struct{}{}
	}
}

// forgetLane takes a lane that is empty out of the views.
func (ss *selectorSet) forgetLane(l *lane) {
	for _, v := range ss.cursors {
		if cl := v.lanes[l]; cl != nil {
			cl.win.reset()
			delete(v.lanes, l)
		}
	}
}

// reset has every view begin anew: the messages are others.
func (ss *selectorSet) reset() {
	ss.matches = nil
	for _, v := range ss.cursors {
		v.release()
		v.started, v.lanes, v.ring, v.heads, v.due = false, nil, nil, nil, nil
	}
}

// dropIdle forgets the views that nobody has used for long.
func (ss *selectorSet) dropIdle(now int64) {
	for _, v := range ss.cursors {
		if v.waiters.n == 0 && v.usedAt+cursorIdleMS <= now {
			ss.drop(v)
		}
	}
}

// dropOldest makes room for another view, if one is not in use.
func (ss *selectorSet) dropOldest() bool {
	var oldest *selectorCursor
	for _, v := range ss.cursors {
		if v.waiters.n == 0 && (oldest == nil || v.usedAt < oldest.usedAt) {
			oldest = v
		}
	}
	if oldest == nil {
		return false
	}
	ss.drop(oldest)
	return true
}

func (ss *selectorSet) drop(v *selectorCursor) {
	v.release()
	delete(ss.cursors, v.sel.Text())
	ss.index = nil
	if len(ss.cursors) == 0 {
		ss.cursors, ss.matches = nil, nil
		return
	}
	for s, known := range ss.matches {
		if known = slices.DeleteFunc(known, func(o *selectorCursor) bool { return o == v }); len(known) == 0 {
			delete(ss.matches, s)
		} else {
			ss.matches[s] = known
		}
	}
}

// liftLimit has receives look again that had stopped at a limit.
func (ss *selectorSet) liftLimit() {
	if !ss.limited {
		return
	}
	ss.limited = false
	for _, v := range ss.cursors {
		ss.waiters.signal(1, &v.waiters, nil)
	}
}
