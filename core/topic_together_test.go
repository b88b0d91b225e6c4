package core_test

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
)

// unreliablePublishes returns one publish per topic. The body is its index.
func unreliablePublishes(topics ...string) (publishes []core.TopicPublish) {
	for i, topic := range topics {
		publishes = append(publishes, core.TopicPublish{
			Topic: topic, Messages: messagesWithBodies(fmt.Sprint(i)), Unreliable: true, SkipFull: true,
		})
	}
	return publishes
}

func (n *waitingNode) wantMerged(c *core.Client, want int, publishes []core.TopicPublish) {
	n.t.Helper()
	if got := c.TryPublishTopics(publishes); got != want {
		n.t.Fatalf("made %d publishes, want %d", got, want)
	}
}

func TestMergedPublishesKeepTheirOrderAndIgnoreTheDisk(t *testing.T) {
	withWaitingNode(t, nil, func(n *waitingNode) {
		n.check(n.client.Bind(t.Context(), core.Binding{Filter: "apart", Queue: "memory"}))
		n.stall()
		n.wantMerged(n.client, 5, unreliablePublishes("memory", "apart", "nobody", "memory", "apart"))
		n.wantReceived("memory", "0", "1", "3", "4")
		n.wantReceived("apart", "1", "4")
		n.gate.release()
	})
}

func TestMergedPublishesSplitAWideFanOut(t *testing.T) {
	withWaitingNode(t, nil, func(n *waitingNode) {
		for i := range 300 {
			name := fmt.Sprint("q", i)
			_, err := n.client.DeclareMemory(name, settings.QueueConfig{Kind: settings.KindMemory}, n.owner, nil)
			n.check(err)
			n.check(n.client.Bind(t.Context(), core.Binding{Filter: "memory", Queue: name}))
		}
		n.wantMerged(n.client, 6, unreliablePublishes("memory", "memory", "apart", "memory", "memory", "memory"))
		n.wantReceived("memory", "0", "1", "3", "4", "5")
	})
}

func TestMergedPublishesLeaveTheRestToTheCaller(t *testing.T) {
	for _, tt := range []struct {
		name   string
		second func(*core.TopicPublish)
		want   []string
	}{
		{"stored", func(p *core.TopicPublish) { p.Topic = "disk" }, nil},
		{"invalid", func(p *core.TopicPublish) { p.Messages[0].Priority = 99 }, nil},
		{"retained", func(p *core.TopicPublish) { p.Retain = true }, []string{"0"}},
		{"reliable", func(p *core.TopicPublish) { p.Unreliable = false }, []string{"0"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			withWaitingNode(t, nil, func(n *waitingNode) {
				publishes := unreliablePublishes("memory", "memory", "memory")
				tt.second(&publishes[1])
				n.wantMerged(n.client, len(tt.want), publishes)
				n.wantReceived("memory", tt.want...)
				n.wantReceived("disk")
			})
		})
	}
}

type noConsumerObserver struct{ observerFunc }

func (noConsumerObserver) EventKinds() []string { return []string{event.NoConsumer} }

func TestAbandonedMergeDoesNotRepeatNoConsumerEvents(t *testing.T) {
	var reports atomic.Int64
	observe := noConsumerObserver{func(e event.Event) {
		if e.Topic == "nobody" {
			reports.Add(1)
		}
	}}
	withWaitingNode(t, func(o *core.Options) { o.Observers = []event.Observer{observe} }, func(n *waitingNode) {
		publishes := unreliablePublishes("nobody", "disk")
		for _, p := range publishes[n.client.TryPublishTopics(publishes):] {
			n.check(n.client.PublishTopicAsync(p, nil))
		}
		n.wantReceived("disk", "1")
		if got := reports.Load(); got != 1 {
			t.Errorf("the message without a subscriber was reported %d times, want 1", got)
		}
	})
}

func TestMergedPublishesObeyTheACL(t *testing.T) {
	acl, err := access.Parse(strings.NewReader("pattern readwrite #\npattern deny secret"))
	requireOK(t, err)
	n := &node{t: t, fs: vfs.NewMem(), tune: func(o *core.Options) {
		usertest.Of(o).Access = func() *access.Policy { return acl }
	}}
	n.open()
	defer n.close()
	ann := n.engine.Client(core.Principal{Name: "ann"})
	if got := ann.TryPublishTopics(unreliablePublishes("a", "b", "secret", "a")); got != 2 {
		t.Errorf("made %d publishes, want the 2 before the denied one", got)
	}
}

func TestPublishesWithARateLimitAreNotMerged(t *testing.T) {
	testQuotas(t, func(t *testing.T, n *quotaNode) {
		n.limit(quota.Limits{quota.PublishRate: 2})
		if got := n.as("ann").TryPublishTopics(unreliablePublishes("a", "b", "c")); got != 0 {
			t.Errorf("made %d publishes, want 0", got)
		}
	})
}
