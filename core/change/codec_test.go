package change_test

import (
	"bytes"
	"encoding/hex"
	"errors"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/storage"
)

// everyEdit has an edit of each kind, with all the fields that the kind uses.
func everyEdit() *change.Change {
	q, s := change.QID(change.Seq(3<<40)+7), change.Seq(3<<40)+1000
	tail := change.Ref{QID: q, Seq: s}
	group := change.Ref{QID: q + 5, Place: change.Place{Kind: change.PlaceGroup, N: 0xfedcba9876543210}, Seq: s - 3}
	delayed := change.Ref{QID: q, Place: change.Place{Kind: change.PlaceDelayed, N: 1_700_000_060_000}, Seq: s + 1}
	priority := change.Ref{QID: 1, Place: change.Place{Kind: change.PlacePriority, N: 9}, Seq: change.MaxSeq}
	return &change.Change{Time: 1_700_000_000_000, Edits: []change.Edit{
		{Kind: change.EditPutMessage, Ref: tail, Value: []byte("record")},
		{Kind: change.EditPutMessage, Ref: delayed, Value: []byte{1}},
		{Kind: change.EditDropMessage, Ref: priority},
		{Kind: change.EditPutState, Ref: group, State: change.MessageState{
			VisibleAt: 1_700_000_030_000, FirstReceived: 1_699_999_999_000,
			Receives: 3, Failures: 2, Nonce: 0xdeadbeef, Flags: change.StateSession,
		}},
		{Kind: change.EditDropState, Ref: group, Single: true},
		{Kind: change.EditDropState, Ref: tail},
		{Kind: change.EditPutQueue, Ref: change.Ref{QID: q}, Value: []byte("\x01{}")},
		{Kind: change.EditDropQueue, Ref: change.Ref{QID: q}},
		{Kind: change.EditPutName, Ref: change.Ref{QID: q}, Key: []byte("orders")},
		{Kind: change.EditDropName, Key: []byte("orders.fifo")},
		{Kind: change.EditPutQueueState, Ref: change.Ref{QID: q}, Value: []byte{1, 2, 3}},
		{Kind: change.EditPutLane, Ref: change.Ref{QID: q, Place: group.Place}, Value: []byte{1}},
		{Kind: change.EditDropLane, Ref: change.Ref{QID: q, Place: priority.Place}},
		{Kind: change.EditPutDedup, Ref: change.Ref{QID: q}, Minute: 28_333_333, Key: []byte("0123456789abcdef"), Value: []byte("entry")},
		{Kind: change.EditDropDedup, Minute: math.MaxUint32},
		{Kind: change.EditPutReap, Ref: change.Ref{QID: q}},
		{Kind: change.EditDropReap, Ref: change.Ref{QID: math.MaxUint64}},
		{Kind: change.EditReapQueue, Ref: change.Ref{QID: q}},
		{Kind: change.EditPutRecord, Key: []byte("receipt-key"), Value: []byte("secret")},
		{Kind: change.EditDropRecord, Key: []byte("move/1")},
	}}
}

// sharedEdits has one edit of each kind for shared bodies.
func sharedEdits() *change.Change {
	segment := change.QID(change.Seq(3<<40) + 2000)
	return &change.Change{Time: 1_700_000_000_000, Edits: []change.Edit{
		{Kind: change.EditPutBody, Ref: change.Ref{QID: segment, Seq: change.Seq(segment) + 9}, Value: []byte("\x01body")},
		{Kind: change.EditPutSegment, Ref: change.Ref{QID: segment}, Value: []byte{1, 4}},
		{Kind: change.EditReapSegments, Ref: change.Ref{QID: segment - 700, Seq: change.Seq(segment) - 600}},
	}}
}

// indexEdits returns the edits of a lane index, and the deletion of a shared body.
func indexEdits() *change.Change {
	return &change.Change{Time: 1_700_000_000_000, Edits: []change.Edit{
		{Kind: change.EditPutLaneEntry, Ref: change.Ref{QID: 5}, Key: []byte{1, 2}, Value: []byte{3}},
		{Kind: change.EditDropLaneEntry, Ref: change.Ref{QID: 5}, Key: []byte{4}},
		{Kind: change.EditDropBody, Ref: change.Ref{QID: 5, Seq: 6}},
	}}
}

// formatEdit raises the format. Its Change has a version that v0.1.0 refuses.
func formatEdit() *change.Change {
	return &change.Change{Time: 1_700_000_000_000, Edits: []change.Edit{{Kind: change.EditRaiseFormat, Ref: change.Ref{Seq: 8}}}}
}

const formatEditHex = "0480a0abfef962011910"

const indexEditsHex = "0380a0abfef96203160a02010201031700010418000c"

// sharedEditsHex is the stored form of sharedEdits.
const sharedEditsHex = "0380a0abfef9620313a09f808080c001b29f808080c0010501626f6479140002010415f70ac109"

// everyEditHex is the expected encoding of everyEdit. Do not edit it to make a test pass: a different encoding would
// make existing logs unreadable. Add a new format version instead.
const everyEditHex = "0380a0abfef96214018e80808080c00100d08f808080c001067265636f7264010003e0a499ffbc31020101028b80808080c0" +
	"010109d38f808080c001039680808080c00102fedcba9876543210cc8f808080c00101e0d403d00f0302deadbeef040002fe" +
	"dcba987654321000010409000600050003017b7d06000700066f7264657273080b6f72646572732e6669666f090003010203" +
	"0a0002fedcba987654321001010b0001090c0095aac10d3031323334353637383961626364656605656e7472790dffffffff" +
	"0f0e000f8f80808080c001109080808080c001110b726563656970742d6b65790673656372657412066d6f76652f31"

func mustAppend(t testing.TB, c *change.Change) []byte {
	t.Helper()
	b, err := c.AppendBinary(nil)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestChangeEncodingIsStable(t *testing.T) {
	for _, want := range []struct {
		change *change.Change
		form   string
	}{{everyEdit(), everyEditHex}, {sharedEdits(), sharedEditsHex}, {indexEdits(), indexEditsHex}, {formatEdit(), formatEditHex}} {
		if got := hex.EncodeToString(mustAppend(t, want.change)); got != want.form {
			t.Errorf("encoding changed: got\n%s\nwant\n%s", got, want.form)
		}
		b, err := hex.DecodeString(want.form)
		if err != nil {
			t.Fatal(err)
		}
		c, err := change.DecodeChange(b)
		if err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(want.change, c, cmpopts.EquateEmpty()); diff != "" {
			t.Errorf("stored form reads differently (-want +got):\n%s", diff)
		}
	}
}

func TestEveryKindIsInTheGoldenChange(t *testing.T) {
	seen := map[change.EditKind]bool{}
	for _, e := range slices.Concat(everyEdit().Edits, sharedEdits().Edits, indexEdits().Edits, formatEdit().Edits) {
		seen[e.Kind] = true
	}
	for kind := change.EditKind(1); ; kind++ {
		b := new(pebble.Batch)
		e := change.Edit{Kind: kind, Ref: change.Ref{Seq: storage.FormatVersion}, Minute: 1, Key: make([]byte, 16), Value: []byte{1}}
		if storage.Encode(&change.Change{Edits: []change.Edit{e}}, b) != nil {
			if int(kind) <= len(seen) {
				t.Errorf("storage.Encode rejects edit kind %d", kind)
			}
			return
		}
		if !seen[kind] {
			t.Errorf("the Changes used in the encoding tests have no edit of kind %d", kind)
		}
	}
}

func TestAppendBinaryAppends(t *testing.T) {
	want := append([]byte("before"), mustAppend(t, everyEdit())...)
	got, err := everyEdit().AppendBinary([]byte("before"))
	if err != nil || !bytes.Equal(got, want) {
		t.Errorf("AppendBinary = %x, %v; want %x", got, err, want)
	}
}

func TestDecodedChangeAliasesInput(t *testing.T) {
	b := mustAppend(t, &change.Change{Edits: []change.Edit{{Kind: change.EditPutMessage, Ref: change.Ref{QID: 1, Seq: 1}, Value: []byte("body")}}})
	c, err := change.DecodeChange(b)
	if err != nil {
		t.Fatal(err)
	}
	v := c.Edits[0].Value
	copy(b[len(b)-4:], "BODY")
	if string(v) != "BODY" || cap(v) != 4 {
		t.Errorf("decoded value is %q with capacity %d, want a slice of the input buffer with no spare capacity", v, cap(v))
	}
}

func TestMalformedChangeIsRejected(t *testing.T) {
	whole := mustAppend(t, everyEdit())
	broken := map[string][]byte{
		"nothing":               nil,
		"version 0":             append([]byte{0}, whole[1:]...),
		"next version":          append([]byte{5}, whole[1:]...),
		"previous version":      append([]byte{2}, whole[1:]...),
		"a byte too many":       append(bytes.Clone(whole), 0),
		"unknown kind":          {3, 0, 1, 200, 0},
		"kind 0":                {3, 0, 1, 0, 0},
		"count of 2^63":         {3, 0, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f},
		"place of unknown kind": {3, 0, 1, byte(change.EditDropMessage), 0, 9, 0, 0},
		"priority of 256":       {3, 0, 1, byte(change.EditDropMessage), 0, byte(change.PlacePriority), 0x80, 2, 0},
		"single is 2":           {3, 0, 1, byte(change.EditDropState), 0, 0, 0, 2},
		"minute of 2^32":        {3, 0, 1, byte(change.EditDropDedup), 0x80, 0x80, 0x80, 0x80, 0x10},
	}
	for name, b := range broken {
		if _, err := change.DecodeChange(b); !errors.Is(err, change.ErrCorrupt) {
			t.Errorf("%s: got %v, want ErrCorrupt", name, err)
		}
	}
	for n := range len(whole) {
		if _, err := change.DecodeChange(whole[:n]); !errors.Is(err, change.ErrCorrupt) {
			t.Errorf("decoding the first %d bytes returned %v, want ErrCorrupt", n, err)
		}
	}
}

func TestInvalidEditIsNotEncoded(t *testing.T) {
	for name, e := range map[string]change.Edit{
		"unknown kind":   {Kind: 200},
		"no kind":        {},
		"tail number":    {Kind: change.EditDropMessage, Ref: change.Ref{Place: change.Place{N: 1}}},
		"priority 256":   {Kind: change.EditDropLane, Ref: change.Ref{Place: change.Place{Kind: change.PlacePriority, N: 256}}},
		"due too late":   {Kind: change.EditDropState, Ref: change.Ref{Place: change.Place{Kind: change.PlaceDelayed, N: 1 << 48}}},
		"unknown place":  {Kind: change.EditPutState, Ref: change.Ref{Place: change.Place{Kind: 4}}},
		"hash of 15":     {Kind: change.EditPutDedup, Key: make([]byte, 15)},
		"hash is absent": {Kind: change.EditPutDedup},
	} {
		c := &change.Change{Edits: []change.Edit{e}}
		if _, err := c.AppendBinary(nil); !errors.Is(err, change.ErrInvalidArgument) || !strings.Contains(err.Error(), "edit 0") {
			t.Errorf("%s: got %v, want ErrInvalidArgument that names the edit", name, err)
		}
	}
}

// randomChange returns a Change with random edits, biased toward boundary values.
func randomChange(rng *rand.Rand) *change.Change {
	number := func(bits int) uint64 {
		switch rng.IntN(4) {
		case 0:
			return 0
		case 1:
			return 1<<bits - 1
		}
		return rng.Uint64() >> (64 - 1 - rng.IntN(bits))
	}
	text := func() []byte {
		b := make([]byte, rng.IntN(20))
		for i := range b {
			b[i] = byte(rng.Uint32())
		}
		return b
	}
	c := &change.Change{Time: int64(number(63))}
	for range rng.IntN(30) {
		e := change.Edit{Kind: change.EditKind(1 + rng.IntN(21))}
		e.QID, e.Seq = change.QID(number(63)), change.Seq(number(63))
		switch e.Place.Kind = change.PlaceKind(rng.IntN(4)); e.Place.Kind {
		case change.PlacePriority:
			e.Place.N = number(8)
		case change.PlaceGroup:
			e.Place.N = number(63)
		case change.PlaceDelayed:
			e.Place.N = number(48)
		}
		e.Single, e.Minute, e.Key, e.Value = rng.IntN(2) == 0, uint32(number(32)), text(), text()
		if e.Kind == change.EditPutDedup {
			e.Key = append(e.Key, make([]byte, 16)...)[:16]
		}
		e.State = change.MessageState{
			VisibleAt: int64(number(63)), FirstReceived: int64(number(63)),
			Receives: uint32(number(32)), Failures: uint32(number(32)), Nonce: uint32(number(32)), Flags: change.StateFlags(number(8)),
		}
		c.Edits = append(c.Edits, e)
	}
	return c
}

// checkSameBatch checks that two Changes produce the same storage batch.
func checkSameBatch(t *testing.T, a, b *change.Change) {
	t.Helper()
	var x, y pebble.Batch
	errA, errB := storage.Encode(a, &x), storage.Encode(b, &y)
	if errA != nil || errB != nil {
		t.Fatalf("storage.Encode: %v, %v", errA, errB)
	}
	if !bytes.Equal(x.Repr(), y.Repr()) {
		t.Errorf("a round trip changed the storage batch; before:\n%x\nafter:\n%x", x.Repr(), y.Repr())
	}
}

func TestRoundTripPreservesStorageBatch(t *testing.T) {
	checkSameBatchAfterTrip := func(c *change.Change) {
		t.Helper()
		b := mustAppend(t, c)
		decoded, err := change.DecodeChange(b)
		if err != nil {
			t.Fatal(err)
		}
		if decoded.Time != c.Time || len(decoded.Edits) != len(c.Edits) {
			t.Fatalf("time %d and %d edits, want %d and %d", decoded.Time, len(decoded.Edits), c.Time, len(c.Edits))
		}
		checkSameBatch(t, c, decoded)
		if again := mustAppend(t, decoded); !bytes.Equal(b, again) {
			t.Errorf("re-encoded as\n%x\nwant\n%x", again, b)
		}
	}
	checkSameBatchAfterTrip(everyEdit())
	checkSameBatchAfterTrip(sharedEdits())
	rng := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		checkSameBatchAfterTrip(randomChange(rng))
	}
}

func TestForgedEditCountHasBoundedAllocation(t *testing.T) {
	// The header claims about a million edits. The input is long enough to pass the length check (two bytes per edit),
	// but it contains only zeros.
	b := append([]byte{1, 0, 0x80, 0x80, 0x40}, make([]byte, 2<<20)...)
	const maxEditBytes = 200
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	if _, err := change.DecodeChange(b); err == nil {
		t.Fatal("a forged header followed by zeros was accepted as a Change")
	}
	runtime.ReadMemStats(&after)
	got := after.TotalAlloc - before.TotalAlloc
	if limit := uint64(len(b)/16*maxEditBytes + 1<<16); got > limit {
		t.Errorf("decoding %d bytes with a forged count of a million edits allocated %d bytes, want at most %d", len(b), got, limit)
	}
}

func BenchmarkChangeCodec(b *testing.B) {
	c := &change.Change{Time: 1_700_000_000_000}
	for i := range change.Seq(1000) {
		r := change.Ref{QID: 7, Seq: change.Seq(9<<40) + i}
		c.Edits = append(c.Edits, change.Edit{Kind: change.EditPutMessage, Ref: r, Value: make([]byte, 250)},
			change.Edit{Kind: change.EditPutState, Ref: r, State: change.MessageState{VisibleAt: c.Time + 30_000, FirstReceived: c.Time, Receives: 1, Nonce: 1 << 31}})
	}
	var buf []byte
	b.Run("append", func(b *testing.B) {
		b.ReportAllocs()
		for range b.N {
			buf, _ = c.AppendBinary(buf[:0])
		}
		b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*len(c.Edits)), "ns/edit")
		b.ReportMetric(float64(len(buf)-250*1000)/float64(len(c.Edits)), "overhead-bytes/edit")
	})
	b.Run("decode", func(b *testing.B) {
		b.ReportAllocs()
		for range b.N {
			if _, err := change.DecodeChange(buf); err != nil {
				b.Fatal(err)
			}
		}
		b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*len(c.Edits)), "ns/edit")
	})
}

// FuzzDecodeChange checks that a decoded Change survives a round trip and produces the same storage batch.
func FuzzDecodeChange(f *testing.F) {
	f.Add([]byte{})
	f.Add(mustAppend(f, &change.Change{}))
	f.Add(mustAppend(f, everyEdit()))
	f.Add(mustAppend(f, sharedEdits()))
	rng := rand.New(rand.NewPCG(3, 4))
	for range 20 {
		f.Add(mustAppend(f, randomChange(rng)))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := change.DecodeChange(b)
		if err != nil {
			if !errors.Is(err, change.ErrCorrupt) {
				t.Fatalf("error does not wrap ErrCorrupt: %v", err)
			}
			return
		}
		again, err := change.DecodeChange(mustAppend(t, c))
		if err != nil {
			t.Fatalf("decode after re-encoding: %v", err)
		}
		if diff := cmp.Diff(c, again); diff != "" {
			t.Fatalf("round trip mismatch:\n%s", diff)
		}
		checkSameBatch(t, c, again)
	})
}
