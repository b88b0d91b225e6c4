package core_test

import (
	"slices"
	"testing"

	"github.com/leasemq/broker/core/settings"
)

// The Enqueued statistic counts every enqueued message. Purges and restarts do not reset it.
func TestEnqueuedCountsEnqueuedMessages(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		want := func(when string, want uint64) {
			t.Helper()
			if st, err := n.client.Stats(t.Context(), "q"); err != nil || st.Enqueued != want {
				t.Errorf("%s: Enqueued = %d (error %v), want %d", when, st.Enqueued, err, want)
			}
		}
		want("new", 0)
		publish(t, n, numbered(0, 3)...)
		want("sent", 3)
		if err := n.client.Purge(t.Context(), "q"); err != nil {
			t.Fatal(err)
		}
		want("purged", 3)
		publish(t, n, numbered(3, 1)...)
		n.close()
		n.open()
		want("started again", 4)
	})
}

// DeadLetterQueues lists the name of every queue that is configured as a dead-letter queue. A name appears once, even
// if several queues use it.
func TestDeadLetterQueuesAreListed(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		declareAll(t, n, "dead", "a/dead", "none")
		for source, dlq := range map[string]string{"a": "dead", "b": "dead", "c": "a/dead", "d": "gone"} {
			cfg := settings.DefaultQueueConfig(settings.KindStandard)
			cfg.Redelivery.DeadLetterQueue, cfg.Redelivery.MaxReceives = dlq, 1
			if _, _, err := n.client.Declare(t.Context(), source, cfg); err != nil {
				t.Fatal(err)
			}
		}
		want := func(after string, limit int, want ...string) {
			t.Helper()
			if got, err := n.client.DeadLetterQueues(t.Context(), after, limit); err != nil || !slices.Equal(got, want) {
				t.Errorf("DeadLetterQueues after %q = %q, %v; want %q", after, got, err, want)
			}
		}
		want("", 10, "dead", "gone", "a/dead")
		want("", 1, "dead")
		want("dead", 1, "gone")
		want("a/dead", 10)
		if err := n.client.Delete(t.Context(), "d"); err != nil {
			t.Fatal(err)
		}
		want("", 10, "dead", "a/dead")
	})
}
