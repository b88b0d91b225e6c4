package core

import (
	"cmp"
	"context"
	"math"
	"slices"

	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
)

// ReorderedGroups returns up to limit FIFO groups that the replay o would put out of order: it would copy one of their
// messages, and they have messages in the destination, in any state. If ctx ends first, it returns those that it has found with
// the error. Only an operator may call it.
func (c *Client) ReorderedGroups(ctx context.Context, o MoveOptions, limit int) (groups []string, _ error) {
	h, err := c.authorizeHistory(o.Source)
	if err != nil {
		return nil, err
	}
	e := c.engine
	o = o.WithDefaults()
	var destination QID // 0 unless it is a FIFO queue with messages
	err = e.withQueue(o.Destination, func(q *queue) error {
		if q.rec.Config.Kind == settings.KindFIFO && q.journal.State.Messages > 0 {
			destination = q.journal.QID()
		}
		return nil
	})
	if err != nil || destination == 0 {
		return nil, err
	}
	if err := e.readBarrier(ctx); err != nil {
		return nil, err
	}
	// Sorting costs several times as much as a scan, and matters only if the replay may end before a group's turn.
	unlimited := o
	unlimited.Limit = 0
	groups, err = h.groupsInDestination(ctx, unlimited, destination, limit)
	if err != nil || len(groups) == 0 || o.Limit == 0 {
		return groups, err
	}
	return h.groupsInDestination(ctx, o, destination, limit)
}

// groupsInDestination returns up to limit groups that the replay o would copy, and that have messages in the destination.
func (h *Histories) groupsInDestination(ctx context.Context, o MoveOptions, destination QID, limit int) (groups []string, _ error) {
	r, err := h.newReader(o.Source, o.Filter)
	if err != nil {
		return nil, err
	}
	for copies := cmp.Or(o.Limit, math.MaxInt64); copies > 0 && len(groups) < limit && !r.order.ended(); {
		copied, err := r.nextGroups(int(min(copies, moveBatch)), o.Limit > 0)
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return groups, err
		}
		copies -= int64(len(copied))
		slices.Sort(copied)
		for _, group := range slices.Compact(copied) {
			group = cmp.Or(group, o.Destination) // as in queue.putMovedLocked
			lane, err := record.ReadLane(h.engine.store, destination, Place{Kind: PlaceGroup, N: settings.GroupHash(group)})
			if err != nil {
				return groups, err
			}
			if lane.Count > 0 && len(groups) < limit && !slices.Contains(groups, group) {
				groups = append(groups, group)
			}
		}
	}
	return groups, nil
}

// nextGroups returns the group of each of the next copies that a replay would make, up to limit. Unless sorted is set, it
// ignores limit, and follows the order of the history. An empty result is not the end.
func (r *mover) nextGroups(limit int, sorted bool) (groups []string, err error) {
	order := &r.order
	var scan *search
	switch {
	case !sorted:
		if _, scan, err = r.scanEntries(order.scanFrom, r.period); err != nil {
			return nil, err
		}
		r.period = scan.period
		order.scanFrom = scan.page.Next.Seq
		order.scanned = !scan.page.More
	case len(order.next) == 0:
		return nil, r.sortStep()
	default:
		scan = r.newScan(PeekPos{}, limit)
		entries, err := r.readEntries(scan, order.next[:min(limit, len(order.next))])
		if err != nil {
			return nil, err
		}
		r.pass(entries)
	}
	for i := range scan.batch {
		c := &scan.batch[i]
		if f, _ := c.Finished(); !c.gone && !f.ContentDropped {
			groups = append(groups, string(c.Group))
		}
	}
	return groups, nil
}
