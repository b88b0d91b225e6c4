package push

import (
	"cmp"
	"container/heap"
	"errors"
	"math"
	"unsafe"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
)

// maxBrowsedLanes is how many lanes a browser merges at a time. It shows the messages of further lanes afterward.
const maxBrowsedLanes = 64 << 10

// browseCursor is the position of a consumer that reads a queue without consuming it; see ConsumeOptions.Browse.
//
// Peek lists one lane after another, that is, one message group or priority, or the delayed messages. To show the order
// of delivery, the browser first finds the head of each lane, and then always continues with the earliest head.
type browseCursor struct {
	heads    laneHeads
	nextLane core.PeekPos // where the search for lanes continues
	merging  bool         // the search has ended, or has found maxBrowsedLanes
	complete bool         // the search has ended
	// pageSize is the number of messages to request in each call to Peek. It shrinks when the messages are large, or
	// when the lanes are interleaved.
	pageSize  int
	heldBytes int // charged for Consumer.held
}

// laneHead is the first message of a lane that the browser has not shown.
type laneHead struct {
	pos      core.PeekPos
	priority uint8
}

func headOf(p *core.Peeked) laneHead {
	return laneHead{core.PeekPos{Shard: p.Receipt.Shard, Place: p.Place, Seq: p.Seq}, p.Priority}
}

// before reports whether consumers get h before o. Partitions have no common order, and are shown one after another.
func (h laneHead) before(o laneHead) bool {
	rank := 0
	if h.pos.Place.Kind == core.PlacePriority || o.pos.Place.Kind == core.PlacePriority {
		rank = cmp.Compare(o.priority, h.priority)
	}
	return cmp.Or(cmp.Compare(h.pos.Shard, o.pos.Shard), rank, cmp.Compare(h.pos.Seq, o.pos.Seq)) < 0
}

func (h laneHead) sameLane(o laneHead) bool {
	a := h.pos.Place
	b := o.pos.Place
	return h.pos.Shard == o.pos.Shard && a.Kind == b.Kind && (a.N == b.N || a.Kind == core.PlaceDelayed)
}

// laneHeads implements [heap.Interface].
type laneHeads []laneHead

func (h laneHeads) Len() int           { return len(h) }
func (h laneHeads) Less(i, j int) bool { return h[i].before(h[j]) }
func (h laneHeads) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *laneHeads) Push(x any)        { *h = append(*h, x.(laneHead)) }

func (h *laneHeads) Pop() (last any) {
	last = (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}

// memoryBytes returns the memory that the cursor has been charged for. The cursor may be nil.
func (b *browseCursor) memoryBytes() int {
	if b == nil {
		return 0
	}
	return cap(b.heads)*int(unsafe.Sizeof(laneHead{})) + b.heldBytes
}

// chargeHeld charges the messages that the Sink has not accepted, of which every browser has its own copy. They stay in
// memory until the last one is accepted.
func (b *browseCursor) chargeHeld(account *budget.Account, held []core.Delivery) {
	size := 0
	for i := range held {
		size += held[i].SizeBytes()
	}
	if len(held) == 0 || size > b.heldBytes {
		account.Add(size - b.heldBytes)
		b.heldBytes = size
	}
}

// browse reads from the queue once, and passes up to limit messages to the Sink without leasing them. It returns true if
// it reached the end of the queue or the queue was deleted.
func (k *Consumer) browse(limit int) (end bool, err error) {
	defer k.memory.release(k.conn.Account)
	b := k.cursor
	b.merging = b.merging && len(b.heads) > 0 // once the known lanes are shown, search for more
	if b.complete && !b.merging {
		return true, nil
	}
	if k.options.Reserve && !k.reserveBuffer(HighWater) {
		return false, nil
	}
	var batch []core.Delivery
	if b.merging {
		batch, err = k.browseLane(min(limit, b.pageSize))
	} else {
		err = k.findLane()
	}
	k.offer(batch)
	if errors.Is(err, core.ErrNoQueue) {
		b.heads = b.heads[:0]
		b.complete = true
		err = nil
	}
	return err == nil && b.complete && len(b.heads) == 0 && len(k.held) == 0, err
}

// findLane adds the head of the next lane to the cursor.
func (k *Consumer) findLane() error {
	b := k.cursor
	page, _, err := k.conn.Client.Peek(k.conn.ctx, k.queue, b.nextLane, 1)
	if len(page) == 0 {
		b.merging = true
		b.complete = true
		return err
	}
	head := headOf(&page[0])
	charged := b.memoryBytes()
	heap.Push(&b.heads, head)
	k.conn.Account.Add(b.memoryBytes() - charged)
	b.nextLane = core.PeekPos{Shard: head.pos.Shard, Place: head.pos.Place, Seq: math.MaxInt64} // the lane's end
	b.merging = len(b.heads) == maxBrowsedLanes
	if head.pos.Place.Kind == core.PlaceDelayed { // the last lane of its partition
		b.nextLane = core.PeekPos{Shard: head.pos.Shard + 1}
	}
	return nil
}

// browseLane reads up to limit messages of the earliest lane, and returns those that precede all other lanes. It omits
// the messages that have expired, are not due or do not match the selector.
func (k *Consumer) browseLane(limit int) (batch []core.Delivery, err error) {
	b := k.cursor
	now := k.conn.server.options.Broker.Now()
	lane := heap.Pop(&b.heads).(laneHead)
	// The message after the last one shown becomes the lane's head.
	page, _, err := k.conn.Client.Peek(k.conn.ctx, k.queue, lane.pos, limit+1)
	if !k.memory.grant(k.conn.Account, core.PeekedBytes(page)) {
		heap.Push(&b.heads, lane) // the page is read again once there is memory for it
		return nil, err
	}

	size := 0
	for i := 0; i < len(page) && err == nil && k.conn.ctx.Err() == nil; i++ {
		p := &page[i]
		head := headOf(p)
		notDue := p.Place.Kind == core.PlaceDelayed && int64(p.Place.N) > now
		if !head.sameLane(lane) || notDue {
			break
		}
		batchFull := i > 0 && size >= HighWater
		otherLaneFirst := len(b.heads) > 0 && b.heads[0].before(head) && head != lane
		if i == limit || batchFull || otherLaneFirst {
			heap.Push(&b.heads, head)
			b.pageSize = min(max(2*i, 1), MaxBatch)
			break
		}

		size += p.SizeBytes()
		// Show the count that the message's consumer sees, or that its next consumer will see.
		if !p.InFlight || p.State.Receives == 0 {
			p.State.Receives++
		}
		var selected bool
		selected, err = p.Selected(k.options.Selector, p.State.Redeliveries())
		if selected && !p.Expired {
			batch = append(batch, core.Delivery{Stored: p.Stored, State: p.State, Redelivered: p.State.Receives > 1})
		}
		if i == len(page)-1 { // the page may have ended because of its size
			head.pos.Seq++
			heap.Push(&b.heads, head)
		}
	}
	return batch, err
}
