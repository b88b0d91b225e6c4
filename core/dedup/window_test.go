package dedup

import (
	"math"
	"slices"
	"testing"
	"time"
)

// FuzzWindow compares a window with a plain set. The sequence numbers include both extremes of uint64.
func FuzzWindow(f *testing.F) {
	f.Add([]byte{1, 3, 2, 2, 9, 8, 0, 255, 254, 7, 5, 6, 4})
	f.Fuzz(func(t *testing.T, seqs []byte) {
		var w window
		want := make(map[uint64]bool)
		for _, b := range seqs {
			seq := uint64(int8(b))
			w, want[seq] = w.add(seq), true
			if len(w) == maxRuns {
				return // the next addition may forget a run
			}
			if got, minute, ok := decode(w.encode(7)); !ok || minute != 7 || !slices.Equal(got, w) {
				t.Fatalf("window %v decodes as %v, %d, %v", w, got, minute, ok)
			}
		}
		for i := math.MinInt8; i <= math.MaxInt8; i++ {
			if _, found := w.find(uint64(i)); found != want[uint64(i)] {
				t.Fatalf("window %v contains %d: %v", w, i, found)
			}
		}
		if got, _, ok := decode(seqs); ok && len(got) > maxRuns {
			t.Fatalf("decoded %d runs", len(got))
		}
	})
}

func TestFullWindowForgetsLowestRunAndKeepsGaps(t *testing.T) {
	var w window
	const last = 2 * (maxRuns + 10)
	for seq := uint64(2); seq <= last; seq += 2 {
		w = w.add(seq)
	}
	for seq := range uint64(last + 2) {
		if _, found := w.find(seq); found != (seq%2 == 0 && seq > 20) {
			t.Errorf("window contains %d: %v", seq, found)
		}
	}
}

func TestRecordOfSteadyProducerIsSmall(t *testing.T) {
	var w window
	for seq := range uint64(1_000_000) {
		w = w.add(seq + 1)
	}
	if n := len(w.encode(time.Now().Unix() / 60)); n > 8 {
		t.Errorf("record has %d bytes, want at most 8", n)
	}
}

// This is the record that v0.1.0 stores. Never change it; see docs/reference/compatibility.md.
func TestFrozenWindow(t *testing.T) {
	frozen, want := []byte{0xac, 0x02, 1, 4, 2, 0, 3, 10}, window{{1, 5}, {7, 7}, {10, 20}}
	if got := want.encode(300); !slices.Equal(got, frozen) {
		t.Errorf("the window is encoded as %x, want %x", got, frozen)
	}
	if got, minute, ok := decode(frozen); !ok || minute != 300 || !slices.Equal(got, want) {
		t.Errorf("got the window %v, minute %d, %t; want %v, 300, true", got, minute, ok, want)
	}
}
