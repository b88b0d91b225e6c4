package core_test

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// reject fails the delivery of the queue's next message.
func (n idleNode) reject(queue string) {
	n.t.Helper()
	got, err := n.client.Receive(n.t.Context(), queue, core.ReceiveOptions{Max: 1}, nil)
	if err != nil || len(got) != 1 {
		n.t.Fatalf("received %d messages with error %v, want 1", len(got), err)
	}
	settlement := core.Settlement{Receipt: got[0].Receipt, Action: core.SettleReject}
	errs, err := n.client.Settle(n.t.Context(), queue, []core.Settlement{settlement}, nil)
	n.must(nil, errors.Join(append(errs, err)...))
}

func (n idleNode) restart() {
	n.close()
	n.open()
}

func (n idleNode) expectMessages(queue string, want int64) {
	n.t.Helper()
	synctest.Wait()
	if st, err := n.client.Stats(n.t.Context(), queue); err != nil || st.Messages != want {
		n.t.Fatalf("%s has %d messages, with error %v; want %d", queue, st.Messages, err, want)
	}
}

func TestWaitingRetryIsNoPollingConsumerAfterARestart(t *testing.T) {
	withIdleNode(t, func(n idleNode) {
		n.declare(settings.QueueConfig{Redelivery: settings.Redelivery{InitialDelay: time.Hour}}, "q")
		n.send("q")
		n.reject("q")
		n.restart()
		n.expectMessages("q", 1)
		if n.engine.Polling("q") {
			t.Error("the queue has a polling consumer")
		}
		time.Sleep(2 * time.Hour)
		n.must(n.client.Receive(n.t.Context(), "q", core.ReceiveOptions{Max: 1, Visibility: time.Hour}, nil))
		if !n.engine.Polling("q") {
			t.Error("the client that holds the message is not reported")
		}
	})
}

func TestDeadLettersOutliveTheirSource(t *testing.T) {
	withIdleNode(t, func(n idleNode) {
		n.declare(settings.QueueConfig{}, "dead", "other")
		n.declare(settings.QueueConfig{Redelivery: settings.Redelivery{DeadLetterQueue: "dead", MaxReceives: 1}}, "q")
		n.send("q", "other")
		n.engine.Catalog().DeadLetterHolders()
		n.reject("q")
		n.must(nil, n.client.Delete(n.t.Context(), "q"))
		for range 2 {
			if got := n.engine.Catalog().DeadLetterHolders(); !slices.Equal(got, []string{"dead"}) {
				t.Errorf("the holders are %q, want dead", got)
			}
			n.restart()
		}
		n.must(nil, n.client.Purge(n.t.Context(), "dead"))
		n.send("dead")
		if is, err := n.engine.Catalog().IsDeadLetterQueue("dead"); is || err != nil {
			t.Errorf("a queue that is used for other messages is a dead-letter queue: %v, %v", is, err)
		}
	})
}
