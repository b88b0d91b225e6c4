package lanes

import (
	"cmp"
	"slices"

	"github.com/leasemq/broker/core/change"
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
	MaxLeases      = 2 * MaxInFlight // receives with a selector pause while the queue has this many leases
	cursorIdleMS   = 60 * 1000       // an unused cursor is dropped after this time
)

// selectorSet holds the selector cursors of one queue and the matches they have found.
type selectorSet struct {
	lanes   *Set
	waiters *waitQueue
	clock   *clock.Clock

	Cursors map[string]*SelectorCursor       // by selector text
	Matches map[change.Seq][]*SelectorCursor // for each message, the cursors whose selectors are known to match it
	index   *selectorIndex                   // built on demand
	Scans   int                              // number of storage scans in progress
	// Deleted holds the messages deleted during those scans. A scan may still find them in storage.
	Deleted map[change.Seq]struct{}
	Limited bool // a receive with a selector hit the MaxInFlight or MaxLeases limit
}

// SelectorCursor tracks the messages that match one selector, so that each message is tested only once. The first
// receive with that selector creates the cursor, which then works in two phases:
//  1. It scans each lane from its oldest message. It tests leased messages too, so that it need not read them
//     again if they are requeued.
//  2. It tests new messages as they become durable. A match wakes only the receives that use this selector.
//
// A match does not reserve the message. Any receiver may still take it.
type SelectorCursor struct {
	Selector   *selector.Selector
	env        *message.SelectorEnv // guarded by the queue lock
	Waiters    waiterList
	usedAt     int64
	evaluating bool // the cursor takes part in the current evaluateNew call
	assigned   int  // number of messages that the current evaluateNew call assigned to this cursor's waiters
	Started    bool
	skipPoison bool // the last delivery was a repeatedly redelivered message, so prefer a different one next

	// Lanes holds the cursor's state for each lane. A lane needs an entry only while it has matching messages, or
	// messages that have not been tested yet.
	Lanes map[*Lane]*cursorLane
	Ring  []*cursorLane // lanes that may have a match, in round-robin order
	// heads lists the FIFO lanes whose first message the cursor has yet to test. It starts as the lanes that were ready
	// when the cursor started.
	heads []*Lane
	Due   *cursorLane // state for the delayed lane
}

// cursorLane is the state of a selector cursor in one lane.
type cursorLane struct {
	cursor *SelectorCursor
	Lane   *Lane // nil for the delayed lane
	InRing bool

	Behind        bool // the stored messages from pos onward still have to be tested
	dueDuringRead bool // a delayed message became due during the page read
	Paging        bool // a page read is in progress
	pos           Position

	Ready  minHeap[Position] // matching messages that may be ready for delivery
	Poison minHeap[Position] // matching messages that were received more than poisonThreshold times
	Window window            // matching records from the last page

	// These fields cache the lane's next message, whose sequence number is headSeq.
	//   - A FIFO queue caches only whether the message matches the selector, in headMatches.
	//   - Other queues cache the encoded message, in head.
	headSeq     change.Seq
	head        []byte
	headMatches bool
}

func (v *SelectorCursor) laneOf(l *Lane) *cursorLane {
	if l == nil {
		return v.Due
	}
	cl := v.Lanes[l]
	if cl == nil {
		cl = &cursorLane{cursor: v, Lane: l, Window: window{budget: v.Due.Window.budget}}
		v.Lanes[l] = cl
	}
	return cl
}

// release drops the cursor's cached messages and returns their bytes to the node's memory budget.
func (v *SelectorCursor) release() {
	if !v.Started {
		return
	}
	v.Due.Window.reset()
	for _, cl := range v.Lanes {
		cl.Window.reset()
	}
}

// enqueue adds cl to the ring if it is not already there.
func (v *SelectorCursor) enqueue(cl *cursorLane) {
	if cl.Lane != nil && !cl.InRing {
		cl.InRing = true
		v.Ring = append(v.Ring, cl)
	}
}

// leaveRing removes lane i from the cursor's round-robin list. It also frees the cursor's state for that lane if there
// are no matches, nothing is cached and nothing is left to scan.
func (v *SelectorCursor) leaveRing(i int) {
	cl := v.Ring[i]
	cl.InRing = false
	if i == 0 {
		v.Ring = popFirst(v.Ring)
	} else {
		v.Ring = slices.Delete(v.Ring, i, i+1)
	}
	if len(cl.Ready)+len(cl.Poison) == 0 && !cl.Behind && cl.headSeq == 0 && v.Lanes[cl.Lane] == cl {
		cl.Window.reset()
		delete(v.Lanes, cl.Lane)
	}
}

// available reports whether the cursor may have a match.
func (v *SelectorCursor) available() bool {
	return !v.Started || len(v.Ring)+len(v.heads) > 0 || v.Due.Behind || len(v.Due.Ready)+len(v.Due.Poison) > 0
}

// PositionOf returns the position of a leased message within its lane.
func PositionOf(le *Lease) Position {
	if le.Lane == nil {
		return Position{Due: le.Place.N, Seq: le.Seq}
	}
	return Position{Seq: le.Seq}
}

// selectorIndex avoids testing every selector on every message. It indexes selectors by the exact value that they
// require. For example, color = 'red' is tested only on messages whose color is red.
type selectorIndex struct {
	env    *message.SelectorEnv
	names  []cursorsByValue
	others []*SelectorCursor // cursors without an equality condition
}

// cursorsByValue indexes the cursors whose selectors require an exact value for one attribute.
//
// For example, the selector color = 'red' is indexed under the name "color" and the map key "red".
type cursorsByValue struct {
	name    string
	cursors map[string][]*SelectorCursor
}

func newSelectorIndex(cursors map[string]*SelectorCursor) *selectorIndex {
	x := &selectorIndex{env: message.NewSelectorEnv()}
	for _, v := range cursors {
		name, text, ok := v.Selector.Equality()
		if !ok {
			x.others = append(x.others, v)
			continue
		}
		i := slices.IndexFunc(x.names, func(n cursorsByValue) bool { return n.name == name })
		if i < 0 {
			i = len(x.names)
			x.names = append(x.names, cursorsByValue{name: name, cursors: make(map[string][]*SelectorCursor)})
		}
		x.names[i].cursors[text] = append(x.names[i].cursors[text], v)
	}
	return x
}

// evaluate tests the message in x.env against the selector of each given cursor, and records the matches.
func (x *selectorIndex) evaluate(ss *selectorSet, cursors []*SelectorCursor, l *Lane, s change.Seq) {
	for _, v := range cursors {
		if v.evaluating && x.env.Match(v.Selector) {
			ss.addMatch(v.laneOf(l), Position{Seq: s}, nil)
		}
	}
}

// CursorFor returns the cursor for sel, creating and starting it if needed.
func (ss *selectorSet) CursorFor(sel *selector.Selector) (*SelectorCursor, error) {
	v := ss.Cursors[sel.Text()]
	if v == nil {
		if len(ss.Cursors) >= maxSelectors && !ss.dropOldest() {
			return nil, ErrOverLimit
		}
		v = &SelectorCursor{Selector: sel, env: message.NewSelectorEnv()}
		if ss.Cursors == nil {
			ss.Cursors = make(map[string]*SelectorCursor)
		}
		ss.Cursors[sel.Text()], ss.index = v, nil
		// Set the queue's timer, which tells the new cursor when a delayed message is due. The timer may not be running
		// yet if this is the queue's first selector cursor; see Dispatcher.NextDueAt.
		ss.lanes.Timer.ArmLocked()
	}
	if !v.Started {
		ss.start(v)
	}
	v.usedAt = ss.clock.Now()
	return v, nil
}

// start positions the cursor at the beginning of the queue, so that it will test every message.
func (ss *selectorSet) start(v *SelectorCursor) {
	v.Started = true
	v.Lanes = make(map[*Lane]*cursorLane)
	v.Due = &cursorLane{
		cursor: v, Behind: !ss.lanes.FIFO(), pos: ss.lanes.Due.Cursor,
		Window: window{budget: &ss.lanes.Budget.WindowBytes},
	}
	if ss.lanes.FIFO() {
		v.heads = slices.Clone(ss.lanes.Ring)
		return
	}
	lanes := ss.lanes.All()
	slices.SortFunc(lanes, func(a, b *Lane) int {
		return cmp.Or(cmp.Compare(a.Place.Kind, b.Place.Kind), cmp.Compare(a.Place.N, b.Place.N))
	})
	for _, l := range lanes {
		cl := v.laneOf(l)
		cl.Behind, cl.pos.Seq = true, l.Pos
		if l.Spill != 0 {
			cl.pos.Seq = min(l.Spill, l.Pos)
		}
		v.enqueue(cl)
	}
	for s, i := range ss.lanes.Leases.BySeq.Each() {
		switch le := &ss.lanes.Leases.Slab[i]; {
		case le.Status == LeaseDeleting: // skip a deleted message, whose lane may already have been freed
		case le.Lane != nil:
			cl := v.Lanes[le.Lane]
			cl.pos.Seq = min(cl.pos.Seq, s)
		case (Position{Due: le.Place.N, Seq: s}).before(v.Due.pos):
			v.Due.pos = Position{Due: le.Place.N, Seq: s}
		}
	}
}

// addMatch records that the message at p matches the cursor's selector. If the message is ready, the next receive with
// that selector may take it. The le argument is the message's lease, or nil if it has none.
func (ss *selectorSet) addMatch(cl *cursorLane, p Position, le *Lease) {
	if le != nil && le.Status == LeaseDeleting {
		return
	}
	if ss.Matches == nil {
		ss.Matches = make(map[change.Seq][]*SelectorCursor)
	}
	known := ss.Matches[p.Seq]
	if slices.Contains(known, cl.cursor) {
		return
	}
	ss.Matches[p.Seq] = append(known, cl.cursor)
	if le == nil || le.Status == LeaseReturned {
		ss.pushMatch(cl, p, le)
	}
}

func (ss *selectorSet) pushMatch(cl *cursorLane, p Position, le *Lease) {
	if le != nil && ss.lanes.Config.Kind == settings.KindStandard && !ss.lanes.Config.InOrder && le.Receives > poisonThreshold {
		cl.Poison.push(p, Position.before)
	} else {
		cl.Ready.push(p, Position.before)
	}
	cl.cursor.enqueue(cl)
}

// onReturned offers a requeued message to every cursor whose selector matches it.
func (ss *selectorSet) onReturned(le *Lease) {
	cursors := ss.Matches[le.Seq]
	for _, v := range cursors {
		ss.pushMatch(v.laneOf(le.Lane), PositionOf(le), le)
	}
	if v := ss.waiters.assign(cursors, le.Lane); v != nil {
		ss.waiters.signal(1, &v.Waiters, nil)
	}
}

// OnSpilled is called when a message's lease is dropped from memory. To save more memory, OnSpilled also forgets which
// selectors matched the message.
//
// Receives with those selectors must still be able to get the message, so OnSpilled moves each selector's cursor back.
// The cursor then finds the message again in storage.
func (ss *selectorSet) OnSpilled(le *Lease) {
	for _, v := range ss.Matches[le.Seq] {
		cl := v.laneOf(le.Lane)
		if p := PositionOf(le); !cl.Behind || p.before(cl.pos) {
			cl.Behind, cl.pos = true, p
		}
		v.enqueue(cl)
		ss.waiters.signal(1, &v.Waiters, nil)
	}
	delete(ss.Matches, le.Seq)
}

// OnDurable tests newly durable messages (sequence number > old) against the selectors. It returns the number of
// messages that it assigned to waiting receives.
func (ss *selectorSet) OnDurable(lanes []*Lane, old change.Seq) (reserved int) {
	reserved = ss.onLaneDurable(ss.lanes.Tail, old)
	for _, l := range lanes {
		if ss.lanes.Get(l.Place) == l {
			reserved += ss.onLaneDurable(l, old)
		}
	}
	return reserved
}

func (ss *selectorSet) onLaneDurable(l *Lane, old change.Seq) (reserved int) {
	from := max(old, l.evaluated) + 1
	l.evaluated = ss.lanes.DurableTail
	fresh, all := l.since(from)
	if all && len(fresh) == 0 || ss.lanes.FIFO() {
		// There are no new messages, or the queue is FIFO. On a FIFO queue, onNewHead notifies the cursors instead.
		return 0
	}
	now, some := ss.clock.Now(), false
	for _, v := range ss.Cursors {
		if v.evaluating = false; !v.Started {
			ss.waiters.signal(1, &v.Waiters, nil)
			continue
		}
		cl := v.Lanes[l]
		switch {
		case cl != nil && cl.Behind:
		case !all, v.Waiters.Len == 0 && v.usedAt+cursorActiveMS < now, cl != nil && len(cl.Ready) > maxCursorMatches:
			cl = v.laneOf(l)
			cl.Behind, cl.pos.Seq = true, from
			v.enqueue(cl)
			ss.waiters.signal(1, &v.Waiters, nil)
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
func (ss *selectorSet) evaluateNew(l *Lane, fresh []entry) (reserved int) {
	if ss.index == nil {
		ss.index = newSelectorIndex(ss.Cursors)
	}
	x := ss.index
	for i := range fresh {
		e := &fresh[i]
		if e.Seq > ss.lanes.DurableTail {
			break
		}
		if x.env.Load(e.Record) != nil {
			continue
		}
		x.evaluate(ss, x.others, l, e.Seq)
		for j := range x.names {
			if value, ok := x.env.Value(x.names[j].name); ok {
				if text, ok := value.Text(); ok {
					x.evaluate(ss, x.names[j].cursors[text], l, e.Seq)
				}
			}
		}
		if v := ss.waiters.assign(ss.Matches[e.Seq], l); v != nil {
			v.assigned++
			reserved++
		}
	}
	x.env.Reset()
	for _, v := range ss.Cursors {
		if v.assigned > 0 {
			ss.waiters.signal(v.assigned, &v.Waiters, nil)
			v.assigned = 0
		}
	}
	return reserved
}

// onDue makes every cursor scan the delayed lane for newly due messages.
func (ss *selectorSet) onDue() {
	for _, v := range ss.Cursors {
		if v.Started {
			v.Due.Behind, v.Due.dueDuringRead = true, true
		}
		ss.waiters.signal(1, &v.Waiters, nil)
	}
}

// onNewHead notifies the cursors that the head of a FIFO lane may have changed.
func (ss *selectorSet) onNewHead(l *Lane) {
	if len(ss.Cursors) == 0 || !ss.lanes.Ready(l) {
		return
	}
	c, f := ss.lanes.NextInLane(l)
	var buf [8]*SelectorCursor
	cursors := buf[:0]
	for _, v := range ss.Cursors {
		if !v.Started {
			ss.waiters.signal(1, &v.Waiters, nil)
			continue
		}
		if f == FoundOne && c.Index < 0 {
			ok, err := v.env.MatchRecord(v.Selector, c.Entry.Record)
			if err == nil && !ok && !ss.lanes.Expired(&c.Entry, ss.clock.Now()) {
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
		ss.waiters.signal(1, &v.Waiters, nil)
	}
}

// forget is called once the deletion of message s is durable. It discards the list of selectors that matched s.
func (ss *selectorSet) forget(s change.Seq) {
	delete(ss.Matches, s)
	ss.LiftLimit()
	if ss.Scans > 0 {
		if ss.Deleted == nil {
			ss.Deleted = make(map[change.Seq]struct{})
		}
		ss.Deleted[s] = struct{}{}
	}
}

// forgetLane removes a freed lane from all cursors.
func (ss *selectorSet) forgetLane(l *Lane) {
	for _, v := range ss.Cursors {
		if cl := v.Lanes[l]; cl != nil {
			cl.Window.reset()
			delete(v.Lanes, l)
		}
	}
}

// Reset discards what the selector cursors have found. Each cursor scans the queue again when it is next used.
func (ss *selectorSet) Reset() {
	ss.Matches = nil
	for _, v := range ss.Cursors {
		v.release()
		v.Started, v.Lanes, v.Ring, v.heads, v.Due = false, nil, nil, nil, nil
	}
}

// DropIdle drops the cursors that have been unused for cursorIdleMS.
func (ss *selectorSet) DropIdle(now int64) {
	for _, v := range ss.Cursors {
		if v.Waiters.Len == 0 && v.usedAt+cursorIdleMS <= now {
			ss.drop(v)
		}
	}
}

// dropOldest drops the least recently used of the cursors that have no waiters. It reports whether it dropped a cursor.
func (ss *selectorSet) dropOldest() bool {
	var oldest *SelectorCursor
	for _, v := range ss.Cursors {
		if v.Waiters.Len == 0 && (oldest == nil || v.usedAt < oldest.usedAt) {
			oldest = v
		}
	}
	if oldest == nil {
		return false
	}
	ss.drop(oldest)
	return true
}

func (ss *selectorSet) drop(v *SelectorCursor) {
	v.release()
	delete(ss.Cursors, v.Selector.Text())
	ss.index = nil
	if len(ss.Cursors) == 0 {
		ss.Cursors, ss.Matches = nil, nil
		return
	}
	for s, known := range ss.Matches {
		if known = slices.DeleteFunc(known, func(o *SelectorCursor) bool { return o == v }); len(known) == 0 {
			delete(ss.Matches, s)
		} else {
			ss.Matches[s] = known
		}
	}
}

// LiftLimit resumes the selector receives that were paused because the queue had too many leases.
func (ss *selectorSet) LiftLimit() {
	if !ss.Limited {
		return
	}
	ss.Limited = false
	for _, v := range ss.Cursors {
		ss.waiters.signal(1, &v.Waiters, nil)
	}
}
