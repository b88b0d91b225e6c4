package lanes

import (
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// A groupTally counts the undeleted messages of each group in the priority lanes and in the due part of the delayed lane.
// Reads extend the counted range of each lane, and deletions are subtracted, so it reads no message twice.
type groupTally struct {
	to     map[change.Place]Position // end of the counted range, by laneOf
	counts map[uint64]int64          // by group hash
	// full is set once counts has reached MaxIdleGroups. The assigned groups are added at that point, and no others
	// afterward. The count of a missing group is then unknown instead of zero.
	full bool
	used bool // a count has been completed
}

// laneOf returns a place that is the same for all messages of a lane.
func laneOf(p change.Place) change.Place {
	if p.Kind == change.PlaceDelayed {
		p.N = 0
	}
	return p
}

// covers reports whether the message of le is in the counted range. The tally may be nil.
func (t *groupTally) covers(le *Lease) bool {
	return t != nil && PositionOf(le).before(t.to[laneOf(le.Place)])
}

// knows reports whether the group is counted.
func (t *groupTally) knows(group uint64) bool {
	_, ok := t.counts[group]
	return group != 0 && (ok || !t.full)
}

func (t *groupTally) add(group uint64, n int64) {
	if !t.knows(group) {
		return
	}
	t.counts[group] += n
	if t.counts[group] == 0 && !t.full {
		delete(t.counts, group)
	}
}

// assigned yields the hashes of the groups that have a consumer.
func (g *stickyGroups) assigned(yield func(uint64) bool) {
	for group := range g.Idle {
		if !yield(group) {
			return
		}
	}
	g.heldLanes(func(l *Lane) bool { return yield(l.Place.N) })
}

// CountAssigned returns the number of ready messages in the priority and delayed lanes whose group has a consumer.
// Dispatcher.BlockedGroups covers the group lanes. CountAssigned releases the lock and calls check like CountDelayed.
func (pg *Pager) CountAssigned(check func() error) (n int64, err error) {
	ls := pg.Lanes
	dp := pg.Dispatch
	ends := pg.mixedLaneEnds()
	if len(ends) == 0 || !dp.prepareTally() {
		return 0, nil
	}

	// Extend the tally by one page per lane and step, until it covers all lanes.
	for step, behind := 0, true; behind; step++ {
		if step == longCount {
			pg.Paged.L.Unlock()
			defer pg.Store.HoldCache()()
			pg.Paged.L.Lock()
		}
		behind = false
		for lane, end := range ends {
			if err := check(); err != nil {
				return 0, err
			}
			if ls.tally == nil { // the queue was purged, or the last consumer has left
				return 0, nil
			}
			if !ls.tally.to[lane].before(end) {
				continue
			}
			behind = true
			if dp.forgotten != nil {
				pg.Paged.Wait() // another count is reading
			} else if err := pg.extendTally(lane, end); err != nil {
				return 0, err
			}
		}
	}

	// The tally counts all undeleted messages, so subtract those that are not ready.
	t := ls.tally
	t.used = true
	for group := range dp.Sticky.assigned {
		n += t.counts[group]
	}
	for le := range inBatches(ls, pg.Paged.L, ls.Leases.slots) {
		held := le.Status == LeaseInFlight || le.Status == LeaseHidden || le.Status == LeaseDead
		if held && t.covers(le) && t.knows(le.group) && dp.HolderOf(le.group) != nil {
			n--
		}
	}
	return max(n, 0), nil
}

// mixedLaneEnds returns, for each stored lane that mixes groups, the position before which all messages are durable and due.
func (pg *Pager) mixedLaneEnds() map[change.Place]Position {
	ls := pg.Lanes
	ends := make(map[change.Place]Position)
	if ls.Config.Kind == settings.KindPriority {
		for _, l := range ls.All() {
			ends[l.Place] = Position{Seq: ls.DurableTail + 1}
		}
	}
	if pg.Memory == nil && (ls.Due.Count > 0 || ls.Due.NumReturned > 0) {
		ends[change.Place{Kind: change.PlaceDelayed}] = Position{Due: ls.Due.End(pg.Dispatch.clock.Now() - 1)}
	}
	return ends
}

// prepareTally starts a new tally if the current one lacks an assigned group. It reports whether any group is assigned.
func (dp *Dispatcher) prepareTally() (needed bool) {
	if dp.Sticky == nil {
		return false
	}
	for group := range dp.Sticky.assigned {
		needed = true
		// Let the first count finish, so that frequent reports cannot keep restarting each other.
		t := dp.lanes.tally
		restart := t != nil && t.used && !t.knows(group)
		if t == nil || restart {
			dp.lanes.tally = &groupTally{to: make(map[change.Place]Position), counts: make(map[uint64]int64)}
		}
	}
	return needed
}

// extendTally counts the next page of a lane's messages before end.
func (pg *Pager) extendTally(lane change.Place, end Position) error {
	type tagged struct {
		Position
		tag
	}
	var page []tagged
	visit := func(due uint64, s change.Seq, rec []byte) bool {
		if message.CheckRecord(rec) == nil {
			page = append(page, tagged{Position{due, s}, tagOf(rec)})
		}
		return len(page) < pageEntries
	}
	tally := pg.Lanes.tally
	qid := pg.QID
	from := tally.to[lane]
	gone, err := pg.readForCount(func() error {
		if lane.Kind == change.PlaceDelayed {
			return pg.Store.Delayed(qid, from.Due, from.Seq, end.Due, visit)
		}
		return pg.Store.Messages(qid, lane, from.Seq, end.Seq, func(s change.Seq, rec []byte) bool {
			return visit(0, s, rec)
		})
	})
	if err != nil {
		return err
	}
	if pg.Lanes.tally != tally { // discarded during the read
		return nil
	}

	for _, m := range page {
		tally.to[lane] = Position{m.Due, m.Seq + 1}
		_, le := pg.Lanes.Leases.Find(m.Seq)
		deleting := le != nil && le.Status == LeaseDeleting
		if gone[m.Seq] || deleting {
			continue
		}
		if le != nil {
			le.group = m.group // a restored lease lacks it
		}
		tally.add(m.group, 1)
	}
	if len(page) < pageEntries {
		tally.to[lane] = end
	}

	// A full tally accepts no new groups, so give each assigned group an entry now.
	if !tally.full && len(tally.counts) >= MaxIdleGroups {
		tally.full = true
		for group := range pg.Dispatch.Sticky.assigned {
			if !tally.knows(group) {
				tally.counts[group] = 0
			}
		}
	}
	return nil
}
