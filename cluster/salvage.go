package cluster

import (
	"errors"
	"fmt"
	"iter"

	"github.com/leasemq/broker/core/change"
)

// Salvaged describes the result of [Salvage].
type Salvaged struct {
	Last uint64   // the last record that the state now reflects
	Gaps []uint64 // the records at which replay resumed after missing or unreadable ones
}

// Salvage replays what is left of a log onto a possibly damaged state at the given position. If the hash chain proves
// that older records lead to that state, they are replayed as well, which restores data that the state has lost. The
// apply function must therefore tolerate changes that were applied before. If the log contradicts the state, nothing is
// applied and the error wraps ErrDiverged. The records are read twice.
func Salvage(records iter.Seq2[uint64, []byte], at change.LogPosition, apply func(*change.Change) error) (Salvaged, error) {
	result, from, unbrokenFrom := Salvaged{Last: at.Seq}, at.Seq+1, uint64(0)
	err := walkDamaged(records, at, func(now change.LogPosition, _ Step, resumed bool) error {
		if resumed {
			unbrokenFrom = now.Seq
		}
		switch {
		case now.Seq <= at.Seq && now.Hash == at.Hash:
			from = min(from, unbrokenFrom)
		case now.Seq == at.Seq:
			return fmt.Errorf("record %d: %w", at.Seq, ErrDiverged)
		}
		return nil
	})
	if err != nil {
		return result, err
	}
	err = walkDamaged(records, at, func(now change.LogPosition, step Step, _ bool) error {
		if now.Seq < from {
			return nil
		}
		if now.Seq > result.Last+1 {
			result.Gaps = append(result.Gaps, now.Seq)
		}
		result.Last = max(result.Last, now.Seq)
		changes, err := decodeBatch(step.Batch)
		for _, c := range changes {
			err = errors.Join(err, apply(c))
		}
		return err
	})
	return result, err
}

// walkDamaged evaluates records like a Chain, but starts a new chain wherever a record does not continue the
// previous one. It fails if the record after the given position belongs to another history.
func walkDamaged(records iter.Seq2[uint64, []byte], at change.LogPosition, visit func(now change.LogPosition, step Step, resumed bool) error) error {
	chain := NewChain(at)
	for seq, data := range records {
		anchored := seq == at.Seq+1 && at != change.LogPosition{}
		if anchored {
			chain = NewChain(at)
		}
		step, err := chain.Step(seq, data)
		if anchored && errors.Is(err, ErrDiverged) {
			return err
		}
		resumed := err != nil
		if resumed {
			r, _ := DecodeRecord(data) // Step reports the error
			if r.Kind == KindEpoch {
				r.Epoch--
			}
			chain = NewChain(change.LogPosition{Epoch: r.Epoch, Seq: seq - 1, Hash: r.Prev})
			if step, err = chain.Step(seq, data); err != nil {
				chain = NewChain(at) // the record is the rest of a lost batch, so resume at a later one
				continue
			}
		}
		if err := visit(chain.At(), step, resumed); err != nil {
			return err
		}
	}
	return nil
}
