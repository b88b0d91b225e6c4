package peers

import (
	"reflect"
	"testing"

	"github.com/leasemq/broker/cluster"
)

func TestReportsAreHeard(t *testing.T) {
	w := newWorld(t)
	got := make(chan cluster.Report, 10)
	stop, err := w.ask(0, AskOptions{}).SubscribeReports(func(r cluster.Report) { got <- r })
	if err != nil {
		t.Fatal(err)
	}
	held := uint64(3)
	want := cluster.Report{Node: "n1", Generation: 2, Applied: 9, Durable: 7, Held: &held, Degraded: true}
	// A server learns of what another one's clients hear a moment later.
	other := w.ask(1, AskOptions{})
	eventually(t, "a report is heard", func() bool {
		other.Broadcast(cluster.Report{Node: "n1", Durable: 1}) // more than it has applied
		other.Broadcast(want)
		select {
		case r := <-got:
			if !reflect.DeepEqual(r, want) {
				t.Fatalf("heard %+v, want %+v", r, want)
			}
			return true
		default:
			return false
		}
	})
	if err := stop(); err != nil {
		t.Error(err)
	}
}

func TestBadReportsAreRefused(t *testing.T) {
	for _, bad := range []string{"", "[]", `{"node":""}`, `{"node":"a b"}`, `{"node":"a","applied":1,"durable":2}`, `{"node":"a","applied":-1}`} {
		if r, err := decodeReport([]byte(bad)); err == nil {
			t.Errorf("%s is taken for %+v", bad, r)
		}
	}
}
