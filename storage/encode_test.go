package storage

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/cockroachdb/pebble/v2"

	"github.com/leasemq/broker/core/change"
)

// TestEncode checks the Pebble operations produced by each kind of edit.
func TestEncode(t *testing.T) {
	datadriven.RunTest(t, "testdata/encode", func(t *testing.T, td *datadriven.TestData) string {
		if td.Cmd != "encode" {
			td.Fatalf(t, "unknown command %s", td.Cmd)
		}
		c := &change.Change{}
		for line := range strings.Lines(td.Input) {
			c.Edits = append(c.Edits, parseEdit(t, td, line))
		}
		b := new(pebble.Batch)
		if err := Encode(c, b); err != nil {
			return fmt.Sprintf("error: %v\n", err)
		}
		return formatBatch(t, b)
	})
}

// parseEdit reads a line such as
//
//	put-message q=1 place=2.ff seq=1.5 value=body
func parseEdit(t *testing.T, td *datadriven.TestData, line string) change.Edit {
	t.Helper()
	cmd, args, err := datadriven.ParseLine(line)
	if err != nil {
		td.Fatalf(t, "%v", err)
	}
	e := change.Edit{Kind: editKind(t, td, cmd)}
	for _, a := range args {
		v := ""
		if len(a.Vals) > 0 {
			v = a.Vals[0]
		}
		head, tail, _ := strings.Cut(v, ".")
		switch a.Key {
		case "q":
			e.QID = change.QID(number(t, td, v, 10))
		case "place":
			e.Place = change.Place{Kind: change.PlaceKind(number(t, td, head, 10)), N: number(t, td, tail, 16)}
		case "seq":
			e.Seq = change.Seq(number(t, td, head, 10)<<40 + number(t, td, tail, 10))
		case "minute":
			e.Minute = uint32(number(t, td, v, 10))
		case "single":
			e.Single = true
		case "key":
			e.Key = []byte(v)
		case "value":
			e.Value = []byte(v)
		case "visible":
			e.State.VisibleAt = int64(number(t, td, v, 10))
		case "first":
			e.State.FirstReceived = int64(number(t, td, v, 10))
		case "receives":
			e.State.Receives = uint32(number(t, td, v, 10))
		case "failures":
			e.State.Failures = uint32(number(t, td, v, 10))
		case "nonce":
			e.State.Nonce = uint32(number(t, td, v, 16))
		case "session":
			e.State.Flags |= change.StateSession
		default:
			td.Fatalf(t, "unknown argument %s", a.Key)
		}
	}
	return e
}

func editKind(t *testing.T, td *datadriven.TestData, name string) change.EditKind {
	t.Helper()
	kinds := map[string]change.EditKind{
		"put-message": change.EditPutMessage, "drop-message": change.EditDropMessage,
		"put-state": change.EditPutState, "drop-state": change.EditDropState,
		"put-queue": change.EditPutQueue, "drop-queue": change.EditDropQueue,
		"put-name": change.EditPutName, "drop-name": change.EditDropName,
		"put-queue-state": change.EditPutQueueState,
		"put-lane":        change.EditPutLane, "drop-lane": change.EditDropLane,
		"put-lane-entry": change.EditPutLaneEntry, "drop-lane-entry": change.EditDropLaneEntry,
		"put-dedup": change.EditPutDedup, "drop-dedup": change.EditDropDedup,
		"put-reap": change.EditPutReap, "drop-reap": change.EditDropReap, "reap-queue": change.EditReapQueue,
		"put-record": change.EditPutRecord, "drop-record": change.EditDropRecord,
		"put-body": change.EditPutBody, "drop-body": change.EditDropBody,
		"put-segment": change.EditPutSegment, "reap-segments": change.EditReapSegments,
		"unknown": 200,
	}
	k, ok := kinds[name]
	if !ok {
		td.Fatalf(t, "unknown edit %s", name)
	}
	return k
}

func number(t *testing.T, td *datadriven.TestData, s string, base int) uint64 {
	t.Helper()
	if s == "" {
		return 0
	}
	n, err := strconv.ParseUint(s, base, 64)
	if err != nil {
		td.Fatalf(t, "%v", err)
	}
	return n
}

// formatBatch lists b's operations. It prints the first byte of each key, which identifies the key space, as a letter
// and the rest in hex.
func formatBatch(t *testing.T, b *pebble.Batch) string {
	t.Helper()
	var out strings.Builder
	for r := b.Reader(); ; {
		kind, key, value, ok, err := r.Next()
		if err != nil {
			t.Fatal(err)
		}
		if !ok {
			return out.String()
		}
		fmt.Fprintf(&out, "%s %c %x", kind, key[0], key[1:])
		switch kind {
		case pebble.InternalKeyKindSet:
			fmt.Fprintf(&out, " = %x", value)
		case pebble.InternalKeyKindRangeDelete:
			fmt.Fprintf(&out, " to %c %x", value[0], value[1:])
		}
		out.WriteByte('\n')
	}
}

func TestEveryKnownKindOfEditIsEncoded(t *testing.T) {
	for kind := change.EditPutMessage; kind <= change.EditDropBody; kind++ {
		c := &change.Change{Edits: []change.Edit{{Kind: kind, Minute: 1, Key: make([]byte, 16), Value: []byte{1}}}}
		b := new(pebble.Batch)
		if err := Encode(c, b); err != nil {
			t.Errorf("encode an edit of kind %d: %v", kind, err)
		}
		if b.Empty() {
			t.Errorf("an edit of kind %d produced no writes", kind)
		}
	}
}

func TestEncodeIsPure(t *testing.T) {
	c := &change.Change{Time: 5, Edits: []change.Edit{
		{Kind: change.EditPutMessage, Ref: change.Ref{QID: 1, Seq: 1}, Value: []byte("a")},
		{Kind: change.EditPutName, Ref: change.Ref{QID: 1}, Key: []byte("orders")},
		{Kind: change.EditReapQueue, Ref: change.Ref{QID: 1<<64 - 1}},
	}}
	var a, b pebble.Batch
	for _, batch := range []*pebble.Batch{&a, &b} {
		if err := Encode(c, batch); err != nil {
			t.Fatal(err)
		}
	}
	if string(a.Repr()) != string(b.Repr()) {
		t.Errorf("two encodings differ:\n%x\n%x", a.Repr(), b.Repr())
	}
	if string(c.Edits[1].Key) != "orders" || string(c.Edits[0].Value) != "a" {
		t.Error("Encode modified the change")
	}
}
