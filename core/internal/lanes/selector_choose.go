package lanes

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/selector"
)

// maxHeads is how many FIFO groups a receive with a selector may examine before it briefly releases the queue lock. It
// also limits the groups with a poison message that a search passes over.
const maxHeads = 256

// mayMatch reports whether a ready message may match the cursor's selector.
func (dp *Dispatcher) mayMatch(v *SelectorCursor) bool {
	if !v.Started || v.full || dp.lanes.FIFO() {
		return v.available(nil)
	}
	_, f := dp.nextOrdered(&Search{cursor: v})
	return f != FoundNone
}

// head returns the first message of lane l that matches the search's selector. A nil l means the delayed lane. If storage
// must be read first, the second result is NeedPage, and the first holds the position to read from.
func (ss *selectorSet) head(s *Search, l *Lane) (Candidate, FindResult) {
	cl := s.cursor.Due
	if l != nil {
		cl = s.cursor.Lanes[l]
	}
	switch {
	case cl == nil, l == nil && ss.lanes.FIFO():
		return Candidate{}, FoundNone
	case ss.lanes.IsPlaceholder(l):
		if cl.pos.Seq >= ss.lanes.paged.delayedFrom {
			return Candidate{}, FoundNone
		}
	case ss.lanes.FIFO():
		return ss.groupHead(cl, s.Now)
	}

	for {
		matches := &cl.Ready
		poisonFirst := len(cl.Poison) > 0 && (len(cl.Ready) == 0 || matchBefore(cl.Poison[0], cl.Ready[0]))
		if poisonFirst && !s.fresh {
			matches = &cl.Poison
		}
		// The part of the lane that the cursor has not scanned may hold an earlier match.
		knowsFirst := len(*matches) > 0 && (!cl.Behind || (*matches)[0].before(cl.pos))
		if !knowsFirst {
			if cl.Behind {
				return Candidate{Lane: l, Index: -1, Entry: entry{Seq: cl.pos.Seq, Due: cl.pos.Due}, cl: cl}, NeedPage
			}
			return Candidate{}, FoundNone
		}
		if c, f := ss.candidate(cl, (*matches)[0]); f != FoundNone {
			return c, f
		}
		cl.cursor.pop(matches) // the message has been taken
	}
}

// candidate returns FoundNone if the match m has been taken. If it is requeued later, onReturned lists it again.
func (ss *selectorSet) candidate(cl *cursorLane, m match) (Candidate, FindResult) {
	c := Candidate{Lane: cl.Lane, Index: -1, cl: cl, tag: m.tag}
	i, le := ss.lanes.Leases.Find(m.Seq)
	switch {
	case le != nil && le.Status == LeaseReturned:
		c.Index = i
		return c, FoundOne
	case le != nil || !slices.Contains(ss.Matches[m.Seq], cl.cursor):
		return c, FoundNone
	}
	e := ss.entryAt(cl, m.Position)
	if e == nil {
		c.Entry = entry{Seq: m.Seq, Due: m.Due}
		return c, NeedPage
	}
	c.Entry = *e
	return c, FoundOne
}

// entryAt returns the message at p if it is cached, or nil if it must be read from storage. The message must have no
// lease in memory.
func (ss *selectorSet) entryAt(cl *cursorLane, p Position) *entry {
	if cl.Lane != nil && p.Seq < cl.Lane.Pos {
		return nil // the lease was dropped from memory and must be restored from storage
	}
	if e := cl.Window.at(p); e != nil {
		return e
	}
	if cl.Lane == nil {
		return ss.lanes.Due.Window.at(p)
	}
	return cmp.Or(cl.Lane.Window.at(p), cl.Lane.Recent.at(p))
}

// take removes a matching message from the selector's cursor and from its lane. The message may be anywhere in the
// lane.
func (ss *selectorSet) take(c *Candidate) {
	cl := c.cl
	p := ss.lanes.positionOf(c)
	cl.cursor.skipPoison = ss.lanes.isPoison(c)
	switch {
	case len(cl.Poison) > 0 && cl.Poison[0].Position == p:
		cl.cursor.pop(&cl.Poison)
	case cl.Ready[0].Position == p:
		cl.cursor.pop(&cl.Ready)
	default: // found by scanMatches
		cl.remove(slices.IndexFunc(cl.Ready, func(m match) bool { return m.Position == p }))
	}
	cl.Window.remove(p)
	for cl.Window.startsWithHole() {
		cl.Window.pop()
	}
	ss.lanes.takeAt(c)
}

// groupHead returns the first message of a FIFO group if it matches the cursor's selector. Groups must stay in order, so
// the whole group is skipped if that message does not match.
func (ss *selectorSet) groupHead(cl *cursorLane, now int64) (Candidate, FindResult) {
	c, f := ss.lanes.NextInLane(cl.Lane)
	switch {
	case f == NeedPage:
		return c, f
	case f == FoundNone, ss.lanes.blocked(cl.Lane, &c, now):
		return c, FoundNone
	}
	return ss.testHead(cl, c, now)
}

// testHead returns FoundOne if c, the next message of a FIFO group, matches the cursor's selector. It returns NeedPage if
// the message must be tested without the queue lock.
func (ss *selectorSet) testHead(cl *cursorLane, c Candidate, now int64) (Candidate, FindResult) {
	c.cl = cl
	if cl.headSeq != ss.lanes.Leases.seqOf(&c) {
		if c.Index >= 0 {
			return c, NeedPage
		}
		matches, known := ss.tryMatchRecord(cl.cursor, c.Entry.Record)
		if !known {
			return c, NeedPage
		}
		cl.headSeq = c.Entry.Seq
		cl.headMatches = matches
	}
	if cl.headMatches {
		return c, FoundOne
	}
	// Treat an expired message as matching every selector, so that the receive drops it.
	if c.Index < 0 && ss.lanes.Expired(&c.Entry, now) {
		return c, FoundOne
	}
	if c.Index < 0 {
		// The message does not match. Do not cache that result, because a cached result would keep cl, the cursor's
		// state for this lane, from being freed. The message is in memory, so testing it again is cheap.
		cl.headSeq = 0
	}
	return c, FoundNone
}

// readSelected is called when a search with a selector returns NeedPage. It reads from storage the messages that the search
// needs in order to continue, and tests them without the queue lock. It may stop early if cancel is closed.
func (pg *Pager) readSelected(c *Candidate, cancel <-chan struct{}) error {
	cl := c.cl
	switch {
	case pg.Lanes.FIFO() && c.Lane == nil: // nothing to read; release the queue lock briefly for other goroutines
		pg.Paged.L.Unlock()
		pg.Paged.L.Lock()
		return nil
	case pg.Lanes.FIFO():
		return pg.evaluateHead(c, cancel)
	case cl.Behind && !(Position{Due: c.Entry.Due, Seq: c.Entry.Seq}).before(cl.pos):
		return pg.evaluatePage(cl, cancel)
	}
	place := change.Place{Kind: change.PlaceDelayed, N: c.Entry.Due}
	if cl.Lane != nil {
		place = cl.Lane.Place
	}
	return pg.readHead(cl, change.Ref{QID: pg.QID, Place: place, Seq: c.Entry.Seq})
}

// readHead reads from storage a message that matched a selector but is not cached. If the message has been deleted,
// readHead forgets the match. If the message's lease exists only in storage, readHead loads the lease too.
func (pg *Pager) readHead(cl *cursorLane, ref change.Ref) error {
	rec, err := pg.Store.Message(ref)
	if err == nil && rec != nil {
		err = message.CheckRecord(rec)
	}
	if err != nil {
		return fmt.Errorf("queue %q: %w", pg.Name, err)
	}
	l := cl.Lane
	if rec != nil && l != nil && ref.Seq < l.Pos {
		st, recorded, err := pg.Store.State(ref)
		if err != nil {
			return fmt.Errorf("queue %q: %w", pg.Name, err)
		}
		if recorded && l.Spill != 0 && ref.Seq >= l.Spill {
			pg.Dispatch.adopt(&message.Receipt{Ref: ref}, l, rec, st, true)
			return nil
		}
		rec = nil // the message was deleted, although storage may still return it briefly
	}
	if rec == nil {
		pg.Dispatch.Selectors.unmatch(ref.Seq)
		return nil
	}
	page := pg.Dispatch.newPage(l)
	page.add(Position{dueOf(ref.Place), ref.Seq}, rec)
	page.release()
	cl.Window.reset()
	cl.Window.push(page.entries[0])
	return nil
}

// evaluateHead tests the selector on c, the message at the front of a FIFO group. It reads a requeued message from
// storage.
func (pg *Pager) evaluateHead(c *Candidate, cancel <-chan struct{}) (err error) {
	cl := c.cl
	s := c.Entry.Seq
	rec := c.Entry.Record
	var times Times
	if c.Index >= 0 {
		le := &pg.Lanes.Leases.Slab[c.Index]
		if rec, err = pg.Read(le); err != nil {
			return err
		}
		s = le.Seq
		times = le.Times
	} else {
		times = c.Entry.times()
	}
	test := pg.newTest(cl.cursor, cancel)
	pg.Paged.L.Unlock()
	matches, known, err := test.match(rec)
	test.end()
	pg.Paged.L.Lock()
	if known {
		cl.headSeq = s
		cl.headMatches = matches || pg.Lanes.Expiry().Expired(times, pg.Dispatch.clock.Now())
	}
	return err
}

// inMemory returns the first page of a memory queue's messages that the cursor has not seen yet.
func (pg *Pager) inMemory(cl *cursorLane) []entry {
	page := []entry{}
	unleased := 0
	pg.Memory.Peek(&cl.Lane.Window, cl.pos.Seq, pg.Lanes.DurableTail, func(s change.Seq, rec []byte) bool {
		page = append(page, entry{Seq: s, Record: rec})
		if !pg.Lanes.Leases.Has(s) {
			unleased++
		}
		return unleased < pageEntries
	})
	return page
}

// evaluatePage reads the lane's next page and tests each message against the selector. It tests leased
// messages too, because they may be requeued later.
func (pg *Pager) evaluatePage(cl *cursorLane, cancel <-chan struct{}) error {
	if cl.Paging {
		pg.Paged.Wait()
		return nil
	}

	cursor := cl.cursor
	qid := pg.QID
	from := cl.pos
	// A delay can end shortly before the queue's timer fires. This scan would then find a due message that other
	// receivers cannot see yet. To prevent that, mark all due messages as ready now.
	if cl.Lane == nil && pg.Dispatch.Advance(pg.Dispatch.clock.Now()) {
		pg.Dispatch.Wake(1)
	}
	page := selectorPage{test: pg.newTest(cursor, cancel), from: from, end: pg.Lanes.DurableTail + 1}
	if cl.Lane == nil {
		page.dueEnd = pg.Lanes.Due.End(pg.Dispatch.clock.Now())
	} else {
		page.place = cl.Lane.Place
		page.readEnd = cl.Lane.readEnd(page.end)
	}
	page.kept = pg.Dispatch.newPage(cl.Lane)
	page.kept.maxBytes = min(page.kept.maxBytes, cursorPageBytes)
	if pg.Memory != nil && cl.Lane != nil {
		page.cached = pg.inMemory(cl)
	}

	cl.Paging = true
	cl.dueDuringRead = false
	pg.Dispatch.Selectors.BeginScan()
	pg.Paged.L.Unlock()
	err := page.read(pg.Store, qid)
	pg.Paged.L.Lock()
	page.kept.release()
	cl.Paging = false
	pg.Paged.Broadcast()
	deleted := pg.Dispatch.Selectors.EndScan()
	if err != nil {
		return fmt.Errorf("queue %q: %w", pg.Name, err)
	}

	// Discard the page if the queue or the cursor changed while the lock was released.
	queueChanged := pg.Lanes.Closed || pg.QID != qid
	detached := cl != cursor.Lanes[cl.Lane] && cl != cursor.Due
	cursorChanged := !cursor.Started || detached || cl.pos != from || !cl.Behind
	if queueChanged || cursorChanged {
		return nil
	}

	cl.pos = page.next
	if cl.Lane == nil {
		now := pg.Dispatch.clock.Now()
		// Scan again if the page was full, or if more messages became due while it was being read.
		nextIsDue := page.ahead != 0 && page.ahead < pg.Lanes.Due.End(now)
		cl.Behind = page.more || cl.dueDuringRead || nextIsDue
		pg.noteDue(&page, now)
	} else {
		cl.Behind = page.next.Seq <= pg.Lanes.DurableTail
	}

	cl.Window.reset()
	for i, m := range page.found {
		if _, ok := deleted[m.Seq]; ok {
			continue
		}
		_, le := pg.Lanes.Leases.Find(m.Seq)
		pg.Dispatch.Selectors.addMatch(cl, m, le)
		if le == nil && i < len(page.kept.entries) {
			cl.Window.push(page.kept.entries[i])
		}
	}
	return nil
}

// noteDue sets the queue's timer for the next delayed message. It is called after a selector has scanned the delayed
// lane. If the scan stopped at a message that is not due yet, page.ahead holds that message's due time.
//
// The scan may miss uncommitted messages. The queue sets the timer for those messages when they become durable.
func (pg *Pager) noteDue(page *selectorPage, now int64) {
	d := pg.Lanes.Due
	if ahead := page.ahead; int64(ahead) > now && (d.Next == 0 || ahead < d.Next) {
		d.Next = ahead
		pg.Lanes.Timer.ArmLocked()
	}
}

// selectorTest evaluates a cursor's selector without the queue lock. Scans of a page and costly evaluations wait
// for the turn of the cursor's user.
type selectorTest struct {
	sel     *selector.Selector
	env     *message.SelectorEnv
	turns   *budget.Turns
	user    string
	cancel  <-chan struct{}
	endTurn func() // nil unless the test has the user's turn
	spent   int    // steps of the costly evaluations
}

// turnSteps is the work after which a page ends, so that the user's other receives get their turn.
const turnSteps = 256 << 10

func (pg *Pager) newTest(v *SelectorCursor, cancel <-chan struct{}) selectorTest {
	return selectorTest{
		sel:    v.Selector,
		env:    message.NewSelectorEnv(),
		turns:  &pg.Lanes.Budget.Turns,
		user:   v.payer.User,
		cancel: cancel,
	}
}

// match tests an encoded message. It returns known=false after an error, or if the wait for a turn was canceled.
func (t *selectorTest) match(rec []byte) (matches, known bool, err error) {
	if err := t.env.Load(rec); err != nil {
		return false, false, err
	}
	t.env.Steps = lockedMessageSteps
	matches = t.env.Match(t.sel)
	if t.env.Steps >= 0 {
		return matches, true, nil
	}
	if !t.takeTurn() {
		return false, false, nil
	}
	t.env.Steps = math.MaxInt
	matches = t.env.Match(t.sel)
	t.spent += math.MaxInt - t.env.Steps
	return matches, true, nil
}

// takeTurn waits for the user's turn, unless the test has it. It returns false if the wait was canceled.
func (t *selectorTest) takeTurn() bool {
	if t.endTurn == nil {
		t.endTurn = t.turns.Take(t.user, t.cancel)
	}
	return t.endTurn != nil
}

// end gives up the user's turn. Call it before locking the queue.
func (t *selectorTest) end() {
	if t.endTurn != nil {
		t.endTurn()
	}
}

// selectorPage evaluates a selector on one page of messages, without the queue lock.
type selectorPage struct {
	test    selectorTest
	cached  []entry // the messages of a memory queue; nil if they must be read from storage
	place   change.Place
	from    Position
	end     change.Seq // a read of an ordinary lane stops before this sequence number
	readEnd change.Seq // see Lane.readEnd
	dueEnd  uint64     // a read of the delayed lane stops before this due time
	found   []match
	kept    page     // the records of the first matches
	next    Position // start of the next page
	more    bool     // the page filled up, so more messages may follow
	ahead   uint64   // first due time at or after dueEnd; 0 if none
	bad     error
}

// read tests the page's messages and records the results in p.
func (p *selectorPage) read(store change.Store, qid change.QID) error {
	defer p.test.end()
	tested := 0
	size := 0
	visit := func(at Position, rec []byte) bool {
		ok, known, err := p.test.match(rec)
		if !known {
			p.bad = err
			p.more = true
			return false
		}
		if ok {
			p.found = append(p.found, match{at, tagOf(rec)})
			if p.cached == nil && !p.kept.full() {
				p.kept.add(at, rec)
			}
		}
		tested++
		size += len(rec)
		p.next = Position{Due: at.Due, Seq: at.Seq + 1}
		p.more = tested >= pageEntries || size >= pageBytes || p.test.spent >= turnSteps
		return !p.more
	}

	p.next = p.from
	// Even a cheap selector is costly for a whole page, and a user can have thousands of consumers that scan at once.
	if !p.test.takeTurn() {
		p.more = true
		return nil
	}

	var err error
	delayed := p.dueEnd != 0
	switch {
	case delayed:
		err = store.Delayed(qid, p.from.Due, p.from.Seq, MaxDueTime, func(due uint64, s change.Seq, rec []byte) bool {
			if due >= p.dueEnd {
				p.ahead = due
				return false
			}
			return visit(Position{Due: due, Seq: s}, rec)
		})
	case p.cached != nil:
		for _, e := range p.cached {
			if !visit(Position{Seq: e.Seq}, e.Record) {
				break
			}
		}
	default:
		err = store.Messages(qid, p.place, p.from.Seq, p.readEnd, func(s change.Seq, rec []byte) bool {
			return visit(Position{Seq: s}, rec)
		})
	}
	if !delayed && !p.more {
		p.next.Seq = max(p.from.Seq, p.end) // the rest of the range is empty
	}
	return cmp.Or(err, p.bad)
}
