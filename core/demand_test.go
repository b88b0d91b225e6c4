package core_test

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
)

// expectDemand sleeps for d, then checks the demand. Each entry is a queue's name, followed by a selector if there is one.
func (n idleNode) expectDemand(c *core.Client, prefix string, d time.Duration, want ...string) {
	n.t.Helper()
	time.Sleep(d)
	all, err := c.Demand(n.t.Context(), prefix)
	var got []string
	for _, d := range all {
		got = append(got, strings.TrimSpace(d.Queue+" "+d.Selector))
	}
	slices.Sort(got)
	if err != nil || !slices.Equal(got, want) {
		n.t.Fatalf("demand = %q, %v; want %q", got, err, want)
	}
}

func TestDemandComesFromConsumersThatFindNothing(t *testing.T) {
	withIdleNode(t, func(n idleNode) {
		ctx := n.t.Context()
		n.declare(settings.QueueConfig{}, "bridged", "deleted", "paused", "polled", "selected", "served", "waiting", "watched")
		n.send("served")
		bridge := n.attach("bridged", core.AttachOptions{Priority: -1})
		defer bridge.Close()
		sel, err := selector.ParseStrict("a = 1")
		n.must(sel, err)
		watch := core.NewWatch(func() {})
		var receives sync.WaitGroup
		defer receives.Wait()
		for name, o := range map[string]core.ReceiveOptions{
			"bridged": {Wait: time.Minute, Attachment: bridge}, "selected": {Wait: time.Minute, Selector: sel}, "polled": {}, "served": {},
			"deleted": {Wait: time.Minute}, "paused": {Wait: time.Minute}, "waiting": {Wait: time.Minute},
			"watched": {Watch: watch, Consumer: n.client.NewStickyConsumer()},
		} {
			receives.Go(func() { _, _ = n.client.Receive(ctx, name, o, nil) })
		}
		n.expectDemand(n.client, "", time.Second/2, "deleted", "paused", "polled", "selected a = 1", "waiting", "watched")
		n.must(nil, n.client.Delete(ctx, "deleted"))
		n.must(n.client.Configure(ctx, "paused", func(c *settings.QueueConfig) error { c.PausedAt = 1; return nil }))
		n.expectDemand(n.client, "", 2*time.Second, "selected a = 1", "waiting", "watched")
		n.expectDemand(n.client, "wai", 0, "waiting")
		n.must(n.client.Configure(ctx, "paused", func(c *settings.QueueConfig) error { c.PausedAt = 0; return nil }))
		synctest.Wait() // orders the receive that used the watch before this call
		watch.Cancel()
		n.expectDemand(n.client, "", 2*time.Second, "paused", "selected a = 1", "waiting")
		n.expectDemand(n.client, "", time.Minute)
		n.must(n.client.Receive(ctx, "polled", core.ReceiveOptions{}, nil))
		n.expectDemand(n.client, "", 0, "polled")
	})
}

func TestDemandForSelectors(t *testing.T) {
	withIdleNode(t, func(n idleNode) {
		n.declare(settings.QueueConfig{}, "q")
		n.send("q")
		bridge := n.attach("q", core.AttachOptions{Priority: -1})
		defer bridge.Close()
		poll := func(text string, a *core.Attachment) {
			sel, err := selector.ParseStrict(text)
			n.must(sel, err)
			n.must(n.client.Receive(n.t.Context(), "q", core.ReceiveOptions{Selector: sel, Attachment: a, Visibility: time.Hour}, nil))
		}
		poll("a = 1", nil)
		poll("a = 2", nil)
		poll("a = 3", bridge)
		poll("a IS NULL", nil) // takes the message
		n.expectDemand(n.client, "", time.Second/2, "q a = 1", "q a = 2")
		poll("a = 2", nil)
		n.expectDemand(n.client, "", time.Second*3/4, "q a = 2")
		poll("", nil)
		n.expectDemand(n.client, "", 0, "q")
		n.expectDemand(n.client, "", 2*time.Second)
	})
}

func TestDemandListsOnlyReadableQueues(t *testing.T) {
	withIdleNode(t, func(n idleNode) {
		n.declare(settings.QueueConfig{}, "mine", "other")
		policy, err := access.Parse(strings.NewReader("user ann\nqueue read mine"))
		n.must(policy, err)
		n.close()
		n.tune = func(o *core.Options) { usertest.Of(o).Access = func() *access.Policy { return policy } }
		n.open()
		for _, name := range []string{"mine", "other"} {
			n.must(n.engine.Client(core.Principal{Broker: true}).Receive(n.t.Context(), name, core.ReceiveOptions{}, nil))
		}
		n.expectDemand(n.engine.Client(core.Principal{Name: "ann"}), "", 0, "mine")
	})
}

func TestNegativePriorityYieldsToLongPolls(t *testing.T) {
	withIdleNode(t, func(n idleNode) {
		n.declare(settings.QueueConfig{}, "q")
		bridge := n.attach("q", core.AttachOptions{Ranked: true, Priority: -1})
		defer bridge.Close()
		ctx, cancel := context.WithCancel(n.t.Context())
		var receives sync.WaitGroup
		defer receives.Wait()
		defer cancel()
		var bridged, polled atomic.Int64
		receive := func(count *atomic.Int64, o core.ReceiveOptions) {
			got, _ := n.client.Receive(ctx, "q", o, nil)
			count.Add(int64(len(got)))
		}
		receives.Go(func() {
			for sticky := n.client.NewStickyConsumer(); ctx.Err() == nil; {
				receive(&bridged, core.ReceiveOptions{Max: 10, Wait: time.Hour, Visibility: time.Hour, Attachment: bridge, Consumer: sticky})
			}
		})
		for i, sent := range []int{1, 1, 3} { // the bridge has always waited longest
			synctest.Wait()
			receives.Go(func() { receive(&polled, core.ReceiveOptions{Wait: time.Hour, Visibility: time.Hour}) })
			for range sent {
				synctest.Wait()
				n.send("q")
			}
			synctest.Wait()
			if polled.Load() != int64(i+1) || bridged.Load() != int64(sent-1) {
				n.t.Fatalf("round %d: the long polls got %d messages and the bridge %d, want %d and %d", i, polled.Load(), bridged.Load(), i+1, sent-1)
			}
		}
	})
}
