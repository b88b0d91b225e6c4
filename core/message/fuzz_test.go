package message

import (
	"bytes"
	"errors"
	"reflect"
	"slices"
	"testing"

	"github.com/leasemq/broker/core/change"
)

// sampleRecords returns full, empty, dead-lettered and shared-body records.
func sampleRecords() [][]byte {
	full := Message{
		Body: []byte("body"), Group: "g", DedupID: "d", ContentType: "text/plain", Priority: 9, Origin: OriginMQTT,
		Attributes: []Attribute{
			{Kind: AttributeUser, Name: "price", Type: "Number.int", Value: []byte("12")},
			{Kind: AttributeSystem, Name: "AWSTraceHeader", Type: "String", Value: []byte("Root=1")},
			{Kind: AttributeProperty, Name: "", Value: nil},
		},
	}
	id := ID{1, 2, 3, 4, 5, 6, 0x47, 8, 0x89}
	records := [][]byte{
		AppendRecord(nil, &full, id, full.CountedBytes(), 1_700_000_000_000, 1_700_000_060_000),
		AppendRecord(nil, &Message{}, ID{}, 0, 0, 0),
	}
	var s Stored
	if err := Decode(records[0], &s); err != nil {
		panic(err)
	}
	s.DeadLetter, s.PriorReceives = DeadLetter{Source: "orders", Reason: DeadLetterMaxReceives, FirstAt: 1_700_000_030_000}, 4
	records = append(records, Reencode(&s, full.CountedBytes()))
	shared := SharedRecord(records[0], len(full.Body))
	RecordRef(shared).Set(7, 9)
	records = append(records, DetachedRecord(AppendRecord(nil, &Message{}, ID{}, 0, 1, 2), 10, Insertion{At: 3, Text: []byte("x")}))
	return append(records, shared, shared[:len(shared)-len(full.Body)-1])
}

func attributesOf(s *Stored) []Attribute {
	var out []Attribute
	s.Attributes(func(a Attribute) bool {
		out = append(out, a)
		return true
	})
	return out
}

// FuzzDecodeRecord checks that decoding never panics and that the decoded fields are no larger than the record. It also
// checks that encoding a decoded record and decoding it again returns the same message.
func FuzzDecodeRecord(f *testing.F) {
	for _, rec := range sampleRecords() {
		f.Add(rec)
		f.Add(rec[:len(rec)-5])
		corrupt := bytes.Clone(rec)
		copy(corrupt[min(recordHeaderBytes, len(corrupt)):], "\xff\xff\xff\xff") // corrupt the CountedBytes field, if the record has one
		f.Add(corrupt)
	}
	f.Fuzz(func(t *testing.T, rec []byte) {
		kept := bytes.Clone(rec)
		var s Stored
		if err := Decode(rec, &s); err != nil {
			if !errors.Is(err, change.ErrCorrupt) {
				t.Fatalf("error does not wrap ErrCorrupt: %v", err)
			}
			return
		}
		if f, ok := s.Finished(); ok {
			var short Stored
			err := Decode(WithoutContent(rec), &short)
			f.ContentDropped = true
			if got, _ := short.Finished(); err != nil || got != f {
				t.Fatalf("without its content, the entry has %+v, want %+v: %v", got, f, err)
			}
		}
		attributes := attributesOf(&s)
		if len(attributes) != s.attributeCount || len(attributes) > MaxStoredAttributes {
			t.Fatalf("decoded %d attributes and attributeCount is %d, want equal counts within MaxStoredAttributes", len(attributes), s.attributeCount)
		}
		if n := len(s.Group) + len(s.DedupID) + len(s.ContentType) + len(s.Body); n > len(rec) {
			t.Fatalf("decoded fields total %d bytes, but the record has only %d", n, len(rec))
		}
		if s.DeadLetter.Reason == DeadLetterNone {
			s.DeadLetter, s.PriorReceives = DeadLetter{}, 0 // Reencode omits these fields if there is no dead-letter reason
		}
		if s.ref != nil {
			s.Body = nil // Reencode writes only the reference to a shared body
		}
		var again Stored
		if err := Decode(Reencode(&s, int(CountedBytes(rec))), &again); err != nil {
			t.Fatalf("decode after re-encoding: %v", err)
		}
		if got := attributesOf(&again); !reflect.DeepEqual(got, attributes) {
			t.Fatalf("attributes after a round trip = %v, want %v", got, attributes)
		}
		// Ignore non-minimal length encodings and the difference between empty and nil fields.
		s.attributes, again.attributes = nil, nil
		for _, name := range []*[]byte{&s.Group, &s.DedupID, &s.ContentType, &s.Topic, &again.Group, &again.DedupID, &again.ContentType, &again.Topic} {
			if len(*name) == 0 {
				*name = nil
			}
		}
		if !reflect.DeepEqual(again, s) {
			t.Fatalf("round trip returned\n%+v\nwant\n%+v", again, s)
		}
		if !bytes.Equal(rec, kept) {
			t.Fatal("the input record was modified")
		}
	})
}

// FuzzMessageRecord checks that encoding a message and decoding it returns the same message.
func FuzzMessageRecord(f *testing.F) {
	f.Add([]byte("body"), "group", "dedup", "text/plain", "name", "String", []byte("value"), byte(4), int64(1), int64(2))
	f.Add([]byte{}, "", "", "", "", "", []byte{}, byte(0), int64(0), int64(MaxTime))
	f.Fuzz(func(t *testing.T, body []byte, group, dedup, contentType, name, kind string, value []byte, priority byte, at, expires int64) {
		priority %= MaxPriority + 1
		m := Message{
			Body: body, Group: group, DedupID: dedup, ContentType: contentType, Priority: PriorityOf(priority),
			Attributes: []Attribute{{Name: name, Type: kind, Value: value}, {Kind: AttributeSystem, Name: kind}},
		}
		id := NewID()
		at, expires = min(max(at, 0), MaxTime), min(max(expires, 0), MaxTime)
		rec := AppendRecord(nil, &m, id, m.CountedBytes(), at, expires)
		if len(rec) > m.MaxRecordBytes(m.CountedBytes()) {
			t.Errorf("record has %d bytes, but MaxRecordBytes is %d", len(rec), m.MaxRecordBytes(m.CountedBytes()))
		}
		var s Stored
		if err := Decode(rec, &s); err != nil {
			t.Fatal(err)
		}
		switch {
		case s.ID != id, s.EnqueuedAt != at, s.ExpiresAt != expires, s.Priority != priority,
			string(s.Group) != group, string(s.DedupID) != dedup, string(s.ContentType) != contentType,
			!bytes.Equal(s.Body, body):
			t.Errorf("decoded message %+v differs from the original", s)
		}
		same := func(a, b Attribute) bool {
			return a.Kind == b.Kind && a.Name == b.Name && a.Type == b.Type && bytes.Equal(a.Value, b.Value)
		}
		if got := attributesOf(&s); !slices.EqualFunc(got, m.Attributes, same) {
			t.Errorf("decoded attributes %+v differ from the original", got)
		}
		if CountedBytes(rec) != int64(m.CountedBytes()) {
			t.Errorf("CountedBytes = %d, want %d", CountedBytes(rec), m.CountedBytes())
		}
	})
}

func TestRecordWithTooManyAttributesIsRefused(t *testing.T) {
	m := Message{Attributes: make([]Attribute, MaxStoredAttributes+1), Body: []byte("body")}
	var s Stored
	err := Decode(AppendRecord(nil, &m, ID{1}, 0, 0, 0), &s)
	if !errors.Is(err, change.ErrCorrupt) {
		t.Errorf("got %v and body %q, want ErrCorrupt", err, s.Body)
	}
}

func sampleReceipt() Receipt {
	return Receipt{
		Queue: 1<<40 + 1, Receives: 3, Nonce: 0xdeadbeef,
		Ref: change.Ref{QID: 1<<40 + 2, Place: change.Place{Kind: change.PlaceGroup, N: 1 << 63}, Seq: 1<<40 + 9},
	}
}

// FuzzParseHandle checks that receipt handles cannot be forged. A handle may be accepted only if the test itself signed
// it with the right key.
func FuzzParseHandle(f *testing.F) {
	key := ReceiptKey{K0: 0x0123456789abcdef, K1: 0xfedcba9876543210}
	other := ReceiptKey{K0: 0x0123456789abcdef, K1: 0xfedcba9876543211}
	genuine := map[string]Receipt{}
	for _, r := range []Receipt{sampleReceipt(), {}, {Ref: change.Ref{Place: change.Place{Kind: 255}}}} {
		h := string(key.AppendHandle(nil, r))
		genuine[h] = r
		genuine[urlSafe(h)] = r
		f.Add(urlSafe(h))
		f.Add(urlSafe(h) + "\n")
		f.Add(h)
		f.Add(string(other.AppendHandle(nil, r)))
		f.Add(h[1:] + "A")
	}
	f.Fuzz(func(t *testing.T, h string) {
		r, err := key.ParseHandle(h)
		if err != nil {
			if err != ErrBadReceipt {
				t.Fatalf("got %v, want ErrBadReceipt", err)
			}
			if _, ok := genuine[h]; ok {
				t.Fatalf("genuine handle %s is refused", h)
			}
			return
		}
		if want, ok := genuine[h]; !ok || r != want {
			t.Fatalf("forged handle %s is accepted as %+v", h, r)
		}
	})
}

// FuzzReceipt checks that encoding a Receipt as a handle and decoding it returns the same Receipt. It also checks that
// the handle is rejected if one of its bits is flipped.
func FuzzReceipt(f *testing.F) {
	r := sampleReceipt()
	f.Add(uint64(r.Queue), uint64(r.Ref.QID), byte(r.Ref.Place.Kind), r.Ref.Place.N, uint64(r.Ref.Seq), r.Receives, r.Nonce, uint64(5), uint64(6), uint16(7))
	f.Fuzz(func(t *testing.T, queue, qid uint64, kind byte, n, seq uint64, receives, nonce uint32, k0, k1 uint64, flip uint16) {
		key := ReceiptKey{K0: k0, K1: k1}
		r := Receipt{
			Queue: change.QID(queue), Ref: change.Ref{QID: change.QID(qid), Place: change.Place{Kind: change.PlaceKind(kind), N: n}, Seq: change.Seq(seq)},
			Receives: receives, Nonce: nonce,
		}
		h := key.AppendHandle([]byte("x"), r)[1:]
		if len(h) != ReceiptHandleBytes {
			t.Fatalf("handle of %d bytes, want %d", len(h), ReceiptHandleBytes)
		}
		got, err := key.ParseHandle(string(h))
		if err != nil || got != r {
			t.Fatalf("the handle parsed as %+v, %v; want %+v", got, err, r)
		}
		i := int(flip) % (8 * len(h))
		h[i/8] ^= 1 << (i % 8)
		if got, err := key.ParseHandle(string(h)); err == nil {
			t.Fatalf("a handle with bit %d flipped was accepted as %+v", i, got)
		}
	})
}

// FuzzDecodeCarried checks that a message that the decoder accepts is the same after a further hop.
func FuzzDecodeCarried(f *testing.F) {
	for _, rec := range sampleRecords()[:3] {
		var s Stored
		if err := Decode(rec, &s); err != nil {
			f.Fatal(err)
		}
		data := append(s.AppendCarried(nil, "a/b", 1_700_000_000_000), s.Body...)
		if _, err := DecodeCarried(data); err != nil {
			f.Fatal(err)
		}
		f.Add(data)
		f.Add(data[:len(data)/2])
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		first, err := DecodeCarried(data)
		if err != nil {
			if !errors.Is(err, ErrInvalidCarried) {
				t.Fatalf("unexpected error %v", err)
			}
			return
		}
		s := Stored{ID: first.ID, Origin: first.Origin, Group: []byte(first.Group), ContentType: []byte(first.ContentType), Topic: []byte(first.Topic)}
		for _, a := range first.Attributes {
			s.attributes, s.attributeCount = appendAttribute(s.attributes, &a), s.attributeCount+1
		}
		second, err := DecodeCarried(append(s.AppendCarried(nil, first.Path(), 0), first.Body...))
		second.Priority, second.TTL, second.Imported = first.Priority, first.TTL, first.Imported
		if err != nil || !reflect.DeepEqual(first.Message, second.Message) {
			t.Fatalf("got %+v and the error %v, want %+v", second.Message, err, first.Message)
		}
	})
}
