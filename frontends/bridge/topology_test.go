package bridge_test

import (
	"context"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/bridge"
)

// topology describes sites with outgoing topic links. An edge such as "ab" is a link from a to b; "ab+" has relay set.
type topology struct {
	name, protocol, edges string
	copies                string // the sites that get a message from a, once for each copy
	forwarded, skipped    int64
}

func (c topology) String() string { return c.name + "_" + c.protocol }

func TestTopicMessagesDoNotLoop(t *testing.T) {
	var cases []topology
	for _, protocol := range []string{"amqp", "mqtt"} {
		cases = append(cases,
			topology{"mesh", protocol, "ab ac ba bc ca cb", "abc", 2, 4},
			topology{"chain", protocol, "ab bc", "ab", 1, 1},
			topology{"ring", protocol, "ab+ bc+ ca+", "aabc", 3, 1})
	}
	each(t, cases, func(t *testing.T, c topology) {
		sites, addresses := map[byte]*site{}, map[byte]string{}
		for _, name := range []byte("abc") {
			sites[name] = newSite(t, string(name))
			sites[name].subscribe("q", "t/#")
			addresses[name] = sites[name].listen(c.protocol)
		}
		for name, s := range sites {
			var remotes []bridge.Remote
			for edge := range strings.FieldsSeq(c.edges) {
				if edge[0] == name {
					remotes = append(remotes, remoteAt(edge[1:2], c.protocol, addresses[edge[1]], bridge.Link{Direction: "out", Topic: "t/#", Relay: len(edge) > 2}))
				}
			}
			s.connect(remotes...)
			s.awaitBindings(1 + len(remotes))
		}
		sites['a'].send("t/x", texts("m")...)
		// Every copy in a link's queue is either forwarded or skipped, so these counts show that the traffic has stopped.
		sites['a'].await("the traffic to stop", func() bool {
			var forwarded, skipped int64
			for _, s := range sites {
				for _, l := range s.links() {
					forwarded, skipped = forwarded+l.Forwarded, skipped+l.Skipped
				}
			}
			return forwarded == c.forwarded && skipped == c.skipped
		})
		for name, s := range sites {
			s.holds("q", strings.Count(c.copies, string(name)))
		}
	})
}

func TestStarOfTwoWayLinksDeliversOnce(t *testing.T) {
	hub := newSite(t, "hub")
	address, sites := hub.listen("mqtt"), []*site{hub, newSite(t, "a"), newSite(t, "b")}
	for _, s := range sites {
		s.subscribe("q", "t/#")
		if s != hub {
			s.connect(remoteAt("hub", "mqtt", address, bridge.Link{Direction: "out", Topic: "t/#"}, bridge.Link{Direction: "in", Topic: "t/#"}))
			s.awaitBindings(2)
		}
	}
	hub.awaitBindings(3)
	var bodies []string
	for _, from := range slices.Concat(sites, sites) { // an echo of the first round would arrive before the second
		from.send("t/x", texts(from.name)...)
		bodies = append(bodies, from.name)
		for _, s := range sites {
			s.expect("q", bodies...)
		}
	}
	sites[1].awaitCounts(bridge.Counts{Forwarded: 6, Skipped: 4})
}

func TestIncomingTopicLinkSkipsItsOwnEntry(t *testing.T) {
	p := newPair(t, route{"mqtt", "in", true})
	p.start()
	p.source.send(p.from, core.Message{Attributes: []core.Attribute{pathAttribute("x/y,target/source")}}, core.Message{Body: []byte("next")})
	p.target.awaitCounts(bridge.Counts{Forwarded: 1, Skipped: 1})
	p.target.expect("q", "next")
}

func TestQueueMessageIsDeadLetteredAfterSixteenHops(t *testing.T) {
	each(t, queueRoutes(), func(t *testing.T, r route) {
		p := newPair(t, r)
		p.source.send("q", texts("m")...)
		p.far.connect(p.local.remote(r.protocol, bridge.Link{Direction: r.direction, Queue: "q"}))
		p.start()
		// After an even number of hops, the same link as in the beginning has the message.
		letter := p.local.expect(dlq, "m")[0]
		if path := letter.Path(); strings.Count(path, "/") != 16 || !strings.Contains(string(letter.FailureCause()), "16 links") {
			t.Errorf("path = %q, cause = %q", path, letter.FailureCause())
		}
		p.source.expect("q")
		p.target.expect("q")
	})
}

// take waits for a message, and deletes it.
func (s *site) take(ctx context.Context, queue string, o core.ReceiveOptions) string {
	got, err := s.client.Receive(ctx, queue, o, nil)
	if err != nil || len(got) == 0 {
		return ""
	}
	if _, err := s.client.Settle(context.Background(), queue, []core.Settlement{{Receipt: got[0].Receipt, Action: core.SettleDelete}}, nil); err != nil {
		s.t.Error(err)
	}
	return string(got[0].Body)
}

func TestOnDemandLinkMovesMessagesOnlyForConsumers(t *testing.T) {
	each(t, routes("amqp_in", "sqs_in"), func(t *testing.T, r route) {
		p := newPair(t, r)
		p.settings.Links[0].Queue, p.settings.Links[0].OnDemand = "*", true
		for _, queue := range []string{"unused", "selected", "paused", "bridged", "polled"} {
			p.source.declare(queue)
			p.target.declare(queue)
			p.source.send(queue, texts(queue)...)
		}
		p.target.configure("paused", func(c *settings.QueueConfig) { c.PausedAt = 1 })
		onward := newSite(t, "onward").remote("amqp", bridge.Link{Direction: "out", Queue: "bridged"})
		p.target.connect(p.settings, onward)
		nothing, err := selector.ParseStrict("color = 'none'")
		check(t, err)
		var waiting sync.WaitGroup
		t.Cleanup(waiting.Wait)
		waiting.Go(func() {
			p.target.take(t.Context(), "selected", core.ReceiveOptions{Wait: time.Hour, Selector: nothing})
		})
		waiting.Go(func() { p.target.take(t.Context(), "paused", core.ReceiveOptions{Wait: time.Hour}) })

		p.source.send("q", texts("m")...)
		if got := p.target.take(t.Context(), "q", core.ReceiveOptions{Wait: patience}); got != "m" {
			t.Errorf("a long poll got %q", got)
		}
		p.target.await("a short poll to get a message", func() bool { return p.target.take(t.Context(), "polled", core.ReceiveOptions{}) == "polled" })
		p.target.awaitCounts(bridge.Counts{Forwarded: 2})
		for _, queue := range []string{"unused", "selected", "paused", "bridged"} {
			p.source.expect(queue, queue)
		}
	})
}

func TestOnDemandMessagesFollowTheConsumer(t *testing.T) {
	t.Parallel()
	a, b := newSite(t, "a"), newSite(t, "b")
	a.declare("q")
	b.declare("q")
	a.connect(b.remote("amqp", bridge.Link{Direction: "in", Queue: "q", OnDemand: true}))
	b.connect(a.remote("amqp", bridge.Link{Direction: "in", Queue: "q", OnDemand: true}))
	a.send("q", texts("1", "2", "3")...)
	got := []string{b.take(t.Context(), "q", core.ReceiveOptions{Wait: patience})}
	if rest := b.holds("q", 2); rest[0].Path() != "" {
		t.Error("an on-demand link has counted as a hop")
	}
	b.await("the link to detach", func() bool { return a.engine.Consumers("q") == 0 })
	for range 2 {
		got = append(got, a.take(t.Context(), "q", core.ReceiveOptions{Wait: patience}))
	}
	slices.Sort(got)
	if !slices.Equal(got, []string{"1", "2", "3"}) {
		t.Errorf("got %q", got)
	}
}

func TestConsumerAtTheSourceComesFirst(t *testing.T) {
	p := newPair(t, route{"amqp", "in", false})
	p.settings.Links[0].OnDemand = true
	p.start()
	var waiting sync.WaitGroup
	t.Cleanup(waiting.Wait)
	waiting.Go(func() { p.target.take(t.Context(), "q", core.ReceiveOptions{Wait: time.Hour}) })
	p.source.await("the bridge to wait", func() bool {
		stats, err := p.source.client.Stats(t.Context(), "q")
		return err == nil && stats.Waiters == 1
	})
	// A subscriber, as a frontend attaches it. It has waited for less time than the bridge.
	subscriber, err := p.source.client.Attach("q", core.AttachOptions{Ranked: true})
	check(t, err)
	o := core.ReceiveOptions{Attachment: subscriber, MoreCredit: true, Watch: core.NewWatch(func() {})}
	p.source.take(t.Context(), "q", o)
	for range 20 {
		p.source.send("q", texts("m")...)
		p.source.await("the subscriber's message", func() bool { return p.source.take(t.Context(), "q", o) == "m" })
	}
	o.Watch.Cancel()
	subscriber.Close()
	p.source.send("q", texts("m")...)
	p.target.awaitCounts(bridge.Counts{Forwarded: 1})
}

func TestTopicLinkNeitherFailsPublishesNorDropsMessages(t *testing.T) {
	s := newSite(t, "a")
	s.governAutoCreated(configs.Queue{MaxMessages: new(int64(1)), Overflow: "reject"})
	s.connect(remoteAt("b", "amqp", serve(t, func(net.Conn) {}), bridge.Link{Direction: "out", Topic: "events/#"}))
	s.awaitBindings(1)
	for _, m := range texts("old", "new") {
		_, err := s.client.PublishTopic(t.Context(), core.TopicPublish{Topic: "events/a", Messages: []core.Message{m}}, nil)
		check(t, err)
	}
	s.expect("bridge.b.l0", "old", "new")
}

func TestTopicLinkRemovesStoredDefaultLimits(t *testing.T) {
	s := newSite(t, "a")
	s.declare("bridge.b.l0", func(c *settings.QueueConfig) {
		*c = settings.ImplicitQueueConfig("bridge.b.l0", true)
		c.MaxMessages, c.MaxBytes = 1_000_000, 1<<30 // the defaults in older data
		c.SaveDefaults()
		c.SetExplicit("max_size")
	})
	s.connect(remoteAt("b", "amqp", serve(t, func(net.Conn) {}), bridge.Link{Direction: "out", Topic: "events/#"}))
	s.awaitBindings(1)
	q, err := s.client.Queue(t.Context(), "bridge.b.l0")
	check(t, err)
	if c := q.Config; c.MaxMessages != 0 || c.Defaults.MaxMessages != 0 || c.MaxBytes != 1<<30 || c.Overflow != settings.OverflowReject {
		t.Errorf("got %+v, want only the explicit max_size, with the overflow policy reject", c)
	}
}

func TestIncomingPatternKeepsItsQueues(t *testing.T) {
	if os.Getenv("LEASEMQ_CONFORMANCE") == "" {
		t.Skip("requires LEASEMQ_CONFORMANCE=1")
	}
	source, target := newSite(t, "source"), newSite(t, "target")
	source.declare("orders.us")
	target.connect(source.remote("amqp", bridge.Link{Direction: "in", Queue: "orders.>"}))
	target.declare("orders.us", func(c *settings.QueueConfig) { c.IdleExpiry = 5 * time.Second })
	time.Sleep(8 * time.Second)
	source.send("orders.us", texts("late")...)
	target.expect("orders.us", "late")
}
