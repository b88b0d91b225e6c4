package router

import (
	"cmp"
	"context"
	"math"
	"slices"

	"github.com/leasemq/broker/core"
)

// searchReverse runs one step of a reverse search on every partition, and merges the results by their time of arrival.
// What does not fit is read again in the next step, so a damaged message may be counted more than once.
func (v backlogRouter) searchReverse(
	ctx context.Context, c *core.Client, shards []int, in searchCall,
) (out core.SearchPage, _ error) {
	pages := make([]*core.SearchPage, len(shards))
	for i, shard := range shards {
		page, err := v.searchOn(ctx, c, shard, in)
		if err != nil {
			return out, err
		}
		pages[i] = &page
	}
	for size := 0; len(pages) > 0 && len(out.Messages) < max(in.Options.Limit, 1) && size < core.MaxPeekBytes; {
		page := slices.MaxFunc(pages, func(a, b *core.SearchPage) int {
			return cmp.Compare(nextArrival(a), nextArrival(b))
		})
		if len(page.Messages) == 0 {
			break // this partition may have the next match, but has not found it yet
		}
		size += page.Messages[0].SizeBytes()
		out.Messages = append(out.Messages, page.Messages[0])
		page.Messages = page.Messages[1:]
	}
	out.Matched = len(out.Messages)
	for i, page := range pages {
		next := core.PeekPos{Shard: uint16(shards[i])} // a finished partition has nothing below 0
		switch {
		case len(page.Messages) > 0:
			next.Seq = page.Messages[0].Seq + 1
			page.Examined = page.Matched - len(page.Messages)
		case page.More:
			next.Seq = page.Next.Seq
		}
		out.Before = append(out.Before, next)
		out.More = out.More || next.Seq > 0
		out.Examined = out.Examined + page.Examined
		out.Damaged = out.Damaged + page.Damaged
	}
	return out, nil
}

// nextArrival returns the latest time at which a partition's next match can have arrived.
func nextArrival(page *core.SearchPage) int64 {
	switch {
	case len(page.Messages) > 0:
		return core.ArrivedAt(&page.Messages[0].Stored)
	case page.More:
		return page.ReachedAt
	}
	return math.MinInt64
}
