package core

import (
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/message"
)

// PeekPos is a pagination cursor for Peek. The zero value starts at the oldest message.
type PeekPos struct {
	Shard uint16
	Place Place
	Seq   Seq
}

// Peeked is a message returned by Peek.
type Peeked struct {
	Stored
	State    MessageState // zero if never received
	Place    Place
	InFlight bool // leased, or released with a delay that has not elapsed
	// Receipt lets the caller delete the message without receiving it first. FIFO queues are an exception: they accept
	// the receipt only while the message is in flight. For a message in a memory queue, Receipt is the zero value.
	Receipt Receipt
	// Expired is set if the message has expired but has not been removed yet. Hide such messages from consumers.
	Expired bool
}

// Next returns the position from which Peek continues after this message.
func (p *Peeked) Next() PeekPos {
	return PeekPos{Shard: p.Receipt.Shard, Place: p.Place, Seq: p.Seq + 1}
}

// MaxPeekBytes limits the total size of the message bodies that one Peek returns. The last message may take the total
// over the limit.
const MaxPeekBytes = 4 << 20

// peek implements Client.Peek for this shard's partition.
func (e *Engine) peek(name string, after PeekPos, limit int) ([]Peeked, PeekPos, error) {
	shard, start := uint16(e.shard), after
	if after.Shard > shard {
		return nil, after, nil // the position is in a partition that is listed later
	}
	if after.Shard < shard {
		start = PeekPos{}
	}
	var out []Peeked
	bytes := 0
	pos := after
	// show appends a message and reports whether the page can hold more.
	show := func(q *queue, p Place, s Seq, rec []byte) bool {
		n := len(out)
		if out = q.appendPeekedLocked(out, p, s, rec); len(out) > n {
			bytes += len(out[n].Body)
		}
		return len(out) < limit && bytes < MaxPeekBytes
	}
	err := e.withQueue(name, func(q *queue) error {
		if q.memory != nil {
			q.memory.Peek(&q.lanes.Tail.Window, start.Seq, q.lanes.DurableTail, func(s Seq, rec []byte) bool {
				pos = PeekPos{Shard: shard, Seq: s + 1}
				return show(q, Place{}, s, rec)
			})
			return nil
		}
		places := []Place{start.Place}
		for start.Place.Kind != PlaceDelayed && len(places) > 0 {
			for _, p := range places {
				from := Seq(0)
				if p == start.Place {
					from = start.Seq
				}
				if from == 0 && p.Kind == PlaceTail {
					from = min(q.journal.state.OldState, q.journal.state.Cursor)
				}
				err := q.engine.store.Messages(q.journal.qid, p, from, q.lanes.DurableTail+1, func(s Seq, rec []byte) bool {
					pos = PeekPos{Shard: shard, Place: p, Seq: s + 1}
					return show(q, p, s, rec)
				})
				if err != nil || len(out) >= limit || bytes >= MaxPeekBytes {
					return err
				}
			}
			var err error
			if places, err = q.peekLanesLocked(places[len(places)-1], limit); err != nil {
				return err
			}
		}
		due, seq := uint64(0), Seq(0)
		if start.Place.Kind == PlaceDelayed {
			due, seq = start.Place.N, start.Seq
		}
		return q.engine.store.Delayed(q.journal.qid, due, seq, lanes.MaxDueTime, func(due uint64, s Seq, rec []byte) bool {
			if s > q.lanes.DurableTail {
				return true
			}
			pos = PeekPos{Shard: shard, Place: Place{Kind: PlaceDelayed, N: due}, Seq: s + 1}
			return show(q, pos.Place, s, rec)
		})
	})
	if err != nil {
		return nil, after, err
	}
	return out, pos, nil
}

// peekLanesLocked returns up to limit lanes after p, in storage order.
func (q *queue) peekLanesLocked(p Place, limit int) (places []Place, err error) {
	err = q.engine.store.Lanes(q.journal.qid, p, func(p Place, _ []byte) bool {
		places = append(places, p)
		return len(places) < limit
	})
	return places, err
}

func (q *queue) appendPeekedLocked(out []Peeked, p Place, s Seq, rec []byte) []Peeked {
	v := Peeked{Place: p}
	v.Seq = s
	if message.Decode(append([]byte(nil), rec...), &v.Stored) != nil {
		return out
	}
	if found, err := q.engine.readBody(&v.Stored); err != nil || !found {
		return out // deleted concurrently
	}
	v.Expired = q.config().Expired(rec, q.engine.clock.Now())
	if _, le := q.leases.Find(s); le != nil {
		if le.Status == lanes.LeaseDeleting {
			return out
		}
		v.State, v.InFlight = le.State(), le.Status == lanes.LeaseInFlight || le.Status == lanes.LeaseHidden
	} else if l := q.lanes.Get(p); l != nil && l.Spill != 0 && s >= l.Spill && s < l.Pos {
		if st, ok, err := q.engine.store.State(Ref{QID: q.journal.qid, Place: p, Seq: s}); err == nil && ok {
			v.State = st
		}
	}
	if q.memory == nil {
		v.Receipt = Receipt{Queue: q.id, Ref: Ref{QID: q.journal.qid, Place: p, Seq: s}, Receives: v.State.Receives, Nonce: v.State.Nonce}
		v.Receipt.Shard = uint16(q.engine.shard)
	}
	return append(out, v)
}
