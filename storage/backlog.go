package storage

import (
	"bytes"
	"context"
	"slices"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/wait"
)

const (
	// minBacklogRecordBytes is the size of the smallest message record that counts toward a growing backlog. The limit
	// bounds the number of queues that are tracked.
	minBacklogRecordBytes = 4 << 10
	// A growing backlog must receive at least 1/maxBacklogs of the bytes written. This limit bounds the number of extra
	// tables per flush, and keeps the backlog's tables from being tiny.
	maxBacklogs = 40
)

// backlogs keeps compactions from rewriting the messages of a growing backlog, which is a queue that receives many
// large messages and deletes none. See docs/contributing/adr/0019-move-backlog-tables-instead-of-separating-values.md.
//
// New messages sort after all older messages in their lane. A table that holds only new messages of one lane therefore
// overlaps no other table, and Pebble can move such a table to the next level without rewriting it. Two steps make use
// of this:
//  1. spanPolicy gives the default lane of each growing backlog its own tables.
//  2. moveTables moves those tables out of level 0 (L0). If they stayed, Pebble would include them in the next
//     compaction of their neighbors.
//
// Both steps affect only which table holds a record. A wrong guess about a queue costs disk writes, never data.
type backlogs struct {
	// bounds holds the start key and the exclusive end key of each growing backlog's default lane, in ascending order.
	// The slice is never modified after it is stored.
	bounds atomic.Pointer[[][]byte]

	flushed chan struct{} // wakes the goroutine that moves tables; capacity 1
	cancel  context.CancelFunc
	done    chan struct{}

	// Traffic is measured in windows of windowBytes. The goroutine that calls Submit or Apply owns these fields.
	windowBytes int
	written     int // bytes written in the current window
	queues      map[change.QID]queueTraffic
	growing     map[change.QID]bool // the queues whose lanes are in bounds
}

// queueTraffic describes one queue's default lane during one window.
type queueTraffic struct {
	added    int // bytes of large messages
	consumed bool
}

func (b *backlogs) init(memTableBytes int) {
	b.bounds.Store(new([][]byte))
	b.flushed = make(chan struct{}, 1)
	b.done = make(chan struct{})
	b.windowBytes = memTableBytes / 2
	b.queues = make(map[change.QID]queueTraffic)
	b.growing = make(map[change.QID]bool)
}

// record adds c to the current window. When the window is full, record updates the set of growing backlogs.
//
// A queue leaves that set as soon as one of its messages is deleted. Deletes are small, so they can take very long to
// fill a window. Until then, moveTables would pick tables of deletes, which it cannot move without forcing a flush and
// rewriting the tables below them.
func (b *backlogs) record(c *change.Change) {
	for i := range c.Edits {
		e := &c.Edits[i]
		b.written += batchOverheadPerEdit + len(e.Value)
		switch {
		case e.Place != change.Place{}:
		case e.Kind == change.EditPutMessage && len(e.Value) >= minBacklogRecordBytes:
			traffic := b.queues[e.QID]
			traffic.added += len(e.Value)
			b.queues[e.QID] = traffic
		case e.Kind == change.EditDropMessage && (b.queues[e.QID].added > 0 || b.growing[e.QID]):
			b.queues[e.QID] = queueTraffic{consumed: true}
			if b.growing[e.QID] {
				delete(b.growing, e.QID)
				b.storeBounds()
			}
		}
	}
	if b.written < b.windowBytes {
		return
	}
	clear(b.growing)
	for q, traffic := range b.queues {
		if !traffic.consumed && traffic.added >= b.written/maxBacklogs {
			b.growing[q] = true
		}
	}
	b.storeBounds()
	b.written = 0
	clear(b.queues)
}

// storeBounds derives b.bounds from b.growing.
func (b *backlogs) storeBounds() {
	var bounds [][]byte
	for q := range b.growing {
		start := appendLanePrefix(nil, q, change.Place{})
		bounds = append(bounds, start, successor(bytes.Clone(start)))
	}
	slices.SortFunc(bounds, bytes.Compare)
	b.bounds.Store(&bounds)
}

// nextBound returns the first lane boundary after key, or nil if there is none. It also reports whether key is in the
// default lane of a growing backlog.
func (b *backlogs) nextBound(key []byte) (bound []byte, inBacklog bool) {
	bounds := *b.bounds.Load()
	i, found := slices.BinarySearchFunc(bounds, key, bytes.Compare)
	if found {
		i++
	}
	if i == len(bounds) {
		return nil, false
	}
	return bounds[i], i%2 == 1
}

// spanPolicy is a pebble.SpanPolicyFunc. It makes flushes and compactions start a new table at each lane boundary.
func (b *backlogs) spanPolicy(start []byte) (pebble.SpanPolicy, []byte, error) {
	end, _ := b.nextBound(start)
	return pebble.SpanPolicy{}, end, nil
}

// wake reports that a flush has finished. It never blocks.
func (b *backlogs) wake() {
	if len(*b.bounds.Load()) == 0 {
		return
	}
	wait.Signal(b.flushed)
}

// start starts the goroutine that moves tables after each flush.
func (b *backlogs) start(d *DB) {
	ctx, cancel := context.WithCancel(context.Background())
	b.cancel = cancel
	go func() {
		defer close(b.done)
		for {
			select {
			case <-b.flushed:
				b.moveTables(ctx, d)
			case <-ctx.Done():
				return
			}
		}
	}()
}

// moveTables moves the tables of growing backlogs out of L0.
func (b *backlogs) moveTables(ctx context.Context, d *DB) {
	levels, err := d.pebble.SSTables()
	if err != nil {
		return
	}
	for _, t := range levels[0] {
		first := t.Smallest.UserKey
		last := t.Largest.UserKey
		if end, ok := b.nextBound(first); !ok || bytes.Compare(last, end) >= 0 || !isCheapToMove(levels, first, last) {
			continue
		}
		// Compact starts a flush if a consumer has just deleted a message in the range. That is unsafe on a full disk;
		// see mayRotate.
		if d.watch.needsSpace() || d.Damage() != nil {
			return
		}
		// The last argument makes Pebble handle each table separately. Pebble never moves several tables at once.
		if d.pebble.Compact(ctx, first, append(slices.Clip(last), 0), true) != nil {
			return // Pebble reports the error to backgroundError, and the table stays in L0
		}
	}
}

// isCheapToMove reports whether at most one table in each level overlaps the inclusive key range of an L0 table.
//
// One table in a lower level is allowed, because a table from before the backlog began can span the end of the lane.
// Compacting that table splits it, after which it no longer overlaps new messages.
func isCheapToMove(levels [][]pebble.SSTableInfo, first, last []byte) bool {
	for _, tables := range levels {
		overlaps := 0
		for i := range tables {
			t := &tables[i]
			if bytes.Compare(t.Smallest.UserKey, last) <= 0 && bytes.Compare(t.Largest.UserKey, first) >= 0 {
				overlaps++
			}
		}
		if overlaps > 1 {
			return false
		}
	}
	return true
}

// close stops the goroutine that moves tables and waits for it. A running compaction is not interrupted.
func (b *backlogs) close() {
	b.cancel()
	<-b.done
}
