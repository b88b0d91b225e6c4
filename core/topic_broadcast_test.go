package core_test

import (
	"bytes"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
)

const fleetSize = 1100 // enough for a broadcast

func device(i int) string { return fmt.Sprint("d", i) }

func (n *serviceNode) subscribeQueue(user, name string, cfg settings.QueueConfig, selector string) {
	b := core.Binding{Filter: serviceTopic, Options: core.BindingOptions{Selector: selector}}
	if _, _, err := n.as(user).Declare(n.t.Context(), name, cfg, b); err != nil {
		n.t.Errorf("declare %s: %v", name, err)
	}
}

// addFleet binds queues to serviceTopic, and unloads them.
func (n *serviceNode) addFleet(user string, size int) {
	var declares sync.WaitGroup
	for i := range size {
		declares.Go(func() { n.subscribeQueue(user, device(i), settings.QueueConfig{}, "") })
	}
	declares.Wait()
	core.Trim(n.engine)
}

// stallWorker keeps the worker from copying the next broadcast for a second.
func (n *serviceNode) stallWorker() {
	e := n.engine
	resume := core.HoldAdmission(e)
	var send sync.WaitGroup
	send.Go(func() { n.sendAs("", serviceTopic, text("first")) })
	synctest.Wait()
	e.BlockProducers(core.ErrDiskFull)
	resume()
	send.Wait()
	synctest.Wait()
	e.BlockProducers(nil)
}

func TestBroadcastKeepsOrderDespiteCrashes(t *testing.T) {
	withService(t, func(n *serviceNode) {
		n.addFleet("", fleetSize)
		for _, name := range []string{"early", "direct", "mixed", "left", "purged", "deleted"} {
			n.subscribeQueue("", name, settings.QueueConfig{}, "")
		}
		n.subscribeQueue("", "fifo", settings.QueueConfig{Kind: settings.KindFIFO}, "")
		n.subscribeQueue("", "selective", settings.QueueConfig{}, "a = 'b'")
		n.declare(settings.QueueConfig{}, "joined")
		n.stallWorker()
		ctx, large := n.t.Context(), strings.Repeat("large", 200)
		if got := n.send(large).Matched; got != fleetSize+7 {
			t.Errorf("the publish matched %d queues, want %d", got, fleetSize+7)
		}
		n.holds("early", "first", large)
		_, err := n.client.Publish(ctx, "direct", []core.Message{text("own")}, nil)
		n.ok(err)
		n.ok(n.client.Unbind(ctx, serviceTopic, "left"))
		n.ok(n.client.Bind(ctx, core.Binding{Filter: serviceTopic, Queue: "joined"}))
		n.ok(n.client.Purge(ctx, "purged"))
		n.ok(n.client.Delete(ctx, "deleted"))
		tx := n.client.Begin()
		n.ok(tx.PublishTopic(core.TopicPublish{Topic: serviceTopic, Messages: []core.Message{text("last")}}))
		n.ok(tx.Publish("mixed", text("own")))
		_, err = tx.Commit(ctx)
		n.ok(err)
		if got := core.Broadcasts(n.engine); got != 3 {
			t.Fatalf("%d broadcasts are unfinished, want 3", got)
		}
		n.crash()
		n.crash()
		synctest.Wait()
		if loaded, left := core.Loaded(n.engine), core.Broadcasts(n.engine); loaded > 0 || left > 0 {
			t.Errorf("%d queues are loaded and %d broadcasts unfinished, want none", loaded, left)
		}
		n.crash()
		n.holds("early", "last")
		n.holds("direct", "first", large, "own", "last")
		n.holds("mixed", "first", large, "last", "own")
		n.holds("left", "first", large)
		n.holds("joined", "last")
		n.holds("purged", "last")
		n.holds("fifo", "first", large, "last")
		n.holds("selective")
		for i := 0; i < fleetSize; i += 25 {
			n.holds(device(i), "first", large, "last")
		}
	})
}

func TestFullQueueRefusesAWholeBroadcast(t *testing.T) {
	withService(t, func(n *serviceNode) {
		n.addFleet("", fleetSize)
		n.subscribeQueue("", "full", settings.QueueConfig{}, "")
		_, err := n.client.Configure(n.t.Context(), "full", func(c *settings.QueueConfig) error {
			c.MaxMessages = 1
			return nil
		})
		n.ok(err)
		n.stallWorker()
		_, err = n.try(text("refused"))
		n.fails(err, core.ErrCopyRefused)
		n.crash()
		_, err = n.try(text("refused"))
		n.fails(err, core.ErrCopyRefused)
		got, err := n.client.PublishTopic(n.t.Context(), core.TopicPublish{Topic: serviceTopic, Messages: []core.Message{text("will")}, SkipFull: true}, nil)
		if err != nil || got[0].Full != 1 || got[0].Matched != fleetSize {
			t.Errorf("got %+v, %v; want one full queue and %d copies", got, err, fleetSize)
		}
		n.discarded(discard.Overflow, 1)
		n.holds("full", "first")
		n.holds(device(0), "first", "will")
	})
}

func TestBroadcastsWaitForTheWorker(t *testing.T) {
	tier.Integration(t)
	tier.SlowRace(t)
	withService(t, func(n *serviceNode) {
		n.addFleet("", fleetSize)
		n.stallWorker()
		want := []string{"first"}
		for i := range 70 {
			want = append(want, fmt.Sprint(i))
			n.send(fmt.Sprint(i))
			if got := core.Broadcasts(n.engine); got > 64 {
				t.Fatalf("%d broadcasts are unfinished", got)
			}
		}
		n.holds(device(0), want...)
	})
}

func TestDefaultFanoutAdmitsAFleet(t *testing.T) {
	tier.Integration(t)
	tier.SlowRace(t)
	const size = 5100 // more than twice quota.DefaultFanout
	for permission, wantBodies := range map[string]int64{"readwrite": 2, "read": 3} {
		withService(t, func(n *serviceNode) {
			n.quotas.Store(&quota.Policy{Default: quota.Limits{quota.Fanout: quota.AutoFanout}})
			n.setACL("user ann\nqueue all *\ntopic " + permission + " svc/#")
			n.addFleet("ann", size)
			body := strings.Repeat("x", 10_000)
			var bodies atomic.Int64
			n.gate.seen = func(c *change.Change) {
				encoded, _ := c.AppendBinary(nil)
				bodies.Add(int64(bytes.Count(encoded, []byte(body))))
				if len(c.Edits) > size/2 {
					t.Errorf("a commit has %d edits", len(c.Edits))
				}
			}
			n.send(body)
			time.Sleep(2 * time.Second)
			if got := bodies.Load(); got != wantBodies {
				t.Errorf("%s: the body was written %d times, want %d", permission, got, wantBodies)
			}
			for i := 0; i < size; i += 100 {
				n.holds(device(i), body)
			}
			s := tagged("q", "", "")
			s.User, s.Cost = n.as("ann").User(), 32*quota.DefaultFanout
			_, err := n.as("ann").Subscribe(s, nil)
			n.fails(err, core.ErrQuota)
		})
	}
}
