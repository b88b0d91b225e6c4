package peers

import (
	"math"
	"reflect"
	"slices"
	"testing"

	"github.com/leasemq/broker/core/change"
)

func TestFeatureNeedsEveryNamedNode(t *testing.T) {
	const next Feature = "next"
	all := []Status{{Node: "a", Features: []Feature{next}}, {Node: "newer", Features: []Feature{"later", next}}, {Node: "older", Features: []Feature{"other"}}}
	for node, want := range map[string]bool{"newer": true, "older": false, "offline": false} {
		if got := Supported(all, next, "a", node); got != want {
			t.Errorf("Supported with the %s node = %v, want %v", node, got, want)
		}
	}
}

func TestLongestHistoryFitsInAResponse(t *testing.T) {
	w := newTestCluster(t)
	largest := change.LogPosition{Generation: math.MaxUint32, Epoch: math.MaxUint32, Seq: math.MaxUint64, Time: math.MaxInt64}
	next := largest
	next.Hash[0] = 1
	want := change.History{At: next, Transitions: slices.Repeat([]change.Transition{{From: largest, To: next}}, 1024)}
	w.serve(1, Options{History: func() (change.History, error) { return want, nil }})
	if got, err := w.peers.History(testContext(t), "n1"); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("History = %d transitions up to %+v, %v; want the served history", len(got.Transitions), got.At, err)
	}
}

func FuzzDecodeHistory(f *testing.F) {
	const at = `{"seq":1,"hash":"000102030405060708090a0b0c0d0e0f"}`
	f.Add([]byte(`{"at":` + at + `,"transitions":[[` + at + `,` + at + `]]}`))
	f.Add([]byte(`{"transitions":[[]]}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		h, err := DecodeHistory(data)
		if err != nil {
			return
		}
		s := Server{o: Options{History: func() (change.History, error) { return h, nil }}}
		if data, err = s.history(); err != nil {
			t.Fatal(err)
		}
		if again, err := DecodeHistory(data); err != nil || !reflect.DeepEqual(again, h) {
			t.Errorf("round trip of %+v = %+v, %v; want the original history", h, again, err)
		}
	})
}
