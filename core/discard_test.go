package core_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/settings"
)

func TestUndeliverableMessagesAreCounted(t *testing.T) {
	onNode(t, &node{}, func(t *testing.T, n *node) {
		limited := settings.QueueConfig{Redelivery: settings.Redelivery{DeadLetterQueue: "dlq", MaxReceives: 1, PersistentOnly: true}}
		for name, cfg := range map[string]settings.QueueConfig{"plain": {}, "limited": limited, "small": {MaxMessageBytes: 1024}} {
			if _, _, err := n.client.Declare(t.Context(), name, cfg, core.Binding{Filter: "t"}); err != nil {
				t.Fatal(err)
			}
		}
		transient := []core.Attribute{{Kind: core.AttributeProperty, Name: "persistent", Value: []byte("false")}}
		body := make([]byte, 2048)
		publishTo(t, n, core.TopicPublish{Topic: "t", Messages: []core.Message{{Origin: core.OriginSTOMP, Body: body, Attributes: transient}}})
		takeBody(t, n, "plain", body, core.SettleDeadLetter)
		for range 2 {
			if _, err := n.client.Receive(t.Context(), "limited", core.ReceiveOptions{Max: 1, Visibility: time.Second}, nil); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Minute)
		}
		for _, reason := range []discard.Reason{discard.TooLarge, discard.Rejected, discard.MaxReceives} {
			if got := n.engine.Discarded(reason); got != 1 {
				t.Errorf("the engine counted discards for reason %v: got %d, want 1", reason, got)
			}
		}
	})
}

// truncating is a Store that cuts the last byte off each message that is read individually.
type truncating struct{ core.Store }

func (s truncating) Message(ref core.Ref) ([]byte, error) {
	rec, err := s.Store.Message(ref)
	return rec[:max(0, len(rec)-1)], err
}

func TestDamagedMessageIsDeadLettered(t *testing.T) {
	onNode(t, &node{tune: func(o *core.Options) { o.Store = truncating{o.Store} }}, func(t *testing.T, n *node) {
		cfg := settings.QueueConfig{Redelivery: settings.Redelivery{DeadLetterQueue: "q", MaxReceives: 1}}
		if _, _, err := n.client.Declare(t.Context(), "source", cfg, core.Binding{Filter: "t"}); err != nil {
			t.Fatal(err)
		}
		publishTo(t, n, core.TopicPublish{Topic: "t", Messages: make([]core.Message, 1)}) // the body is empty, so cutting the last byte corrupts the header
		takeBody(t, n, "source", nil, core.SettleDeadLetter)
		got, err := n.client.Receive(t.Context(), "q", core.ReceiveOptions{Max: 1, Wait: time.Minute}, nil)
		if err != nil || len(got) != 1 || len(got[0].Body) == 0 || !strings.Contains(string(got[0].FailureCause()), "damaged") {
			t.Errorf("got the dead letters %v, error %v; want one that holds the damaged record", got, err)
		}
	})
}

func TestUsedShareRefusesThePublishIfTheSubscriberMayPublish(t *testing.T) {
	tune := func(o *core.Options) { o.Space = func() (int64, int64) { return 1 << 20, 100 << 10 } }
	withUsers(t, tune, func(t *testing.T, n *aclNode) {
		large := core.Message{Body: make([]byte, 200<<10)}
		n.ok(n.declare("bob", "b-q", settings.ImplicitQueueConfig("b-q", true), core.Binding{Filter: "news/x"}))
		n.ok(n.publish("bob", "news/x", large))
		err := n.publish("bob", "news/x", large)
		n.fails(err, core.ErrQueueFull, "share of the store")
		n.conceals(err, "b-q")
		n.holds("b-q", 1)
		n.discarded(discard.Overflow, 0)
	})
}

func TestTooLongForwardingChainRefusesTheSend(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		var cfg settings.QueueConfig
		for i := range 65 {
			n.ok(n.declare("bob", fmt.Sprint("b-", i), cfg))
			cfg.Forwarding.CopyTo = []string{fmt.Sprint("b-", i)}
		}
		n.fails(n.send("bob", "b-64", core.Message{}), core.ErrForward, "64 queues")
		n.ok(n.send("bob", "b-63", core.Message{}))
		n.holds("b-0", 1)
	})
}

func TestDuplicatesAreCountedOnce(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		counted := func(want int64) {
			t.Helper()
			if got := n.engine.Duplicates(); got != want {
				t.Fatalf("counted %d duplicates, want %d", got, want)
			}
		}
		fifo, m := settings.QueueConfig{Kind: settings.KindFIFO}, core.Message{Group: "g", DedupID: "1"}
		n.ok(n.declare("bob", "b-q", fifo, core.Binding{Filter: "b/x"}))
		n.ok(n.send("bob", "b-q", m, m))
		counted(1)
		n.ok(n.send("bob", "b-q", m))
		counted(2)
		n.ok(n.publish("bob", "b/x", m))
		counted(3)

		fifo.Forwarding.CopyTo, m.DedupID = []string{"b-q"}, "2"
		n.ok(n.declare("bob", "b-copied", fifo))
		n.ok(n.send("bob", "b-copied", m, m))
		counted(4)

		m.DedupID = "3"
		for range 2 {
			tx := n.as("bob").Begin()
			n.ok(tx.Publish("b-q", m))
			tx.Deduplicate("producer", 1)
			_, err := tx.Commit(t.Context())
			n.ok(err)
		}
		counted(5)
	})
}

func TestSubscriptionLimitExcludesThePrefetch(t *testing.T) {
	const limit, prefetch = 10, 11_000
	for name, kind := range map[string]settings.QueueKind{"non-durable": settings.KindMemory, "durable": settings.KindStandard} {
		t.Run(name, func(t *testing.T) {
			withUsers(t, nil, func(t *testing.T, n *aclNode) {
				c := n.as("bob")
				cfg := settings.QueueConfig{Kind: kind, MaxMessages: limit, Overflow: settings.OverflowDropOldest, Charge: settings.ChargeSubscription}
				if kind == settings.KindMemory {
					_, err := c.DeclareMemory("b-q", cfg, c.NewOwner(), nil)
					n.ok(err)
				} else {
					n.ok(n.declare("bob", "b-q", cfg))
				}
				a, err := c.Attach("b-q", core.AttachOptions{})
				n.ok(err)
				a.SetPrefetch(prefetch)
				n.ok(n.send("bob", "b-q", make([]core.Message, limit+prefetch+1)...))
				time.Sleep(time.Second) // a pause does not end the allowance
				n.discarded(discard.Overflow, 1)
				a.Close()
				if kind != settings.KindMemory {
					time.Sleep(time.Minute)
					n.holds("b-q", limit)
				}
			})
		})
	}
}
