package record

import (
	"errors"
	"reflect"
	"testing"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
)

const storedRejection = "\x01\x03\x01q\x04dead\x03why\x00\x00\x00\x00\x00\x00\x01\x02"

func TestRejectionFormatIsFrozen(t *testing.T) {
	want := Rejection{Queue: "q", Reason: message.DeadLetterRejected, Fallback: "dead", Cause: "why", Seqs: []change.Seq{258}}
	if got, err := DecodeRejection([]byte(storedRejection)); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("DecodeRejection = %+v, %v; want %+v", got, err, want)
	}
	if got, want := RejectionName(1, 255), "rejection/0000000000000001/00000000000000ff"; got != want {
		t.Errorf("RejectionName = %q, want %q", got, want)
	}
}

func FuzzRejection(f *testing.F) {
	for n := range len(storedRejection) + 1 {
		f.Add([]byte(storedRejection[:n]))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		r, err := DecodeRejection(b)
		if errors.Is(err, change.ErrCorrupt) {
			return
		}
		if again, err := DecodeRejection(r.Append(nil)); err != nil || !reflect.DeepEqual(again, r) {
			t.Errorf("%+v decodes as %+v, %v", r, again, err)
		}
	})
}
