package lanes

import (
	"fmt"
	"slices"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/selector"
)

// Selector limits.
const (
	// minEagerMatches is how many undelivered matches per lane a cursor may collect even if its user is short of memory.
	minEagerMatches = 256
	cursorPageBytes = 64 << 10 // size of the matches that a cursor caches from one storage read

	maxSelectors = 1024 // selectors that one user may have in use on a queue
	// maxCursorMatches limits a cursor's undelivered matches per lane. Above this number, the cursor stops testing the
	// lane's messages as they arrive, and later reads them from storage instead.
	maxCursorMatches = 4096
	// cursorActiveMS is how long after its last use a cursor keeps testing new messages as they arrive.
	cursorActiveMS = 10 * 1000
	MaxLeases      = 2 * MaxInFlight // receives with a selector pause while the queue has this many leases
	cursorIdleMS   = 60 * 1000       // an unused cursor is dropped after this time
)

// Selectors run under the queue's lock, and commits wait for that lock. These limits, in the unit of
// selector.Selector.Cost, keep it short. A selector that exceeds one is evaluated by its receiver, without the lock.
const (
	lockedMessageSteps = 2 << 10  // one selector and one message
	lockedReceiveSteps = 64 << 10 // one receive
	// CommitSteps is the limit for all messages of a commit. Its queues get equal shares.
	CommitSteps = 512 << 10
)

// Estimates of a cursor's memory, in bytes.
const (
	cursorBytes     = 1 << 10 // not counting the selector
	cursorLaneBytes = 256
	matchBytes      = 48 // an entry in selectorSet.Matches
	positionBytes   = 32 // an entry in a heap of matches
	headBytes       = 24
	// eagerHeadroom is the memory that a cursor must have to spare in order to test messages before it is asked for them.
	eagerHeadroom = 256 << 10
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
	Limited bool // a receive with a selector or a sticky consumer hit a limit on leases
	steps   int  // work that selectors may still do under the lock, until the next commit or receive
}

// BeginScan must precede a scan of storage that runs without the queue lock.
func (ss *selectorSet) BeginScan() { ss.Scans++ }

// EndScan returns the messages that the scan may have found although they have been deleted since BeginScan.
func (ss *selectorSet) EndScan() map[change.Seq]struct{} {
	deleted := ss.Deleted
	ss.Scans--
	if ss.Scans == 0 {
		ss.Deleted = nil
	}
	return deleted
}

// tryMatch tests the message in env, if that takes little work. Otherwise it returns known=false.
func (ss *selectorSet) tryMatch(env *message.SelectorEnv, sel *selector.Selector) (matches, known bool) {
	limit := min(ss.steps, lockedMessageSteps)
	env.Steps = limit
	matches = env.Match(sel)
	ss.steps -= limit - max(env.Steps, 0)
	return matches, env.Steps >= 0
}

// tryMatchRecord is like tryMatch, for an encoded message. A message that cannot be decoded has no known result.
func (ss *selectorSet) tryMatchRecord(v *SelectorCursor, rec []byte) (matches, known bool) {
	if ss.steps <= 0 || v.env.Load(rec) != nil {
		return false, false
	}
	defer v.env.Reset()
	return ss.tryMatch(v.env, v.Selector)
}

// SelectorCursor tracks the messages that match one selector, so that each message is tested only once. The first
// receive with that selector creates the cursor, which then works in two phases:
//  1. It scans each lane from its oldest message. It tests leased messages too, so that it need not read them
//     again if they are requeued.
//  2. It tests new messages as they become durable. A match wakes only the receives that use this selector.
//
// A match does not reserve the message. Any receiver may still take it.
type SelectorCursor struct {
	Selector    *selector.Selector
	env         *message.SelectorEnv // guarded by the queue lock
	Waiters     waiterList
	usedAt      int64
	StarvedAt   int64 // see selectorSet.Starve
	StarvedUser string
	evaluating  bool // the cursor takes part in the current evaluateNew call
	assigned    int  // number of messages that the current evaluateNew call assigned to this cursor's waiters
	Started     bool
	skipPoison  bool // the last delivery was a repeatedly redelivered message, so prefer a different one next

	set     *selectorSet
	payer   budget.Payer // the user whose receive started the cursor
	usage   budget.Entry
	bytes   int
	full    bool // the cursor has exceeded the payer's memory, and tests no more messages
	matched bool // selectorSet.Matches may refer to the cursor

	// Lanes holds the cursor's state for each lane. A lane needs an entry only while it has matching messages, or
	// messages that have not been tested yet.
	Lanes map[*Lane]*cursorLane
	order laneIndex // group and priority lanes that may have a match
	// heads lists the FIFO lanes whose first message the cursor has yet to test. It starts as the lanes that were ready
	// when the cursor started.
	heads       minHeap[delayedHead]
	Due         *cursorLane // state for the delayed lane
	pinnedLanes int         // number of lanes with cursorLane.pinned
}

// cursorLane is the state of a selector cursor in one lane.
type cursorLane struct {
	cursor *SelectorCursor
	Lane   *Lane // nil for the delayed lane
	Slot   slot  // entry in SelectorCursor.order

	Behind        bool // the stored messages from pos onward still have to be tested
	dueDuringRead bool // a delayed message became due during the page read
	Paging        bool // a page read is in progress
	pinned        bool // the cursor has paged the group in, and has not taken or ruled out a match yet
	pos           Position

	Ready  minHeap[match] // matching messages that may be ready for delivery
	Poison minHeap[match] // matching messages without a group that were received more than poisonThreshold times
	Window window         // matching records from the last page
	cached cacheItem

	// In a FIFO queue, headMatches says whether the lane's next message, headSeq, matches the selector.
	headSeq     change.Seq
	headMatches bool
}

// match is a message that matches a selector.
type match struct {
	Position
	tag
}

func matchBefore(a, b match) bool { return a.before(b.Position) }

// charge adds n bytes to the cursor's memory. If the payer has no room for them, the next receive fails.
func (v *SelectorCursor) charge(n int) {
	v.bytes += n
	if n > 0 && !v.full && !v.hasRoom(0) {
		v.full = true
		v.set.waiters.signal(1, &v.Waiters, nil)
	}
	v.set.lanes.Budget.groups.Set(&v.usage, v.payer, v.bytes)
}

// hasRoom reports whether the cursor may grow by n bytes.
func (v *SelectorCursor) hasRoom(n int) bool {
	return v.set.lanes.Budget.groups.Allows(&v.usage, v.payer, v.bytes+n)
}

// pop removes the first entry of one of the cursor's heaps.
func (v *SelectorCursor) pop(h *minHeap[match]) {
	h.pop(matchBefore)
	v.charge(-positionBytes)
}

// remove deletes entry i of cl.Ready, which must be sorted.
func (cl *cursorLane) remove(i int) {
	cl.Ready = slices.Delete(cl.Ready, i, i+1)
	cl.cursor.charge(-positionBytes)
}

// dropLane frees the cursor's state for a lane.
func (v *SelectorCursor) dropLane(cl *cursorLane) {
	cl.Window.reset()
	cl.Slot.remove()
	cl.setPinned(false)
	delete(v.Lanes, cl.Lane)
	v.charge(-cursorLaneBytes - positionBytes*(len(cl.Ready)+len(cl.Poison)))
}

// fallBehind makes the cursor's receiver read and test the messages of lane l, starting at the given one.
func (v *SelectorCursor) fallBehind(l *Lane, from change.Seq) {
	cl := v.laneOf(l)
	cl.Behind = true
	cl.pos.Seq = from
	v.evaluating = false
	v.enqueue(cl, from)
	v.set.waiters.signal(1, &v.Waiters, nil)
}

func (v *SelectorCursor) laneOf(l *Lane) *cursorLane {
	if l == nil {
		return v.Due
	}
	cl := v.Lanes[l]
	if cl == nil {
		cl = v.newLane(l)
		v.Lanes[l] = cl
		v.charge(cursorLaneBytes)
	}
	return cl
}

func (v *SelectorCursor) newLane(l *Lane) *cursorLane {
	cl := &cursorLane{cursor: v, Lane: l, Slot: slot{lane: l}}
	cl.cached = cacheItem{queue: &v.set.lanes.cache, owner: cl}
	cl.Window.item = &cl.cached
	return cl
}

// release drops all that the cursor has found, and returns its memory to the node's budgets. The cursor scans the queue
// again when it is next used.
func (v *SelectorCursor) release() {
	if !v.Started {
		return
	}
	v.Due.Window.reset()
	for _, cl := range v.Lanes {
		cl.Window.reset()
	}
	if v.matched {
		all := v.set.Matches
		for s, known := range all {
			if all[s] = slices.DeleteFunc(known, func(o *SelectorCursor) bool { return o == v }); len(all[s]) == 0 {
				delete(all, s)
			}
		}
	}
	v.charge(-v.bytes)
	v.pinnedLanes = 0
	v.Started = false
	v.full = false
	v.matched = false
	v.Lanes = nil
	v.order = laneIndex{}
	v.heads = nil
	v.Due = nil
}

// enqueue notes that a lane may have a match with the sequence number seq or a higher one, and wakes the consumer that
// the lane is assigned to.
func (v *SelectorCursor) enqueue(cl *cursorLane, seq change.Seq) {
	if l := cl.Lane; l != nil && l != v.set.lanes.Tail {
		v.order.add(&cl.Slot, seq)
		v.set.waiters.wakeHolder(l, &v.Waiters)
	}
}

// enqueueHead moves the first lane of v.heads to v.order, unless top, which may be nil, comes before it. It reports
// whether it took a lane.
func (v *SelectorCursor) enqueueHead(top *slot) bool {
	if len(v.heads) == 0 {
		return false
	}
	if top != nil && top.key < v.heads[0].seq {
		return false
	}
	if h := v.heads.pop(delayedHead.before); v.set.lanes.Contains(h.l) {
		v.enqueue(v.laneOf(h.l), h.seq)
	}
	v.charge(-headBytes)
	return true
}

// dequeue removes a lane from v.order. It also frees the cursor's state for that lane if there are no matches, nothing is
// cached and nothing is left to scan.
func (v *SelectorCursor) dequeue(cl *cursorLane) {
	cl.Slot.remove()
	cl.setPinned(false)
	if !cl.available() && cl.headSeq == 0 {
		v.dropLane(cl)
	}
}

// available reports whether the lane, which may be nil, may have a match.
func (cl *cursorLane) available() bool {
	return cl != nil && (cl.Behind || len(cl.Ready)+len(cl.Poison) > 0)
}

// available reports whether the cursor may have a match that consumer c can take. If c is nil, the groups of all
// consumers count.
func (v *SelectorCursor) available(c *GroupHolder) bool {
	return !v.Started || v.full || len(v.heads) > 0 || v.order.first(c) != nil ||
		v.Due.available() || v.Lanes[v.set.lanes.Tail].available()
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
func (x *selectorIndex) evaluate(ss *selectorSet, cursors []*SelectorCursor, l *Lane, e *entry) {
	for _, v := range cursors {
		if !v.evaluating {
			continue
		}
		if matches, known := ss.tryMatch(x.env, v.Selector); !known {
			v.fallBehind(l, e.Seq)
		} else if matches {
			ss.addMatch(v.laneOf(l), match{Position{Seq: e.Seq}, tagOf(e.Record)}, nil)
		}
	}
}

// tooManySelectors is an ErrOverLimit with a text of its own, because that error's text describes another limit.
type tooManySelectors struct{}

func (tooManySelectors) Error() string {
	return fmt.Sprintf("too many selectors: a user can have %d different selectors on a queue", maxSelectors)
}

func (tooManySelectors) Unwrap() error { return ErrOverLimit }

// CursorFor returns the cursor for a receive by the given user, creating and starting the cursor if needed. It returns
// ErrOverLimit if the user has too many selectors, and an error that wraps quota.ErrQuota if the cursor has needed too
// much memory.
func (ss *selectorSet) CursorFor(sel *selector.Selector, user string) (*SelectorCursor, error) {
	v := ss.Cursors[sel.Text()]
	payer := budget.Payer{User: user}
	if v == nil {
		if ss.countOf(payer) >= maxSelectors && !ss.dropOldest(payer, nil) {
			return nil, tooManySelectors{}
		}
		v = &SelectorCursor{Selector: sel, env: message.NewSelectorEnv(), set: ss}
		if ss.Cursors == nil {
			ss.Cursors = make(map[string]*SelectorCursor)
		}
		ss.Cursors[sel.Text()] = v
		ss.index = nil
	}
	if v.full && v.payer != payer {
		v.release() // two users have the same selector, so start again at this user's expense
	}
	if !v.Started {
		v.payer = payer
		ss.start(v)
	}
	if v.full || !v.Started {
		v.release()
		if v.Waiters.Len == 0 {
			ss.drop(v)
		}
		ss.waiters.signal(1, &v.Waiters, nil)
		return nil, ss.lanes.Budget.groups.Refuse(payer)
	}
	v.usedAt = ss.clock.Now()
	ss.steps = max(ss.steps, lockedReceiveSteps)
	return v, nil
}

// countOf returns the number of a payer's cursors.
func (ss *selectorSet) countOf(payer budget.Payer) (n int) {
	for _, v := range ss.Cursors {
		if v.payer == payer {
			n++
		}
	}
	return n
}

// start positions the cursor at the beginning of the queue, so that it will test every message. It does nothing if the
// cursor's payer lacks the memory for that.
func (ss *selectorSet) start(v *SelectorCursor) {
	bytes := cursorBytes + v.Selector.MemoryBytes()
	forLanes := cursorLaneBytes * (1 + len(ss.lanes.ByPlace))
	if ss.lanes.FIFO() {
		forLanes = headBytes * len(ss.lanes.Ring)
	}
	for !v.hasRoom(bytes + forLanes) {
		if !ss.dropOldest(v.payer, v) {
			return
		}
	}
	v.Started = true
	v.charge(bytes)
	v.Lanes = make(map[*Lane]*cursorLane)
	v.Due = v.newLane(nil)
	v.Due.Behind = !ss.lanes.FIFO()
	v.Due.pos = ss.lanes.Due.Cursor
	v.rewindPaged(ss.lanes.PagedFrom())
	if ss.lanes.FIFO() {
		for _, l := range ss.lanes.Ring {
			head, _ := ss.lanes.head(l)
			v.heads.push(delayedHead{seq: head, l: l}, delayedHead.before)
		}
		v.charge(forLanes)
		return
	}
	for _, l := range ss.lanes.All() {
		cl := v.laneOf(l)
		cl.Behind = true
		cl.pos.Seq = l.Pos
		if l.Spill != 0 {
			cl.pos.Seq = min(l.Spill, l.Pos)
		}
		v.enqueue(cl, cl.pos.Seq)
	}
	for s, i := range ss.lanes.Leases.BySeq.Each() {
		switch le := &ss.lanes.Leases.Slab[i]; {
		case le.Status == LeaseDeleting: // skip a deleted message, whose lane may already have been freed
		case le.Lane != nil:
			cl := v.Lanes[le.Lane]
			cl.pos.Seq = min(cl.pos.Seq, s)
			v.enqueue(cl, s)
		case (Position{Due: le.Place.N, Seq: s}).before(v.Due.pos):
			v.Due.pos = Position{Due: le.Place.N, Seq: s}
		}
	}
}

// addMatch records that the message at p matches the cursor's selector. If the message is ready, the next receive with
// that selector may take it. The le argument is the message's lease, or nil if it has none.
func (ss *selectorSet) addMatch(cl *cursorLane, p match, le *Lease) {
	if le != nil && le.Status == LeaseDeleting {
		return
	} else if le != nil {
		le.setTag(p.tag)
	}
	if ss.Matches == nil {
		ss.Matches = make(map[change.Seq][]*SelectorCursor)
	}
	known := ss.Matches[p.Seq]
	if slices.Contains(known, cl.cursor) {
		return
	}
	ss.Matches[p.Seq] = append(known, cl.cursor)
	cl.cursor.matched = true
	cl.cursor.charge(matchBytes)
	if le == nil || le.Status == LeaseReturned {
		ss.pushMatch(cl, p, le)
	}
}

// unmatch forgets which selectors match message s.
func (ss *selectorSet) unmatch(s change.Seq) {
	for _, v := range ss.Matches[s] {
		v.charge(-matchBytes)
	}
	delete(ss.Matches, s)
}

func (ss *selectorSet) pushMatch(cl *cursorLane, p match, le *Lease) {
	if le != nil && p.group == 0 && ss.lanes.poisoned(le) {
		cl.Poison.push(p, matchBefore)
	} else {
		cl.Ready.push(p, matchBefore)
	}
	cl.cursor.charge(positionBytes)
	cl.cursor.enqueue(cl, p.Seq)
}

// onReturned offers a requeued message to every cursor whose selector matches it.
func (ss *selectorSet) onReturned(le *Lease) {
	cursors := ss.Matches[le.Seq]
	for _, v := range cursors {
		ss.pushMatch(v.laneOf(le.Lane), match{PositionOf(le), tag{le.group, le.rank}}, le)
	}
	if v := ss.waiters.assign(cursors, le.Lane); v != nil {
		ss.waiters.signal(1, &v.Waiters, nil)
	}
}

// onSpilled is called when a message's lease is dropped from memory. To save more memory, onSpilled also forgets which
// selectors matched the message.
//
// Receives with those selectors must still be able to get the message, so onSpilled moves each selector's cursor back.
// The cursor then finds the message again in storage.
func (ss *selectorSet) onSpilled(le *Lease) {
	for _, v := range ss.Matches[le.Seq] {
		cl := v.laneOf(le.Lane)
		if p := PositionOf(le); !cl.Behind || p.before(cl.pos) {
			cl.Behind = true
			cl.pos = p
		}
		v.enqueue(cl, le.Seq)
		ss.waiters.signal(1, &v.Waiters, nil)
	}
	ss.unmatch(le.Seq)
}

// OnDurable tests newly durable messages (sequence number > old) against the selectors, with about the given number of
// steps. It returns the number of messages that it assigned to waiting receives.
func (ss *selectorSet) OnDurable(lanes []*Lane, old change.Seq, steps int) (reserved int) {
	ss.steps = max(steps, lockedMessageSteps)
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
	nothingNew := all && len(fresh) == 0
	if nothingNew || ss.lanes.FIFO() {
		// There are no new messages, or the queue is FIFO. On a FIFO queue, onNewHead notifies the cursors instead.
		return 0
	}
	now := ss.clock.Now()
	some := false
	for _, v := range ss.Cursors {
		v.evaluating = false
		if !v.Started || v.full {
			ss.waiters.signal(1, &v.Waiters, nil)
			continue
		}
		cl := v.Lanes[l]
		switch {
		case cl != nil && cl.Behind:
		case cl == nil && l.Head.Seq >= v.pagedFrom():
			// The new messages must not overtake older matches of their group.
			v.fallBehind(l, l.Head.Seq)
		case !all, ss.steps <= 0,
			v.Waiters.Len == 0 && v.usedAt+cursorActiveMS < now,
			cl != nil && len(cl.Ready) > maxCursorMatches,
			cl != nil && len(cl.Ready) > minEagerMatches && !v.hasRoom(eagerHeadroom):
			v.fallBehind(l, from)
		default:
			v.evaluating = true
			some = true
		}
	}
	if some {
		ss.steps -= len(ss.Cursors)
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
	index := ss.index
	for i := range fresh {
		e := &fresh[i]
		if e.Seq > ss.lanes.DurableTail {
			break
		}
		if ss.steps <= 0 {
			// The budget for evaluations under the queue lock is spent. The cursors will scan the rest themselves.
			for _, v := range ss.Cursors {
				if v.evaluating {
					v.fallBehind(l, e.Seq)
				}
			}
			break
		}
		if index.env.Load(e.Record) != nil {
			continue
		}
		index.evaluateAll(ss, l, e)
		if v := ss.waiters.assign(ss.Matches[e.Seq], l); v != nil {
			v.assigned++
			reserved++
		}
	}
	index.env.Reset()

	for _, v := range ss.Cursors {
		if v.assigned > 0 {
			ss.waiters.signal(v.assigned, &v.Waiters, nil)
			v.assigned = 0
		}
	}
	return reserved
}

// evaluateAll tests the message in x.env against every selector that the index cannot rule out. It charges the work to
// ss.steps.
func (x *selectorIndex) evaluateAll(ss *selectorSet, l *Lane, e *entry) {
	ss.steps -= len(x.others) / 8
	x.evaluate(ss, x.others, l, e)

	for i := range x.names {
		x.env.Steps = lockedMessageSteps
		value, found := x.env.Value(x.names[i].name)
		lookupSteps := lockedMessageSteps - x.env.Steps
		ss.steps -= 1 + lookupSteps
		text, isText := value.Text()
		if found && isText && len(text) <= selector.MaxTextBytes {
			ss.steps -= len(text) / 256
			x.evaluate(ss, x.names[i].cursors[text], l, e)
		}
	}
}

// onDue makes every cursor scan the delayed lane for newly due messages.
func (ss *selectorSet) onDue() {
	for _, v := range ss.Cursors {
		if v.Started {
			v.Due.Behind = true
			v.Due.dueDuringRead = true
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
	head, _ := ss.lanes.head(l)
	var buf [8]*SelectorCursor
	cursors := buf[:0]
	for _, v := range ss.Cursors {
		if !v.Started || v.full {
			ss.waiters.signal(1, &v.Waiters, nil)
			continue
		}
		if f == FoundOne && c.Index < 0 {
			matches, known := ss.tryMatchRecord(v, c.Entry.Record)
			if known && !matches && !ss.lanes.Expired(&c.Entry, ss.clock.Now()) {
				continue
			}
		}
		v.enqueue(v.laneOf(l), head)
		cursors = append(cursors, v)
	}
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
	ss.unmatch(s)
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
			v.dropLane(cl)
		}
	}
}

// Reset discards what the selector cursors have found. Each cursor scans the queue again when it is next used.
func (ss *selectorSet) Reset() {
	ss.Matches = nil
	for _, v := range ss.Cursors {
		v.release()
		if v.Waiters.Len == 0 {
			ss.drop(v)
		}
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

// dropOldest drops the least recently used of the payer's cursors that have no waiters, other than the one to keep. It
// reports whether it dropped a cursor.
func (ss *selectorSet) dropOldest(payer budget.Payer, keep *SelectorCursor) bool {
	var oldest *SelectorCursor
	for _, v := range ss.Cursors {
		if v.payer == payer && v != keep && v.Waiters.Len == 0 && (oldest == nil || v.usedAt < oldest.usedAt) {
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
		ss.Cursors = nil
		ss.Matches = nil
	}
}

// HitLimit records that a receive with a selector or a sticky consumer stopped at a limit on leases.
func (ss *selectorSet) HitLimit() { ss.Limited = true }

// LiftLimit resumes the receives that were paused because the queue had too many leases; see Limited.
func (ss *selectorSet) LiftLimit() {
	if !ss.Limited {
		return
	}
	ss.Limited = false
	ss.waiters.signalSticky(1)
	for _, v := range ss.Cursors {
		ss.waiters.signal(1, &v.Waiters, nil)
	}
}
