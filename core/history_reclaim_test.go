package core_test

import (
	"crypto/rand"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/storage"
)

// openSmallStore opens an engine on a store on disk that refuses messages at the given size, as a node's does.
func openSmallStore(t *testing.T, maxBytes uint64) historyNode {
	quiet := slog.New(slog.DiscardHandler)
	var engine atomic.Pointer[core.Engine]
	db, boot, err := storage.Open(storage.Options{
		Dir: t.TempDir(), Logger: quiet, Sync: storage.SyncNever, MaxBytes: maxBytes,
		OnLimit: func(reached bool) {
			if reached {
				engine.Load().BlockProducers(core.ErrStoreFull)
			} else {
				engine.Load().BlockProducers(nil)
			}
		},
	})
	n := historyNode{&node{t: t, db: db, gate: newGate()}, t}
	n.ok(err)
	o := core.Options{Store: db, Committer: db, Boot: boot, Logger: quiet, Space: db.Space, Reclaim: db.Reclaim}
	n.engine, err = core.Open(o)
	n.ok(err)
	engine.Store(n.engine)
	n.client = n.engine.Client(core.Principal{})
	t.Cleanup(n.close)
	return n
}

func TestHistoryLeavesASmallStoreToLiveMessages(t *testing.T) {
	tier.Integration(t)
	const storeBytes, roundBytes, rounds = 64 << 20, 8_000_000, 20
	for name, c := range map[string]struct {
		bodyBytes int
		straggler bool // a few messages stay in another queue, and keep the segments of shared bodies alive
		topic     bool // the copies of topic messages get only a share of the store
	}{
		"shared bodies": {bodyBytes: 20_000},
		"inline bodies": {bodyBytes: 3_000},
		"stragglers":    {bodyBytes: 20_000, straggler: true},
		"topic":         {bodyBytes: 20_000, topic: true},
	} {
		t.Run(name, func(t *testing.T) {
			n := openSmallStore(t, storeBytes)
			n.declare("q", settings.QueueConfig{History: week})
			n.declare("slow", settings.QueueConfig{History: week})
			n.ok(n.client.Bind(t.Context(), core.Binding{Filter: "t", Queue: "q"}))
			batch := make([]core.Message, 10)
			batches := roundBytes / c.bodyBytes / len(batch)
			refused := 0
			for range rounds {
				for i := range batches {
					for j := range batch {
						batch[j].Body = make([]byte, c.bodyBytes)
						rand.Read(batch[j].Body)
					}
					// A refusal shows in the count below.
					if c.topic {
						_, _ = n.client.PublishTopic(t.Context(), core.TopicPublish{Topic: "t", Messages: batch}, nil)
					} else {
						_, _ = n.client.Publish(t.Context(), "q", batch, nil)
					}
					if c.straggler && i%10 == 0 {
						_, _ = n.client.Publish(t.Context(), "slow", batch[:1], nil)
					}
				}
				if len(n.consume("q")) < batches*len(batch) {
					refused++
				}
			}
			if refused > 0 {
				t.Errorf("the store refused messages in %d of %d rounds", refused, rounds)
			}
			if n.engine.Histories().Stats("q").Entries == 0 {
				t.Error("the history has kept nothing")
			}
		})
	}
}

func TestSendWaitsAtMostTenSecondsForAHistory(t *testing.T) {
	var free atomic.Int64
	free.Store(1 << 30)
	tune := func(o *core.Options) {
		o.Space = func() (int64, int64) { return 64 << 20, free.Load() }
		o.Reclaim = func(cancel <-chan struct{}, _ int64) {
			select {
			case <-time.After(8 * time.Second):
			case <-cancel:
			}
		}
	}
	withHistory(t, settings.QueueConfig{}, tune, func(n historyNode) {
		for range 40 {
			n.send(strings.Repeat("x", 100<<10))
		}
		held := n.receive("q", 20)
		n.consume("q")
		free.Store(1 << 20)
		go func() {
			time.Sleep(time.Second) // the first reclaim has begun, so these entries need a second one
			n.settle("q", core.Settlement{}, held...)
		}()
		began := time.Now()
		n.send("live")
		if waited := time.Since(began); waited == 0 || waited > 10*time.Second {
			n.t.Errorf("the send has waited for %v", waited)
		}
	})
}
