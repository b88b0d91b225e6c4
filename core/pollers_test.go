package core_test

import (
	"testing"
	"time"
)

func TestPollerCountsForItsLatestQueueDuringAMinute(t *testing.T) {
	onNode(t, &node{}, func(t *testing.T, n *node) {
		want := func(a, b int) {
			t.Helper()
			if gotA, gotB := n.engine.Consumers("a"), n.engine.Consumers("b"); gotA != a || gotB != b {
				t.Errorf("the queues have %d and %d consumers, want %d and %d", gotA, gotB, a, b)
			}
		}
		first, second := n.client.NewPoller(), n.client.NewPoller()
		first.Polled("a")
		second.Polled("a")
		want(2, 0)
		time.Sleep(40 * time.Second)
		second.Polled("b")
		want(1, 1)
		time.Sleep(40 * time.Second)
		want(0, 1)
		second.Forget()
		want(0, 0)
	})
}
