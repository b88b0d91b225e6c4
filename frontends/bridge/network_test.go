package bridge_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/bridge"
)

func selecting(t *testing.T, text string) core.ReceiveOptions {
	sel, err := selector.ParseStrict(text)
	check(t, err)
	return core.ReceiveOptions{Selector: sel, Wait: patience, Visibility: time.Hour}
}

func labeled(body string, pairs ...string) core.Message {
	m := core.Message{Body: []byte(body)}
	for pair := range slices.Chunk(pairs, 2) {
		m.Attributes = append(m.Attributes, attribute(pair[0], pair[1]))
	}
	return m
}

func TestEachSelectorDrawsOnlyItsOwnMessages(t *testing.T) {
	each(t, []int{2, 3}, func(t *testing.T, n int) {
		const requesters = 300
		sites := newMesh(t, n, true)
		a, b := sites[0], sites[1]
		a.declare("replies")
		b.declare("replies")
		for range 3 { // more than a window
			a.send("replies", slices.Repeat(texts("backlog"), 100)...)
		}
		b.send("replies", labeled("unwanted", "id", "nobody"))
		var waiting sync.WaitGroup
		for i := range requesters {
			id := fmt.Sprint("r", i)
			options := selecting(t, "id = '"+id+"'")
			waiting.Go(func() {
				if got := a.take(t.Context(), "replies", options); got != id {
					t.Errorf("requester %s got %q", id, got)
				}
			})
			b.send("replies", labeled(id, "id", id))
		}
		waiting.Wait()
		b.expect("replies", "unwanted")
		a.holds("replies", 300)
		a.awaitCounts(bridge.Counts{Forwarded: requesters})
	})
}

func TestShortLivedConsumerWithASelectorCreatesDemand(t *testing.T) {
	t.Parallel()
	home, away := newMember(t, "home", false), newMember(t, "away", false)
	home.declare("q")
	away.declare("q")
	away.send("q", labeled("other color", "id", "x", "color", "blue"), labeled("other id", "id", "y", "color", "red"), labeled("both", "id", "x", "color", "red"))
	home.join([]bridge.Link{{Direction: "in", Queue: ">", OnDemand: true, Selector: "color = 'red'"}}, away)
	options := selecting(t, "id = 'x' OR id = 'z'")
	options.Wait = 0
	home.await("the message that matches both selectors", func() bool { return home.take(t.Context(), "q", options) == "both" })
	away.expect("q", "other color", "other id")
}

func TestSelectorDrawsNoMoreThanItsConsumerIsAboutToTake(t *testing.T) {
	t.Parallel()
	const window, backlog = 5, 100
	home, away := newMember(t, "home", false), newMember(t, "away", false)
	home.declare("q")
	away.declare("q")
	away.send("q", slices.Repeat([]core.Message{labeled("m", "id", "x")}, backlog)...)
	home.join([]bridge.Link{{Direction: "in", Queue: "q", OnDemand: true, Window: window}}, away)
	options := selecting(t, "id = 'x'")
	home.take(t.Context(), "q", options)
	away.await("the link to leave", func() bool {
		stats, err := away.client.Stats(t.Context(), "q")
		return err == nil && stats.Consumers == 0
	})
	if left := len(away.peek("q")); left < backlog/2 {
		t.Errorf("only %d messages are left at their site", left)
	}
	for range backlog - 1 {
		if home.take(t.Context(), "q", options) != "m" {
			t.Fatal("a message is missing")
		}
	}
}

// group is a consumer group of a virtual topic.
type group struct {
	t     *testing.T
	queue string
	mu    sync.Mutex
	got   []string
}

// consume runs a consumer at a site until the returned function is called.
func (g *group) consume(m *member) (stop func()) {
	m.declare(g.queue)
	ctx, cancel := context.WithCancel(g.t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		for ctx.Err() == nil {
			if body := m.take(ctx, g.queue, core.ReceiveOptions{Wait: time.Minute, Visibility: time.Hour}); body != "" {
				g.mu.Lock()
				g.got = append(g.got, body)
				g.mu.Unlock()
			}
		}
	})
	stop = func() {
		cancel()
		running.Wait()
	}
	g.t.Cleanup(stop)
	return stop
}

// expect waits until no site has a message for the group left, and checks that the group has got each number below n once.
func (g *group) expect(sites []*member, n int) {
	g.t.Helper()
	sites[0].await("all messages", func() bool {
		g.mu.Lock()
		defer g.mu.Unlock()
		return len(g.got) >= n
	})
	for _, m := range sites {
		for _, other := range sites {
			m.holds("bridge."+other.name+".l1", 0)
		}
	}
	for _, m := range sites {
		m.holds(g.queue, 0)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	slices.Sort(g.got)
	if !slices.Equal(g.got, numberRange(0, n)) {
		g.t.Fatalf("the group got %q, want each number below %d once", g.got, n)
	}
}

func numberRange(from, to int) (all []string) {
	for i := from; i < to; i++ {
		all = append(all, strconv.Itoa(i))
	}
	return all
}

func TestVirtualTopicDeliversOnceToEachGroup(t *testing.T) {
	type layout struct {
		sites      int
		consumers  []int
		allVirtual bool
	}
	each(t, []layout{{2, []int{1}, false}, {2, []int{0, 1}, true}, {3, []int{1}, true}, {3, []int{1, 2}, false}, {3, []int{0, 1, 2}, true}}, func(t *testing.T, l layout) {
		rule, topic, queue := match.DefaultVirtualTopic(), "VirtualTopic/o", "Consumer.%s.VirtualTopic.o"
		if l.allVirtual {
			var err error
			rule, err = match.ParseVirtualTopic(">", "VConsumers.*.")
			check(t, err)
			topic, queue = "orders/eu", "VConsumers.%s.orders.eu"
		}
		sites := newMesh(t, l.sites, l.allVirtual, func(o *core.Options) { o.VirtualTopics = []match.VirtualTopic{rule} })
		groups := []*group{{t: t, queue: fmt.Sprintf(queue, "A")}, {t: t, queue: fmt.Sprintf(queue, "B")}}
		for _, m := range sites {
			m.subscribe("plain", topic)
		}
		for _, i := range l.consumers {
			groups[0].consume(sites[i])
			groups[1].consume(sites[i])
		}
		for i, body := range numberRange(0, 9) {
			sites[i%l.sites].send(topic, texts(body)...)
		}
		for _, g := range groups {
			g.expect(sites, 9)
		}
		for _, m := range sites {
			m.holds("plain", 9)
		}
	})
}

func TestVirtualTopicKeepsMessagesForConsumersThatComeLaterOrMove(t *testing.T) {
	t.Parallel()
	sites := newMesh(t, 3, false)
	g := &group{t: t, queue: "Consumer.A.VirtualTopic.o"}
	sites[1].declare(g.queue)
	for i, at := range []int{2, 1, 0} {
		sites[0].send("VirtualTopic/o", texts(numberRange(3*i, 3*i+3)...)...)
		stop := g.consume(sites[at])
		g.expect(sites, 3*i+3)
		stop()
	}
}

func TestConsumerQueueGetsWhatWasPublishedBeforeOtherSitesKnewIt(t *testing.T) {
	t.Parallel()
	a, b := newMember(t, "a", false), newMember(t, "b", false)
	g := &group{t: t, queue: "Consumer.A.VirtualTopic.o"}
	b.declare(g.queue)
	a.join(meshLinks(), b)
	a.send("VirtualTopic/o", texts("0", "1")...)
	b.expect(g.queue, "0", "1")
	b.join(meshLinks(), a)
	a.await("the consumer queue", func() bool { return slices.Contains(a.bound(), g.queue) })
	a.send("VirtualTopic/o", texts("2", "3")...)
	g.consume(b)
	g.expect([]*member{a, b}, 4)
}

func TestConsumerQueueThatNoLinkPullsGetsACopyAtEachSite(t *testing.T) {
	t.Parallel()
	const queue = "Consumer.A.VirtualTopic.o"
	a, b := newMember(t, "a", false), newMember(t, "b", false)
	links := meshLinks()
	links[0].Exclude = []string{"Consumer.>"}
	a.join(links, b)
	b.join(links, a)
	a.declare(queue)
	b.declare(queue)
	a.send("VirtualTopic/o", texts("m")...)
	a.expect(queue, "m")
	b.expect(queue, "m")
}

func TestConsumerQueueThatPullsFromAnotherSiteGetsItsOwnCopy(t *testing.T) {
	t.Parallel()
	const queue = "Consumer.A.VirtualTopic.o"
	a, b, c := newMember(t, "a", false), newMember(t, "b", false), newMember(t, "c", false)
	a.join(meshLinks()[1:], b)
	b.join(meshLinks()[:1], c)
	b.await("the remote's name", func() bool { return !b.Pulls("a", queue) })
	a.declare(queue)
	b.declare(queue)
	a.send("VirtualTopic/o", texts("m")...)
	a.expect(queue, "m")
	b.expect(queue, "m")
}

func TestVirtualTopicCrossesASiteThatRelays(t *testing.T) {
	t.Parallel()
	a, hub, b := newMember(t, "a", false), newMember(t, "hub", false), newMember(t, "b", false)
	relayed := meshLinks()
	relayed[1].Relay = true
	a.join(meshLinks(), hub)
	b.join(meshLinks(), hub)
	hub.join(relayed, a, b)
	g := &group{t: t, queue: "Consumer.A.VirtualTopic.o"}
	g.consume(b)
	a.send("VirtualTopic/o", texts(numberRange(0, 3)...)...)
	g.expect([]*member{hub, b}, 3)
	if slices.Contains(a.bound(), g.queue) {
		t.Error("the consumer queue exists at a site from which its consumer cannot pull")
	}
}

// A link binds the queue with its own user's permissions, at either site.
func TestLinkDoesNotWidenWhatAConsumerQueueShows(t *testing.T) {
	t.Parallel()
	const queue = "Consumer.eve.VirtualTopic.*"
	a, b := newMember(t, "a", true), newMember(t, "b", true)
	b.allow(networkACL + "user mallory\nqueue all Consumer.eve.*\ntopic read VirtualTopic/public\n")
	mallory := b.engine.Client(core.Principal{Name: "mallory"})
	_, _, err := mallory.Declare(t.Context(), queue, settings.ImplicitQueueConfig(queue, false))
	check(t, err)
	b.join(meshLinks(), a)
	a.await("the consumer queue", func() bool { return slices.Contains(a.bound(), queue) })
	a.join([]bridge.Link{{Direction: "in", Queue: "Consumer.>", OnDemand: true}}, b)
	b.await("a secret in the queue", func() bool {
		b.send("VirtualTopic/secret", texts("secret")...)
		return len(b.peek(queue)) > 0
	})
	if got, err := mallory.Receive(t.Context(), queue, core.ReceiveOptions{}, nil); !errors.Is(err, core.ErrForbidden) {
		t.Errorf("got %d messages of a forbidden topic, and the error %v", len(got), err)
	}
	check(t, mallory.Check(core.OnQueue(access.Read, "Consumer.eve.VirtualTopic.public")))

	// Links also fill the queue if no user has the rule "bridge".
	b.allow("user mallory\nqueue all Consumer.eve.*\ntopic read VirtualTopic/public\n")
	if err := mallory.Check(core.OnQueue(access.Read, queue)); !errors.Is(err, core.ErrForbidden) {
		t.Errorf("without the rule, got the error %v", err)
	}
}

func TestLinkLeavesOutExcludedTopics(t *testing.T) {
	each(t, routes("topic"), func(t *testing.T, r route) {
		p := newPair(t, r)
		p.settings.Links[0].Exclude = []string{"t/private/#", "t/+/secret"}
		p.start()
		for _, topic := range []string{"t/private", "t/private/a", "t/a/secret", "t/a"} {
			p.source.send(topic, texts(topic)...)
		}
		p.local.awaitCounts(bridge.Counts{Forwarded: 1, Skipped: 3})
		p.target.expect("q", "t/a")
	})
}

func TestLinkLeavesOutExcludedQueues(t *testing.T) {
	each(t, queueRoutes(), func(t *testing.T, r route) {
		p := newPair(t, r)
		p.settings.Links[0].Queue, p.settings.Links[0].Exclude = ">", []string{"a", "local.>"}
		for _, queue := range []string{"a", "local.b"} {
			p.source.declare(queue)
			p.target.declare(queue)
			p.source.send(queue, texts("stays")...)
		}
		p.start()
		for i := range 3 { // these round trips give the other queues time to move
			p.source.send("q", texts("moves")...)
			p.target.holds("q", i+1)
			p.drained()
		}
		p.source.expect("a", "stays")
		p.source.expect("local.b", "stays")
	})
}

func TestOutgoingDemandFollowsTheRemotesACL(t *testing.T) {
	t.Parallel()
	home, away := newMember(t, "home", true), newMember(t, "away", true)
	away.allow("user ann\nqueue all open\nqueue all selected\nqueue read readable\nqueue write writable\n")
	withheld := []string{"selected", "readable", "writable", "hidden"}
	var consumers sync.WaitGroup
	t.Cleanup(consumers.Wait)
	for _, queue := range append(withheld, "open") {
		home.declare(queue)
		away.declare(queue)
		home.send(queue, labeled("m", "id", "x"))
		options := selecting(t, "id = 'x'")
		if queue != "selected" {
			options.Selector = nil
		}
		consumers.Go(func() { _, _ = away.client.Receive(t.Context(), queue, options, nil) })
	}
	home.join([]bridge.Link{{Direction: "out", Queue: ">", OnDemand: true}}, away)
	away.expect("open", "m")
	home.awaitState(bridge.StateBlocked, "readable")
	for _, queue := range withheld {
		home.expect(queue, "m")
		away.expect(queue)
	}
	away.allow(networkACL)
	home.stop()
	home.join([]bridge.Link{{Direction: "out", Queue: ">", OnDemand: true}}, away)
	for _, queue := range withheld {
		home.expect(queue)
		away.expect(queue, "m")
	}
}

func TestDeadLettersStayIfTheRemoteReportsNoDemand(t *testing.T) {
	t.Parallel()
	home, away := newSite(t, "home"), newSite(t, "away")
	home.declare("ActiveMQ.DLQ", func(c *settings.QueueConfig) { c.ForDeadLetters = true })
	home.declare("failed")
	home.declare("q", func(c *settings.QueueConfig) { c.Redelivery.DeadLetterQueue, c.Redelivery.MaxReceives = "failed", 1 })
	for _, queue := range []string{"ActiveMQ.DLQ", "failed", "q"} {
		home.send(queue, texts("m")...)
	}
	address := filtered(t, away.listen("amqp"), func(data []byte) bool {
		copy(data, bytes.ReplaceAll(data, []byte("LeaseMQ"), []byte("OtherMQ")))
		return true
	})
	home.connect(remoteAt("away", "amqp", address, bridge.Link{Direction: "out", Queue: ">", OnDemand: true}))
	away.expect("q", "m")
	home.declare("later") // only the link's next search finds it
	home.send("later", texts("m")...)
	away.expect("later", "m")
	if n := len(home.peek("ActiveMQ.DLQ")) + len(home.peek("failed")); n != 2 {
		t.Errorf("%d of 2 dead letters are left", n)
	}
}
