package core

import (
	"context"
	"slices"

	"github.com/leasemq/broker/core/change"
)

// ReversePos is the cursor of a reverse search. It has a position for each partition, because the sequence numbers of
// different shards are unrelated. The zero value starts at the newest message.
type ReversePos []PeekPos

// On returns the sequence number below which the search continues on a shard.
func (r ReversePos) On(shard int) Seq {
	for _, p := range r {
		if int(p.Shard) == shard {
			return p.Seq
		}
	}
	return change.MaxSeq
}

// ArrivedAt returns the time by which a reverse search orders the messages of different shards, in Unix milliseconds.
func ArrivedAt(m *Stored) int64 { return max(m.EnqueuedAt, m.DeadLetter.FirstAt) }

// reverseReadAhead is the number of messages that a reverse search locates for each one that it has examined. Locating
// messages visits every lane, so a step must do it only a few times.
const reverseReadAhead = 4

// readReverse is like read for a reverse search.
func (s *search) readReverse(ctx context.Context) error {
	var first, before Seq
	var seqs []Seq
	var recs [][]byte
	inMemory := false
	err := s.engine.withQueue(s.name, func(q *queue) error {
		s.qid = q.journal.QID()
		first = min(q.journal.State.OldState, q.journal.State.Cursor)
		before = min(s.page.Next.Seq, q.lanes.DurableTail+1)
		if inMemory = q.memory != nil; inMemory && before > 0 {
			w := &q.lanes.Tail.Window
			q.memory.Peek(w, q.memory.PeekStart(w, before-1, maxSearchBatch), before-1, func(seq Seq, rec []byte) bool {
				if seq < before {
					seqs = append(seqs, seq)
					recs = append(recs, rec)
				}
				return seq < before
			})
		}
		return nil
	})
	s.page.More = len(seqs) > 0
	if err != nil {
		return err
	}
	if s.History && before > first {
		var last Seq
		if first, last, err = s.narrowToPeriod(first, before-1); err != nil {
			return err
		}
		before = last + 1
	}
	if !inMemory {
		return s.readStoreReverse(ctx, first, max(before, first))
	}
	for i, seq := range slices.Backward(seqs) {
		if !s.test(Place{}, seq, recs[i], true) {
			break
		}
	}
	return nil
}

// readStoreReverse tests the stored messages below "before", newest first. The default lane has none below first.
func (s *search) readStoreReverse(ctx context.Context, first, before Seq) (err error) {
	store := s.engine.store
	if len(s.newest) == 0 {
		n := min(max(s.Limit, reverseReadAhead*s.page.Examined, 1), maxSearchWork/workPerMessage)
		s.newest, err = store.Newest(ctx, s.qid, first, before, n)
	}
	s.page.More = len(s.newest) > 0
	for more := true; more && err == nil && len(s.newest) > 0; s.newest = s.newest[1:] {
		r := s.newest[0]
		s.advance(r.Place, r.Seq) // even if the message has just been deleted
		err = store.Messages(s.qid, r.Place, r.Seq, r.Seq+1, func(seq Seq, rec []byte) bool {
			more = s.test(r.Place, seq, rec, false)
			return false
		})
	}
	return err
}
