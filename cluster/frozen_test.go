package cluster

import (
	"encoding/hex"
	"os"
	"reflect"
	"strings"
	"testing"

	"github.com/leasemq/broker/core/change"
)

// The file holds one hexadecimal record per line. Never edit it: add a file for a new format instead.
func TestFrozenLogStillReplays(t *testing.T) {
	text, err := os.ReadFile("testdata/log-v0.1.0.hex")
	if err != nil {
		t.Fatal(err)
	}
	put := func(key string) *change.Change {
		return &change.Change{Time: 1_700_000_000_000, Edits: []change.Edit{{Kind: change.EditPutRecord, Key: []byte(key), Value: []byte("value")}}}
	}
	type result struct {
		Kind    Kind
		Valid   bool
		Epoch   *Epoch
		Changes []*change.Change
	}
	want := []result{
		{KindEpoch, true, &Epoch{Node: "a", Instance: [16]byte{1, 15: 2}}, nil},
		{KindBatch, true, nil, []*change.Change{put("one"), put("two")}},
		{KindBatch, true, nil, nil}, // the first part of a batch
		{KindHeartbeat, true, nil, nil},
		{KindBatch, true, nil, []*change.Change{put("split")}},
		{KindEpoch, true, &Epoch{Node: "b", Instance: [16]byte{3}}, nil},
		{KindPad, true, nil, nil},
		{KindBatch, false, nil, nil}, // from the deposed primary
		{KindEpoch, true, &Epoch{Node: "a", Instance: [16]byte{3}, Vacant: true, Clean: true}, nil},
	}
	lines, chain := strings.Fields(string(text)), NewChain(change.LogPosition{Generation: 1})
	if len(lines) != len(want) {
		t.Fatalf("got %d records, want %d", len(lines), len(want))
	}
	for i, line := range lines {
		record, err := hex.DecodeString(line)
		if err != nil {
			t.Fatal(err)
		}
		step, err := chain.Step(uint64(i+1), record)
		if err != nil {
			t.Fatalf("record %d: %v", i+1, err)
		}
		changes, err := decodeBatch(step.Batch)
		if got := (result{step.Kind, step.Valid, step.Epoch, changes}); err != nil || !reflect.DeepEqual(got, want[i]) {
			t.Errorf("record %d: got %+v, %v; want %+v", i+1, got, err, want[i])
		}
		if want := int64(1_700_000_000_001 + i); step.Valid && step.Time != want {
			t.Errorf("record %d has the time %d, want %d", i+1, step.Time, want)
		}
	}
}

func TestFrozenCheckpointRecord(t *testing.T) {
	const frozen = "0305000000020000000000000003040000000000000000000000000000000378d372f9d0"
	want := Record{Kind: KindCheckpoint, Epoch: 2, Time: 3, Prev: Hash{4}, Body: []byte{partFirst | partLast, 'x'}}
	if got := hex.EncodeToString(want.Append(nil)); got != frozen {
		t.Fatalf("the record is encoded as %s", got)
	}
	chain := NewChain(change.LogPosition{Epoch: 2, Hash: want.Prev})
	if step, err := chain.Step(1, want.Append(nil)); err != nil || !step.Valid || chain.At().Hash != want.Prev {
		t.Errorf("got %+v, %v at %+v; want a valid step that keeps the hash", step, err, chain.At())
	}
}
