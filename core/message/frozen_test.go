package message

import (
	"encoding/hex"
	"reflect"
	"slices"
	"testing"
)

// This is the record that v0.1.0 stores. Never change it; see docs/reference/compatibility.md.
func TestFrozenRecord(t *testing.T) {
	const frozen = "061f76000000000001050000000000000000000000000000060000001000000000000201670164016301740300000000000000030401710300017506" +
		"537472696e670131010173000132020170000133626f6479"
	m := Message{
		Body: []byte("body"), Group: "g", DedupID: "d", ContentType: "c", Topic: "t", Priority: 7, Origin: OriginAMQP,
		Attributes: []Attribute{
			{Kind: AttributeUser, Name: "u", Type: "String", Value: []byte("1")},
			{Kind: AttributeSystem, Name: "s", Value: []byte("2")},
			{Kind: AttributeProperty, Name: "p", Value: []byte("3")},
		},
		Imported: &ImportedDeadLetter{DeadLetter{Source: "q", Reason: DeadLetterRejected, FirstAt: 3}, 4},
	}
	id := ID{5, 15: 6}
	record := AppendRecord(nil, &m, id, m.CountedBytes(), 1, 2)
	if got := hex.EncodeToString(record); got != frozen {
		t.Errorf("the message is encoded as %s, want %s", got, frozen)
	}

	var got Stored
	if err := Decode(record, &got); err != nil {
		t.Fatal(err)
	}
	want := Stored{
		ID: id, EnqueuedAt: 1, ExpiresAt: 2, Priority: 7, Origin: OriginAMQP, DeadLetter: m.Imported.DeadLetter, PriorReceives: 4,
		Group: []byte("g"), DedupID: []byte("d"), ContentType: []byte("c"), Topic: []byte("t"), Body: m.Body,
		attributes: got.attributes, attributeCount: 3,
	}
	if attributes := slices.Collect(got.Attributes); !reflect.DeepEqual(got, want) || !reflect.DeepEqual(attributes, m.Attributes) {
		t.Errorf("the record decodes as %+v with the attributes %+v, want %+v with %+v", got, attributes, want, m.Attributes)
	}
}

// This is the entry of a history that v0.2.0 stores.
func TestFrozenEntry(t *testing.T) {
	const frozen = "06804000000000000905000000000000000000000000000000000000040d01000000000000000701026279626f6479"
	want := Finished{Outcome: DeadLettered, Attempts: 2, SentAt: 1, Seq: 7, By: "by"}
	s := Stored{ID: ID{5}, EnqueuedAt: 9, Priority: 4, Body: []byte("body")}
	s.SetFinished(want.Append(nil))
	record := Reencode(&s, len(s.Body))
	if got := hex.EncodeToString(record); got != frozen {
		t.Errorf("the entry is encoded as %s, want %s", got, frozen)
	}
	if err := Decode(record, &s); err != nil {
		t.Fatal(err)
	}
	if got, _ := s.Finished(); got != want {
		t.Errorf("the entry decodes as %+v, want %+v", got, want)
	}
	if want := []Outcome{Acknowledged, DeadLettered, Expired, Discarded}; !slices.Equal(Outcomes(), want) {
		t.Errorf("the outcomes are %q, want %q", Outcomes(), want)
	}
}

// Records hold these values as numbers, so a new value must come last.
func TestFrozenEnumerations(t *testing.T) {
	origins := []Origin{OriginCore, OriginSQS, OriginSTOMP, OriginMQTT, OriginAdmin, OriginOpenWire, OriginAMQP, OriginPlugin}
	if want := []Origin{0, 1, 2, 3, 4, 5, 6, 15}; !slices.Equal(origins, want) {
		t.Errorf("the origins are %d, want %d", origins, want)
	}
	reasons := []DeadLetterReason{DeadLetterNone, DeadLetterMaxReceives, DeadLetterExpired, DeadLetterRejected}
	if want := []DeadLetterReason{0, 1, 2, 3}; !slices.Equal(reasons, want) {
		t.Errorf("the dead-letter reasons are %d, want %d", reasons, want)
	}
}
