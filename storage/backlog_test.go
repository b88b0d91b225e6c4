package storage

import (
	"bytes"
	"math/rand/v2"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/testing/tier"
)

// largeBody returns an incompressible body that depends only on seq.
func largeBody(seq change.Seq) []byte {
	b := make([]byte, 8<<10)
	_, _ = rand.NewChaCha8([32]byte{byte(seq), byte(seq >> 8)}).Read(b)
	return b
}

func queueState(q change.QID) change.Edit {
	return change.Edit{Kind: change.EditPutQueueState, Ref: ref(q, 0), Value: []byte{1}}
}

func TestGrowingBacklogIsNotRewrittenAndItsSpaceIsFreed(t *testing.T) {
	tier.Integration(t)
	const queues, messages = 3, 3000
	queueOf := func(seq change.Seq) change.QID { return change.QID(1 + seq%queues) }
	for _, replicated := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			d := openForTest(t, Options{FS: vfs.NewMem(), Replicated: replicated, Profile: Profile{MemTableBytes: 512 << 10}})
			write := func(edits ...change.Edit) {
				if !replicated {
					mustCommit(t, d, edits...)
				} else if err := d.Apply(change.LogPosition{Generation: 1, Seq: d.Applied().Seq + 1}, []*change.Change{changeOf(edits...)}); err != nil {
					t.Fatal(err)
				}
				synctest.Wait() // let flushes and compactions finish
			}
			for seq := range change.Seq(messages) {
				write(put(ref(queueOf(seq), seq), largeBody(seq)), queueState(queueOf(seq)))
			}
			built := d.Metrics()
			if built.CompactionBytesWritten > built.CommittedBytes*3/10 {
				t.Errorf("replicated=%v: compactions rewrote %d of %d bytes", replicated, built.CompactionBytesWritten, built.CommittedBytes)
			}
			if levels, _ := d.pebble.SSTables(); len(levels[0]) > int(built.Tables)/3 {
				t.Errorf("replicated=%v: %d of %d tables are still in L0", replicated, len(levels[0]), built.Tables)
			}

			for seq := range change.Seq(messages) {
				r := ref(queueOf(seq), seq)
				if got, err := d.Message(r); err != nil || !bytes.Equal(got, largeBody(seq)) {
					t.Fatalf("message %d is wrong: %v", seq, err)
				}
				write(drop(r), queueState(r.QID))
			}
			if err := d.pebble.Compact(t.Context(), []byte{0}, []byte{0xff}, false); err != nil {
				t.Fatal(err)
			}
			if size := d.pebble.Metrics().Total().TablesSize; size > 64<<10 || d.Metrics().MisusedDeletes > 0 {
				t.Errorf("after all deletes: %d bytes in tables, %d misused deletes", size, d.Metrics().MisusedDeletes)
			}
		})
	}
}

func TestOnlyUnconsumedQueuesWithManyLargeMessagesGetTheirOwnTables(t *testing.T) {
	const growing, consumed, smallMessages, rare, prioritized = 1, 2, 3, 4, 5
	var b backlogs
	b.init(2 << 20)
	edits := []change.Edit{put(ref(rare, 1), largeBody(1))}
	for seq := range change.Seq(100) {
		urgent := change.Ref{QID: prioritized, Place: change.Place{Kind: change.PlacePriority}, Seq: seq}
		edits = append(edits, put(ref(growing, seq), largeBody(seq)), put(ref(consumed, seq), largeBody(seq)),
			put(ref(smallMessages, seq), make([]byte, 2<<10)), put(urgent, largeBody(seq)))
		if seq == 0 {
			edits = append(edits, drop(ref(consumed, seq)))
		}
	}
	b.record(changeOf(edits...))
	for q := change.QID(growing); q <= prioritized; q++ {
		if _, got := b.nextBound(appendMessageKey(nil, ref(q, 1))); got != (q == growing) {
			t.Errorf("queue %d: growing = %v", q, got)
		}
	}
	if _, got := b.nextBound(appendQueueStateKey(nil, growing)); got {
		t.Error("the queue's state shares a table with its messages")
	}
	b.record(changeOf(put(ref(rare, 2), make([]byte, 1<<20))))
	if _, got := b.nextBound(appendMessageKey(nil, ref(growing, 1))); got {
		t.Error("an idle queue still counts as growing")
	}
}

func TestBacklogStopsGrowingAtItsFirstDelete(t *testing.T) {
	const consumed, untouched = 1, 2
	var b backlogs
	b.init(16 << 10)
	b.record(changeOf(put(ref(consumed, 1), largeBody(1)), put(ref(untouched, 2), largeBody(2))))
	b.record(changeOf(drop(ref(consumed, 1))))
	for q := change.QID(consumed); q <= untouched; q++ {
		if _, got := b.nextBound(appendMessageKey(nil, ref(q, 1))); got != (q == untouched) {
			t.Errorf("queue %d: growing = %v", q, got)
		}
	}
}
