package lanes

import (
	"cmp"
	"fmt"
	"math"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/record"
)

const (
	groupsPerPage = 128
	// maxIndexEntries limits the entries that one read of the lane index examines, including those that it skips.
	maxIndexEntries = 2048
)

// LoadLanes reads a queue's lanes, and returns those that the caller must schedule after restoring the leases. Of indexed
// groups, it reads only those whose head is stale; see Pager.LoadLane for the others.
func (dp *Dispatcher) LoadLanes(store change.Store, qid change.QID) (loaded []*Lane, _ error) {
	var st record.Lane
	var bad error
	if dp.lanes.paged == nil {
		err := store.Lanes(qid, change.Place{}, func(p change.Place, value []byte) bool {
			if st, bad = record.DecodeLane(value); bad == nil {
				loaded = append(loaded, dp.EnsureLane(p, st, false))
			}
			return bad == nil
		})
		return loaded, cmp.Or(err, bad)
	}
	dp.schedulePlaceholder()
	from := record.LaneKey{Order: record.StaleHeads, N: uint64(dp.lanes.IndexFrom())}
	err := record.WalkLaneIndex(store, qid, from, math.MaxUint64, func(k record.LaneKey, _ uint32) bool {
		st, bad = record.ReadLane(store, qid, k.Place())
		dp.pageIn(k.Place(), st)
		return bad == nil
	})
	return nil, cmp.Or(err, bad)
}

// LoadLane is like Set.Get, but first pages the lane in if necessary. It keeps the queue locked. The lane need not be scheduled,
// because the placeholder still stands for it.
func (pg *Pager) LoadLane(p change.Place) (*Lane, error) {
	if !pg.Lanes.MayBePagedOut(p) {
		return pg.Lanes.Get(p), nil
	}
	st, err := record.ReadLane(pg.Store, pg.QID, p)
	if err != nil {
		return nil, fmt.Errorf("queue %q: %w", pg.Name, err)
	}
	return pg.Dispatch.pageIn(p, st), nil
}

// OpenLane is like LoadLane, and creates an empty lane if storage has none. It must precede Dispatcher.Add if the lane may be
// paged out.
func (pg *Pager) OpenLane(p change.Place) error {
	l, err := pg.LoadLane(p)
	if l == nil && err == nil {
		pg.Dispatch.EnsureLane(p, record.Lane{}, true)
	}
	return err
}

// pageIn creates the lane of a group from its stored state. It returns nil if the group is empty.
func (dp *Dispatcher) pageIn(p change.Place, st record.Lane) *Lane {
	if st.Count == 0 {
		return nil
	}
	l := dp.EnsureLane(p, st, false)
	l.offered = l.Head.Seq // each cursor has tested that message, or will reach it in the index
	dp.lanes.paged.pagedIn++
	return l
}

// groupPage is one read of the lane index.
type groupPage struct {
	from      record.LaneKey
	end       uint64
	size      int                    // most groups to page in
	skipRound uint32                 // groups that have had their turn in this round are skipped; 0 skips none
	stop      func(record.Head) bool // ends the page before a group; runs without the queue lock

	groups    []storedGroup
	next      record.LaneKey // start of the next page
	skipped   uint64         // key of the first group that was skipped, or 0
	stoppedAt record.Head    // the group for which stop was true, if any
	lanes     []*Lane        // the lanes of the groups
}

type storedGroup struct {
	place change.Place
	state record.Lane
}

func (p *groupPage) read(store change.Store, qid change.QID) error {
	var bad error
	examined := 0
	previous := uint64(0)
	p.next = record.LaneKey{Order: p.from.Order, N: max(p.end, p.from.N)}
	err := record.WalkLaneIndex(store, qid, p.from, p.end, func(k record.LaneKey, round uint32) bool {
		examined++
		// Readers continue from a sequence number alone, which stale heads can share.
		if (len(p.groups) >= p.size || examined > maxIndexEntries) && (k.Order != record.BySeq || k.N != previous) {
			p.next = k
			return false
		}
		previous = k.N
		if round != 0 && round == p.skipRound {
			p.skipped = cmp.Or(p.skipped, k.N)
			return true
		}
		var st record.Lane
		st, bad = record.ReadLane(store, qid, k.Place())
		if st.Head.Current() && st.Head.Key(k.Order) == k.N && p.stop(st.Head) {
			p.next = k
			p.stoppedAt = st.Head
			return false
		}
		p.groups = append(p.groups, storedGroup{k.Place(), st})
		return bad == nil
	})
	return cmp.Or(err, bad)
}

// beginGroupPage makes room for a page of groups. If another page is being read, it waits for that and returns false.
func (pg *Pager) beginGroupPage() bool {
	ls := pg.Lanes
	switch {
	case ls.paged.removedDuringRead != nil:
		pg.Paged.Wait()
		return false
	case ls.overLaneLimit():
		pg.Dispatch.pageOutIdle()
	case ls.paged.pagedIn > len(ls.ByPlace):
		ls.advanceIndexFrom()
	}
	return true
}

// readGroupPage reads p without the queue lock, and pages in its groups. It returns false if the queue was reset meanwhile.
func (pg *Pager) readGroupPage(p *groupPage) (ok bool, _ error) {
	ls := pg.Lanes
	g := pg.Lanes.paged
	qid := pg.QID
	removedDuringRead := make(map[uint64]record.Head)
	g.removedDuringRead = removedDuringRead
	pg.Paged.L.Unlock()
	err := p.read(pg.Store, qid)
	pg.Paged.L.Lock()
	g.removedDuringRead = nil
	pg.Paged.Broadcast()
	if err != nil {
		return false, fmt.Errorf("queue %q: %w", pg.Name, err)
	}
	if ls.paged != g {
		return false, nil
	}
	for group, head := range removedDuringRead {
		if n := head.Key(p.from.Order); n != 0 && p.from.N <= n && n < p.next.N {
			p.groups = append(p.groups, storedGroup{place: groupPlace(group)}) // the read may have missed its entry
		}
	}
	for _, group := range p.groups {
		l := ls.ByPlace[group.place]
		if _, outdated := removedDuringRead[group.place.N]; outdated {
			if l, err = pg.LoadLane(group.place); err != nil {
				return false, err
			}
		} else if l == nil {
			l = pg.Dispatch.pageIn(group.place, group.state)
		}
		if l != nil && l.Count > 0 {
			pg.Dispatch.enlist(l)
			p.lanes = append(p.lanes, l)
		}
	}
	g.advance(p)
	pg.Dispatch.schedulePlaceholder()
	return true, nil
}

// advance raises the bounds on the groups that are paged out, after those of p have been paged in.
func (g *pagedGroups) advance(p *groupPage) {
	l := &g.placeholder
	next := cmp.Or(p.skipped, p.next.N)
	switch {
	case p.from.Order == record.ByExpiry:
		// A page that starts at a group may have left out others with the same time.
		from := int64(p.from.N)
		atStart := from == g.expiresFrom && p.from.Group == 0
		if from < g.expiresFrom || atStart {
			g.expiresFrom = max(g.expiresFrom, int64(next))
		}
	case change.Seq(p.from.N) > l.Next: // older groups are still paged out
	case change.Seq(next) > g.maxHead:
		l.Next = change.MaxSeq
		g.catchingUp = false
	default:
		l.Next = max(l.Next, change.Seq(next))
	}
}

// readGroups pages in the next groups for a search that has reached the placeholder.
func (pg *Pager) readGroups(c *Candidate) error {
	if !pg.beginGroupPage() {
		return nil
	}
	ls := pg.Lanes
	paged := ls.paged
	cfg := ls.Config
	now := ls.clock.Now()
	last := paged.maxHead
	page := groupPage{
		end:  uint64(min(last+1, paged.delayedFrom)),
		size: min(groupsPerPage, ls.Budget.laneLimit()),
		stop: func(head record.Head) bool { return delayEnd(cfg, head) > now },
	}

	from := paged.placeholder.Next
	roundRobin := c.cl == nil && !c.ordered
	switch {
	case c.cl != nil:
		from = c.cl.pos.Seq
	case c.ordered: // starts with the oldest group
	case len(ls.Ring) > DefaultMaxLanes && ls.Budget.groups.Room(ls.Usage.Payer) < 2*maxIndexEntries*groupBytes:
		ls.rotatePlaceholder() // requeued messages keep their groups in memory, and have used all of it
		return nil
	default:
		from = ls.continueRound(&page)
	}
	page.from.N = uint64(from)

	if ok, err := pg.readGroupPage(&page); !ok {
		return err
	}
	next := change.Seq(page.next.N)
	if page.stoppedAt.Current() {
		pg.Dispatch.holdBackIfDelayed(page.stoppedAt)
		pg.Dispatch.schedulePlaceholder()
	}

	// A search with a selector advances its own cursor, unless that changed during the read.
	if cl := c.cl; cl != nil {
		cursor := cl.cursor
		if cursor.Lanes[cl.Lane] == cl && cl.pos.Seq == from {
			for _, l := range page.lanes {
				cursor.examine(l)
			}
			cl.Behind = next <= paged.maxHead
			cl.pos.Seq = next
		}
		return nil
	}

	for _, l := range page.lanes {
		l.awaitsFirstTake = ls.Ready(l)
	}
	if next > last && page.skipped == 0 {
		paged.catchingUp = false // steady sends would otherwise keep the receives from ever catching up
	}
	if roundRobin {
		paged.roundNext = next
		ls.rotatePlaceholder()
	}
	return nil
}

// continueRound prepares p for a round-robin receive, and returns the head at which it starts.
func (ls *Set) continueRound(p *groupPage) change.Seq {
	g := ls.paged
	if max(g.roundNext, g.placeholder.Next) >= min(g.roundEnd, change.Seq(p.end)) {
		g.round++
		g.roundNext = 0
		g.roundEnd = g.maxHead + 1
	}
	p.end = min(p.end, uint64(g.roundEnd))
	p.skipRound = g.round
	// The lanes in the ring get a turn for every page, so a page that is as large keeps their advantage small.
	p.size = max(p.size, len(ls.Ring))
	return max(g.roundNext, g.placeholder.Next)
}

// rotatePlaceholder moves the placeholder from the front of the ring to the back.
func (ls *Set) rotatePlaceholder() {
	if len(ls.Ring) > 0 && ls.IsPlaceholder(ls.Ring[0]) {
		ls.Ring = append(popFirst(ls.Ring), &ls.paged.placeholder)
	}
}

// An ExpiredGroups finds the groups that are paged out and whose oldest message has expired: first by the queue's retention
// period, and then by its TTL. The zero value is ready to use.
type ExpiredGroups struct {
	next record.LaneKey
}

// Done reports whether the search has ended.
func (x *ExpiredGroups) Done(ls *Set) bool {
	return x.next.Order > record.ByExpiry || ls.PagedFrom() == change.MaxSeq
}

// ReadExpired pages in the next groups of a search that is not done. If it has found a group that expires later, it also
// returns the times of that group's oldest message.
func (pg *Pager) ReadExpired(x *ExpiredGroups) (expired []*Lane, later Times, _ error) {
	if !pg.beginGroupPage() {
		return nil, later, nil
	}
	ls := pg.Lanes
	g := pg.Lanes.paged
	expiry := ls.Expiry()
	now := ls.clock.Now()
	p := groupPage{
		from: x.next, end: uint64(g.maxHead + 1), size: min(groupsPerPage, ls.Budget.laneLimit()),
		stop: func(head record.Head) bool { return !expiry.Expired(TimesOfHead(head), now) },
	}
	first := uint64(g.placeholder.Next)
	if p.from.Order == record.ByExpiry {
		first = uint64(g.expiresFrom)
		p.end = math.MaxInt64
	}
	if p.from.N < first {
		p.from.N = first
		p.from.Group = 0
	}
	if ok, err := pg.readGroupPage(&p); !ok {
		return nil, later, err
	}
	x.next = p.next
	if p.stoppedAt.Current() || p.next.N >= p.end {
		x.next = record.LaneKey{Order: p.from.Order + 1}
	}
	return p.lanes, TimesOfHead(p.stoppedAt), nil
}

// TimesOfHead returns the times of a group's oldest message.
func TimesOfHead(h record.Head) Times { return Times{EnqueuedAt: h.EnqueuedAt, ExpiresAt: h.ExpiresAt} }
