package core_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/failures"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
)

// sharedRules lets ann and bob use their own queues and topics. Only bob may publish to the topics that both read.
const sharedRules = "user ann; queue all a-*; topic readwrite a/#; topic read news/#; " +
	"user bob; queue all b-*; topic readwrite b/#; topic readwrite news/#"

// withUsers runs a test on a node that starts with sharedRules as its ACL. The tune function may be nil.
func withUsers(t *testing.T, tune func(*core.Options), test func(*testing.T, *aclNode)) {
	synctest.Test(t, func(t *testing.T) {
		n := newACLNode(t, sharedRules)
		base := n.tune
		n.tune = func(o *core.Options) {
			base(o)
			if tune != nil {
				tune(o)
			}
		}
		n.restart()
		test(t, n)
	})
}

func (n *aclNode) restart() {
	n.close()
	n.open()
}

// fails checks that err wraps want, and that its text has the given parts.
func (n *aclNode) fails(err, want error, parts ...string) {
	n.t.Helper()
	if !errors.Is(err, want) {
		n.t.Fatalf("got error %v, want %v", err, want)
	}
	for _, part := range parts {
		if !strings.Contains(err.Error(), part) {
			n.t.Errorf("the error %q does not mention %s", err, part)
		}
	}
}

func (n *aclNode) declare(user, name string, cfg settings.QueueConfig, bindings ...core.Binding) error {
	_, _, err := n.as(user).Declare(context.Background(), name, cfg, bindings...)
	return err
}

// memoryQueue creates a memory queue with the bindings.
func (n *aclNode) memoryQueue(user, name string, bindings ...core.Binding) error {
	c := n.as(user)
	_, err := c.DeclareMemory(name, settings.QueueConfig{Kind: settings.KindMemory, Overflow: settings.OverflowDropOldest}, c.NewOwner(), nil)
	for i := 0; i < len(bindings) && err == nil; i++ {
		bindings[i].Queue = name
		err = c.Bind(context.Background(), bindings[i])
	}
	return err
}

func (n *aclNode) send(user, queue string, msgs ...core.Message) error {
	_, err := n.as(user).Publish(context.Background(), queue, msgs, nil)
	return err
}

func (n *aclNode) publish(user, topic string, msgs ...core.Message) error {
	_, err := n.as(user).PublishTopic(context.Background(), core.TopicPublish{Topic: topic, Messages: msgs}, nil)
	return err
}

func (n *aclNode) receive(user, queue string, sel *selector.Selector) ([]core.Delivery, error) {
	return n.as(user).Receive(context.Background(), queue, core.ReceiveOptions{Max: 1000, Visibility: time.Hour, Selector: sel}, nil)
}

func (n *aclNode) holds(queue string, want int64) {
	n.t.Helper()
	synctest.Wait()
	if st, err := n.as("operator").Stats(context.Background(), queue); st.Messages != want || err != nil && want > 0 {
		n.t.Errorf("queue %s holds %d messages (error %v), want %d", queue, st.Messages, err, want)
	}
}

func (n *aclNode) discarded(reason discard.Reason, want int64) {
	n.t.Helper()
	if got := n.engine.Discarded(reason); got != want {
		n.t.Errorf("%d messages were discarded as %v, want %d", got, reason, want)
	}
}

// settleOne sends a message to a queue, receives it and settles it.
func (n *aclNode) settleOne(user, queue string, s core.Settlement) {
	n.t.Helper()
	n.ok(n.send(user, queue, core.Message{}))
	got, err := n.receive(user, queue, nil)
	n.ok(err)
	s.Receipt = got[0].Receipt
	errs, err := n.as(user).Settle(context.Background(), queue, []core.Settlement{s}, nil)
	n.ok(errors.Join(append(errs, err)...))
}

func withHeader(name, value string) core.Message {
	return core.Message{Attributes: []core.Attribute{{Name: name, Value: []byte(value)}}}
}

// likes returns a selector that searches the header "a" n times.
func likes(n int) string { return strings.Repeat("a LIKE '%b_c%' OR ", n-1) + "a LIKE '%b_c%'" }

func TestCostlySelectorIsRefused(t *testing.T) {
	limit := fmt.Sprintf("limit %d;", quota.FanoutWeight(false, selector.MaxCost)-quota.FanoutWeight(false, 0))
	_, err := selector.Parse(likes(440))
	if !errors.Is(err, selector.ErrSyntax) || !strings.Contains(err.Error(), "too costly") || !strings.Contains(err.Error(), limit) {
		t.Errorf("Parse returned %v for 440 LIKE conditions", err)
	}
}

func TestCostlyTopicSelectorsMissNoMessage(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		selecting := func(text string) core.Binding {
			return core.Binding{Filter: "news/x", Options: core.BindingOptions{Selector: text}}
		}
		n.ok(n.memoryQueue("ann", "session/costly", selecting(likes(100)+" OR a LIKE '%z'")))
		n.ok(n.declare("ann", "session/offline", settings.QueueConfig{}, selecting(likes(100)+" OR a LIKE '%z'")))
		n.ok(n.memoryQueue("bob", "session/cheap", selecting(likes(1))))

		long := strings.Repeat("a", 50_000)
		n.ok(n.publish("bob", "news/x", withHeader("a", long), withHeader("a", long+"bxc"), withHeader("a", long+"z")))
		n.holds("session/cheap", 1)
		n.holds("session/costly", 2)
		n.holds("session/offline", 2)
	})
}

func TestCostlySubscriberOfATemporaryTopicIsToldOfAGap(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		n.policy.Store(nil)
		n.restart()
		c := n.as("ann")
		var told atomic.Bool
		cfg := settings.QueueConfig{Kind: settings.KindMemory, Overflow: settings.OverflowClose}
		_, err := c.DeclareMemory("session/costly", cfg, c.NewOwner(), func() { told.Store(true) })
		n.ok(err)
		options := core.BindingOptions{Selector: likes(100) + " OR a LIKE '%z'"}
		n.ok(c.Bind(t.Context(), core.Binding{Filter: "$temp/x", Queue: "session/costly", Options: options}))

		n.ok(n.publish("bob", "$temp/x", withHeader("a", strings.Repeat("a", 50_000)+"z")))
		synctest.Wait()
		if !told.Load() {
			t.Error("the subscriber was not told of the message that it missed")
		}
	})
}

// A selector that needs too much work for the queue's lock must still find every message, in order.
func TestCostlyQueueSelectorRunsWithoutTheLock(t *testing.T) {
	for _, kind := range []settings.QueueKind{settings.KindStandard, settings.KindFIFO, settings.KindMemory} {
		withUsers(t, nil, func(t *testing.T, n *aclNode) {
			if kind == settings.KindMemory {
				n.ok(n.memoryQueue("ann", "a-q"))
			} else {
				n.ok(n.declare("ann", "a-q", settings.QueueConfig{Kind: kind}))
			}
			sel, sent := parse(t, likes(20)+" OR a LIKE '%z'"), 0
			send := func(value string) {
				m := withHeader("a", value)
				sent++
				if kind == settings.KindFIFO {
					m.Group, m.DedupID = fmt.Sprint(sent), fmt.Sprint(sent)
				}
				m.Body = fmt.Append(nil, sent)
				n.ok(n.send("ann", "a-q", m))
			}
			drain := func(want string) {
				t.Helper()
				var got []string
				for {
					batch, err := n.receive("ann", "a-q", sel)
					n.ok(err)
					if len(batch) == 0 {
						break
					}
					for _, d := range batch {
						got = append(got, string(d.Body))
					}
				}
				if strings.Join(got, " ") != want {
					t.Errorf("kind %d: received %q, want %q", kind, got, want)
				}
			}
			drain("")
			long := strings.Repeat("a", 3000)
			for _, value := range []string{"bxc", long, long + "bxc", "bxc"} {
				send(value)
			}
			drain("1 3 4")
			send(strings.Repeat("a", 500_000) + "z")
			send("bxc")
			drain("5 6")
			n.holds("a-q", 6)
		})
	}
}

func TestSelectorsUseOnlyTheirUsersMemory(t *testing.T) {
	withUsers(t, func(o *core.Options) { o.GroupBytes = 1 << 20 }, func(t *testing.T, n *aclNode) {
		n.reload("user *; queue all *")
		msgs := make([]core.Message, 300)
		for i := range msgs {
			msgs[i].Group = fmt.Sprint(i)
		}
		var err error
		for i := 0; i < 20 && err == nil; i++ {
			o := core.ReceiveOptions{Selector: parse(t, fmt.Sprintf("x IS NULL OR x = %d", i)), Watch: core.NewWatch(func() {})}
			_, err = n.as("ann").Receive(t.Context(), "q", o, nil)
		}
		n.ok(err)
		n.ok(n.send("bob", "q", msgs...))
		for i := 0; i < 20 && err == nil; i++ {
			_, err = n.as("ann").Receive(t.Context(), "q", core.ReceiveOptions{Selector: parse(t, fmt.Sprintf("x IS NULL OR x = %d", i))}, nil)
		}
		n.fails(err, core.ErrQuota, `user "ann"`, "selectors")
		n.ok(n.declare("bob", "b-q", settings.QueueConfig{}))
		n.ok(n.send("bob", "b-q", msgs[:100]...))
	})
}

func TestFanoutQuotaIsRefusedToTheSubscriber(t *testing.T) {
	policy := &quota.Policy{Default: quota.Limits{quota.Fanout: 2400}}
	withUsers(t, func(o *core.Options) { usertest.Of(o).Limits = func() *quota.Policy { return policy } }, func(t *testing.T, n *aclNode) {
		costly := func(filter string) core.Binding { // counts about 920 in a memory queue
			return core.Binding{Filter: filter, Options: core.BindingOptions{Selector: "b IS NULL OR " + likes(100)}}
		}
		n.ok(n.memoryQueue("ann", "session/1", costly("news/a/b/c")))
		n.ok(n.declare("ann", "session/2", settings.QueueConfig{}, costly("news/a/b/c")))
		n.fails(n.memoryQueue("ann", "session/3", costly("news/a/b/c")), core.ErrQuota, `user "ann"`, "fanout")
		n.fails(n.declare("ann", "session/4", settings.QueueConfig{}, costly("news/a/b/c")), core.ErrQuota)
		n.ok(n.declare("ann", "session/2", settings.QueueConfig{}, costly("news/a/b/c")))
		n.ok(n.memoryQueue("ann", "session/other", costly("news/other")))
		n.ok(n.memoryQueue("bob", "session/bob", costly("news/a/b/c")))

		// None of these filters covers another, so they are accepted. Beyond twice the limit, their copies are deferred.
		for i, filter := range []string{"news/+/b/c", "news/a/+/c", "news/a/b/+"} {
			n.ok(n.memoryQueue("ann", fmt.Sprint("session/a", i), costly(filter)))
			n.ok(n.memoryQueue("ann", fmt.Sprint("session/b", i), costly(filter)))
		}
		n.ok(n.publish("bob", "news/a/b/c", core.Message{}))
		n.holds("session/bob", 1)
		for _, name := range []string{"1", "2", "a0", "a1", "a2", "b0", "b1", "b2"} {
			n.holds("session/"+name, 1)
		}
		_, err := n.as("operator").Stats(t.Context(), "$scheduled/copies/ann")
		n.ok(err)
	})
}

func TestSharedSubscriptionGetsOnlyAdvisoriesThatAllItsUsersMayRead(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		n.ok(n.declare("bob", "session/shared", settings.QueueConfig{}, core.Binding{Filter: "news/x"}))
		advise := func() {
			_, err := n.as("bob").PublishTopic(t.Context(), core.TopicPublish{Topic: "news/x", Messages: []core.Message{{}}, About: core.Target{Queue: "b-q"}}, nil)
			n.ok(err)
			n.holds("session/shared", 1)
		}
		advise()
		n.ok(n.as("ann").Bind(t.Context(), core.Binding{Filter: "news/x", Queue: "session/shared"}))
		advise()
	})
}

func TestQueueWithMessageInFlightIsInUse(t *testing.T) {
	withGroups(t, func(g *groupFixture) {
		g.send("1")
		g.take(nil, 1)
		if err := g.n.client.DeleteIf(g.t.Context(), "q", core.IfUnused); !errors.Is(err, core.ErrInUse) {
			g.t.Errorf("DeleteIf returned %v, want ErrInUse", err)
		}
	})
}

func TestBodyLimitAppliesToEveryPublish(t *testing.T) {
	withUsers(t, func(o *core.Options) { o.BodyBytes = 1 << 20 }, func(t *testing.T, n *aclNode) {
		n.ok(n.declare("ann", "a-q", settings.QueueConfig{}))
		fits, large := core.Message{Body: make([]byte, 1<<20)}, core.Message{Body: make([]byte, 1<<20+1)}
		n.ok(n.send("ann", "a-q", fits))
		n.fails(n.send("ann", "a-q", large), core.ErrTooLarge, "1048576")
		n.fails(n.publish("ann", "a/x", large), core.ErrTooLarge, "1048576")
		tx := n.as("ann").Begin()
		n.ok(tx.Publish("a-q", large))
		_, err := tx.Commit(t.Context())
		n.fails(err, core.ErrTooLarge, "1048576")
	})
}

func TestAnonymousBindingsLeaveRoomForTheOperator(t *testing.T) {
	withUsers(t, func(o *core.Options) { o.BindingBytes, usertest.Of(o).Access = 1<<20, nil }, func(t *testing.T, n *aclNode) {
		n.ok(n.declare("", "q", settings.QueueConfig{}))
		var err error
		for i := 0; err == nil; i++ {
			err = n.as("").Bind(t.Context(), core.Binding{Queue: "q", Filter: fmt.Sprint("a/", i)})
		}
		n.fails(err, core.ErrQuota)
		n.ok(n.engine.Client(core.Principal{Broker: true}).Bind(t.Context(), core.Binding{Queue: "q", Filter: "a/operator"}))
	})
}

func TestSubscribersOnOtherShardsHaveAShareOfMemory(t *testing.T) {
	const capacity, loadedQueueBytes = 256 << 10, 4 << 10
	withUsers(t, func(o *core.Options) { o.BindingBytes = capacity }, func(t *testing.T, n *aclNode) {
		n.ok(n.declare("ann", "session/s", settings.QueueConfig{}))
		var open []*core.Attachment
		attach := func(user string) error {
			a, err := n.as(user).Local().Attach("session/s", core.AttachOptions{})
			open = append(open, a)
			return err
		}
		var err error
		for i := 0; err == nil && i < capacity/loadedQueueBytes; i++ {
			err = attach("ann")
		}
		n.fails(err, core.ErrQuota)
		n.ok(attach("bob"))
		for _, a := range open {
			a.Close()
		}
		n.ok(attach("ann"))
	})
}

func TestBatchCannotMultiplyCopiesWithoutBound(t *testing.T) {
	withUsers(t, func(o *core.Options) { o.CopyBytes = 1 << 20 }, func(t *testing.T, n *aclNode) { // 2,048 copies
		for i := range 100 {
			n.ok(n.memoryQueue("ann", fmt.Sprint("session/a", i), core.Binding{Filter: "a/x"}, core.Binding{Filter: "news/x"}))
		}
		n.ok(n.memoryQueue("bob", "session/bob", core.Binding{Filter: "news/x"}))
		commit := func(user, topic string) error {
			tx := n.as(user).Begin()
			for range 50 {
				n.ok(tx.PublishTopic(core.TopicPublish{Topic: topic, Messages: make([]core.Message, 1)}))
			}
			_, err := tx.Commit(t.Context())
			return err
		}
		n.fails(commit("ann", "a/x"), core.ErrTooLarge)
		n.ok(commit("bob", "news/x"))
		n.holds("session/bob", 50)
		n.holds("session/a0", 50)
		n.holds("session/a99", 50)

		closed := make(chan struct{})
		close(closed)
		gone := n.as("bob")
		gone.Done = closed
		tx := gone.Begin()
		for range 20 {
			n.ok(tx.PublishTopic(core.TopicPublish{Topic: "news/x", Messages: make([]core.Message, 1)}))
		}
		_, err := tx.Commit(t.Context())
		n.fails(err, context.Canceled)
	})
}

func TestStoredStateHasAShareOfMemoryPerUser(t *testing.T) {
	policy := &quota.Policy{Default: quota.Limits{quota.RetainedBytes: 1 << 30}}
	tune := func(o *core.Options) {
		o.BindingBytes, usertest.Of(o).Limits = 256<<10, func() *quota.Policy { return policy }
	}
	long := strings.Repeat("/x", 100)
	for name, add := range map[string]func(n *aclNode, user string, i int) error{
		"bindings": func(n *aclNode, user string, i int) error {
			return n.as(user).Bind(context.Background(), core.Binding{Filter: fmt.Sprint("news/", user, i, long), Queue: "session/s"})
		},
		"queues": func(n *aclNode, user string, i int) error {
			return n.declare(user, fmt.Sprint(user[:1], "-", i), settings.QueueConfig{})
		},
		"tags": func(n *aclNode, user string, i int) error {
			name := fmt.Sprint(user[:1], "-", i/20)
			_ = n.declare(user, name, settings.QueueConfig{}) // if this is refused, so is the next call
			_, err := n.as(user).Configure(context.Background(), name, func(cfg *settings.QueueConfig) error {
				cfg.Tags = map[string]string{"t": strings.Repeat("x", 3000*(1+i%20))}
				return nil
			})
			return err
		},
		"retained topics": func(n *aclNode, user string, i int) error {
			tx := n.as(user).Begin()
			for j := range 100 {
				n.ok(tx.PublishTopic(core.TopicPublish{Topic: fmt.Sprint(user[:1], "/", i, "/", j), Retain: true, Messages: []core.Message{text("x")}}))
			}
			_, err := tx.Commit(context.Background())
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			withUsers(t, tune, func(t *testing.T, n *aclNode) {
				var err error
				i := 0
				for ; i < 100 && err == nil; i++ {
					err = add(n, "ann", i)
				}
				n.fails(err, core.ErrQuota, `user "ann"`, "stored queues")
				n.restart()
				n.fails(add(n, "ann", i-1), core.ErrQuota)
				n.ok(add(n, "bob", 0))
				n.ok(n.as("operator").Bind(t.Context(), core.Binding{Filter: "x", Queue: "q"}))
			})
		})
	}
}

func TestStoreHasASharePerUser(t *testing.T) {
	var used atomic.Int64
	tune := func(o *core.Options) { o.Space = func() (int64, int64) { return used.Load(), 100 << 10 } }
	withUsers(t, tune, func(t *testing.T, n *aclNode) {
		large := core.Message{Body: make([]byte, 200<<10)}
		n.ok(n.declare("ann", "a-1", settings.QueueConfig{}))
		n.ok(n.declare("ann", "session/ann", settings.QueueConfig{Overflow: settings.OverflowDropOldest}, core.Binding{Filter: "news/x"}))
		n.ok(n.declare("bob", "b-q", settings.QueueConfig{}))
		n.ok(n.send("ann", "a-1", large, large))

		used.Store(1 << 20) // the store is more than half full
		n.restart()
		synctest.Wait()
		n.fails(n.send("ann", "a-1", core.Message{}), core.ErrQuota, `user "ann"`, "storage.max_size")
		n.ok(n.publish("bob", "news/x", large))
		n.holds("session/ann", 1) // subscriptions have their own share
		n.discarded(discard.Overflow, 0)
		n.ok(n.send("bob", "b-q", large))

		large.Delay = time.Hour
		n.ok(n.publish("ann", "a/x", large))
		n.fails(n.publish("ann", "a/x", large), core.ErrQuota, "delayed", "ann")
		n.ok(n.publish("bob", "b/x", large))

		n.ok(n.as("ann").Purge(t.Context(), "a-1"))
		n.ok(n.send("ann", "a-1", large))
	})
}

func TestCopiesOfASharedBodyDoNotUseUpTheShareOfTheStore(t *testing.T) {
	tune := func(o *core.Options) { o.Space = func() (used, free int64) { return 11 << 20, 10 << 20 } }
	withUsers(t, tune, func(t *testing.T, n *aclNode) {
		for i := range 50 {
			n.ok(n.declare("ann", fmt.Sprint("a-", i), settings.QueueConfig{}, core.Binding{Filter: "news/x"}))
		}
		n.ok(n.publish("bob", "news/x", core.Message{Body: make([]byte, 1<<20)}))
		n.ok(n.publish("bob", "news/x", core.Message{}))
		n.restart()
		synctest.Wait()
		n.ok(n.publish("bob", "news/x", core.Message{}))
		n.holds("a-0", 3)
	})
}

func TestUnloadedGroupsCannotBeLoadedWithoutBound(t *testing.T) {
	withUsers(t, func(o *core.Options) { o.GroupBytes = 128 << 10 }, func(t *testing.T, n *aclNode) { // 256 groups
		msgs := make([]core.Message, 140)
		for i := range msgs {
			msgs[i].Group = fmt.Sprint(i)
		}
		for _, name := range []string{"a-1", "a-2", "a-3"} {
			n.ok(n.declare("ann", name, settings.QueueConfig{}, core.Binding{Filter: "news/x"}))
			n.ok(n.send("ann", name, msgs...))
			n.leaseAll(name, len(msgs)) // keeps the groups from being paged out
			time.Sleep(time.Second)
			n.restart()
		}
		n.ok(n.send("ann", "a-1", core.Message{}))
		n.ok(n.send("ann", "a-2", core.Message{}))
		n.fails(n.send("ann", "a-3", core.Message{}), core.ErrQuota)
		for range failures.MinAge/time.Second + 1 { // idle queues would be unloaded, which makes room
			time.Sleep(time.Second)
			n.ok(n.send("ann", "a-1", core.Message{}))
			n.ok(n.send("ann", "a-2", core.Message{}))
		}
		n.hasProblem(`publishes to the queue "a-3" are refused, because a share of memory is used up`)

		err := n.publish("bob", "news/x", core.Message{})
		n.fails(err, core.ErrCopyRefused, "share of node.memory_limit")
		n.conceals(err, "a-3", "ann")
		n.discarded(discard.Overflow, 0)
		_, err = n.receive("ann", "a-3", nil)
		n.fails(err, core.ErrQuota, `user "ann"`)
		n.ok(n.as("ann").Purge(t.Context(), "a-1"))
		n.hasProblem("")
		n.holds("a-3", 140)
	})
}

// A receive must not try forever to move a message to a dead-letter queue that its user has no memory to load.
func TestDeadLetterQueueThatCannotBeLoadedKeepsMessages(t *testing.T) {
	withUsers(t, func(o *core.Options) { o.GroupBytes = 128 << 10 }, func(t *testing.T, n *aclNode) { // 256 groups
		msgs := make([]core.Message, 140)
		for i := range msgs {
			msgs[i].Group = fmt.Sprint(i)
		}
		for _, name := range []string{"a-1", "a-2", "a-dead"} {
			n.ok(n.declare("ann", name, settings.QueueConfig{}))
			n.ok(n.send("ann", name, msgs...))
			n.leaseAll(name, len(msgs)) // keeps the groups from being paged out
			time.Sleep(time.Second)
			n.restart()
		}
		n.ok(n.declare("ann", "a-q", settings.QueueConfig{Redelivery: settings.Redelivery{DeadLetterQueue: "a-dead", MaxReceives: 1}}))
		for _, name := range []string{"a-q", "a-1", "a-2"} {
			n.ok(n.send("ann", name, core.Message{}))
		}
		receive := func(want int) {
			t.Helper()
			got, err := n.as("ann").Receive(t.Context(), "a-q", core.ReceiveOptions{Max: 1, Visibility: time.Second}, nil)
			if err != nil || len(got) != want {
				t.Errorf("Receive = %d messages, %v; want %d", len(got), err, want)
			}
			time.Sleep(15 * time.Second)
		}
		receive(1)
		receive(1)
		n.ok(n.as("ann").Purge(t.Context(), "a-1"))
		receive(0)
		n.holds("a-dead", 141)
	})
}

func TestReaderCannotStopATopic(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		one := settings.QueueConfig{MaxMessages: 1, Overflow: settings.OverflowReject}
		n.ok(n.declare("ann", "a-block", one, core.Binding{Filter: "news/#"}, core.Binding{Filter: "a/#"}))
		n.ok(n.declare("bob", "b-all", settings.QueueConfig{}, core.Binding{Filter: "news/#"}))
		for range 3 {
			n.ok(n.publish("bob", "news/y", core.Message{}))
		}
		n.holds("b-all", 3)
		n.discarded(discard.Overflow, 2)
		n.fails(n.publish("ann", "a/y", core.Message{}), core.ErrQueueFull) // ann may write to this topic

		// Only the operator can make a session reject messages, and that choice holds for every subscriber.
		one.Charge = settings.ChargeSubscription
		n.ok(n.declare("operator", "session/durable", one))
		n.bindAs("ann", "news/z", "session/durable")
		one.Charge = settings.ChargeNone
		n.ok(n.declare("ann", "session/device", one, core.Binding{Filter: "news/session"}))
		n.ok(errors.Join(n.publish("bob", "news/z", core.Message{}, core.Message{}), n.publish("bob", "news/session", core.Message{})))
		n.fails(n.publish("bob", "news/session", core.Message{}), core.ErrQueueFull)
	})
}

func TestFallbackNeedsPermission(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		poison := core.Settlement{Action: core.SettlePoison, Fallback: "DLQ"}
		n.ok(n.memoryQueue("none", "session/temp"))
		n.settleOne("none", "session/temp", poison)
		n.holds("session/temp", 0)
		n.discarded(discard.Rejected, 1)
		n.ok(n.declare("ann", "a-q", settings.QueueConfig{}))
		n.settleOne("ann", "a-q", poison)
		n.holds("a-q", 1)
		n.holds("DLQ", 0)

		n.reload(sharedRules + "; user *; queue write DLQ")
		n.settleOne("none", "session/temp", poison)
		n.settleOne("ann", "a-q", poison)
		n.holds("DLQ", 2)
	})
}

func TestDelayedReplyNeedsPermission(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		p := core.TopicPublish{Topic: "$temp/x", Reply: true, Messages: []core.Message{{Delay: time.Hour}}}
		_, err := n.as("none").PublishTopic(t.Context(), p, nil)
		n.fails(err, core.ErrForbidden)
		n.fails(n.as("none").Begin().PublishTopic(p), core.ErrForbidden)
	})
}

func TestDelayedForwardedMessageNeedsItsSendersPermission(t *testing.T) {
	for name, c := range map[string]struct {
		revoke    func(*aclNode)
		published int64
	}{
		"unchanged":       {func(*aclNode) {}, 1},
		"user removed":    {func(n *aclNode) { n.removed.Store(true) }, 0},
		"queue forbidden": {func(n *aclNode) { n.reload("user ann; topic write t") }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			withUsers(t, nil, func(_ *testing.T, n *aclNode) {
				n.reload("user ann; queue write entry")
				n.ok(n.declare("operator", "inner", settings.QueueConfig{Forwarding: settings.Forwarding{PublishTopic: "t"}}))
				n.ok(n.declare("operator", "entry", settings.QueueConfig{Forwarding: settings.Forwarding{ForwardTo: "inner"}}))
				n.bindAs("operator", "t", "q")
				n.ok(n.send("ann", "entry", core.Message{Delay: time.Minute}))
				c.revoke(n)
				n.restart()
				time.Sleep(2 * time.Minute)
				n.holds("q", c.published)
				n.discarded(discard.Denied, 1-c.published)
			})
		})
	}
}

func TestPreviewNamesTheDelayedMessagesThatAChangeDiscards(t *testing.T) {
	const rules = "user ann; topic write a/#; queue write entry"
	for name, c := range map[string]struct {
		rules             string // empty if unchanged
		removed, disabled string
		want              int
	}{
		"user removed":         {removed: "ann", want: 1},
		"another user removed": {removed: "bob"},
		"user disabled":        {disabled: "ann"},
		"last topic denied":    {rules: "user ann; topic write a/x; queue write entry", want: 1},
		"forwarding denied":    {rules: "user ann; topic write a/#", want: 1},
		"unused topics denied": {rules: "user ann; topic write a/+; queue write entry"},
	} {
		t.Run(name, func(t *testing.T) {
			withUsers(t, nil, func(t *testing.T, n *aclNode) {
				n.reload(rules)
				n.ok(n.declare("operator", "entry", settings.QueueConfig{Forwarding: settings.Forwarding{PublishTopic: "t"}}))
				n.ok(n.send("ann", "entry", core.Message{Delay: time.Minute}))
				for range 300 { // more than one page
					n.ok(n.publish("ann", "a/x", core.Message{Delay: time.Minute}))
				}
				n.ok(n.publish("ann", "a/y", core.Message{Delay: time.Hour}))
				n.ok(n.publish("operator", "a/y", core.Message{Delay: time.Hour}))
				n.restart()

				change := core.AccessChange{
					ACL:      n.policy.Load(),
					Removed:  map[string]bool{c.removed: c.removed != ""},
					Disabled: map[string]bool{c.disabled: c.disabled != ""},
				}
				if c.rules != "" {
					n.reload(c.rules)
					change.ACL = n.policy.Load()
					n.reload(rules)
				}
				got, err := n.engine.FindStopped(t.Context(), &change)
				n.ok(err)
				if got.Total != c.want || strings.Count(fmt.Sprint(got.First), "$scheduled/topics/ann") != c.want {
					t.Errorf("got %q, want %d entries for ann's delayed messages", got.First, c.want)
				}
				time.Sleep(2 * time.Hour)
				n.discarded(discard.Denied, 0) // a preview changes nothing
			})
		})
	}
}

func TestDemandNamesTheConsumersUser(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		n.reload("user *; queue read q")
		red, err := selector.Parse("color = 'red'")
		n.ok(err)
		for user, sel := range map[string]*selector.Selector{"ann": nil, "bob": red} {
			time.Sleep(time.Minute)
			_, err := n.receive(user, "q", sel)
			n.ok(err)
			if got, err := n.as("operator").Demand(t.Context(), "q"); err != nil || len(got) != 1 || got[0].User != user {
				t.Errorf("got the demand %+v and error %v, want that of %s", got, err, user)
			}
		}
	})
}

func TestExpandedDeadLetterNameCannotBeReserved(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		n.reload("user ann; queue all *")
		for queue, target := range map[string]string{"session": "{queue}/s", "sess": "{queue}ion/s", "$": "{queue}scheduled/topics"} {
			cfg := settings.QueueConfig{Redelivery: settings.Redelivery{DeadLetterQueue: target, ClientTarget: target, MaxReceives: 1}}
			n.fails(n.declare("ann", queue, cfg), core.ErrForbidden, "reserved")
		}
	})
}

func TestControlCharactersInNamesAreRefused(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		for _, bad := range []string{"\n", "\x1b", "\x7f", "\u0085", "\u2028", "\u2029", "\u061c", "\u202e", "\u2066"} {
			n.fails(n.declare("ann", "a-"+bad, settings.QueueConfig{}), core.ErrInvalidName)
			n.fails(n.declare("ann", "a-q", settings.QueueConfig{Redelivery: settings.Redelivery{DeadLetterQueue: "a-" + bad, MaxReceives: 1}}), core.ErrInvalidConfig)
			n.fails(n.declare("ann", "a-q", settings.QueueConfig{}, core.Binding{Filter: "a/" + bad}), core.ErrInvalidTopic)
			n.fails(n.publish("ann", "a/"+bad, core.Message{}), core.ErrInvalidTopic)
		}
		n.ok(n.declare("ann", "a-größe 1", settings.QueueConfig{}, core.Binding{Filter: "a/größe 1"}))
	})
}

// Whatever ann has asked the broker to do later must stop once she has lost the permission for it.
func TestDeferredActionsAreAuthorizedAgain(t *testing.T) {
	for name, revoke := range map[string]func(*aclNode){
		"user removed":  func(n *aclNode) { n.removed.Store(true); n.engine.Reauthorize() },
		"rules removed": func(n *aclNode) { n.reload("user ann; queue read a-*") },
	} {
		t.Run(name, func(t *testing.T) {
			withUsers(t, nil, func(t *testing.T, n *aclNode) {
				n.ok(n.declare("operator", "seen", settings.QueueConfig{}, core.Binding{Filter: "a/#"}))
				for _, name := range []string{"a-copy", "a-dead", "a-from", "a-to"} {
					n.ok(n.declare("ann", name, settings.QueueConfig{}))
				}
				rules := settings.Forwarding{CopyTo: []string{"a-copy"}, PublishTopic: "a/x"}
				n.ok(n.declare("ann", "a-rules", settings.QueueConfig{
					Forwarding: rules,
					Redelivery: settings.Redelivery{DeadLetterQueue: "a-dead", MaxReceives: 1},
				}))
				n.ok(n.publish("ann", "a/x", core.Message{Delay: time.Minute}))
				n.ok(n.send("ann", "a-from", make([]core.Message, 100)...))
				_, err := n.as("ann").StartMove(t.Context(), core.MoveOptions{Source: "a-from", Destination: "a-to", Rate: 1})
				n.ok(err)
				will := n.as("ann").Principal()
				will.Valid = nil
				synctest.Wait()

				revoke(n)
				n.restart()
				time.Sleep(2 * time.Minute)
				n.holds("a-to", 1)
				n.settleOne("operator", "a-rules", core.Settlement{Action: core.SettleDeadLetter})
				n.fails(n.as("operator").Begin().PublishTopicAs(n.engine.Client(will), core.TopicPublish{Topic: "a/x"}), core.ErrForbidden)
				n.holds("a-rules", 1)
				for _, queue := range []string{"seen", "a-copy", "a-dead", "$scheduled/topics/ann"} {
					n.holds(queue, 0)
				}
				n.discarded(discard.Denied, 2) // the delayed message and the copy

				// The rules stay stopped if the operator saves them unchanged. They restart once removed and set again.
				setRules := func(to settings.Forwarding) {
					_, err := n.as("operator").Configure(t.Context(), "a-rules", func(c *settings.QueueConfig) error {
						c.Forwarding = to
						return nil
					})
					n.ok(err)
				}
				setRules(rules)
				n.ok(n.send("operator", "a-rules", core.Message{}))
				n.holds("seen", 0)
				n.holds("a-copy", 0)
				setRules(settings.Forwarding{})
				setRules(rules)
				n.ok(n.send("operator", "a-rules", core.Message{}))
				n.holds("seen", 1)
				n.holds("a-copy", 1)
			})
		})
	}
}

// While a dead-letter rule is stopped, expired messages stay in their queue. Removing the rule would discard them, so an operator
// must be able to restart it in one step.
func TestRestartedDeadLetterQueueGetsTheExpiredMessages(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		n.ok(n.declare("ann", "a-dead", settings.QueueConfig{}))
		n.ok(n.declare("ann", "a-q", settings.QueueConfig{
			Redelivery:   settings.Redelivery{DeadLetterQueue: "a-dead", MaxReceives: 1},
			ExpiredToDLQ: true,
		}))
		n.reload("user ann; queue read a-*")
		n.ok(n.send("operator", "a-q", core.Message{TTL: time.Second}))
		time.Sleep(time.Hour)
		n.holds("a-dead", 0)

		_, err := n.as("operator").Configure(t.Context(), "a-q", func(c *settings.QueueConfig) error {
			c.Redelivery.MaxReceives = 2
			return nil
		})
		n.ok(err)
		time.Sleep(time.Hour)
		n.holds("a-dead", 1)
	})
}

func TestMoveTasksHaveASharePerUser(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		start := func(user string, i int) error {
			source, destination := fmt.Sprint(user[:1], "-", i), user[:1]+"-to"
			n.ok(errors.Join(n.declare(user, source, settings.QueueConfig{}), n.declare(user, destination, settings.QueueConfig{})))
			n.ok(n.send(user, source, make([]core.Message, 3)...))
			_, err := n.as(user).StartMove(t.Context(), core.MoveOptions{Source: source, Destination: destination, Rate: 1})
			return err
		}
		for i := range 75 {
			n.ok(start("ann", i))
		}
		n.fails(start("ann", 75), core.ErrTooManyMoves)
		n.ok(start("bob", 0))
	})
}

// The copies of a large message share one body, in FIFO queues too, so subscriptions cannot make a publish too large.
func TestLargeCopiesStayWithinTheCommitLimit(t *testing.T) {
	withUsers(t, func(o *core.Options) { o.CommitBytes = 3 << 20 }, func(t *testing.T, n *aclNode) {
		names := []string{"a-standard"}
		n.ok(n.declare("ann", names[0], settings.QueueConfig{}, core.Binding{Filter: "news/x"}))
		for i := range 20 {
			names = append(names, fmt.Sprintf("a-%d.fifo", i))
			n.ok(n.declare("ann", names[i+1], settings.QueueConfig{Kind: settings.KindFIFO, ContentDedup: i%2 == 0}, core.Binding{Filter: "news/x"}))
		}
		body := []byte(strings.Repeat("x", 2<<20))
		n.ok(n.publish("bob", "news/x", core.Message{Body: body}))
		n.restart()
		for _, name := range names {
			got, err := n.receive("ann", name, nil)
			n.ok(err)
			if len(got) != 1 || string(got[0].Body) != string(body) {
				t.Fatalf("queue %s did not get the message", name)
			}
		}
		tx := n.as("ann").Begin()
		for range 2 {
			n.ok(tx.Publish(names[0], core.Message{Body: body}))
		}
		_, err := tx.Commit(context.Background())
		n.fails(err, core.ErrTooLarge, "3 MiB")
	})
}

func TestForwardedDelayNeedsNoTopicPermission(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		n.ok(n.declare("operator", "seen", settings.QueueConfig{}, core.Binding{Filter: "b/x"}))
		n.ok(n.declare("operator", "a-in", settings.QueueConfig{Forwarding: settings.Forwarding{PublishTopic: "b/x"}}))
		n.ok(n.send("ann", "a-in", core.Message{Delay: time.Minute}))
		n.holds("seen", 0)
		time.Sleep(2 * time.Minute)
		n.holds("seen", 1)
	})
}

func TestExpiredMessagesWaitForARefusedDeadLetterQueue(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		n.ok(n.declare("ann", "a-dead", settings.QueueConfig{}))
		n.ok(n.declare("ann", "a-q", settings.QueueConfig{ExpiredToDLQ: true, Redelivery: settings.Redelivery{DeadLetterQueue: "a-dead", MaxReceives: 5}}))
		n.ok(n.send("ann", "a-q", core.Message{ExpiresAt: time.Now().Add(time.Second).UnixMilli()}))
		n.reload("user ann; queue all a-q")
		time.Sleep(time.Minute)
		got, err := n.receive("ann", "a-q", nil)
		n.ok(err)
		if len(got) > 0 {
			t.Error("an expired message was delivered")
		}
		n.holds("a-q", 1)
		n.reload(sharedRules)
		time.Sleep(5 * time.Minute)
		n.holds("a-dead", 1)
	})
}

func TestReadersSizeLimitIsNotReportedToThePublisher(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		n.ok(n.declare("ann", "a-small", settings.QueueConfig{MaxMessageBytes: 1024}, core.Binding{Filter: "news/x"}))
		results, err := n.as("bob").PublishTopic(t.Context(), core.TopicPublish{Topic: "news/x", Messages: []core.Message{{Body: make([]byte, 3000)}}}, nil)
		n.ok(err)
		if results[0].TooLarge != 0 {
			t.Errorf("the publisher got %+v", results[0])
		}
	})
}
