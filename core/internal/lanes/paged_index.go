package lanes

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/record"
)

// indexBatch is how many heads PageOutTask updates each time it holds the queue's lock.
const indexBatch = 1024

// A LaneWriter stores the lanes of a queue. Package core implements it, and documents the methods.
type LaneWriter interface {
	WriteLanesLocked([]*Lane) error
	FlushLocked() error
}

// PageOutUnused starts to page out the groups of a queue that is not being used, unless it has few in memory. That makes the
// queue cheap to load again.
func (ls *Set) PageOutUnused() {
	if len(ls.ByPlace) > minLanes {
		ls.requestPageOut()
	}
}

// requestPageOut has the queue call Pager.PageOutTask. New groups are indexed from now on.
func (ls *Set) requestPageOut() {
	if ls.paged == nil {
		ls.paged = newPagedGroups()
	}
	if ls.paged.indexing {
		ls.paged.requested = true
		return
	}
	ls.paged.indexing = true
	ls.paged.requested = false
	ls.Timer.PageOutLocked()
}

// PageOutTask returns the work that Timer.PageOutLocked requests. That function brings the lane index up to date and
// pages out the idle groups. It must be called with the queue's lock, which it releases for reads and commits.
func (pg *Pager) PageOutTask(w LaneWriter) func() error {
	ls := pg.Lanes
	g := pg.Lanes.paged
	return func() error {
		err := pg.updateIndex(g, w)
		g.indexing = false
		if ls.paged != g {
			return nil
		}
		if err != nil {
			g.kept = len(ls.ByPlace) // delays the next attempt
			return fmt.Errorf("queue %q: %w", pg.Name, err)
		}
		pg.Dispatch.pageOutIdle()
		if g.requested && ls.manyNeedHeads() {
			ls.requestPageOut() // consumers have used these groups while the lock was released
		}
		return w.WriteLanesLocked(nil)
	}
}

// manyNeedHeads reports whether another page-out could free enough lanes to be worth its cost; see overLaneLimit.
func (ls *Set) manyNeedHeads() bool {
	n := 0
	for _, l := range ls.ByPlace {
		if ls.needsHead(l) {
			n++
		}
	}
	return n > max(ls.Budget.laneLimit(), len(ls.ByPlace)/4)
}

// updateIndex gives each group a head, which is current if the group is idle, and waits until those are durable. It stops early
// if the queue is reset.
func (pg *Pager) updateIndex(g *pagedGroups, w LaneWriter) error {
	ls := pg.Lanes
	// After this, every group without a head has a stored message, and storage lists no group that has been freed.
	if err := w.FlushLocked(); err != nil || ls.paged != g {
		return err
	}
	outdated := slices.DeleteFunc(ls.All(), func(l *Lane) bool { return !ls.needsHead(l) })
	for batch := range slices.Chunk(outdated, indexBatch) {
		changed, err := pg.updateHeads(batch)
		if err != nil || ls.paged != g {
			return err
		}
		if err := w.WriteLanesLocked(changed); err != nil {
			return err
		}
		if err := w.FlushLocked(); err != nil || ls.paged != g {
			return err
		}
	}
	return nil
}

// needsHead reports whether a group is not indexed yet, or only a stale head keeps it in memory.
func (ls *Set) needsHead(l *Lane) bool {
	if l.Count <= 0 || !ls.Contains(l) {
		return false
	}
	if l.Head.Seq == 0 {
		return true
	}
	return !l.Head.Current() && ls.idle(l)
}

// updateHeads finds the oldest message of each lane, and returns the lanes that must be written.
func (pg *Pager) updateHeads(batch []*Lane) (changed []*Lane, err error) {
	type search struct {
		lane  *Lane
		from  change.Seq
		head  record.Head
		idle  bool
		batch uint64
	}
	ls := pg.Lanes
	qid := pg.QID
	tail := pg.Lanes.DurableTail
	searches := make([]search, len(batch))
	for i, l := range batch {
		searches[i] = search{lane: l, from: l.Head.Seq, idle: ls.idle(l), batch: l.batch}
		if ls.idle(l) {
			searches[i].head = l.cachedHead()
			searches[i].from = l.Pos
		}
	}
	pg.Paged.L.Unlock()
	for i := 0; i < len(searches) && err == nil; i++ {
		if s := &searches[i]; !s.head.Current() {
			s.head, err = record.FirstMessage(pg.Store, change.Ref{QID: qid, Place: s.lane.Place, Seq: s.from})
		}
	}
	pg.Paged.L.Lock()
	if err != nil {
		return nil, err
	}
	for _, s := range searches {
		l := s.lane
		s.head.Seq = cmp.Or(s.head.Seq, tail) // all messages of the lane are newer than the read
		if !ls.needsHead(l) || s.head.Seq < l.Head.Seq {
			continue
		}
		l.Head = s.head
		if !s.idle || !ls.idle(l) || l.batch != s.batch {
			l.Head = record.Head{Seq: s.head.Seq} // the message may have been deleted since
		}
		ls.paged.maxHead = max(ls.paged.maxHead, min(l.Head.Seq, ls.DurableTail))
		changed = append(changed, l)
	}
	return changed, nil
}

// cachedHead describes the lane's oldest message that has no lease, or returns the zero value if that needs a read.
func (l *Lane) cachedHead() record.Head {
	l.trim()
	switch {
	case l.Window.Len() > 0:
		return record.HeadOf(l.Window.front().Seq, l.Window.front().Record)
	case !l.AtTail && l.uncached.seq == l.Next:
		return record.Head{Seq: l.uncached.seq, EnqueuedAt: l.uncached.EnqueuedAt, ExpiresAt: l.uncached.ExpiresAt}
	}
	return record.Head{}
}

// WriteHead calls put with the edits, if any, that make the index of queue qid agree with l.Head.
func (l *Lane) WriteHead(qid change.QID, put func(change.Edit)) {
	if l.Head != l.writtenHead {
		record.MoveHead(change.Ref{QID: qid, Place: l.Place}, l.writtenHead, l.Head, l.round, put)
		l.writtenHead = l.Head
	}
}

// OldestBounds returns, for each group and priority in memory, a position at or before its oldest message. Most are exact. A
// lane may have several, and the positions have no QID.
func (ls *Set) OldestBounds() []change.Ref {
	bounds := make([]change.Ref, 0, len(ls.ByPlace)+1)
	for p, l := range ls.ByPlace {
		from := max(l.cachedHead().Seq, l.Pos)
		if l.Spill != 0 {
			from = min(from, l.Spill)
		}
		if l.Spill != 0 || !l.AtTail || l.Window.Len() > 0 {
			bounds = append(bounds, change.Ref{Place: p, Seq: from})
		}
	}
	for s, i := range ls.Leases.BySeq.Each() {
		if le := &ls.Leases.Slab[i]; le.Lane != nil && le.Lane != ls.Tail {
			bounds = append(bounds, change.Ref{Place: le.Place, Seq: s})
		}
	}
	return bounds
}
