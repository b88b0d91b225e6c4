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
	if err := c.authorizeHistory(o.Source); err != nil {
		return nil, err
	}
	e := c.engine
	o = o.WithDefaults()
	var destination QID // 0 unless it is a FIFO queue with messages
	err := e.withQueue(o.Destination, func(q *queue) error {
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
	r, err := e.newHistoryReader(o.Source, o.Filter)
	if err != nil {
		return nil, err
	}
	for copies := cmp.Or(o.Limit, math.MaxInt64); copies > 0 && len(groups) < limit && !r.order.ended(); {
		copied, err := r.nextGroups(int(min(copies, moveBatch)))
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return groups, err
		}
		copies -= int64(len(copied))
		slices.Sort(copied)
		for _, group := range slices.Compact(copied) {
			group = cmp.Or(group, o.Destination) // as in queue.putMovedLocked
			lane, err := record.ReadLane(e.store, destination, Place{Kind: PlaceGroup, N: settings.GroupHash(group)})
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

// nextGroups returns the group of each of the next copies that a replay would make, up to limit. It returns none while it sorts.
func (r *mover) nextGroups(limit int) (groups []string, _ error) {
	if len(r.order.next) == 0 {
		return nil, r.sortStep()
	}
	scan := r.newScan(PeekPos{}, limit)
	entries, err := r.readEntries(scan, r.order.next[:min(limit, len(r.order.next))])
	r.pass(entries)
	for i := range scan.batch {
		c := &scan.batch[i]
		if f, _ := c.Finished(); !c.gone && !f.ContentDropped {
			groups = append(groups, string(c.Group))
		}
	}
	return groups, err
}
