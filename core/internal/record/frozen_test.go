package record

import (
	"encoding/hex"
	"reflect"
	"testing"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/message"
)

// checkFrozen checks that want is stored as the given hexadecimal bytes, and that those bytes decode to want.
func checkFrozen[T any](t *testing.T, want T, encode func(T, []byte) []byte, decode func([]byte) (T, error), frozen string) {
	t.Helper()
	if got := hex.EncodeToString(encode(want, nil)); got != frozen {
		t.Errorf("%T is encoded as %s, want %s", want, got, frozen)
	}
	b, _ := hex.DecodeString(frozen) // checked by the comparison above
	if got, err := decode(b); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("the frozen %T decodes as %+v, %v; want %+v", want, got, err, want)
	}
}

// These are the values that v0.1.0 stores. Never change their bytes; see docs/reference/compatibility.md.
func TestFrozenValues(t *testing.T) {
	checkFrozen(t, QueueState{
		Messages: 1, Bytes: 2, Received: 3, Delayed: 4, Cursor: 500, DueCursor: 6, DueSeq: 507, OldState: 480, Ordinal: 9,
		Watermark: 510, OldestAt: 11, Shared: 12,
	}, func(s QueueState, b []byte) []byte { return s.Append(b) }, DecodeQueueState, "02ff1f01020304f40306090b28150f0c")
	checkFrozen(t, Lane{Cursor: 300, Count: 2}, Lane.Append, DecodeLane, "01ac0202")
	checkFrozen(t, Lane{Cursor: 300, Count: 2, Head: Head{298, 5, 6}}, Lane.Append, DecodeLane, "02ac0202030506")
	checkFrozen(t, Dedup{Seq: 1, ID: message.ID{2, 15: 3}, SentAt: 4, Group: 5}, Dedup.Append, DecodeDedup,
		"0100000000000000010000000000000004020000000000000000000000000000030000000000000005")
	checkFrozen(t, 300, func(n int64, b []byte) []byte { return AppendSegment(b, n) }, DecodeSegment, "01ac02")

	const name = "binding/006/orders/eu/#"
	if got := BindingName("orders", "eu/#"); got != name {
		t.Errorf("the binding is named %q, want %q", got, name)
	}
	checkFrozen(t, Binding{
		Queue: "orders", Filter: "eu/#", QueueID: 300, Origin: message.OriginMQTT, QoS: 1, Accept: 2, NoLocal: "self", Selector: "a=1", Data: []byte{7},
		Users: []access.User{{Name: "ann", ClientID: "c", Groups: []string{"g", "h"}, Listed: true}, {Name: "bob"}},
	}, func(v Binding, b []byte) []byte { return v.Append(b) }, func(b []byte) (Binding, error) { return DecodeBinding(name, b) },
		"01ac020301020473656c66010703613d310103616e6e016302016701680003626f620000")
}
