package core

import (
	"errors"
	"reflect"
	"testing"

	"github.com/leasemq/broker/core/change"
)

// FuzzStoredValues round-trips queue states, lane states, deduplication entries, queue records and move
// tasks.
func FuzzStoredValues(f *testing.F) {
	full := QueueState{
		Messages: 1, Bytes: 2, Received: 3, Delayed: 4, Cursor: 5 << 40, DueCursor: 1 << 47, DueSeq: 7,
		OldState: 8, Ordinal: 1<<64 - 1, Watermark: change.MaxSeq, OldestAt: 1_700_000_000_000,
	}
	for _, b := range [][]byte{
		{},
		{1},
		[]byte("\x01{\"name\":\"a\",\"config\":{\"tags\":{\"a\":\"b\"}}}"), full.append(nil), (&QueueState{}).append(nil), laneState{Cursor: 1 << 40, Count: 1 << 62}.append(nil),
		dedupEntry{seq: 9, id: MessageID{1}, sentAt: 1_700_000_000_000}.append(nil),
		sampleMoveTask().append(nil), (&moveTask{}).append(nil),
	} {
		f.Add(b)
		f.Add(append(b, 0))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if m, err := decodeMoveTask(b); err == nil {
			again, err := decodeMoveTask(m.append(nil))
			if err != nil || again.MoveTask != m.MoveTask || again.source != m.source || again.incarnation != m.incarnation {
				t.Errorf("move task %+v decodes as %+v, %v; want the original value", m, again, err)
			}
		} else if !errors.Is(err, ErrCorrupt) {
			t.Errorf("decoding a move task returned %v, want ErrCorrupt", err)
		}
		if s, err := decodeQueueState(b); err == nil {
			if again, err := decodeQueueState(s.append(nil)); err != nil || again != s {
				t.Errorf("queue state %+v decodes as %+v, %v; want the original value", s, again, err)
			}
		} else if !errors.Is(err, ErrCorrupt) {
			t.Errorf("decoding a queue state returned %v, want ErrCorrupt", err)
		}
		if s, err := decodeLaneState(b); err == nil {
			if again, err := decodeLaneState(s.append(nil)); err != nil || again != s {
				t.Errorf("lane state %+v decodes as %+v, %v; want the original value", s, again, err)
			}
		} else if !errors.Is(err, ErrCorrupt) {
			t.Errorf("decoding a lane state returned %v, want ErrCorrupt", err)
		}
		if d, err := decodeDedup(b); err == nil {
			if again, err := decodeDedup(d.append(nil)); err != nil || again != d {
				t.Errorf("dedup entry %+v decodes as %+v, %v; want the original value", d, again, err)
			}
		} else if !errors.Is(err, ErrCorrupt) {
			t.Errorf("decoding a deduplication entry returned %v, want ErrCorrupt", err)
		}
		if r, err := decodeQueueRecord(b); err == nil {
			if again, err := decodeQueueRecord(encodeQueueRecord(r)); err != nil || !reflect.DeepEqual(again, r) {
				t.Errorf("queue record %+v decodes as %+v, %v; want the original value", r, again, err)
			}
		} else if !errors.Is(err, ErrCorrupt) {
			t.Errorf("decoding a queue record returned %v, want ErrCorrupt", err)
		}
	})
}

// FuzzQueueState checks that a queue state survives a round trip and that decoding errors wrap ErrCorrupt.
func FuzzQueueState(f *testing.F) {
	const term = 7 << 40
	f.Add([]byte{}, int64(0), int64(0), int64(0), int64(0), uint64(0), uint64(0), uint64(0), uint64(0), uint64(0), uint64(0), int64(0))
	f.Add([]byte{queueStateVersion, 16, 1}, int64(12), int64(2400), int64(3), int64(1), uint64(term+9), uint64(1_700_000_000_000), uint64(term+12),
		uint64(term+2), uint64(44), uint64(term+4096), int64(1_700_000_000_000))
	f.Add([]byte{queueStateVersion, 0xff, 0xff, 3}, int64(1), int64(1), int64(1), int64(1), uint64(term), uint64(1), uint64(term), uint64(term),
		uint64(1), uint64(6<<40), int64(1))
	f.Fuzz(func(t *testing.T, stored []byte, messages, size, received, delayed int64, cursor, dueCursor, dueSeq, oldState, ordinal, watermark uint64, oldest int64) {
		const maxSeq = 1<<63 - 1
		s := QueueState{
			Messages: messages, Bytes: size, Received: received, Delayed: delayed, Cursor: Seq(cursor & maxSeq), DueCursor: dueCursor,
			DueSeq: Seq(dueSeq & maxSeq), OldState: Seq(oldState & maxSeq), Ordinal: ordinal, Watermark: Seq(watermark & maxSeq), OldestAt: oldest,
		}
		if got, err := decodeQueueState(s.append(nil)); got != s || err != nil {
			t.Fatalf("round trip returned\n%+v, %v\nwant\n%+v", got, err, s)
		}
		if _, err := decodeQueueState(stored); err != nil && !errors.Is(err, ErrCorrupt) {
			t.Fatalf("error does not wrap ErrCorrupt: %v", err)
		}
	})
}
