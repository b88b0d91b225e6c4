package core

import (
	"cmp"
	"slices"

	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
)

// Selector limits.
const (
	cursorPageEntries = 256 // maximum number of matches that a cursor caches from one storage read
	cursorPageBytes   = 64 << 10

	maxSelectors = 1024 // selectors in use per queue
	// maxCursorMatches limits a cursor's undelivered matches per lane. Above this number, the cursor stops testing the
	// lane's messages as they arrive, and later reads them from storage instead.
	maxCursorMatches = 4096
	// cursorActiveMS is how long after its last use a cursor keeps testing new messages as they arrive.
	cursorActiveMS = 10 * 1000
	maxLeases      = 2 * MaxInFlight // receives with a selector pause while the queue has this many leases
	cursorIdleMS   = 60 * 1000       // an unused cursor is dropped after this time
)

// selectorSet holds the selector cursors of one queue and the matches they have found.
type selectorSet struct {
	lanes   *laneSet
	waiters *waitQueue
	clock   *clock.Clock

	cursors map[string]*selectorCursor // by selector text
	matches map[Seq][]*selectorCursor  // for each message, the cursors whose selectors are known to match it
	index   *selectorIndex             // built on demand
	scans   int                        // number of storage scans in progress
	deleted map[Seq]struct{}           // messages deleted during those scans; a scan may still find them in storage
	limited bool                       // a receive with a selector hit the MaxInFlight or maxLeases limit
}

// selectorCursor tracks the messages that match one selector, so that each message is tested only once. The first
// receive with that selector creates the cursor, which then works in two phases:
//  1. It scans each lane from its oldest message. It tests leased messages too, so that it need not read them
//     again if they are requeued.
//  2. It tests new messages as they become durable. A match wakes only the receives that use this selector.
//
// A match does not reserve the message. Any receiver may still take it.
type selectorCursor struct {
	sel        *selector.Selector
	env        *message.SelectorEnv // guarded by the queue lock
	waiters    waiterList
	usedAt     int64
	evaluating bool // the cursor takes part in the current evaluateNew call
	assigned   int  // number of messages that the current evaluateNew call assigned to this cursor's waiters
	started    bool
	skipPoison bool // the last delivery was a repeatedly redelivered message, so prefer a different one next

	// lanes holds the cursor's state for each lane. A lane needs an entry only while it has matching messages, or
	// messages that have not been tested yet.
	lanes map[*lane]*cursorLane
	ring  []*cursorLane // lanes that may have a match, in round-robin order
	// heads lists the FIFO lanes whose first message the cursor has yet to test. It starts as the lanes that were ready
	// when the cursor started.
	heads []*lane
	due   *cursorLane // state for the delayed lane
}

// cursorLane is the state of a selector cursor in one lane.
type cursorLane struct {
	cursor *selectorCursor
	l      *lane // nil for the delayed lane
	inRing bool

	behind        bool // the stored messages from pos onward still have to be tested
	dueDuringRead bool // a delayed message became due during the page read
	paging        bool // a page read is in progress
	pos           position

	ready  minHeap[position] // matching messages that may be ready for delivery
	poison minHeap[position] // matching messages that were received more than poisonThreshold times
	win    window            // matching records from the last page

	// These fields cache the lane's next message, whose sequence number is headSeq.
	//   - A FIFO queue caches only whether the message matches the selector, in headMatches.
	//   - Other queues cache the encoded message, in head.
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

// release drops the cursor's cached messages and returns their bytes to the node's memory budget.
func (v *selectorCursor) release() {
	if !v.started {
		return
	}
	v.due.win.reset()
	for _, cl := range v.lanes {
		cl.win.reset()
	}
}

// enqueue adds cl to the ring if it is not already there.
func (v *selectorCursor) enqueue(cl *cursorLane) {
	if cl.l != nil && !cl.inRing {
		cl.inRing = true
		v.ring = append(v.ring, cl)
	}
}

// leaveRing removes lane i from the cursor's round-robin list. It also frees the cursor's state for that lane if there
// are no matches, nothing is cached and nothing is left to scan.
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

// available reports whether the cursor may have a match.
func (v *selectorCursor) available() bool {
	return !v.started || len(v.ring)+len(v.heads) > 0 || v.due.behind || len(v.due.ready)+len(v.due.poison) > 0
}

func posOf(le *lease) position {
	if le.lane == nil {
		return position{due: le.place.N, seq: le.seq}
	}
	return position{seq: le.seq}
}

// selectorIndex avoids testing every selector on every message. It indexes selectors by the exact value that they
// require. For example, color = 'red' is tested only on messages whose color is red.
type selectorIndex struct {
	env    *message.SelectorEnv
	names  []cursorsByValue
	others []*selectorCursor // cursors without an equality condition
}

// cursorsByValue indexes the cursors whose selectors require an exact value for one attribute.
//
// For example, the selector color = 'red' is indexed under the name "color" and the map key "red".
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

// evaluate tests the message in x.env against the selector of each given cursor, and records the matches.
func (x *selectorIndex) evaluate(ss *selectorSet, cursors []*selectorCursor, l *lane, s Seq) {
	for _, v := range cursors {
		if v.evaluating && x.env.Match(v.sel) {
			ss.addMatch(v.laneOf(l), position{seq: s}, nil)
		}
	}
}

// cursorFor returns the cursor for sel, creating and starting it if needed.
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
		// Set the queue's timer, which tells the new cursor when a delayed message is due. The timer may not be running
		// yet if this is the queue's first selector cursor; see dispatcher.nextDueAt.
		ss.lanes.timer.armLocked()
	}
	if !v.started {
		ss.start(v)
	}
	v.usedAt = ss.clock.Now()
	return v, nil
}

// start positions the cursor at the beginning of the queue, so that it will test every message.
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
		case le.status == leaseDeleting: // skip a deleted message, whose lane may already have been freed
		case le.lane != nil:
			cl := v.lanes[le.lane]
			cl.pos.seq = min(cl.pos.seq, s)
		case (position{due: le.place.N, seq: s}).before(v.due.pos):
			v.due.pos = position{due: le.place.N, seq: s}
		}
	}
}

// addMatch records that the message at p matches the cursor's selector. If the message is ready, the next receive with
// that selector may take it. The le argument is the message's lease, or nil if it has none.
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
	if le != nil && ss.lanes.cfg.Kind == settings.KindStandard && !ss.lanes.cfg.InOrder && le.receives > poisonThreshold {
		cl.poison.push(p, position.before)
	} else {
		cl.ready.push(p, position.before)
	}
	cl.cursor.enqueue(cl)
}

// onReturned offers a requeued message to every cursor whose selector matches it.
func (ss *selectorSet) onReturned(le *lease) {
	cursors := ss.matches[le.seq]
	for _, v := range cursors {
		ss.pushMatch(v.laneOf(le.lane), posOf(le), le)
	}
	if v := ss.waiters.assign(cursors, le.lane); v != nil {
		ss.waiters.signal(1, &v.waiters, nil)
	}
}

// onSpilled is called when a message's lease is dropped from memory. To save more memory, onSpilled also forgets which
// selectors matched the message.
//
// Receives with those selectors must still be able to get the message, so onSpilled moves each selector's cursor back.
// The cursor then finds the message again in storage.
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

// onDurable tests newly durable messages (sequence number > old) against the selectors. It returns the number of
// messages that it assigned to waiting receives.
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
		// There are no new messages, or the queue is FIFO. On a FIFO queue, onNewHead notifies the cursors instead.
		return 0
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

// evaluateNew tests the newly published messages of lane l against the queue's selectors. It skips a selector that is
// still scanning the lane's older messages in storage, because that scan will reach the new messages too.
//
// When a message matches, evaluateNew assigns it to a receive that is waiting with that selector, and wakes the
// receive. It returns the number of messages assigned.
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

// onDue makes every cursor scan the delayed lane for newly due messages.
func (ss *selectorSet) onDue() {
	for _, v := range ss.cursors {
		if v.started {
			v.due.behind, v.due.dueDuringRead = true, true
		}
		ss.waiters.signal(1, &v.waiters, nil)
	}
}

// onNewHead notifies the cursors that the head of a FIFO lane may have changed.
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
			if err == nil && !ok && !ss.lanes.expired(&c.e, ss.clock.Now()) {
				continue
			}
		}
		v.enqueue(v.laneOf(l))
		cursors = append(cursors, v)
	}
	head, _ := ss.lanes.head(l)
	if l.offered == head {
		// An earlier call has already assigned this message to a receiver. Wake the cursors' waiters only if that
		// receiver does not take it.
		ss.waiters.markSkipped(cursors, nil)
		return
	}
	l.offered = head
	if v := ss.waiters.assign(cursors, l); v != nil {
		ss.waiters.signal(1, &v.waiters, nil)
	}
}

// forget is called once the deletion of message s is durable. It discards the list of selectors that matched s.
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

// forgetLane removes a freed lane from all cursors.
func (ss *selectorSet) forgetLane(l *lane) {
	for _, v := range ss.cursors {
		if cl := v.lanes[l]; cl != nil {
			cl.win.reset()
			delete(v.lanes, l)
		}
	}
}

// reset discards what the selector cursors have found. Each cursor scans the queue again when it is next used.
func (ss *selectorSet) reset() {
	ss.matches = nil
	for _, v := range ss.cursors {
		v.release()
		v.started, v.lanes, v.ring, v.heads, v.due = false, nil, nil, nil, nil
	}
}

// dropIdle drops the cursors that have been unused for cursorIdleMS.
func (ss *selectorSet) dropIdle(now int64) {
	for _, v := range ss.cursors {
		if v.waiters.n == 0 && v.usedAt+cursorIdleMS <= now {
			ss.drop(v)
		}
	}
}

// dropOldest drops the least recently used of the cursors that have no waiters. It reports whether it dropped a cursor.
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

// liftLimit resumes the selector receives that were paused because the queue had too many leases.
func (ss *selectorSet) liftLimit() {
	if !ss.limited {
		return
	}
	ss.limited = false
	for _, v := range ss.cursors {
		ss.waiters.signal(1, &v.waiters, nil)
	}
}
