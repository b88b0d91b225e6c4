package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"iter"

	"github.com/leasemq/broker/core/change"
)

// Salvaged describes the result of [Salvage].
type Salvaged struct {
	Last uint64 // sequence number of the last log record that the salvaged store includes
	// Gaps has one entry for each run of missing or unreadable records. The entry is the sequence number at which
	// replay resumed.
	Gaps []uint64
}

// Salvage replays the surviving log records onto a store that may be damaged. The caller passes the log position that
// the store has reached. Salvage iterates over the records twice.
//
// Damage may have erased changes that the store had already applied. To restore them, Salvage also replays records from
// before the store's position, as long as an unbroken chain of hashes leads from them to that position. The apply
// function must therefore tolerate changes that the store already contains.
//
// If the log conflicts with the store's history, nothing is applied and the error wraps ErrDiverged.
func Salvage(
	records iter.Seq2[uint64, []byte], at change.LogPosition, apply func(*change.Change) error,
) (Salvaged, error) {
	result := Salvaged{Last: at.Seq}
	from := at.Seq + 1
	unbrokenFrom := uint64(0)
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

// walkDamaged calls visit for the records of a log that may have gaps.
//
// Each record contains the hash of its predecessor. Where that link is broken, walkDamaged starts a new Chain and
// passes resumed=true to the callback.
//
// The at argument is the store's position in the log. The record that directly follows that position must link to the
// last record that the store applied. Otherwise the log conflicts with the store, and walkDamaged fails.
func walkDamaged(
	records iter.Seq2[uint64, []byte],
	at change.LogPosition,
	visit func(now change.LogPosition, step Step, resumed bool) error,
) error {
	chain := NewChain(at)
	seal := SealRecord()
	for seq, data := range records {
		if bytes.Equal(data, seal) { // left by an interrupted reseed
			break
		}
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
			// The record does not link to its predecessor, so start a new Chain with this record as the first. Ignoring
			// a decoding error is safe here, because chain.Step below fails on the same data.
			r, _ := DecodeRecord(data)
			if r.Kind == KindEpoch {
				r.Epoch--
			}
			chain = NewChain(change.LogPosition{Epoch: r.Epoch, Seq: seq - 1, Hash: r.Prev})
			if step, err = chain.Step(seq, data); err != nil {
				chain = NewChain(at) // skip the record: it continues a batch whose first part is lost
				continue
			}
		}
		if err := visit(chain.At(), step, resumed); err != nil {
			return err
		}
	}
	return nil
}
