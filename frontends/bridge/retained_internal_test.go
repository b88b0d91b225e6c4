package bridge

import (
	"bytes"
	"testing"
)

func TestStoredAgreementStaysReadable(t *testing.T) {
	const stored = "0123456789abcdef" + // ID
		"\x00\x00\x00\x00\x00\x00\x00\x01" + // hash
		"\x00\x00\x00\x02" + // epoch
		"\x00\x00\x00\x00\x00\x00\x00\x03" + // expiry
		"\x00\x01" + // flags
		"a\x00b/a"
	want := &agreement{topics: topicPair{"a", "b/a"}, agreedValue: agreedValue{Hash: 1, Epoch: 2, ExpiresAt: 3}}
	copy(want.ID[:], stored)
	if got, err := decodeAgreement([]byte(stored)); !want.equal(got) {
		t.Errorf("got %+v, error %v; want %+v", got, err, want)
	}
}

func FuzzAgreement(f *testing.F) {
	f.Add((&agreement{topics: topicPair{"a", "b/a"}, agreedValue: agreedValue{Hash: 1, Epoch: 2, ExpiresAt: 3, Refused: true}}).encode())
	f.Add((&agreement{topics: topicPair{"a", "b/a"}, aside: asideValue{Hash: 1}}).encode())
	f.Add([]byte("short"))
	f.Fuzz(func(t *testing.T, input []byte) {
		a, err := decodeAgreement(input)
		if err != nil {
			return
		}
		again, err := decodeAgreement(a.encode())
		if err != nil || *again != *a || !bytes.Contains(input, []byte(a.topics.remote)) {
			t.Errorf("got %+v and then %+v, error %v", a, again, err)
		}
	})
}
