package core

import (
	"context"
	"reflect"
	"slices"
	"sync"

	"github.com/leasemq/broker/core/inspect"
)

const (
	// maxExports limits the exports whose order is kept between two pages. Each takes up to about 3 MiB, and 24 bytes for
	// every 256 entries. Any other export sorts its remaining entries again.
	maxExports = 8
	// maxExportSteps limits the calls of mover.sortStep for one page.
	maxExportSteps = 64
)

// ExportPos is the cursor of [Client.ExportHistory]. The zero value starts an export.
type ExportPos struct {
	Next Seq // the lowest message.Finished.Seq that has not been returned
	Last Seq // the end of the history when the export began
}

// exportCache holds the readers of the unfinished exports, least recently used first. A reader in use is not in it.
type exportCache struct {
	mu      sync.Mutex
	readers []*mover
}

// take returns the reader that continues where the new reader r starts, or else r.
func (c *exportCache) take(r *mover) *mover {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i, kept := range c.readers {
		samePlace := kept.incarnation == r.incarnation && kept.last == r.last && kept.next == r.next
		if samePlace && reflect.DeepEqual(kept.Filter, r.Filter) {
			c.readers = slices.Delete(c.readers, i, i+1)
			return kept
		}
	}
	return r
}

func (c *exportCache) put(r *mover) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.readers) == maxExports {
		c.readers = slices.Delete(c.readers, 0, 1)
	}
	c.readers = append(c.readers, r)
}

// ExportHistory is like [Client.Search] for the history of the named queue, but returns up to limit entries in the order of a
// replay. While it sorts, it returns empty pages. If the page has More set, the export continues at the returned position, even
// after a restart. Only an operator may call it.
func (c *Client) ExportHistory(
	ctx context.Context, name string, f inspect.Filter, after ExportPos, limit int,
) (SearchPage, ExportPos, error) {
	if err := c.authorizeFilter(name, &f, true); err != nil {
		return SearchPage{}, after, err
	}
	e := c.engine
	endTurn := e.pacer.searches.Take(c.principal.Name, ctx.Done())
	if endTurn == nil {
		return SearchPage{}, after, ctx.Err()
	}
	defer endTurn()
	r, err := e.newHistoryReader(name, f)
	if err != nil {
		return SearchPage{}, after, err
	}
	if after != (ExportPos{}) {
		r.next.Seq = after.Next
		r.last = after.Last
		r = e.histories.exports.take(r)
	}
	page, err := r.exportPage(max(limit, 1))
	if err != nil {
		return SearchPage{}, after, err
	}
	next := ExportPos{Next: r.next.Seq, Last: r.last}
	if page.More {
		e.histories.exports.put(r)
	}
	return page, next, nil
}

// exportPage sorts until the next entries are known, and reads them.
func (r *mover) exportPage(limit int) (SearchPage, error) {
	order := &r.order
	examined := order.examined
	damaged := order.damaged
	for range maxExportSteps {
		if len(order.next) > 0 || order.ended() {
			break
		}
		if err := r.sortStep(); err != nil {
			return SearchPage{}, err
		}
	}

	defer r.engine.store.HoldCache()()
	scan := r.newScan(PeekPos{}, limit)
	scan.task = nil // so that it returns whole messages
	scan.Limit = limit
	entries, err := r.readEntries(scan, order.next[:min(limit, len(order.next))])
	r.pass(entries)
	return SearchPage{
		Messages: scan.page.Messages,
		Matched:  scan.page.Matched,
		Examined: int(order.examined - examined),
		Damaged:  int(order.damaged-damaged) + scan.page.Damaged,
		More:     !order.ended(),
	}, err
}
