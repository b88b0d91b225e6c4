package core

import (
	"context"
	"maps"
	"math"
	"reflect"
	"sync"

	"github.com/leasemq/broker/core/inspect"
)

const (
	// maxExports limits the exports whose order is kept between two pages. Each takes up to about 3 MiB, and 24 bytes for
	// every 256 entries. Any other export sorts its remaining entries again for each page.
	maxExports = 8
	// maxExportIdleMS is how long an export that may have been abandoned keeps its order while others need the room.
	maxExportIdleMS = 10_000
	// maxExportSteps limits the calls of mover.sortStep for one page.
	maxExportSteps = 64
)

// ExportPos is the cursor of [Client.ExportHistory]. The zero value starts an export.
type ExportPos struct {
	Next Seq // the lowest message.Finished.Seq that has not been returned
	Last Seq // the end of the history when the export began
}

// exportCache holds the readers of the unfinished exports. A new export never displaces an active one, because exports that
// displaced each other in turn would start their sorts again forever.
type exportCache struct {
	mu        sync.Mutex
	idleSince map[*mover]int64 // in Unix milliseconds, or readerInUse
}

const readerInUse = math.MaxInt64

// take returns the reader that continues where the new reader r starts, or else r. The caller must call release.
func (c *exportCache) take(r *mover, continues bool, now int64) *mover {
	c.mu.Lock()
	defer c.mu.Unlock()
	for kept, since := range c.idleSince {
		if !continues || since == readerInUse {
			continue
		}
		samePlace := kept.incarnation == r.incarnation && kept.last == r.last && kept.next == r.next
		if samePlace && reflect.DeepEqual(kept.Filter, r.Filter) {
			c.idleSince[kept] = readerInUse
			return kept
		}
	}
	if len(c.idleSince) == maxExports {
		maps.DeleteFunc(c.idleSince, func(_ *mover, since int64) bool { return since < now-maxExportIdleMS })
	}
	if len(c.idleSince) < maxExports {
		c.idleSince[r] = readerInUse
	}
	return r
}

// release keeps a reader for the next page if there is one, and if take has found room for it.
func (c *exportCache) release(r *mover, more bool, now int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, hasRoom := c.idleSince[r]; hasRoom && more {
		c.idleSince[r] = now
	} else {
		delete(c.idleSince, r)
	}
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
	r, err := e.histories.newReader(name, f)
	if err != nil {
		return SearchPage{}, after, err
	}
	continues := after != ExportPos{}
	if continues {
		r.next.Seq = after.Next
		r.last = after.Last
	}
	r = e.histories.exports.take(r, continues, e.clock.Now())
	page, err := r.exportPage(max(limit, 1))
	next := ExportPos{Next: r.next.Seq, Last: r.last}
	e.histories.exports.release(r, err == nil && page.More, e.clock.Now())
	if err != nil {
		return SearchPage{}, after, err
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
