package storage

import (
	"context"
	"slices"
	"testing"

	"github.com/leasemq/broker/core/change"
)

func flush(t tb, d *DB) {
	t.Helper()
	if err := d.pebble.Flush(); err != nil {
		t.Fatal(err)
	}
}

func compactAll(t tb, d *DB) {
	t.Helper()
	if err := d.pebble.Compact(context.Background(), []byte{'!'}, []byte{'~'}, false); err != nil {
		t.Fatal(err)
	}
}

// A deleted message must never reappear. Pebble stores the write and the delete as separate entries. Each can still be
// in the memtable, or already be flushed or compacted. The test tries these combinations.
func TestDeletedMessagesStayGone(t *testing.T) {
	settle := []struct {
		name string
		do   func(t tb, d *DB)
	}{
		{"memtable", func(tb, *DB) {}},
		{"flush", flush},
		{"compact", func(t tb, d *DB) { flush(t, d); compactAll(t, d) }},
	}
	for _, first := range settle {
		for _, second := range settle {
			t.Run(first.name+" "+second.name, func(t *testing.T) {
				d := openForTest(t, small(onMem()))
				for i := change.Seq(1); i <= 30; i++ {
					mustCommit(t, d, put(ref(1, i), make([]byte, 1000)),
						change.Edit{Kind: change.EditPutState, Ref: ref(1, i), State: change.MessageState{Receives: 1}})
				}
				first.do(t, d)
				for i := change.Seq(1); i <= 30; i++ {
					if i%3 != 0 {
						mustCommit(t, d, drop(ref(1, i)), change.Edit{Kind: change.EditDropState, Ref: ref(1, i), Single: true})
					}
				}
				var want []change.Seq
				for i := change.Seq(3); i <= 30; i += 3 {
					want = append(want, i)
				}
				for range 2 {
					if got := seqs(t, d, 1); !slices.Equal(got, want) {
						t.Errorf("messages %v, want %v", got, want)
					}
					second.do(t, d)
				}
				if first.name == "compact" && second.name == "compact" {
					if n := d.pebble.Metrics().Keys.TombstoneCount; n != 0 {
						t.Errorf("%d tombstones are left, want 0", n)
					}
				}
				if n := d.Metrics().MisusedDeletes; n != 0 {
					t.Errorf("Pebble reported %d misused SINGLEDELs, want 0", n)
				}
			})
		}
	}
}

// Edit.Single deletes with Pebble's SINGLEDEL, which cancels only the latest write of a key. If a record was written
// twice, its older value reappears. Single is therefore valid only for records that were written once.
func TestSingleDeleteOfARewrittenStateIsWrong(t *testing.T) {
	for _, single := range []bool{false, true} {
		d := openForTest(t, small(onMem()))
		state := change.Edit{Kind: change.EditPutState, Ref: ref(1, 1), State: change.MessageState{Receives: 1}}
		mustCommit(t, d, state)
		flush(t, d)
		state.State.Receives = 2
		mustCommit(t, d, state)
		mustCommit(t, d, change.Edit{Kind: change.EditDropState, Ref: ref(1, 1), Single: single})
		flush(t, d)
		if _, there, err := d.State(ref(1, 1)); there != single || err != nil {
			t.Errorf("Single=%v: old record present = %v, error %v; want it present only after a SingleDelete",
				single, there, err)
		}
	}
}

func TestReapRemovesOneIncarnationAndNoOther(t *testing.T) {
	d := openForTest(t, small(onMem()))
	w := newModel()
	for _, q := range []change.QID{0, 1, 2, 255, 256, 1<<64 - 2, 1<<64 - 1} {
		for _, place := range []change.Place{{}, {Kind: change.PlacePriority, N: 9}, {Kind: change.PlaceGroup, N: 1<<64 - 1}, {Kind: change.PlaceDelayed, N: maxDue}} {
			r := change.Ref{QID: q, Place: place, Seq: change.MaxSeq}
			c := changeOf(put(r, body(1)),
				change.Edit{Kind: change.EditPutState, Ref: r, State: change.MessageState{Receives: 1}},
				change.Edit{Kind: change.EditPutLane, Ref: change.Ref{QID: q, Place: place}, Value: []byte("lane")})
			w.apply(c)
			mustCommit(t, d, c.Edits...)
		}
	}
	for _, q := range []change.QID{1, 255, 1<<64 - 1} {
		c := changeOf(change.Edit{Kind: change.EditReapQueue, Ref: change.Ref{QID: q}})
		w.apply(c)
		mustCommit(t, d, c.Edits...)
		flush(t, d)
		if got, want := countKeys(t, d.pebble), w.size(metadataKeys); got != want {
			t.Errorf("after removing the data of queue %d: %d keys remain, want %d", q, got, want)
		}
	}
	for r := range w.messages {
		if v, err := d.Message(r); v == nil || err != nil {
			t.Errorf("message %v is missing (error %v), want it to remain stored", r, err)
		}
	}
}

func TestExpiredDedupEntriesAreRemoved(t *testing.T) {
	d := openForTest(t, onMem())
	for minute := uint32(1); minute <= 5; minute++ {
		mustCommit(t, d, change.Edit{Kind: change.EditPutDedup, Ref: change.Ref{QID: 1}, Minute: minute, Key: make([]byte, 16), Value: []byte{byte(minute)}})
	}
	for _, below := range []uint32{0, 1, 4, 4, 6} {
		mustCommit(t, d, change.Edit{Kind: change.EditDropDedup, Minute: below})
		minute, ok, err := d.DedupFrom()
		if want := max(below, 1); ok != (below < 6) || ok && minute != want || err != nil {
			t.Errorf("after deleting the deduplication entries before minute %d, DedupFrom returned minute %d, found=%v, error %v; want the oldest remaining minute, or found=false if none remains", below, minute, ok, err)
		}
	}
	if v, err := d.Dedup(5, 1, [16]byte{}); v != nil || err != nil {
		t.Errorf("Dedup after the entry was deleted = %x, %v; want no entry", v, err)
	}
}
