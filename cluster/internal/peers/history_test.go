package peers

import (
	"math"
	"reflect"
	"slices"
	"testing"

	"github.com/leasemq/broker/core/change"
)

func TestFeatureNeedsEveryNamedNode(t *testing.T) {
	all := []Status{{Node: "a", Features: features()}, {Node: "newer", Features: append(features(), "future")}, {Node: "older"}}
	for node, want := range map[string]bool{"newer": true, "older": false, "offline": false} {
		if got := Supported(all, FeatureHistory, "a", node); got != want {
			t.Errorf("Supported with the %s node = %v, want %v", node, got, want)
		}
	}
}

func TestHistoryIsRequestedOnlyIfSupported(t *testing.T) {
	w := newTestCluster(t)
	largest := change.LogPosition{Generation: math.MaxUint32, Epoch: math.MaxUint32, Seq: math.MaxUint64, Time: math.MaxInt64}
	next := largest
	next.Hash[0] = 1
	want := change.History{At: next, Transitions: slices.Repeat([]change.Transition{{From: largest, To: next}}, 1024)}
	w.serve(1, Options{History: func() (change.History, error) { return want, nil }})
	s, err := w.peers.Status(testContext(t), "n1")
	if err != nil {
		t.Fatal(err)
	}
	if got, err := w.peers.History(testContext(t), s); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("History = %d transitions up to %+v, %v; want the served history", len(got.Transitions), got.At, err)
	}
	s.Features = nil
	if got, err := w.peers.History(testContext(t), s); err != nil || got.At != s.Position() || got.Transitions != nil {
		t.Errorf("for a node without FeatureHistory, History returned %d transitions, position %+v, error %v; want only the position from the node's status",
			len(got.Transitions), got.At, err)
	}
}

func FuzzDecodeHistory(f *testing.F) {
	const at = `{"seq":1,"hash":"000102030405060708090a0b0c0d0e0f"}`
	f.Add([]byte(`{"at":` + at + `,"transitions":[[` + at + `,` + at + `]]}`))
	f.Add([]byte(`{"transitions":[[]]}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		h, err := decodeHistory(data)
		if err != nil {
			return
		}
		s := Server{o: Options{History: func() (change.History, error) { return h, nil }}}
		if data, err = s.history(); err != nil {
			t.Fatal(err)
		}
		if again, err := decodeHistory(data); err != nil || !reflect.DeepEqual(again, h) {
			t.Errorf("round trip of %+v = %+v, %v; want the original history", h, again, err)
		}
	})
}
