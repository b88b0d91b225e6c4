package core_test

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/settings"
)

// idleNode is a node that runs in fake time.
type idleNode struct {
	*node
	t *testing.T
}

func withIdleNode(t *testing.T, test func(n idleNode)) {
	synctest.Test(t, func(t *testing.T) {
		n := &node{t: t, fs: vfs.NewCrashableMem(), tune: func(o *core.Options) {
			o.ReservedQueuePrefixes, o.PermanentQueue = []string{"sub/"}, func(name string) bool { return name == "permanent" }
		}}
		n.open()
		defer n.close()
		test(idleNode{n, t})
	})
}

func (n idleNode) must(_ any, err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatal(err)
	}
}

func (n idleNode) declare(cfg settings.QueueConfig, names ...string) {
	n.t.Helper()
	for _, name := range names {
		q, _, err := n.client.Declare(n.t.Context(), name, cfg)
		n.must(q, err)
	}
}

func (n idleNode) send(names ...string) {
	n.t.Helper()
	for _, name := range names {
		n.must(n.client.Publish(n.t.Context(), name, []core.Message{{Body: []byte("x")}}, nil))
	}
}

// expectAfter sleeps for d, then checks that exactly the named queues exist.
func (n idleNode) expectAfter(d time.Duration, want ...string) {
	n.t.Helper()
	time.Sleep(d)
	if got, err := n.client.Queues(n.t.Context(), "", "", 100); err != nil || !slices.Equal(got, want) {
		n.t.Fatalf("queues are %v, %v; want %v", got, err, want)
	}
}

func TestIdleExpirySparesDeadLetterQueueInUse(t *testing.T) {
	withIdleNode(t, func(n idleNode) {
		n.declare(settings.QueueConfig{IdleExpiry: time.Minute}, "dead")
		n.declare(settings.QueueConfig{Redelivery: settings.Redelivery{DeadLetterQueue: "dead", ClientTarget: "dead", MaxReceives: 1}}, "q")
		n.expectAfter(5*time.Minute, "dead", "q")
		n.must(nil, n.client.Delete(n.t.Context(), "q"))
		n.expectAfter(2 * time.Minute)
	})
}

func TestIdleExpiryDeletesOnlyEmptyUnusedQueues(t *testing.T) {
	withIdleNode(t, func(n idleNode) {
		ctx := n.t.Context()
		n.engine.SetPolicies(idlePolicy(time.Hour))
		n.declare(settings.QueueConfig{}, "attached", "full", "inspected", "permanent", "polled")
		n.declare(settings.QueueConfig{IdleExpiry: time.Hour, Forwarding: settings.Forwarding{ForwardTo: "permanent"}}, "router")
		n.send("full")
		subscriber := n.attach("attached", core.AttachOptions{})
		n.expectAfter(59*time.Minute, "attached", "full", "inspected", "permanent", "polled", "router")
		n.must(n.client.Stats(ctx, "inspected"))
		n.must(n.client.Receive(ctx, "polled", core.ReceiveOptions{Max: 1}, nil))
		n.send("router")
		n.expectAfter(59*time.Minute, "attached", "full", "permanent", "polled", "router")
		subscriber.Close()
		n.must(nil, errors.Join(n.client.Purge(ctx, "full"), n.client.Purge(ctx, "permanent")))
		n.expectAfter(59*time.Minute, "attached", "full", "permanent")
		n.expectAfter(8*time.Minute, "permanent")
	})
}

func TestIdlePeriodStartsWhenRetentionEmptiesQueue(t *testing.T) {
	withIdleNode(t, func(n idleNode) {
		n.declare(settings.QueueConfig{IdleExpiry: 10 * time.Minute, Retention: time.Hour}, "q")
		n.send("q")
		n.expectAfter(69*time.Minute, "q")
		n.expectAfter(4 * time.Minute)
	})
}

func TestOfflineSubscriptionExpiresWithItsMessages(t *testing.T) {
	withIdleNode(t, func(n idleNode) {
		n.declare(settings.QueueConfig{IdleExpiry: time.Minute, DiscardIdle: true}, "expires")
		n.declare(settings.QueueConfig{IdleExpiry: time.Minute}, "sub/a")
		time.Sleep(59 * time.Second)
		n.send("expires", "sub/a")
		n.expectAfter(8 * time.Second)
		if got := n.engine.Discarded(discard.QueueDeleted); got != 2 {
			n.t.Errorf("%d messages were counted as discarded, want 2", got)
		}
	})
}

func TestIdlePeriodSurvivesCrashes(t *testing.T) {
	withIdleNode(t, func(n idleNode) {
		n.declare(settings.QueueConfig{IdleExpiry: time.Hour}, "attached", "unused")
		n.declare(settings.QueueConfig{OrphanExpiry: time.Minute}, "orphan")
		n.send("orphan")
		n.attach("attached", core.AttachOptions{})
		n.expectAfter(30*time.Minute, "attached", "orphan", "unused")
		tune := n.tune
		n.tune = func(o *core.Options) {
			tune(o)
			o.ExpiryGrace = -1 // after a crash, a long time without writes looks like an outage
		}
		n.crash()
		n.expectAfter(59*time.Second, "attached", "orphan", "unused")
		n.expectAfter(28*time.Minute, "attached", "unused")
		n.crash()
		n.expectAfter(30*time.Minute, "attached")
		n.expectAfter(8 * time.Minute)
	})
}

// idlePolicy is a policy that deletes any queue once it has been unused for this duration.
type idlePolicy time.Duration

func (idlePolicy) ChooseKind(settings.PolicyTarget, *settings.QueueConfig) {}

func (idlePolicy) DeadLetterQueues() []string { return nil }

func (p idlePolicy) Apply(_ settings.PolicyTarget, cfg *settings.QueueConfig) {
	cfg.IdleExpiry, cfg.Inherited = time.Duration(p), []settings.InheritedSetting{{Key: "idle_expiry", Policy: ">"}}
}

func TestIdleExpiryFollowsPolicyChanges(t *testing.T) {
	withIdleNode(t, func(n idleNode) {
		n.declare(settings.QueueConfig{}, "q")
		time.Sleep(time.Hour)
		n.engine.SetPolicies(idlePolicy(10 * time.Minute))
		n.expectAfter(9*time.Minute, "q")
		n.engine.SetPolicies(nil)
		n.expectAfter(9*time.Minute, "q")
		n.engine.SetPolicies(idlePolicy(24 * time.Hour))
		n.declare(settings.QueueConfig{}, "new")
		n.expectAfter(time.Second, "new", "q")
		n.engine.SetPolicies(idlePolicy(time.Second))
		n.expectAfter(2 * time.Second)
	})
}

func TestIdleExpiryNeverDeletesAcknowledgedPublish(t *testing.T) {
	withIdleNode(t, func(n idleNode) {
		var senders sync.WaitGroup
		for i := range 100 {
			name := fmt.Sprint("q", i)
			n.declare(settings.QueueConfig{IdleExpiry: 10 * time.Second}, name)
			senders.Go(func() {
				time.Sleep(11 * time.Second) // publish just when the idle queue is due to be deleted
				_, sent := n.client.Publish(n.t.Context(), name, []core.Message{{}}, nil)
				time.Sleep(time.Minute)
				if _, found := n.client.Queue(n.t.Context(), name); !errors.Is(found, sent) {
					n.t.Errorf("queue %s: Publish returned %v and a later Queue call returned %v; want both to agree on whether the queue exists", name, sent, found)
				}
			})
		}
		senders.Wait()
	})
}

func TestIdleExpiryLeavesQueuesUnloaded(t *testing.T) {
	withIdleNode(t, func(n idleNode) {
		n.declare(settings.QueueConfig{IdleExpiry: time.Hour}, "empty")
		n.declare(settings.QueueConfig{IdleExpiry: time.Second}, "full")
		n.send("full")
		time.Sleep(5 * time.Minute)
		for i := range 50 {
			if i == 25 {
				n.crash()
			}
			time.Sleep(50 * time.Second)
			if got := core.Loaded(n.engine); got != 0 {
				n.t.Fatalf("step %d: %d idle queues are still in memory, want all of them evicted", i, got)
			}
		}
	})
}

// BenchmarkIdleScan measures the scan that finds the queues with idle expiry enabled. The engine runs this scan at
// startup and after a policy reload. Afterward, idle expiry costs nothing for a queue until the queue's deadline.
func BenchmarkIdleScan(b *testing.B) {
	perWorker := 1000
	if testing.Short() {
		perWorker = 10
	}
	n := &node{t: b, fs: vfs.NewMem()}
	n.open()
	var workers sync.WaitGroup
	for w := range 100 {
		workers.Go(func() {
			for i := range perWorker {
				if _, _, err := n.client.Declare(b.Context(), fmt.Sprint(w, ".", i), settings.QueueConfig{IdleExpiry: time.Hour}); err != nil {
					b.Error(err)
				}
			}
		})
	}
	workers.Wait()
	n.close()
	n.open()
	defer n.close()
	for b.Loop() {
		if err := core.ScanIdle(n.engine); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(float64(core.Loaded(n.engine)), "queues-loaded")
}
