package storage

import (
	"slices"
	"testing"

	"github.com/leasemq/broker/core/change"
)

func TestHistoryKeepsTheLatestTransitions(t *testing.T) {
	o := replicated(onMem())
	d, _ := mustOpen(t, o)
	_, empty, err := d.DigestAt(t.Context(), 0, 0)
	if err != nil {
		t.Fatal(err)
	}
	var want []change.Transition
	for i := range uint64(historySlots + 5) {
		next := d.Applied()
		next.Seq, next.Time, next.Hash[0] = next.Seq+1, int64(i), byte(i)
		if i%100 == 0 {
			next.Generation, next.Seq = next.Generation+1, 0
		} else {
			next.Epoch++
		}
		want = append(want, change.Transition{From: d.Applied(), To: next})
		mustApply(t, d, next)
		next.Seq++
		mustApply(t, d, next)
	}
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	d = openForTest(t, o)
	h, err := d.History()
	slices.SortFunc(h.Transitions, func(a, b change.Transition) int { return int(a.To.Time - b.To.Time) })
	if err != nil || h.At != d.Applied() || !slices.Equal(h.Transitions, want[5:]) {
		t.Errorf("History = %d transitions up to %+v, %v; want the last %d", len(h.Transitions), h.At, err, historySlots)
	}
	// History entries must not affect the digest. They are node-local, so nodes with the same data can have different entries.
	if _, sum, err := d.DigestAt(t.Context(), 0, 0); err != nil || sum != empty {
		t.Errorf("the history changed the digest (error %v)", err)
	}
}
