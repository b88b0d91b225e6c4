package cluster

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"testing"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/testing/tier"
)

func record(kind Kind, body []byte) *Record {
	return &Record{Kind: kind, Epoch: 7, Time: 1234, Prev: Hash{1, 2, 3}, Body: body}
}

func TestRecordRoundTrip(t *testing.T) {
	epoch := Epoch{Node: "a", Instance: Hash{9}, Vacant: true, Clean: true}
	for _, r := range []*Record{
		record(KindPad, []byte{}), record(KindHeartbeat, []byte{}),
		record(KindBatch, []byte{3, 0, 1}), record(KindEpoch, epoch.append(nil)),
	} {
		got, err := DecodeRecord(r.Append(nil))
		if err != nil || fmt.Sprint(got) != fmt.Sprint(*r) {
			t.Errorf("%s decoded as %+v, %v, want %+v", r.Kind, got, err, *r)
		}
	}
	if got, err := decodeEpoch(epoch.append(nil)); err != nil || *got != epoch {
		t.Errorf("epoch did not survive a round trip: got %+v, error %v", got, err)
	}
}

func TestInvalidRecordsAreRejected(t *testing.T) {
	good := record(KindBatch, []byte{3}).Append(nil)
	flip := func(i int) []byte {
		b := bytes.Clone(good)
		b[i] ^= 1
		return b
	}
	early := record(KindPad, nil)
	early.Time = -1
	none := record(KindPad, nil)
	none.Epoch = 0
	last := record(KindPad, nil)
	last.Epoch = maxEpoch + 1
	older := append([]byte{recordVersion - 1}, good[1:len(good)-recordSumBytes]...)
	for name, c := range map[string]struct {
		data []byte
		want error
	}{
		"nothing":             {nil, ErrMalformed},
		"cut short":           {good[:recordHeaderBytes], ErrMalformed},
		"a newer version":     {append([]byte{recordVersion + 1}, good[1:]...), ErrNewer},
		"a flipped version":   {append([]byte{recordVersion - 1}, good[1:]...), ErrMalformed},
		"an earlier version":  {binary.BigEndian.AppendUint32(older, sum(older)), ErrOlder},
		"a flipped header":    {flip(3), ErrMalformed},
		"a flipped body":      {flip(recordHeaderBytes), ErrMalformed},
		"a flipped sum":       {flip(len(good) - 1), ErrMalformed},
		"an unknown kind":     {record(9, nil).Append(nil), ErrMalformed},
		"a pad with a body":   {record(KindPad, []byte{1}).Append(nil), ErrMalformed},
		"a time before 1970":  {early.Append(nil), ErrMalformed},
		"epoch 0":             {none.Append(nil), ErrMalformed},
		"an epoch of 25 bits": {last.Append(nil), ErrMalformed},
	} {
		if _, err := DecodeRecord(c.data); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
	if !errors.Is(ErrMalformed, change.ErrCorrupt) {
		t.Error("ErrMalformed does not wrap ErrCorrupt")
	}
}

func TestBatchRoundTrip(t *testing.T) {
	var b []byte
	for i := range 3 {
		c := &change.Change{Time: int64(i), Edits: []change.Edit{{Kind: change.EditPutRecord, Key: []byte{'k', byte(i)}, Value: []byte("v")}}}
		var err error
		if b, err = appendBatch(b, c); err != nil {
			t.Fatal(err)
		}
	}
	got, err := decodeBatch(b)
	if err != nil || len(got) != 3 || got[2].Time != 2 || string(got[2].Edits[0].Key) != "k\x02" {
		t.Errorf("decodeBatch returned %d changes, error %v, want the 3 original changes", len(got), err)
	}
	for cut := range len(b) {
		if got, err := decodeBatch(b[:cut]); err == nil && len(got) == 3 {
			t.Errorf("decodeBatch returned all 3 changes from only the first %d bytes of the batch", cut)
		}
	}
}

// chainWriter builds records as a primary would and feeds them to a Chain.
type chainWriter struct {
	t     *testing.T
	chain *Chain
	epoch uint32
	prev  Hash
}

func (w *chainWriter) record(kind Kind, body string) []byte {
	r := Record{Kind: kind, Epoch: w.epoch, Prev: w.prev, Body: []byte(body)}
	return r.Append(nil)
}

// add adds a record that continues the chain.
func (w *chainWriter) add(kind Kind, body string) Step {
	w.t.Helper()
	data := w.record(kind, body)
	s, err := w.chain.Step(w.chain.At().Seq+1, data)
	if err != nil || !s.Valid {
		w.t.Fatalf("%s record at sequence %d: Valid = %v, error %v, want a valid record", kind, w.chain.At().Seq, s.Valid, err)
	}
	if kind == KindEpoch || kind == KindBatch {
		w.prev = HashOf(data)
	}
	if got := w.chain.At(); got.Hash != w.prev || got.Epoch != w.epoch {
		w.t.Fatalf("%s: chain at %+v, want hash %x in epoch %d", kind, got, w.prev, w.epoch)
	}
	return s
}

func (w *chainWriter) begin(epoch uint32) {
	w.t.Helper()
	w.epoch = epoch
	body := Epoch{Node: "n"}
	w.add(KindEpoch, string(body.append(nil)))
}

// skip checks that the chain ignores the encoded record. Only the chain's sequence number may advance.
func (w *chainWriter) skip(data []byte) {
	w.t.Helper()
	before := w.chain.At()
	s, err := w.chain.Step(before.Seq+1, data)
	before.Seq++
	if err != nil || s.Valid || s.Batch != nil || w.chain.At() != before {
		w.t.Fatalf("record was not skipped: step %+v, error %v, chain position %+v", s, err, w.chain.At())
	}
}

// diverge checks that data causes ErrDiverged.
func (w *chainWriter) diverge(name string, data []byte) {
	w.t.Helper()
	copied := *w.chain
	if _, err := copied.Step(copied.at.Seq+1, data); !errors.Is(err, ErrDiverged) {
		w.t.Errorf("%s: %v, want %v", name, err, ErrDiverged)
	}
}

func newChainWriter(t *testing.T) *chainWriter {
	return &chainWriter{t: t, chain: NewChain(change.LogPosition{Generation: 1})}
}

const whole = "\x03"

func TestChainOfOnePrimary(t *testing.T) {
	w := newChainWriter(t)
	w.begin(1)
	w.add(KindPad, "")
	if s := w.add(KindBatch, whole+"x"); string(s.Batch) != "x" {
		t.Errorf("Step returned batch %q, want x", s.Batch)
	}
	w.add(KindHeartbeat, "")
	w.add(KindBatch, whole+"y")
	if at := w.chain.At(); at.Seq != 5 || !w.chain.Resumable() {
		t.Errorf("chain is at %+v with Resumable = %v, want sequence 5 and true", at, w.chain.Resumable())
	}
}

func TestStaleRecordsAreSkipped(t *testing.T) {
	w := newChainWriter(t)
	w.begin(1)
	stale := w.record(KindBatch, whole+"stale")
	beat := w.record(KindHeartbeat, "")
	w.begin(3)
	w.skip(stale)
	w.skip(beat)
	if w.chain.Resumable() {
		t.Error("Resumable() = true directly after a skipped record, want false")
	}
	// The primary sent two records. The first was lost, because a record from an old primary took its sequence number.
	// The second names the lost record as its predecessor, so the second must be skipped too.
	lost := w.record(KindBatch, whole+"lost")
	prev := w.prev
	w.prev = HashOf(lost)
	w.skip(w.record(KindBatch, whole+"behind it"))
	w.prev = prev
	w.begin(4)
	w.diverge("a gap where nothing was skipped", func() []byte {
		r := Record{Kind: KindBatch, Epoch: 4, Prev: Hash{1}, Body: []byte(whole)}
		return r.Append(nil)
	}())
}

func TestDivergenceStops(t *testing.T) {
	w := newChainWriter(t)
	w.begin(2)
	w.add(KindBatch, whole)
	body := Epoch{}
	for name, r := range map[string]Record{
		"batch with wrong hash":     {Kind: KindBatch, Epoch: 2, Prev: Hash{1}, Body: []byte(whole)},
		"heartbeat with wrong hash": {Kind: KindHeartbeat, Epoch: 2, Prev: Hash{1}},
		"epoch with wrong hash":     {Kind: KindEpoch, Epoch: 3, Prev: Hash{1}, Body: body.append(nil)},
		"duplicate epoch":           {Kind: KindEpoch, Epoch: 2, Prev: w.prev, Body: body.append(nil)},
		"missing epoch record":      {Kind: KindBatch, Epoch: 3, Prev: w.prev, Body: []byte(whole)},
	} {
		w.diverge(name, r.Append(nil))
	}
	if _, err := w.chain.Step(w.chain.At().Seq+2, w.record(KindPad, "")); !errors.Is(err, ErrDiverged) {
		t.Errorf("Step after a sequence gap returned %v, want ErrDiverged", err)
	}
}

func TestBatchPartsAreReassembled(t *testing.T) {
	w := newChainWriter(t)
	w.begin(1)
	w.add(KindBatch, "\x01aa")
	w.add(KindHeartbeat, "")
	w.add(KindBatch, "\x00bb")
	if w.chain.Resumable() {
		t.Error("Resumable() = true in the middle of a batch, want false")
	}
	if s := w.add(KindBatch, "\x02cc"); string(s.Batch) != "aabbcc" || !w.chain.Resumable() {
		t.Errorf("reassembled batch is %q, want aabbcc and a resumable chain", s.Batch)
	}
	// If a new epoch begins before the last part of a batch arrives, the earlier parts are discarded.
	w.add(KindBatch, "\x01dd")
	w.begin(2)
	if s := w.add(KindBatch, "\x03ee"); string(s.Batch) != "ee" {
		t.Errorf("batch after a new epoch is %q, want ee", s.Batch)
	}
	for name, body := range map[string]string{"a last part alone": "\x02", "no flags": "", "unknown flags": "\x07"} {
		copied := *w.chain
		if _, err := copied.Step(copied.at.Seq+1, w.record(KindBatch, body)); !errors.Is(err, ErrMalformed) {
			t.Errorf("%s: Step returned %v, want ErrMalformed", name, err)
		}
	}
}

func FuzzRecord(f *testing.F) {
	body := Epoch{Node: "n", Vacant: true}
	for _, r := range []*Record{record(KindPad, nil), record(KindBatch, []byte{3, 2, 1, 0}), record(KindEpoch, body.append(nil))} {
		f.Add(r.Append(nil))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		if end := len(data) - recordSumBytes; end > 0 && data[end]&1 == 0 {
			data = binary.BigEndian.AppendUint32(bytes.Clone(data[:end]), sum(data[:end]))
		}
		r, err := DecodeRecord(data)
		if err != nil {
			return
		}
		if again := r.Append(nil); !bytes.Equal(again, data) {
			t.Errorf("record %x was re-encoded as %x, want the same bytes", data, again)
		}
		switch r.Kind {
		case KindEpoch:
			if e, err := decodeEpoch(r.Body); err == nil && !bytes.Equal(e.append(nil), r.Body) {
				t.Errorf("epoch %x re-encoded as %x, want the same bytes", r.Body, e.append(nil))
			}
		case KindBatch:
			if len(r.Body) > 0 {
				_, _ = decodeBatch(r.Body[1:])
			}
		}
	})
}

// FuzzChain feeds well-formed log records to a Chain in arbitrary order. The epoch must never decrease, and a
// skipped record must not change the hash.
func FuzzChain(f *testing.F) {
	f.Add([]byte{0x10, 0x11, 0x13, 0x23, 0x30, 0x14})
	f.Fuzz(func(t *testing.T, script []byte) {
		c := NewChain(change.LogPosition{})
		body := Epoch{Node: "n"}
		for _, b := range script {
			r := Record{Kind: Kind(b&3) + 1, Epoch: uint32(b>>2&7) + 1, Prev: c.At().Hash}
			if b&1<<5 != 0 {
				r.Prev[0]++
			}
			switch r.Kind {
			case KindEpoch:
				r.Body = body.append(nil)
			case KindBatch:
				r.Body = []byte{b >> 6, b}
			}
			before := c.At()
			s, err := c.Step(before.Seq+1, r.Append(nil))
			if err != nil {
				return
			}
			at := c.At()
			if at.Seq != before.Seq+1 || at.Epoch < before.Epoch || !s.Valid && (at.Hash != before.Hash || s.Batch != nil) {
				t.Fatalf("step %+v moved the chain from %+v to %+v; want Seq to grow by 1, the epoch not to decrease, and a skipped record to keep the hash and yield no batch",
					s, before, at)
			}
		}
	})
}

func BenchmarkHashOf(b *testing.B) {
	data := bytes.Repeat([]byte("record"), 16<<10/6)
	b.SetBytes(int64(len(data)))
	for b.Loop() {
		_ = HashOf(data)
	}
}

// BenchmarkOwnRecord measures the primary's work for each record that it writes: encoding the change, hashing the
// record and adding it to the Chain.
func BenchmarkOwnRecord(b *testing.B) {
	c := &change.Change{Time: 1}
	for i := range 16 {
		c.Edits = append(c.Edits, change.Edit{Kind: change.EditPutMessage, Ref: change.Ref{QID: 1, Seq: change.Seq(i + 1)}, Value: bytes.Repeat([]byte("m"), 1<<10)})
	}
	b.ReportAllocs()
	for b.Loop() {
		body, err := appendBatch(newBody(0), c)
		if err != nil {
			b.Fatal(err)
		}
		body[recordHeaderBytes] = partFirst | partLast
		r := Record{Kind: KindBatch, Epoch: 1}
		data := r.seal(body)
		chain := NewChain(change.LogPosition{Epoch: 1})
		if _, err := chain.stepOwn(1, &r, HashOf(data)); err != nil {
			b.Fatal(err)
		}
	}
}

// A primary that loses its lease in the middle of a batch reads the remaining parts from the log, as a standby.
func TestChainCompletesOwnBatchFromLog(t *testing.T) {
	chain := NewChain(change.LogPosition{Epoch: 1})
	first := Record{Kind: KindBatch, Epoch: 1, Body: []byte("\x01aa")}
	hash := HashOf(first.Append(nil))
	if _, err := chain.stepOwn(1, &first, hash); err != nil {
		t.Fatal(err)
	}
	last := Record{Kind: KindBatch, Epoch: 1, Prev: hash, Body: []byte("\x02bb")}
	if s, err := chain.Step(2, last.Append(nil)); err != nil || string(s.Batch) != "aabb" {
		t.Errorf("Step returned batch %q and error %v, want aabb", s.Batch, err)
	}
}

func TestBatchHoldsAChangeWhoseLengthNeedsFiveBytes(t *testing.T) {
	tier.Slow(t)
	value := make([]byte, 1<<28)
	b, err := appendBatch(nil, &change.Change{Edits: []change.Edit{{Kind: change.EditPutRecord, Key: []byte("k"), Value: value}}})
	if err != nil {
		t.Fatal(err)
	}
	if got, err := decodeBatch(b); err != nil || len(got) != 1 || !bytes.Equal(got[0].Edits[0].Value, value) {
		t.Errorf("decoding returned %d changes and %v, want the original change", len(got), err)
	}
}
