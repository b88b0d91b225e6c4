package peers

import (
	"reflect"
	"testing"

	"github.com/leasemq/broker/cluster"
)

func TestReportsAreDelivered(t *testing.T) {
	w := newTestCluster(t)
	got := make(chan cluster.Report, 10)
	stop, err := w.client(0, ClientOptions{}).SubscribeReports(func(r cluster.Report) { got <- r })
	if err != nil {
		t.Fatal(err)
	}
	pinned := uint64(3)
	want := cluster.Report{Node: "n1", Generation: 2, Applied: 9, Durable: 7, Pinned: &pinned, Degraded: true}
	// Retry, because subscriptions take a moment to become active.
	other := w.client(1, ClientOptions{})
	eventually(t, "a report is received", func() bool {
		other.Broadcast(cluster.Report{Node: "n1", Durable: 1}) // must be dropped as invalid, because Durable exceeds Applied
		other.Broadcast(want)
		select {
		case r := <-got:
			if !reflect.DeepEqual(r, want) {
				t.Fatalf("received %+v, want %+v", r, want)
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
			t.Errorf("%s was accepted as %+v", bad, r)
		}
	}
}
