package core_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/settings"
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
		"no ACL":            {cfg: limited, tune: func(o *core.Options) { o.Access = nil }, ann: 100},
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
						time.Sleep(10 * time.Minute) // an ordinary queue is unloaded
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
		n.restart()
		flood("ann", "a/x")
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
