package core_test

import (
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/settings"
)

func TestStalledSubscribersShrinkInsteadOfBeingEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, pool := t.Context(), budget.NewPool(32<<20, slog.New(slog.DiscardHandler))
		go pool.Run(ctx)
		n := &node{t: t, fs: vfs.NewMem(), tune: func(o *core.Options) { o.Memory = pool }}
		n.open()
		defer n.close()
		const subscribers = 9
		for i := range subscribers {
			owner := n.client.NewOwner()
			owner.Account = pool.Open(0, func() {})
			cfg := settings.QueueConfig{Kind: settings.KindMemory, Overflow: settings.OverflowDropOldest}
			q, err := n.client.DeclareMemory(fmt.Sprint("q", i), cfg, owner, nil)
			if err == nil {
				err = n.client.Bind(ctx, core.Binding{Filter: "t", Queue: q.Name})
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		publish := func(mebibytes int) {
			for range mebibytes {
				p := core.TopicPublish{Topic: "t", Messages: []core.Message{{Body: make([]byte, 1<<20)}}}
				if _, err := n.client.PublishTopic(ctx, p, nil); err != nil {
					t.Fatal(err)
				}
				if st := pool.Stats(); st.Used > st.Limit {
					t.Fatalf("the buffers caused a shortage: %+v", st)
				}
			}
		}
		wantMessages := func(least, most int64) {
			t.Helper()
			time.Sleep(2 * time.Second)
			if evicted := pool.Stats().Evicted; evicted > 0 {
				t.Fatalf("%d connections were evicted", evicted)
			}
			for i := range subscribers {
				if st, err := n.client.Stats(ctx, fmt.Sprint("q", i)); err != nil || st.Messages < least || st.Messages > most {
					t.Errorf("queue %d has %d messages (%v), want %d to %d", i, st.Messages, err, least, most)
				}
			}
		}

		publish(26)
		wantMessages(26, 26)

		other := pool.Open(10<<20, func() {}) // needs memory while nothing is published
		wantMessages(15, 18)
		other.Close()

		publish(40)
		wantMessages(15, 30)
	})
}
