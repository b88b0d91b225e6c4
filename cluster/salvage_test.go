package cluster

import (
	"errors"
	"fmt"
	"testing"

	"github.com/leasemq/broker/core/change"
)

func TestSalvageReplaysOnlyRecordsThatFitTheState(t *testing.T) {
	// Record 1 begins an epoch. Each later record holds one change. To make the changes identifiable, their Time field
	// is set to the record's sequence number.
	log, at := make([][]byte, 7), make([]change.LogPosition, 7)
	for seq := 1; seq < len(log); seq++ {
		r := Record{Kind: KindEpoch, Epoch: 1, Prev: at[seq-1].Hash, Body: (&Epoch{Node: "a"}).append(nil)}
		if seq > 1 {
			r.Kind = KindBatch
			r.Body, _ = appendBatch([]byte{partFirst | partLast}, &change.Change{Time: int64(seq)})
		}
		log[seq] = r.Append(nil)
		at[seq] = change.LogPosition{Epoch: 1, Seq: uint64(seq), Hash: HashOf(log[seq])}
	}
	log = append(log, SealRecord())
	other := change.LogPosition{Epoch: 1, Seq: 3, Hash: Hash{1}}
	for name, c := range map[string]struct {
		at   change.LogPosition
		kept []uint64
		want string // the Time of each applied change, followed by the result of Salvage
		err  error
	}{
		"state is lost":         {at[0], []uint64{1, 2, 3}, "[2 3] {3 []}", nil},
		"log is trimmed":        {at[4], []uint64{3, 4, 5}, "[3 4 5] {5 []}", nil},
		"log is sealed":         {at[6], []uint64{5, 6, 7}, "[5 6] {6 []}", nil},
		"log is behind":         {at[5], []uint64{1, 2, 3}, "[] {5 []}", nil},
		"gap before the state":  {at[5], []uint64{1, 2, 4, 5, 6}, "[4 5 6] {6 []}", nil},
		"gap after the state":   {at[2], []uint64{3, 5, 6}, "[3 5 6] {6 [5]}", nil},
		"last record differs":   {other, []uint64{2, 3}, "[] {3 []}", ErrDiverged},
		"next record conflicts": {other, []uint64{4, 5}, "[] {3 []}", ErrDiverged},
	} {
		var applied []int64
		result, err := Salvage(func(yield func(uint64, []byte) bool) {
			for _, seq := range c.kept {
				if !yield(seq, log[seq]) {
					return
				}
			}
		}, c.at, func(c *change.Change) error { applied = append(applied, c.Time); return nil })
		if got := fmt.Sprint(applied, result); got != c.want || !errors.Is(err, c.err) {
			t.Errorf("%s: got %s, %v; want %s, %v", name, got, err, c.want, c.err)
		}
	}
}
