package core_test

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
)

// costly returns s with a filter that needs more than any allowance for bodies that start with "costly". It takes the given
// time to finish.
func costly(s core.Subscription, takes time.Duration) core.Subscription {
	inner := s.Copy
	s.Copy = func(o *core.Offer) core.Copy {
		if bytes.HasPrefix(o.Message.Body, []byte("costly")) {
			o.Steps -= 1 << 30
			if o.Steps < 0 {
				return core.Copy{}
			}
			time.Sleep(takes)
		}
		return inner(o)
	}
	return s
}

func (n *serviceNode) discardedNothing() {
	n.t.Helper()
	for reason := range discard.NumReasons {
		n.discarded(reason, 0)
	}
}

func TestCostlySubscriptionDelaysOnlyItsUser(t *testing.T) {
	withService(t, func(n *serviceNode) {
		n.declare(settings.QueueConfig{}, "ann", "ann-bound", "bob", "operator")
		n.add("ann", costly(tagged("ann", "", ""), time.Minute))
		n.ok(n.as("ann").Bind(n.t.Context(), core.Binding{Filter: serviceTopic, Queue: "ann-bound"}))
		n.add("bob", tagged("bob", "", ""))
		n.add("", costly(tagged("operator", "", ""), 0))
		bodies := []string{"first", "costly", "last"}
		for _, body := range bodies {
			n.send(body)
		}
		n.holds("bob", bodies...)
		n.holds("operator", bodies...)
		n.holds("ann", "first")

		n.declare(settings.QueueConfig{}, "ann-late")
		n.ok(n.as("ann").Bind(n.t.Context(), core.Binding{Filter: serviceTopic, Queue: "ann-late"}))
		n.fails(n.as("").Bind(n.t.Context(), core.Binding{Filter: serviceTopic, Queue: "ann-bound"}), core.ErrQuota)
		n.ok(n.as("ann").Bind(n.t.Context(), core.Binding{Filter: "svc/#", Queue: "ann-bound"}))
		n.fails(n.as("ann").Unbind(n.t.Context(), serviceTopic, "ann-bound"), core.ErrQuota)
		time.Sleep(45 * time.Second)
		n.ok(n.as("ann").Unbind(n.t.Context(), serviceTopic, "ann-bound"))
		time.Sleep(2 * time.Minute)
		n.holds("ann", "costly", "last")
		n.holds("ann-bound", bodies...)
		n.holds("ann-late")
		if got := n.send("direct").Matched; got != 5 {
			t.Errorf("a publish after the backlog had drained reached %d queues, want all 5", got)
		}
		n.discardedNothing()
	})
}

func TestDeferredCopiesAreMadeOnceDespiteCrashes(t *testing.T) {
	withService(t, func(n *serviceNode) {
		for i := range 10 {
			s := costly(tagged(fmt.Sprint("q", i), "", ""), time.Second)
			s.User, s.Cost = n.as("ann").User(), 1<<24 // each copy gets a commit of its own
			n.declare(settings.QueueConfig{}, s.Queue)
			n.stored = append(n.stored, s)
		}
		n.send("costly")
		want := []string{"costly"}
		for i := range 3 {
			time.Sleep(2500 * time.Millisecond)
			n.crash()
			want = append(want, fmt.Sprint(i))
			n.send(fmt.Sprint(i))
		}
		time.Sleep(time.Minute)
		for _, s := range n.stored {
			n.holds(s.Queue, want...)
		}
		if st, err := n.as("").Stats(n.t.Context(), "$scheduled/copies/ann"); st.Messages != 0 || err != nil {
			t.Errorf("the backlog has %d entries (error %v), want none", st.Messages, err)
		}
	})
}

func TestDeferredCopiesKeepTheirSequenceNumbersAndExpiry(t *testing.T) {
	withService(t, func(n *serviceNode) {
		n.makeFIFO()
		n.stored[1] = costly(n.stored[1], time.Minute)
		n.stored[1].User = n.as("ann").User()
		var want []string
		for _, m := range []core.Message{
			{Body: []byte("costly"), DedupID: "1"},
			{Body: []byte("repeated"), DedupID: "1"},
			{Body: []byte("expired"), DedupID: "2", TTL: 90 * time.Second},
			{Body: []byte("kept"), DedupID: "3", TTL: time.Hour},
		} {
			results, err := n.try(m)
			n.ok(err)
			if r := results[0].Ordered; !r.Duplicate && m.DedupID != "2" {
				want = append(want, string(r.Seq.AppendPadded(m.Body)))
			}
		}
		time.Sleep(2 * time.Minute)
		n.holds("q.fifo", want...)
	})
}

// The publisher sends the next message before the worker has finished the previous one, so the backlog is never empty.
func TestDeferralEndsUnderSteadyTraffic(t *testing.T) {
	withService(t, func(n *serviceNode) {
		n.declare(settings.QueueConfig{}, "a", "b")
		var latest atomic.Value
		latest.Store("costly")
		s := tagged("a", "", "")
		s.Copy = func(o *core.Offer) core.Copy {
			if o.Steps > 1<<30 { // only the worker has that many
				for i := 0; i < 20 && string(o.Message.Body) == latest.Load(); i++ {
					time.Sleep(time.Millisecond)
				}
				time.Sleep(time.Microsecond)
			}
			return core.Copy{Message: o.Message}
		}
		n.add("ann", costly(s, 0))
		n.add("ann", tagged("b", "", ""))
		want := []string{"costly"}
		for matched := n.send("costly").Matched; matched < 2; matched = n.send(want[len(want)-1]).Matched {
			if len(want) > 1000 {
				t.Fatal("the subscriptions are still deferred")
			}
			time.Sleep(10 * time.Millisecond)
			want = append(want, fmt.Sprint(len(want)))
			latest.Store(want[len(want)-1])
		}
		t.Logf("deferred %d messages", len(want)-1)
		n.holds("a", want...)
	})
}

// Attributes are part of each copy, so the copies do not fit in one commit, although no user has more than one.
func TestLargeAttributesReachManyUsers(t *testing.T) {
	withUsers(t, func(o *core.Options) { o.CommitBytes = 1 << 20 }, func(t *testing.T, n *aclNode) {
		n.reload("user *; queue all *; topic read #; user bob; topic readwrite #")
		for i := range 30 {
			n.ok(n.declare(fmt.Sprint("u", i), fmt.Sprint("q", i), settings.QueueConfig{}, core.Binding{Filter: "news/x"}))
		}
		m := withHeader("a", strings.Repeat("x", 100_000))
		n.ok(n.publish("bob", "news/x", m))
		time.Sleep(time.Second)
		for i := range 30 {
			got, err := n.receive("bob", fmt.Sprint("q", i), nil)
			if len(got) != 1 || string(got[0].Topic) != "news/x" || !bytes.Equal(slices.Collect(got[0].Attributes)[0].Value, m.Attributes[0].Value) {
				t.Fatalf("queue %d has %d messages (error %v), want the published one", i, len(got), err)
			}
		}
	})
}

func TestCopiesWithInsertionsShareTheirBody(t *testing.T) {
	withService(t, func(n *serviceNode) {
		common := []byte("<" + strings.Repeat("0123456789", 1000) + ">")
		n.declare(settings.QueueConfig{}, "dlq")
		cfg := settings.QueueConfig{Redelivery: settings.Redelivery{DeadLetterQueue: "dlq", MaxReceives: 1}}
		for _, name := range []string{"a", "b", "c", "d"} {
			n.declare(cfg, name)
			n.add("", core.Subscription{Topic: serviceTopic, Queue: name, Copy: func(*core.Offer) core.Copy {
				return core.Copy{Message: &core.Message{Body: common}, Insertion: message.Insertion{At: 1, Text: []byte(name)}}
			}})
		}
		copies := 0
		n.gate.seen = func(c *change.Change) {
			encoded, _ := c.AppendBinary(nil)
			copies += bytes.Count(encoded, common[1:])
		}
		n.send("x")
		if st, _ := n.client.Stats(n.t.Context(), "a"); copies != 1 || st.Bytes != int64(len(common)+1) {
			t.Errorf("the commit has the body %d times, and a copy counts %d bytes; want 1 and %d", copies, st.Bytes, len(common)+1)
		}
		n.holds("a", "<a"+string(common[1:]))
		n.crash()
		n.holds("b", "<b"+string(common[1:]))
		got, err := n.client.Receive(n.t.Context(), "c", core.ReceiveOptions{}, nil)
		n.ok(err)
		_, err = n.client.Settle(n.t.Context(), "c", []core.Settlement{{Receipt: got[0].Receipt, Action: core.SettleDeadLetter}}, nil)
		n.ok(err)
		synctest.Wait()
		n.holds("dlq", "<c"+string(common[1:]))
	})
}

func TestCopiesForAFullQueueAreDeadLettered(t *testing.T) {
	for _, permission := range []string{"read", "readwrite"} {
		withService(t, func(n *serviceNode) {
			n.setACL("user ann\nqueue all *\ntopic " + permission + " svc/#")
			n.declare(settings.QueueConfig{MaxMessages: 2}, "q", "dlq")
			n.add("ann", tagged("q", "dlq", ""))
			n.send("1")
			_, err := n.try(text("2"), text("3"), text("4"))
			n.ok(err)
			n.send("5")
			n.holds("q", "1", "2")
			n.holds("dlq", "3", "4", "5")
			n.discardedNothing()
		})
	}
}

func TestContentDeduplicationAppliesOnlyToTheAddressedQueue(t *testing.T) {
	withService(t, func(n *serviceNode) {
		cfg := settings.QueueConfig{Kind: settings.KindFIFO, ContentDedup: true}
		n.declare(cfg, "bound.fifo", "subscribed.fifo", "copied.fifo", "moved.fifo")
		n.declare(settings.QueueConfig{Forwarding: settings.Forwarding{CopyTo: []string{"copied.fifo"}, ForwardTo: "moved.fifo"}}, "source")
		n.ok(n.as("").Bind(n.t.Context(), core.Binding{Filter: serviceTopic, Queue: "bound.fifo"}))
		n.add("", tagged("subscribed.fifo", "", ""))
		bodies := []string{"open", "closed", "open"}
		for _, body := range bodies {
			n.send(body)
			_, err := n.client.Publish(n.t.Context(), "source", []core.Message{text(body)}, nil)
			n.ok(err)
		}
		for _, queue := range []string{"bound.fifo", "subscribed.fifo", "copied.fifo", "moved.fifo"} {
			n.holds(queue, bodies...)
		}
	})
}

func TestDeferredReaderDoesNotFailALargeTransaction(t *testing.T) {
	tier.Integration(t)
	tier.SlowRace(t)
	withService(t, func(n *serviceNode) {
		n.setACL("user ann\nqueue all *\ntopic read svc/#")
		n.declare(settings.QueueConfig{}, "ann", "operator")
		n.ok(n.as("").Bind(n.t.Context(), core.Binding{Filter: serviceTopic, Queue: "operator"}))
		n.add("ann", costly(tagged("ann", "", ""), 0))
		bodies := slices.Repeat([]string{"costly" + strings.Repeat("x", 1<<20-100)}, 32)
		tx := n.client.Begin()
		for _, body := range bodies {
			n.ok(tx.PublishTopic(core.TopicPublish{Topic: serviceTopic, Messages: []core.Message{text(body)}}))
		}
		_, err := tx.Commit(n.t.Context())
		n.ok(err)
		time.Sleep(time.Minute)
		n.holds("ann", bodies...)
	})
}
