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
	viewPageEntries = 256 // records that a lane keeps of a page
	viewPageBytes   = 64 << 10

	maxViews     = 1024            // selectors in use; further ones answer ErrOverLimit
	maxViewReady = 4096            // matching messages of a lane known ahead
	viewFresh    = 10 * 1000       // milliseconds for which a view that nobody uses looks at what is sent
	maxLeases    = 2 * MaxInFlight // leases of a queue beyond which a selector takes nothing new
	viewKept     = minuteMS        // milliseconds for which a view that nobody uses is kept
)

// selectorSet holds the selector cursors of one queue and the matches they have found.
type selectorSet struct {
	lanes   *laneSet
	waiters *waitQueue
	clock   *clock.Clock

	views     map[string]*view // by selector text
	matches   map[Seq][]*view  // cursors known to match each live message
	viewIndex *viewIndex       // built on demand
	judging   int              // page scans in progress
	forgot    map[Seq]struct{} // messages deleted during those scans, which may still return them
	limited   bool             // a receive stopped at a lease limit
}

// view is what a queue knows of the messages that one selector selects, so that a
// receive with it looks at no message twice. It is made by the first such receive
// and forgotten when it is not used. What matches stays at its place, for others
// as well; what does not is never looked at again.
//
// A view judges each lane from the oldest live message on, whatever its status:
// what has come back is known without reading it again. Once it has judged all
// that is durable it judges each message as it becomes durable, and wakes its own
// waiters only.
type view struct {
	sel     *selector.Selector
	subject *message.SelectorEnv // used under the queue's lock
	waiters waiterList
	usedAt  int64
	judges  bool // it judges what is being shown
	found   int  // of that, how many its waiters are to have
	started bool
	turn    bool // starvation: one that keeps coming back was given last

	// lanes holds those that are behind, hold a match or, on FIFO queues, had one
	// at their head. In others everything is judged, and nothing that is ready
	// matches.
	lanes map[*lane]*viewLane
	ring  []*viewLane // lanes that may have something to give, in turn
	heads []*lane     // FIFO: those that had something when the view began, not looked at yet
	due   *viewLane   // the delayed space
}

// viewLane is the part of a view in one lane.
type viewLane struct {
	v      *view
	l      *lane // nil: the delayed space
	inRing bool

	behind bool // storage holds messages from pos on that are not judged
	again  bool // delayed space: something has become due since a page was begun
	paging bool // a page is being read, by one goroutine
	pos    viewPos

	ready minHeap[viewPos] // what matches and may be ready
	slow  minHeap[viewPos] // of these, what keeps coming back
	win   window           // records of what matched in the last page

	// head is a record that was read for the next message. On FIFO queues it is
	// nil, and fits tells whether the message at the head of the lane matches.
	headSeq Seq
	head    []byte
	fits    bool
}

func (v *view) laneOf(l *lane) *viewLane {
	if l == nil {
		return v.due
	}
	vl := v.lanes[l]
	if vl == nil {
		vl = &viewLane{v: v, l: l, win: window{budget: v.due.win.budget}}
		v.lanes[l] = vl
	}
	return vl
}

// release gives the memory of a view back to the node's budget.
func (v *view) release() {
	if !v.started {
		return
	}
	v.due.win.reset()
	for _, vl := range v.lanes {
		vl.win.reset()
	}
}

// enqueue gives a lane its turn.
func (v *view) enqueue(vl *viewLane) {
	if vl.l != nil && !vl.inRing {
		vl.inRing = true
		v.ring = append(v.ring, vl)
	}
}

// leaveRing ends the turn of the lane at i, and forgets what is known of it if
// that is nothing.
func (v *view) leaveRing(i int) {
	vl := v.ring[i]
	vl.inRing = false
	if i == 0 {
		v.ring = popFirst(v.ring)
	} else {
		v.ring = slices.Delete(v.ring, i, i+1)
	}
	if len(vl.ready)+len(vl.slow) == 0 && !vl.behind && vl.headSeq == 0 && v.lanes[vl.l] == vl {
		vl.win.reset()
		delete(v.lanes, vl.l)
	}
}

// available tells whether a receive may find something.
func (v *view) available() bool {
	return !v.started || len(v.ring)+len(v.heads) > 0 || v.due.behind || len(v.due.ready)+len(v.due.slow) > 0
}

func posOf(le *lease) viewPos {
	if le.lane == nil {
		return viewPos{due: le.place.N, seq: le.seq}
	}
	return viewPos{seq: le.seq}
}

// viewIndex finds the views that may select a message.
type viewIndex struct {
	subject *message.SelectorEnv
	names   []viewsOfName
	others  []*view // those whose selectors demand no value
}

// viewsOfName are the views that demand a value of one name, by it.
type viewsOfName struct {
	name  string
	views map[string][]*view
}

func newViewIndex(views map[string]*view) *viewIndex {
	x := &viewIndex{subject: message.NewSelectorEnv()}
	for _, v := range views {
		name, text, ok := v.sel.Equality()
		if !ok {
			x.others = append(x.others, v)
			continue
		}
		i := slices.IndexFunc(x.names, func(n viewsOfName) bool { return n.name == name })
		if i < 0 {
			i = len(x.names)
			x.names = append(x.names, viewsOfName{name: name, views: make(map[string][]*view)})
		}
		x.names[i].views[text] = append(x.names[i].views[text], v)
	}
	return x
}

// judge shows the message of x's subject to those of views that judge.
func (x *viewIndex) judge(ss *selectorSet, views []*view, l *lane, s Seq) {
	for _, v := range views {
		if v.judges && x.subject.Match(v.sel) {
			ss.addMatch(v.laneOf(l), viewPos{seq: s}, nil)
		}
	}
}

// cursorFor returns the view of a selector. q.mu is held and the queue is loaded.
func (ss *selectorSet) cursorFor(sel *selector.Selector) (*view, error) {
	v := ss.views[sel.Text()]
	if v == nil {
		if len(ss.views) >= maxViews && !ss.dropOldest() {
			return nil, ErrOverLimit
		}
		v = &view{sel: sel, subject: message.NewSelectorEnv()}
		if ss.views == nil {
			ss.views = make(map[string]*view)
		}
		ss.views[sel.Text()], ss.viewIndex = v, nil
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
func (ss *selectorSet) start(v *view) {
	v.started = true
	v.lanes = make(map[*lane]*viewLane)
	v.due = &viewLane{
		v: v, behind: !ss.lanes.fifo(), pos: ss.lanes.due.cursor,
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
		vl := v.laneOf(l)
		vl.behind, vl.pos.seq = true, l.pos
		if l.spill != 0 {
			vl.pos.seq = min(l.spill, l.pos)
		}
		v.enqueue(vl)
	}
	for s, i := range ss.lanes.leases.bySeq.each() {
		switch le := &ss.lanes.leases.slab[i]; {
		case le.status == leaseDeleting: // its lane may be gone before it
		case le.lane != nil:
			vl := v.lanes[le.lane]
			vl.pos.seq = min(vl.pos.seq, s)
		case (viewPos{due: le.place.N, seq: s}).before(v.due.pos):
			v.due.pos = viewPos{due: le.place.N, seq: s}
		}
	}
}

// addMatch notes a message that matches. It may be ready if le, its lease, is nil or
// returned.
func (ss *selectorSet) addMatch(vl *viewLane, p viewPos, le *lease) {
	if le != nil && le.status == leaseDeleting {
		return
	}
	if ss.matches == nil {
		ss.matches = make(map[Seq][]*view)
	}
	known := ss.matches[p.seq]
	if slices.Contains(known, vl.v) {
		return
	}
	ss.matches[p.seq] = append(known, vl.v)
	if le == nil || le.status == leaseReturned {
		ss.pushMatch(vl, p, le)
	}
}

func (ss *selectorSet) pushMatch(vl *viewLane, p viewPos, le *lease) {
	if le != nil && ss.lanes.cfg.Kind == KindStandard && !ss.lanes.cfg.InOrder && le.receives > starvingReceives {
		vl.slow.push(p, viewPos.before)
	} else {
		vl.ready.push(p, viewPos.before)
	}
	vl.v.enqueue(vl)
}

// onReturned tells the views that select it that a message has come back.
func (ss *selectorSet) onReturned(le *lease) {
	views := ss.matches[le.seq]
	for _, v := range views {
		ss.pushMatch(v.laneOf(le.lane), posOf(le), le)
	}
	if v := ss.waiters.assign(views, le.lane); v != nil {
		ss.waiters.signal(1, &v.waiters, nil)
	}
}

// onSpilled has a message that leaves memory judged again: what is known of
// it must not outgrow what is known of leases.
func (ss *selectorSet) onSpilled(le *lease) {
	for _, v := range ss.matches[le.seq] {
		vl := v.laneOf(le.lane)
		if p := posOf(le); !vl.behind || p.before(vl.pos) {
			vl.behind, vl.pos = true, p
		}
		v.enqueue(vl)
		ss.waiters.signal(1, &v.waiters, nil)
	}
	delete(ss.matches, le.seq)
}

// onDurable has every view judge what has become durable of the lanes that a group
// sent to; before that it was durable up to old. It returns for how many messages it
// has woken waiters.
func (ss *selectorSet) onDurable(lanes []*lane, old Seq) (promised int) {
	promised = ss.onLaneDurable(ss.lanes.tail, old)
	for _, l := range lanes {
		if ss.lanes.get(l.place) == l {
			promised += ss.onLaneDurable(l, old)
		}
	}
	return promised
}

func (ss *selectorSet) onLaneDurable(l *lane, old Seq) (promised int) {
	from := max(old, l.shown) + 1
	l.shown = ss.lanes.durTail
	fresh, all := l.since(from)
	if all && len(fresh) == 0 || ss.lanes.fifo() {
		return 0 // of a FIFO queue heads are judged
	}
	now, some := ss.clock.Now(), false
	for _, v := range ss.views {
		if v.judges = false; !v.started {
			ss.waiters.signal(1, &v.waiters, nil)
			continue
		}
		vl := v.lanes[l]
		switch {
		case vl != nil && vl.behind:
		case !all, v.waiters.n == 0 && v.usedAt+viewFresh < now, vl != nil && len(vl.ready) > maxViewReady:
			vl = v.laneOf(l)
			vl.behind, vl.pos.seq = true, from
			v.enqueue(vl)
			ss.waiters.signal(1, &v.waiters, nil)
		default:
			v.judges, some = true, true
		}
	}
	if some {
		return ss.evaluateNew(l, fresh)
	}
	return 0
}

// evaluateNew has the views that judge look at messages that have just become
// durable. One that demands a value is shown only messages that have it.
func (ss *selectorSet) evaluateNew(l *lane, fresh []entry) (promised int) {
	if ss.viewIndex == nil {
		ss.viewIndex = newViewIndex(ss.views)
	}
	x := ss.viewIndex
	for i := range fresh {
		e := &fresh[i]
		if e.seq > ss.lanes.durTail {
			break
		}
		if x.subject.Load(e.rec) != nil {
			continue
		}
		x.judge(ss, x.others, l, e.seq)
		for j := range x.names {
			if value, ok := x.subject.Value(x.names[j].name); ok {
				if text, ok := value.Text(); ok {
					x.judge(ss, x.names[j].views[text], l, e.seq)
				}
			}
		}
		if v := ss.waiters.assign(ss.matches[e.seq], l); v != nil {
			v.found++
			promised++
		}
	}
	x.subject.Reset()
	for _, v := range ss.views {
		if v.found > 0 {
			ss.waiters.signal(v.found, &v.waiters, nil)
			v.found = 0
		}
	}
	return promised
}

// onDue has every view look for what has become due.
func (ss *selectorSet) onDue() {
	for _, v := range ss.views {
		if v.started {
			v.due.behind, v.due.again = true, true
		}
		ss.waiters.signal(1, &v.waiters, nil)
	}
}

// onNewHead tells the views of a FIFO queue that a lane may have another message
// at its head.
func (ss *selectorSet) onNewHead(l *lane) {
	if len(ss.views) == 0 || !ss.lanes.ready(l) {
		return
	}
	c, f := ss.lanes.nextInLane(l)
	var room [8]*view
	views := room[:0]
	for _, v := range ss.views {
		if !v.started {
			ss.waiters.signal(1, &v.waiters, nil)
			continue
		}
		if f == foundOne && c.index < 0 {
			ok, err := v.subject.MatchRecord(v.sel, c.e.rec)
			if err == nil && !ok && !ss.lanes.cfg.expired(c.e.rec, ss.clock.Now()) {
				continue
			}
		}
		v.enqueue(v.laneOf(l))
		views = append(views, v)
	}
	head, _ := ss.lanes.head(l)
	if l.offered == head {
		ss.waiters.markSkipped(views, nil) // it is decided, unless that came to nothing
		return
	}
	l.offered = head
	if v := ss.waiters.assign(views, l); v != nil {
		ss.waiters.signal(1, &v.waiters, nil)
	}
}

// forget drops a durably deleted message.
func (ss *selectorSet) forget(s Seq) {
	delete(ss.matches, s)
	ss.liftLimit()
	if ss.judging > 0 {
		if ss.forgot == nil {
			ss.forgot = make(map[Seq]struct{})
		}
		ss.forgot[s] = struct{}{}
	}
}

// forgetLane takes a lane that is empty out of the views.
func (ss *selectorSet) forgetLane(l *lane) {
	for _, v := range ss.views {
		if vl := v.lanes[l]; vl != nil {
			vl.win.reset()
			delete(v.lanes, l)
		}
	}
}

// reset has every view begin anew: the messages are others.
func (ss *selectorSet) reset() {
	ss.matches = nil
	for _, v := range ss.views {
		v.release()
		v.started, v.lanes, v.ring, v.heads, v.due = false, nil, nil, nil, nil
	}
}

// dropIdle forgets the views that nobody has used for long.
func (ss *selectorSet) dropIdle(now int64) {
	for _, v := range ss.views {
		if v.waiters.n == 0 && v.usedAt+viewKept <= now {
			ss.drop(v)
		}
	}
}

// dropOldest makes room for another view, if one is not in use.
func (ss *selectorSet) dropOldest() bool {
	var oldest *view
	for _, v := range ss.views {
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

func (ss *selectorSet) drop(v *view) {
	v.release()
	delete(ss.views, v.sel.Text())
	ss.viewIndex = nil
	if len(ss.views) == 0 {
		ss.views, ss.matches = nil, nil
		return
	}
	for s, known := range ss.matches {
		if known = slices.DeleteFunc(known, func(o *view) bool { return o == v }); len(known) == 0 {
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
	for _, v := range ss.views {
		ss.waiters.signal(1, &v.waiters, nil)
	}
}
