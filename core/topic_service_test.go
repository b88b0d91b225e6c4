package core_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
)

const serviceTopic = "svc/t"

// serviceNode is a node with the topic service "svc", which it implements itself.
type serviceNode struct {
	scheduleNode
	acl     atomic.Pointer[access.Policy]
	quotas  atomic.Pointer[quota.Policy]
	stored  []core.Subscription // activated by OpenTopics
	openErr error
	opens   int
}

func withService(t *testing.T, test func(n *serviceNode)) {
	synctest.Test(t, func(t *testing.T) {
		n := &serviceNode{scheduleNode: scheduleNode{node{t: t, fs: vfs.NewCrashableMem()}, t}}
		n.tune = func(o *core.Options) {
			n.opens = 0
			o.TopicServices, usertest.Of(o).Access, usertest.Of(o).Limits = map[string]core.TopicService{"svc": n}, n.acl.Load, n.quotas.Load
		}
		n.open()
		defer n.close()
		test(n)
	})
}

func (n *serviceNode) OpenTopics(c *core.Client) (core.CallHandler, error) {
	n.opens++
	if n.openErr != nil {
		return nil, n.openErr
	}
	for _, s := range n.stored {
		if _, err := c.Subscribe(s, nil); err != nil {
			return nil, err
		}
	}
	return n, nil
}

// ServeCall declares the queue in the request, and responds with the caller's name.
func (n *serviceNode) ServeCall(ctx context.Context, c *core.Client, request [][]byte) ([][]byte, error) {
	_, _, err := c.Declare(ctx, string(request[0]), settings.QueueConfig{})
	return [][]byte{[]byte(c.Principal().Name)}, err
}

// as returns a client like the one that the service gets for a user. The empty name stands for the broker.
func (n *serviceNode) as(user string) *core.Client {
	return n.engine.Client(core.Principal{Name: user, Broker: user == "", OwnedPrefixes: []string{"svc/"}})
}

func (n *serviceNode) setACL(text string) {
	p, err := access.Parse(strings.NewReader("topic all #\nqueue all *\n" + text))
	n.ok(err)
	n.acl.Store(p)
	n.engine.Reauthorize()
}

func (n *serviceNode) declare(cfg settings.QueueConfig, names ...string) {
	n.t.Helper()
	for _, name := range names {
		_, _, err := n.as("").Declare(n.t.Context(), name, cfg)
		n.ok(err)
	}
}

// tagged returns a subscription whose copies start with a tag.
func tagged(queue, deadLetterQueue, tag string) core.Subscription {
	return core.Subscription{Topic: serviceTopic, Queue: queue, DeadLetterQueue: deadLetterQueue, Copy: func(o *core.Offer) core.Copy {
		m := *o.Message
		if tag != "" {
			m.Body = append([]byte(tag), m.Body...)
		}
		return core.Copy{Message: &m}
	}}
}

func (n *serviceNode) add(user string, s core.Subscription) *core.Subscribed {
	n.t.Helper()
	s.User = n.as(user).User()
	active, err := n.as(user).Subscribe(s, nil)
	n.ok(err)
	return active
}

func (n *serviceNode) try(msgs ...core.Message) ([]core.TopicResult, error) {
	return n.client.PublishTopic(n.t.Context(), core.TopicPublish{Topic: serviceTopic, Messages: msgs}, nil)
}

func (n *serviceNode) send(body string) core.TopicResult {
	n.t.Helper()
	results, err := n.try(core.Message{Body: []byte(body)})
	n.ok(err)
	return results[0]
}

func (n *serviceNode) fails(got, want error) {
	n.t.Helper()
	if !errors.Is(got, want) {
		n.t.Fatalf("got error %v, want %v", got, want)
	}
}

func (n *serviceNode) discarded(reason discard.Reason, want int64) {
	n.t.Helper()
	if got := n.engine.Discarded(reason); got != want {
		n.t.Errorf("%d copies were discarded as %v, want %d", got, reason, want)
	}
}

// drain removes all messages from a queue and returns their bodies.
func (n *serviceNode) drain(queue string) (bodies []string) {
	n.t.Helper()
	for {
		got, err := n.client.Receive(n.t.Context(), queue, core.ReceiveOptions{Max: 10, Visibility: time.Hour}, nil)
		n.ok(err)
		if len(got) == 0 {
			return bodies
		}
		var done []core.Settlement
		for _, d := range got {
			bodies, done = append(bodies, string(d.Body)), append(done, core.Settlement{Receipt: d.Receipt})
		}
		_, err = n.client.Settle(n.t.Context(), queue, done, nil)
		n.ok(err)
	}
}

func (n *serviceNode) holds(queue string, want ...string) {
	n.t.Helper()
	if got := n.drain(queue); !slices.Equal(got, want) {
		n.t.Errorf("queue %s holds %.60q, want %.60q", queue, got, want)
	}
}

func TestTopicServiceOpensBeforeItsFirstUse(t *testing.T) {
	withService(t, func(n *serviceNode) {
		n.declare(settings.QueueConfig{}, "q")
		n.stored, n.openErr = []core.Subscription{tagged("q", "", "")}, errNoDisk
		n.publish(core.TopicPublish{Topic: "other/t"}, "unrelated", 0)
		_, err := n.try(core.Message{Body: []byte("refused")})
		n.fails(err, errNoDisk)
		_, err = n.client.Call(n.t.Context(), "svc", nil)
		n.fails(err, errNoDisk)
		n.openErr = nil
		n.send("a")
		n.send("b")
		if n.opens != 3 {
			t.Errorf("OpenTopics was called %d times, want twice with an error and once without", n.opens)
		}
		n.crash()
		n.send("c")
		n.holds("q", "a", "b", "c")
	})
}

func TestServiceCallHasTheCallersPermissionsAndTheServicesQueues(t *testing.T) {
	withService(t, func(n *serviceNode) {
		n.setACL("user ann\nqueue all ann*\n")
		ann := n.engine.Client(core.Principal{Name: "ann"})
		call := func(service, queue string, want error) {
			t.Helper()
			got, err := ann.Call(n.t.Context(), service, [][]byte{[]byte(queue)})
			n.fails(err, want)
			if err == nil && string(got[0]) != "ann" {
				t.Errorf("the service saw the user %q, want ann", got[0])
			}
		}
		call("svc", "ann1", nil)
		call("svc", "svc/internal", nil)
		call("svc", "bob1", core.ErrForbidden)
		call("other", "ann1", core.ErrNoService)
		n.fails(ann.Delete(n.t.Context(), "svc/internal"), core.ErrForbidden)
		_, err := ann.Subscribe(tagged("ann1", "", ""), nil)
		n.fails(err, core.ErrInvalidTopic)
	})
}

func TestSubscriptionFindsItsQueueByName(t *testing.T) {
	withService(t, func(n *serviceNode) {
		active := n.add("", tagged("q", "", "q:"))
		if got := n.send("early"); got.Matched != 0 {
			t.Errorf("got %+v without a queue, want no match", got)
		}
		n.discarded(discard.NoQueue, 1)
		for _, body := range []string{"first", "second"} {
			n.declare(settings.QueueConfig{}, "q")
			n.send(body)
			n.holds("q", "q:"+body)
			n.ok(n.client.Delete(n.t.Context(), "q"))
		}
		n.declare(settings.QueueConfig{}, "q")
		active.Close()
		n.send("late")
		n.holds("q")
	})
}

func TestCopyForAQueueDeletedDuringThePublishIsDeadLettered(t *testing.T) {
	withService(t, func(n *serviceNode) {
		n.declare(settings.QueueConfig{}, "q", "dead")
		s := tagged("q", "dead", "")
		plain, deleted := s.Copy, false
		s.Copy = func(o *core.Offer) core.Copy {
			// The engine has already chosen the queue for the first message.
			if string(o.Message.Body) == "b" && !deleted {
				deleted = true
				n.ok(n.client.Delete(n.t.Context(), "q"))
			}
			return plain(o)
		}
		n.add("", s)
		n.add("", tagged("missing", "", ""))
		_, err := n.try(core.Message{Body: []byte("a")}, core.Message{Body: []byte("b")})
		n.ok(err)
		n.discarded(discard.NoQueue, 2) // not again for the second attempt
		n.holds("dead", "a", "b")
	})
}

func TestCopiesThatAQueueCannotTakeAreDeadLettered(t *testing.T) {
	withService(t, func(n *serviceNode) {
		n.declare(settings.QueueConfig{MaxMessageBytes: 1024}, "q")
		n.declare(settings.QueueConfig{MaxMessageBytes: 2048}, "dead")
		n.add("", core.Subscription{Topic: serviceTopic, MaxMessageBytes: 4096})
		n.add("", core.Subscription{Topic: serviceTopic, Queue: "q", DeadLetterQueue: "dead", Copy: func(o *core.Offer) core.Copy {
			if string(o.Message.Body) == "unwanted" {
				return core.Copy{}
			}
			if string(o.Message.Body) == "undeliverable" {
				return core.Copy{Message: o.Message, Undeliverable: new(discard.TooLarge)}
			}
			return core.Copy{Message: o.Message}
		}})
		x := func(n int) string { return strings.Repeat("x", n) }
		for _, body := range []string{x(1024), x(1025), x(4096), "unwanted", "undeliverable"} {
			n.send(body)
		}
		_, err := n.try(core.Message{Body: []byte("a")}, core.Message{Body: []byte(x(4097))})
		n.fails(err, core.ErrTooLarge)
		n.holds("q", x(1024))
		n.holds("dead", x(1025), x(4096), "undeliverable")
		n.discardedNothing()
	})
}

func TestFullQueueFailsThePublishOnlyIfItsSubscriberMayPublish(t *testing.T) {
	withService(t, func(n *serviceNode) {
		n.declare(settings.QueueConfig{MaxMessages: 1}, "full")
		n.declare(settings.QueueConfig{}, "other", "dead")
		n.setACL("user ann\nqueue all *\ntopic svc/#\n")
		n.add("ann", tagged("full", "", ""))
		n.add("", tagged("other", "", ""))
		n.send("a")
		_, err := n.try(core.Message{Body: []byte("b")})
		n.fails(err, core.ErrQueueFull)
		n.setACL("user ann\nqueue all *\ntopic read svc/#\n")
		n.send("c")
		n.holds("full", "a")
		n.holds("other", "a", "c")
		n.holds("dead")
	})
}

func TestOneQueueGetsCopiesFromABindingASubscriptionAndADeadLetter(t *testing.T) {
	withService(t, func(n *serviceNode) {
		n.subscribe("q", "svc/#", settings.QueueConfig{}, core.BindingOptions{})
		n.declare(settings.QueueConfig{}, "between")
		n.add("", tagged("q", "", "sub:"))
		n.add("", tagged("between", "", ""))
		n.add("", tagged("missing", "q", "dead:"))
		n.send("a")
		n.crash()
		if got := slices.Sorted(slices.Values(n.drain("q"))); !slices.Equal(got, []string{"a", "dead:a", "sub:a"}) {
			t.Errorf("got %q, want one copy of each kind", got)
		}
	})
}

func TestReplacedSubscriptionGetsEachMessageOnce(t *testing.T) {
	withService(t, func(n *serviceNode) {
		const publishers, each = 4, 100
		n.declare(settings.QueueConfig{}, "q")
		s := tagged("q", "", "")
		active := n.add("", s)
		var publishing sync.WaitGroup
		var sent atomic.Int64
		for p := range publishers {
			publishing.Go(func() {
				for i := range each {
					if _, err := n.try(core.Message{Body: fmt.Appendf(nil, "%d-%d", p, i)}); err != nil {
						t.Error(err)
					}
					sent.Add(1)
				}
			})
		}
		for c, i := n.as(""), 0; i < 100_000 && sent.Load() < publishers*each; i++ {
			active, _ = c.Subscribe(s, active)
		}
		publishing.Wait()
		got := slices.Sorted(slices.Values(n.drain("q")))
		if total, distinct := len(got), len(slices.Compact(got)); total != publishers*each || distinct != total {
			t.Errorf("got %d copies of %d messages, want %d of each", total, distinct, publishers*each)
		}
	})
}

func TestSubscriptionFollowsTheACL(t *testing.T) {
	withService(t, func(n *serviceNode) {
		const full = "user ann\ntopic read svc/t\nqueue all q\nqueue write dead\n"
		n.declare(settings.QueueConfig{}, "q", "dead")
		s := tagged("q", "dead", "")
		n.setACL(full)
		n.ok(s.Authorize(n.as("ann")))
		n.add("ann", s)
		for _, denied := range []string{"topic deny svc/t", "queue deny q", "queue deny dead"} {
			n.setACL(full + denied)
			n.fails(s.Authorize(n.as("ann")), core.ErrForbidden)
			n.send(denied)
		}
		n.holds("q", "queue deny dead")
		n.ok(n.client.Delete(n.t.Context(), "q"))
		n.send("denied")
		n.discarded(discard.Denied, 3)
		if n.engine.Refused().Denied != 2 {
			t.Errorf("%d copies were refused for lack of permission, want 2", n.engine.Refused().Denied)
		}
		n.setACL(full)
		n.send("allowed")
		n.holds("dead", "allowed")
	})
}

func TestSubscriptionsCountTowardQuotas(t *testing.T) {
	for resource, limit := range map[quota.Resource]int64{quota.Subscriptions: 2, quota.Fanout: 2 * quota.FanoutWeight(true, 0)} {
		withService(t, func(n *serviceNode) {
			var policy quota.Policy
			policy.Default[resource] = limit
			n.quotas.Store(&policy)
			ann, s := n.as("ann"), tagged("q", "", "")
			s.User = ann.User()
			n.add("ann", core.Subscription{Topic: serviceTopic}) // a topic is no subscription
			first, second := n.add("ann", tagged("q1", "", "")), n.add("ann", tagged("q2", "", ""))
			_, err := ann.Subscribe(s, nil)
			n.fails(err, core.ErrQuota)
			n.add("bob", s)
			if _, err = ann.Subscribe(second.Subscription, second); err != nil {
				t.Errorf("replace a subscription at the limit of %v: %v", resource, err)
			}
			first.Close()
			n.add("ann", s)
			_, err = n.as("").Subscribe(s, nil) // loading a stored subscription must not fail
			n.ok(err)
		})
	}
}

// A binding and a subscription for the same topic and queue make two copies, so neither replaces the other.
func TestBindingAndSubscriptionOfOneQueueBothCountTowardFanout(t *testing.T) {
	withService(t, func(n *serviceNode) {
		n.quotas.Store(&quota.Policy{Default: quota.Limits{quota.Fanout: quota.FanoutWeight(true, 0)}})
		n.declare(settings.QueueConfig{}, "q")
		ann, s, b := n.as("ann"), tagged("q", "", ""), core.Binding{Filter: serviceTopic, Queue: "q"}
		active := n.add("ann", s)
		n.fails(ann.Bind(n.t.Context(), b), core.ErrQuota)
		active.Close()
		n.ok(ann.Bind(n.t.Context(), b))
		s.User = ann.User()
		_, err := ann.Subscribe(s, nil)
		n.fails(err, core.ErrQuota)
	})
}

func TestSubscriptionsShareALargeBody(t *testing.T) {
	withService(t, func(n *serviceNode) {
		body := make([]byte, 64<<10)
		_, _ = rand.NewChaCha8([32]byte{}).Read(body)
		n.declare(settings.QueueConfig{}, "a", "b", "c", "d", "own")
		for _, name := range []string{"a", "b", "c", "d"} {
			n.add("", tagged(name, "", ""))
		}
		n.add("", tagged("own", "", "own:"))
		copies := 0
		n.gate.seen = func(c *change.Change) {
			encoded, _ := c.AppendBinary(nil)
			copies += bytes.Count(encoded, body)
		}
		n.send(string(body))
		if copies != 2 {
			t.Errorf("the commit has the body %d times, want once for the equal copies and once for the other", copies)
		}
		n.ok(n.client.Delete(n.t.Context(), "a"))
		n.holds("b", string(body))
		n.crash()
		n.holds("c", string(body))
		n.holds("own", "own:"+string(body))
	})
}

func TestDelayedTransactionalAndForwardedPublishesReachSubscriptions(t *testing.T) {
	withService(t, func(n *serviceNode) {
		n.stored = []core.Subscription{tagged("q", "", "q:")}
		n.declare(settings.QueueConfig{}, "q")
		n.declare(settings.QueueConfig{Forwarding: settings.Forwarding{PublishTopic: serviceTopic}}, "source")
		n.publish(core.TopicPublish{Topic: serviceTopic}, "delayed", time.Minute)
		n.holds("q")
		n.crash() // each kind of publish must open the service
		time.Sleep(2 * time.Minute)
		n.holds("q", "q:delayed")

		n.crash()
		_, err := n.client.Publish(n.t.Context(), "source", []core.Message{{Body: []byte("forwarded")}}, nil)
		n.ok(err)
		n.holds("q", "q:forwarded")

		n.crash()
		tx := n.client.Begin()
		n.ok(tx.PublishTopic(core.TopicPublish{Topic: serviceTopic, Messages: []core.Message{{Body: []byte("committed")}}}))
		n.holds("q")
		_, err = tx.Commit(n.t.Context())
		n.ok(err)
		n.holds("q", "q:committed")
	})
}

// makeFIFO makes serviceTopic a FIFO topic. The queue "q.fifo" gets each body followed by its sequence number.
func (n *serviceNode) makeFIFO() {
	n.declare(settings.DefaultQueueConfig(settings.KindFIFO), "svc/order", "q.fifo")
	n.stored = append(n.stored, core.Subscription{Topic: serviceTopic, Queue: "svc/order"},
		core.Subscription{Topic: serviceTopic, Queue: "q.fifo", Copy: func(o *core.Offer) core.Copy {
			m := *o.Message
			m.Body = append(slices.Clone(m.Body), make([]byte, core.SequenceDigits)...)
			return core.Copy{Message: &m, SequenceAt: len(o.Message.Body)}
		}})
}

func fifoMessage(id string) core.Message {
	return core.Message{Body: []byte(id), Group: "g", DedupID: id}
}

func TestFIFOTopicRefusesDelays(t *testing.T) {
	withService(t, func(n *serviceNode) {
		n.makeFIFO()
		m := fifoMessage("a")
		m.Delay = time.Second
		_, err := n.try(m)
		n.fails(err, core.ErrFIFODelay)
	})
}

// delayAll is a policy that delays every queue's messages.
type delayAll struct{}

func (delayAll) ChooseKind(settings.PolicyTarget, *settings.QueueConfig) {}
func (delayAll) DeadLetterQueues() []string                              { return nil }
func (delayAll) Apply(_ settings.PolicyTarget, cfg *settings.QueueConfig) {
	cfg.Delay, cfg.Inherited = time.Hour, []settings.InheritedSetting{{Key: "delay", Policy: ">"}}
}

func TestPoliciesIgnoreTheQueuesOfAService(t *testing.T) {
	withService(t, func(n *serviceNode) {
		n.stored = []core.Subscription{tagged("q", "", ""), tagged("svc/out", "", "")}
		n.declare(settings.QueueConfig{}, "q", "svc/out")
		n.engine.SetPolicies(delayAll{})
		n.send("a")
		n.holds("q")
		n.client = n.as("")
		n.holds("svc/out", "a")
	})
}

func TestFIFOTopicDeduplicatesAndNumbersForAllQueues(t *testing.T) {
	withService(t, func(n *serviceNode) {
		n.stored = []core.Subscription{tagged("standard", "", "")}
		n.makeFIFO()
		n.declare(settings.QueueConfig{}, "standard")
		n.subscribe("bound", serviceTopic, settings.QueueConfig{}, core.BindingOptions{})
		first, err := n.try(fifoMessage("a"), fifoMessage("a"), fifoMessage("b"))
		n.ok(err)
		n.crash()
		second, err := n.try(fifoMessage("a"), fifoMessage("c"))
		n.ok(err)
		if got := n.engine.Duplicates(); got != 1 {
			t.Errorf("counted %d duplicates since the crash, want 1 for all queues together", got)
		}
		a, b, c := first[0].Ordered, first[2].Ordered, second[1].Ordered
		repeated := core.Published{ID: a.ID, Seq: a.Seq, Duplicate: true}
		if first[0].Matched != 3 || first[1].Ordered != repeated || second[0].Ordered != repeated || a.Seq == 0 || a.Seq >= b.Seq || b.Seq >= c.Seq {
			t.Errorf("got %+v and %+v, want rising numbers, and the first result for each duplicate", first, second)
		}
		n.holds("q.fifo", fmt.Sprintf("a%020d", a.Seq), fmt.Sprintf("b%020d", b.Seq), fmt.Sprintf("c%020d", c.Seq))
		time.Sleep(6 * time.Minute)
		_, err = n.try(fifoMessage("a"))
		n.ok(err)
		n.holds("standard", "a", "b", "c", "a")
		n.holds("bound", "a", "b", "c", "a")
		if stats, err := n.as("").Stats(n.t.Context(), "svc/order"); err != nil || stats.Messages != 0 {
			t.Errorf("the topic's own queue has %d messages (error %v), want none", stats.Messages, err)
		}
	})
}

func TestFailedPublishToAFIFOTopicIsNotRemembered(t *testing.T) {
	withService(t, func(n *serviceNode) {
		n.stored = []core.Subscription{tagged("small", "", "")}
		n.makeFIFO()
		n.declare(settings.QueueConfig{MaxMessages: 1}, "small")
		try := func(id string, want error) { _, err := n.try(fifoMessage(id)); n.fails(err, want) }
		try("a", nil)
		try("a", nil) // a duplicate needs no room
		try("b", core.ErrQueueFull)
		n.holds("small", "a")
		_, err := n.try(fifoMessage("a"), fifoMessage("b"))
		n.ok(err)
		n.holds("small", "b")
	})
}

func TestFIFOTopicNumbersConcurrentPublishesInQueueOrder(t *testing.T) {
	withService(t, func(n *serviceNode) {
		n.makeFIFO()
		var publishing sync.WaitGroup
		for range 4 {
			publishing.Go(func() {
				for i := range 50 {
					if _, err := n.try(core.Message{Body: []byte("m"), Group: "g", DedupID: fmt.Sprint(i)}); err != nil {
						t.Error(err)
					}
				}
			})
		}
		publishing.Wait()
		if got := n.drain("q.fifo"); len(got) != 50 || !slices.IsSorted(got) || len(slices.Compact(got)) != 50 {
			t.Errorf("got %q, want 50 rising numbers", got)
		}
	})
}

func TestDuplicateIsNotAcknowledgedBeforeItsOriginalIsDurable(t *testing.T) {
	msgs := []core.Message{fifoMessage("a")}
	for name, publish := range map[string]func(n *serviceNode) error{
		"transaction": func(n *serviceNode) error {
			tx := n.client.Begin()
			err := tx.Publish("q.fifo", msgs[0])
			_, committed := tx.Commit(n.t.Context())
			return errors.Join(err, committed)
		},
		"forwarded": func(n *serviceNode) error { _, err := n.client.Publish(n.t.Context(), "source", msgs, nil); return err },
		"topic":     func(n *serviceNode) error { _, err := n.try(msgs...); return err },
	} {
		t.Run(name, func(t *testing.T) {
			withService(t, func(n *serviceNode) {
				n.makeFIFO()
				n.declare(settings.QueueConfig{Forwarding: settings.Forwarding{ForwardTo: "q.fifo"}}, "source")
				n.gate.hold()
				results := make(chan error, 2)
				for range 2 {
					go func() { results <- publish(n) }()
					synctest.Wait()
				}
				if len(results) > 0 {
					t.Error("a publish was acknowledged while the disk was blocked")
				}
				n.gate.release()
				n.ok(errors.Join(<-results, <-results))
				if got := n.drain("q.fifo"); len(got) != 1 {
					t.Errorf("got %q, want one message", got)
				}
			})
		})
	}
}
