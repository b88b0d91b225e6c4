package core_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
)

func TestPublishersShareTheQueueOfALink(t *testing.T) {
	const attempts = 120
	limited := settings.QueueConfig{MaxMessages: 100}
	space := func(used int64) func(*core.Options) {
		return func(o *core.Options) { o.Space = func() (int64, int64) { return used, 35_000 } }
	}
	for name, c := range map[string]struct {
		cfg      settings.QueueConfig
		tune     func(*core.Options)
		ordinary bool
		ann, bob int // accepted messages
	}{
		"max_messages":      {cfg: limited, ann: 75, bob: 18},
		"max_size":          {cfg: settings.QueueConfig{MaxBytes: 205_000}, ann: 15, bob: 4},
		"one message":       {cfg: settings.QueueConfig{MaxMessages: 1}, ann: 1},
		"store":             {tune: space(1 << 20), ann: 10, bob: 8},
		"mostly free store": {tune: space(0), ann: attempts, bob: attempts},
		"ordinary queue":    {cfg: limited, ordinary: true, ann: 100},
		"no ACL":            {cfg: limited, tune: func(o *core.Options) { usertest.Of(o).Access = nil }, ann: 100},
		"drop-oldest":       {cfg: settings.QueueConfig{MaxMessages: 2 * attempts, Overflow: settings.OverflowDropOldest}, ann: attempts, bob: attempts},
	} {
		t.Run(name, func(t *testing.T) {
			withUsers(t, c.tune, func(t *testing.T, n *aclNode) {
				binding := core.Binding{Filter: "#"}
				if !c.ordinary {
					binding.Options.Data = []byte(core.LinkBindingData)
				}
				n.ok(n.declare("operator", "link", c.cfg, binding))
				flood := func(user, topic string, want int) {
					t.Helper()
					got := 0
					for ; got < attempts; got++ {
						if err := n.publish(user, topic, core.Message{Body: make([]byte, 10_000)}); err != nil {
							n.fails(err, core.ErrCopyRefused)
							break
						}
					}
					if got != want {
						t.Fatalf("accepted %d messages of %s, want %d", got, user, want)
					}
				}
				for range 2 { // draining the queue restores the shares
					flood("ann", "a/x", c.ann)
					if c.ann < attempts {
						time.Sleep(10 * time.Minute) // the queue is unloaded
						flood("ann", "a/x", 0)
						n.restart()
						flood("ann", "a/x", 0)
					}
					flood("bob", "b/x", c.bob)
					n.settleAll("link", n.leaseAll("link", c.ann+c.bob), core.Settlement{Action: core.SettleDelete}, false)
				}
				n.discarded(discard.Overflow, 0)
			})
		})
	}
}

func TestFloodedLinkKeepsSpaceForOthersAfterARestart(t *testing.T) {
	const size, capacity = 10_000, 400 * 10_000
	var used atomic.Int64
	space := func(o *core.Options) { o.Space = func() (int64, int64) { return used.Load(), capacity - used.Load() } }
	withUsers(t, space, func(t *testing.T, n *aclNode) {
		binding := core.Binding{Filter: "#", Options: core.BindingOptions{Data: []byte(core.LinkBindingData)}}
		n.ok(n.declare("operator", "link", settings.QueueConfig{}, binding))
		flood := func(user, topic string) (accepted int) {
			for used.Load() < capacity && n.publish(user, topic, core.Message{Body: make([]byte, size)}) == nil {
				used.Add(size)
				accepted++
			}
			return accepted
		}
		flood("ann", "a/x")
		for range 5 {
			n.restart()
			if got := flood("ann", "a/x"); got > 0 {
				t.Fatalf("a restart gave ann room for %d more messages", got)
			}
		}
		if got := flood("bob", "b/x"); got < 10 {
			t.Errorf("accepted %d messages of bob, want at least 10", got)
		}
		for range 5 {
			n.restart()
			flood("ann", "a/x")
			flood("bob", "b/x")
		}
		if percent := 100 * used.Load() / capacity; percent > 94 {
			t.Errorf("the queue takes %d%% of the store, want at most 94%%", percent)
		}
	})
}

func TestFloodDoesNotPushOthersOutOfALink(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		binding := core.Binding{Filter: "#", Options: core.BindingOptions{Data: []byte(core.LinkBindingData)}}
		n.ok(n.declare("operator", "link", settings.QueueConfig{MaxMessages: 20, Overflow: settings.OverflowDropOldest}, binding))
		publish := func(user string, count int) {
			t.Helper()
			for range count {
				n.ok(n.publish(user, user[:1]+"/x", core.Message{}))
				synctest.Wait()
			}
		}
		drain := func() { n.settleAll("link", n.leaseAll("link", 20), core.Settlement{Action: core.SettleDelete}, false) }
		publish("bob", 2)
		publish("ann", 15)
		publish("bob", 3)
		n.discarded(discard.Overflow, 0)
		publish("ann", 10) // these succeed, but the link gets no copy
		n.discarded(discard.Overflow, 10)

		// A single publisher can use the whole queue, and so can similar ones.
		drain()
		publish("ann", 30)
		n.discarded(discard.Overflow, 20)
		drain()
		for range 30 {
			publish("ann", 1)
			publish("bob", 1)
		}
		n.discarded(discard.Overflow, 60)
	})
}

func TestFloodLeavesOthersAQuarterOfAFullLink(t *testing.T) {
	for _, waiting := range []int{30, 50, 100, 250} {
		withUsers(t, nil, func(t *testing.T, n *aclNode) {
			binding := core.Binding{Filter: "#", Options: core.BindingOptions{Data: []byte(core.LinkBindingData)}}
			n.ok(n.declare("operator", "link", settings.QueueConfig{MaxMessages: 100, Overflow: settings.OverflowDropOldest}, binding))
			for range waiting {
				n.ok(n.publish("bob", "b/x", core.Message{}))
				synctest.Wait()
			}
			for range 200 {
				n.ok(n.publish("ann", "a/x", core.Message{}))
				synctest.Wait()
			}
			kept := 0
			for _, d := range n.leaseAll("link", 100) {
				if string(d.Topic) == "a/x" {
					kept++
				}
			}
			if kept != 75 {
				t.Errorf("after %d messages of bob, kept %d of ann, want 75", waiting, kept)
			}
		})
	}
}

func TestSharesOfTheStoreApplyOnceAnACLIsTurnedOn(t *testing.T) {
	space := func(o *core.Options) { o.Space = func() (int64, int64) { return 1 << 20, 35_000 } }
	withUsers(t, space, func(t *testing.T, n *aclNode) {
		n.policy.Store(nil)
		n.restart()
		n.ok(n.declare("ann", "a-full", settings.QueueConfig{}))
		n.ok(n.declare("ann", "a-empty", settings.QueueConfig{}))
		n.ok(n.declare("bob", "b-q", settings.QueueConfig{}))
		n.ok(n.send("ann", "a-full", core.Message{Body: make([]byte, 200_000)}))
		n.restart()
		n.reload(sharedRules)
		n.ok(n.send("bob", "b-q", core.Message{}))
		synctest.Wait()
		n.fails(n.send("ann", "a-empty", core.Message{}), core.ErrQuota)
	})
}

func TestImportedQueueCountsForItsCreator(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		n.ok(n.declare("ann", "a-own", settings.QueueConfig{}))
		_, _, err := n.engine.Importer(core.Authors{Creator: "ann"}).Declare(t.Context(), "a-imported", settings.QueueConfig{})
		n.ok(err)
		if got := n.engine.Quotas().Used("ann", quota.Queues); got != 2 {
			t.Errorf("%d queues count for ann, want 2", got)
		}
	})
}
