package core_test

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
)

// quotaNode is a node whose quotas can be changed while it runs.
type quotaNode struct {
	node
	policy atomic.Pointer[quota.Policy]
}

func testQuotas(t *testing.T, test func(*testing.T, *quotaNode)) {
	synctest.Test(t, func(t *testing.T) {
		n := &quotaNode{node: node{t: t, fs: vfs.NewCrashableMem()}}
		n.tune = func(o *core.Options) { usertest.Of(o).Limits = n.policy.Load }
		n.open()
		defer n.close()
		test(t, n)
	})
}

func (n *quotaNode) limit(l quota.Limits) { n.policy.Store(&quota.Policy{Default: l}) }

func (n *quotaNode) as(user string) *core.Client {
	return n.engine.Client(core.Principal{Name: user, Broker: user == "operator"})
}

func (n *quotaNode) expect(got, want error) {
	n.t.Helper()
	if !errors.Is(got, want) {
		n.t.Fatalf("got error %v, want %v", got, want)
	}
}

func TestQueueQuotaSurvivesConcurrencyAndCrashes(t *testing.T) {
	testQuotas(t, func(t *testing.T, n *quotaNode) {
		declare := func(user, name string) error {
			_, _, err := n.as(user).Declare(t.Context(), name, settings.DefaultQueueConfig(settings.KindStandard))
			return err
		}
		n.expect(declare("ann", "early"), nil)
		n.limit(quota.Limits{quota.Queues: 4})
		var wg sync.WaitGroup
		for i := range 10 {
			wg.Go(func() { _ = declare("ann", fmt.Sprint("ann", i)) })
			wg.Go(func() { _ = declare("operator", fmt.Sprint("operator", i)) })
		}
		wg.Wait()
		if got := n.engine.Quotas().Refused(quota.Queues); got != 7 {
			t.Errorf("%d queues were refused, want 7", got)
		}
		n.expect(n.as("bob").Purge(t.Context(), "early"), nil)
		n.crash()
		n.expect(declare("ann", "more"), core.ErrQuota)
		n.expect(declare("ann", "early"), nil)
		n.expect(declare("bob", "other"), nil)
		n.expect(n.as("bob").Delete(t.Context(), "early"), nil)
		n.expect(declare("ann", "more"), nil)
		n.expect(declare("ann", "early"), core.ErrQuota)
	})
}

func TestRetainedQuotaFollowsTheLastPublisher(t *testing.T) {
	testQuotas(t, func(t *testing.T, n *quotaNode) {
		retained := func(topic string, size int) core.TopicPublish {
			return core.TopicPublish{Topic: topic, Retain: true, Messages: []core.Message{{Body: make([]byte, size), TTL: time.Minute}}}
		}
		retain := func(user string, size int, topics ...string) error {
			tx := n.as(user).Begin()
			for _, topic := range topics {
				n.expect(tx.PublishTopic(retained(topic, size)), nil)
			}
			_, err := tx.Commit(t.Context())
			return err
		}
		n.expect(retain("ann", 1000, "a"), nil)
		n.limit(quota.Limits{quota.RetainedBytes: 2400}) // enough for two 1000-byte messages
		n.expect(retain("ann", 1000, "b", "c"), core.ErrQuota)
		n.expect(retain("ann", 1000, "d", "d", "a"), nil)
		n.expect(retain("ann", 1, "tiny"), core.ErrQuota)
		n.expect(retain("bob", 1000, "d"), nil)
		n.expect(retain("ann", 1000, "b"), nil)
		n.expect(retain("operator", 1000, "a"), nil)
		n.crash()
		n.expect(retain("ann", 1000, "c"), nil)
		n.expect(retain("ann", 1000, "a"), core.ErrQuota)

		will := n.as("operator").Begin()
		n.expect(will.PublishTopicAs(n.as("ann"), retained("will", 1000)), nil)
		_, err := will.Commit(t.Context())
		n.expect(err, nil)
		n.expect(n.client.Retained().Visit(t.Context(), "will", "", func(string, *core.Stored) bool {
			t.Error("the broker retained an MQTT will message although it exceeds the user's quota")
			return false
		}), nil)

		n.expect(retain("ann", 0, "b"), nil)
		n.expect(retain("ann", 1000, "e"), nil)
		time.Sleep(3 * time.Minute)
		n.expect(retain("ann", 1000, "f", "g"), nil)
		n.expect(retain("ann", 1000, "h"), core.ErrQuota)
		n.expect(n.engine.DeleteRetained(t.Context(), []string{"g"}), nil)
		n.expect(retain("ann", 1000, "h"), nil)
		n.limit(quota.Limits{quota.RetainedBytes: 100})
		n.expect(retain("ann", 900, "f"), nil)
		n.expect(retain("ann", 901, "f"), core.ErrQuota)
	})
}

func TestPublishRateCountsEveryMessage(t *testing.T) {
	testQuotas(t, func(t *testing.T, n *quotaNode) {
		n.limit(quota.Limits{quota.PublishRate: 3})
		publish := func(user string, count int) error {
			_, err := n.as(user).Publish(t.Context(), "q", make([]core.Message, count), nil)
			return err
		}
		n.expect(publish("ann", 3), core.ErrNoQueue)
		_, _, err := n.client.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard))
		n.expect(err, nil)
		n.expect(publish("ann", 2), nil)
		tx := n.as("ann").Begin()
		n.expect(tx.Publish("q", core.Message{}), nil)
		n.expect(tx.PublishTopic(core.TopicPublish{Topic: "t", Messages: make([]core.Message, 1)}), nil)
		_, err = tx.Commit(t.Context())
		n.expect(err, quota.ErrRate)
		n.expect(publish("ann", 1), nil)
		_, err = n.as("ann").Publish(t.Context(), "q", []core.Message{{Internal: true}}, nil)
		n.expect(err, nil)

		// This large batch is accepted, but it uses up Bob's publish rate for the next 100 seconds.
		n.expect(publish("bob", 300), nil)
		time.Sleep(98 * time.Second)
		n.expect(publish("bob", 1), core.ErrQuota)
		time.Sleep(2 * time.Second)
		n.expect(publish("bob", 2), nil)
	})
}

func TestStalledSubscriberIsNotReportedToPublishers(t *testing.T) {
	testQuotas(t, func(t *testing.T, n *quotaNode) {
		c, owner := n.client, n.client.NewOwner()
		_, err := c.DeclareMemory("sub", settings.QueueConfig{Kind: settings.KindMemory, MaxMessages: 1, Overflow: settings.OverflowDropOldest}, owner, nil)
		n.expect(err, nil)
		n.expect(c.Bind(t.Context(), core.Binding{Filter: "t", Queue: "sub"}), nil)
		for range 2 {
			got, err := c.PublishTopic(t.Context(), core.TopicPublish{Topic: "t", Messages: make([]core.Message, 1)}, nil)
			if err != nil || got[0].Full != 0 {
				t.Fatalf("publish = %+v, %v; want no full queue", got, err)
			}
			_, err = c.Receive(t.Context(), "sub", core.ReceiveOptions{Max: 1, Owner: owner}, nil)
			n.expect(err, nil)
		}
	})
}

func TestMemoryQueuesWithEqualSettingsStayIndependent(t *testing.T) {
	testQuotas(t, func(t *testing.T, n *quotaNode) {
		c, owner := n.client, n.client.NewOwner()
		declare := func(name string, limit int64) {
			_, err := c.DeclareMemory(name, settings.QueueConfig{Kind: settings.KindMemory, MaxMessages: limit}, owner, nil)
			n.expect(err, nil)
		}
		declare("changed", 1)
		declare("before", 1)
		_, err := c.Configure(t.Context(), "changed", func(cfg *settings.QueueConfig) error { cfg.MaxMessages = 2; return nil })
		n.expect(err, nil)
		declare("after", 1)
		declare("different", 3)
		for name, want := range map[string]int64{"changed": 2, "before": 1, "after": 1, "different": 3} {
			if q, err := c.Queue(t.Context(), name); err != nil || q.Config.MaxMessages != want {
				t.Errorf("queue %q has MaxMessages %d, error %v; want %d", name, q.Config.MaxMessages, err, want)
			}
		}
	})
}

// Messages that are published together for speed must succeed or fail as if each had its own call.
func TestPublishTopicEachRefusesSingleMessages(t *testing.T) {
	publish := func(t *testing.T, c *core.Client, msgs []core.Message, want ...error) {
		t.Helper()
		var got []error
		requireOK(t, c.PublishTopicEach(core.TopicPublish{Topic: "a", Messages: msgs}, func(err error) error {
			got = append(got, err)
			return nil
		}))
		if !slices.EqualFunc(got, want, errors.Is) {
			t.Errorf("got the errors %v, want %v", got, want)
		}
		synctest.Wait()
	}
	testQuotas(t, func(t *testing.T, n *quotaNode) {
		_, _, err := n.client.Declare(t.Context(), "a", settings.DefaultQueueConfig(settings.KindStandard), core.Binding{Filter: "a"})
		requireOK(t, err)
		msgs := messagesWithBodies("1", "invalid", "3")
		msgs[1].Priority = 99
		publish(t, n.as("ann"), msgs, core.ErrInvalidArgument)
		expectBodies(t, n.client, "a", "1", "3")
		n.limit(quota.Limits{quota.PublishRate: 2})
		publish(t, n.as("ann"), messagesWithBodies("4", "5", "6"), quota.ErrRate)
		expectBodies(t, n.client, "a", "4", "5")
	})
	synctest.Test(t, func(t *testing.T) {
		n := openHookNode(t)
		publish(t, n.client, messagesWithBodies("1", "reject", "3"), core.ErrRejected)
		expectBodies(t, n.client, "a", "1", "3")
	})
}
