package core_test

import (
	"fmt"
	"maps"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/internal/meter"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
)

// survey returns the totals and the activity of each visited queue.
func survey(t *testing.T, n *node) (core.Totals, map[string]core.Activity) {
	t.Helper()
	queues := map[string]core.Activity{}
	totals, err := n.engine.Survey(t.Context(), func(a core.Activity) { queues[a.Name] = a })
	if err != nil {
		t.Fatal(err)
	}
	return totals, queues
}

// settleNext receives one message from queue "q" and settles it.
func settleNext(t *testing.T, n *node, action core.SettleAction) {
	t.Helper()
	got, err := n.client.Receive(t.Context(), "q", core.ReceiveOptions{Max: 1, Visibility: time.Minute}, nil)
	if err != nil || len(got) != 1 {
		t.Fatalf("Receive = %d messages, %v; want 1", len(got), err)
	}
	errs, err := n.client.Settle(t.Context(), "q", []core.Settlement{{Receipt: got[0].Receipt, Action: action}}, nil)
	if err != nil || errs[0] != nil {
		t.Fatalf("Settle = %v, %v", errs, err)
	}
}

// awaitEviction lets enough sweeps run to unload all idle queues.
func awaitEviction(t *testing.T, n *node) {
	t.Helper()
	time.Sleep(5 * time.Minute)
	synctest.Wait()
	if core.IsLoaded(n.engine, "q") {
		t.Fatal("the idle queue is still loaded")
	}
}

func TestCountersSurviveEvictionAndPurge(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		if _, err := n.client.Configure(t.Context(), "q", func(c *settings.QueueConfig) error {
			c.Redelivery.DeadLetterQueue, c.Redelivery.MaxReceives = "dead", 5
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		publish(t, n, text("acknowledged"), text("dead"), core.Message{Body: []byte("expires"), TTL: time.Second}, text("purged"))
		settleNext(t, n, core.SettleRelease)
		settleNext(t, n, core.SettleDelete)
		settleNext(t, n, core.SettleDeadLetter)
		awaitEviction(t, n)
		want := core.Counters{Published: 4, Delivered: 3, Redelivered: 1, Acknowledged: 1, DeadLettered: 1, Expired: 1}
		if got := n.engine.Counters("q"); got != want {
			t.Errorf("after eviction: counters = %+v, want %+v", got, want)
		}
		if err := n.client.Purge(t.Context(), "q"); err != nil {
			t.Fatal(err)
		}
		if _, queues := survey(t, n); queues["q"].Counters != want || queues["q"].Messages != 0 {
			t.Errorf("after a purge: activity = %+v, want no messages and %+v", queues["q"], want)
		}
		if err := n.client.Delete(t.Context(), "q"); err != nil {
			t.Fatal(err)
		}
		want.Published++ // the dead letter entered queue "dead"
		if got, _ := survey(t, n); got != (core.Totals{Queues: 1, Messages: 1, Enqueued: 1, Counters: want}) {
			t.Errorf("after deletion: totals = %+v, want only the dead letter and %+v", got, want)
		}
	})
}

func TestSurveyIncludesUnqueueTable(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		declareAll(t, n, "a", "b")
		publish(t, n, numbered(0, 3)...)
		if _, err := n.client.Publish(t.Context(), "b", numbered(0, 2), nil); err != nil {
			t.Fatal(err)
		}
		n.close()
		n.open()
		publish(t, n, numbered(3, 1)...)
		totals, queues := survey(t, n)
		got := map[string]int64{}
		for name, a := range queues {
			got[name] = a.Messages
		}
		if want := map[string]int64{"a": 0, "b": 2, "q": 4}; !maps.Equal(got, want) || totals.Messages != 6 || totals.Enqueued != 6 {
			t.Errorf("survey = %v, %+v; want %v", got, totals, want)
		}
		if core.IsLoaded(n.engine, "b") {
			t.Error("the survey loaded queue b")
		}
	})
}

func TestSurveyTotalsIncludeQueuesWithoutMeters(t *testing.T) {
	tier.Integration(t)
	tier.NoRace(t)
	onNode(t, new(node), func(t *testing.T, n *node) {
		const idle = 10_050
		for i := range idle {
			declareAll(t, n, fmt.Sprintf("idle%05d", i))
		}
		publish(t, n, text("x"))
		check := func(when string, queues int) {
			t.Helper()
			totals, visited := survey(t, n)
			if totals.Queues != queues || totals.Messages != 1 || visited["q"].Messages != 1 || len(visited) >= idle {
				t.Errorf("%s: totals = %+v with %d queues visited; want %d queues, 1 message and fewer visits", when, totals, len(visited), queues)
			}
		}
		awaitEviction(t, n)
		check("after eviction", idle+1)
		for i := idle - 100; i < idle; i++ {
			if err := n.client.Delete(t.Context(), fmt.Sprintf("idle%05d", i)); err != nil {
				t.Fatal(err)
			}
		}
		check("after deletions", idle-99)
	})
}

func TestIdleMetersFollowTheMemoryLimit(t *testing.T) {
	const sessions = 111_000
	table := meter.NewTable(0, core.MaxIdleMeters(512<<20), func(string) bool { return true }) // a node with 1 GiB
	for i := range sessions {
		name := fmt.Sprint(i)
		m := table.Load(name, 1, false, meter.Backlog{Messages: 1}, true)
		m.Published.Add(1)
		table.Unload(name, m)
		if c, _ := table.Counters(name); c.Published != 1 {
			t.Fatalf("idle queue %d has lost its counters", i)
		}
	}
}

func TestSurveyRangeVisitsQueuesWithoutMeters(t *testing.T) {
	onNode(t, &node{tune: func(o *core.Options) { o.BindingBytes = 1 }}, func(t *testing.T, n *node) {
		for i, name := range []string{"a", "b", "c", "d"} {
			declareAll(t, n, name)
			if _, err := n.client.Publish(t.Context(), name, numbered(0, i+1), nil); err != nil {
				t.Fatal(err)
			}
		}
		awaitEviction(t, n)
		check := func(after, last, want string, maxSkipped int64) {
			t.Helper()
			got := ""
			err := n.engine.SurveyRange(t.Context(), after, last, func(a core.Activity) { got += fmt.Sprint(a.Name, a.Messages) })
			if totals, _ := survey(t, n); err != nil || got != want || totals.MaxSkipped != maxSkipped {
				t.Errorf("visited %q (error %v) with MaxSkipped %d, want %q and %d", got, err, totals.MaxSkipped, want, maxSkipped)
			}
		}
		check("a", "c", "b2c3", 4)
		if err := n.client.Delete(t.Context(), "d"); err != nil {
			t.Fatal(err)
		}
		check("", "", "a1b2c3q0", 3)
	})
}

func TestOldestAtAdvancesWhileQueueIsNeverEmpty(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		first := n.engine.Now()
		publish(t, n, text("first"))
		time.Sleep(time.Minute)
		second := n.engine.Now()
		publish(t, n, text("second"))
		want := func(when string, want int64) {
			t.Helper()
			if got := n.engine.OldestAt("q"); got != want {
				t.Errorf("%s: OldestAt = %d, want %d", when, got, want)
			}
		}
		want("two messages", first)
		settleNext(t, n, core.SettleDelete)
		want("first deleted", second)
		settleNext(t, n, core.SettleRelease)
		awaitEviction(t, n)
		want("released and unloaded", second)
		settleNext(t, n, core.SettleDelete)
		want("empty", 0)
	})
}

func TestConsumersCountsSubscribersAndLongPollsOnce(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		subscriber, watch := n.attach("q", core.AttachOptions{}), core.NewWatch(func() {})
		take(t, n, core.ReceiveOptions{Max: 1, Watch: watch})
		go func() { _, _ = n.client.Receive(t.Context(), "q", core.ReceiveOptions{Max: 1, Wait: time.Second}, nil) }()
		synctest.Wait()
		if got := n.engine.Consumers("q"); got != 2 {
			t.Errorf("Consumers = %d, want 2", got)
		}
		watch.Cancel()
		subscriber.Close()
		time.Sleep(2 * time.Second)
		if got := n.engine.Consumers("q"); got != 0 {
			t.Errorf("Consumers = %d after all have left, want 0", got)
		}
	})
}
