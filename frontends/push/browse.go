package push

import (
	"errors"

	"github.com/leasemq/broker/core"
)

// browseCursor is the position of a consumer that reads a queue without consuming it; see ConsumeOptions.Browse.
type browseCursor struct {
	pos core.PeekPos
	// pageSize is the number of messages to request in each call to Peek. Peek cannot limit a page by its size in
	// bytes, so Consumer.browse lowers pageSize when the messages are large.
	pageSize int
}

// browse passes the queue's next messages to the Sink, up to the given limit, without leasing them. It returns true if
// it reached the end of the queue or the queue was deleted.
func (k *Consumer) browse(limit int) (end bool, err error) {
	defer k.memory.release(k.conn.Account)
	if !k.admit(HighWater) {
		return false, nil
	}
	cursor := k.cursor
	page, next, err := k.conn.Client.Peek(k.conn.ctx, k.queue, cursor.pos, min(limit, cursor.pageSize))
	if errors.Is(err, core.ErrNoQueue) {
		page, next, err = nil, cursor.pos, nil
	}
	var batch []core.Delivery
	size := 0
	for i := range page {
		p := &page[i]
		size += len(p.Body)
		var selected bool
		if selected, err = p.Selected(k.options.Selector); err != nil || k.conn.ctx.Err() != nil {
			break
		}
		if selected && !p.Expired {
			batch = append(batch, core.Delivery{Stored: p.Stored, State: p.State, Redelivered: p.State.Receives > 0})
		}
	}
	k.offer(batch)
	switch {
	case size > HighWater:
		cursor.pageSize = max(cursor.pageSize/4, 1)
	case size < HighWater/4:
		cursor.pageSize = min(cursor.pageSize*4, MaxBatch)
	}
	end, cursor.pos = err == nil && next == cursor.pos, next
	return end, err
}
