package bridge_test

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/bridge"
)

func TestMessageCrossesEachRoute(t *testing.T) {
	each(t, routes(), func(t *testing.T, r route) {
		p := newPair(t, r)
		p.start()
		p.source.send(p.from, core.Message{Body: []byte("hello"), Attributes: []core.Attribute{attribute("color", "red")}})
		p.local.awaitCounts(bridge.Counts{Forwarded: 1})
		m := &p.target.expect("q", "hello")[0]
		if color, path := valueOf(m, "color"), m.Path(); color != "red" || path != p.local.name+"/"+p.far.name {
			t.Errorf("color = %q, path = %q", color, path)
		}
		if r.topic && string(m.Topic) != p.from {
			t.Errorf("topic = %q, want %q", m.Topic, p.from)
		}
		p.drained()
		if s := p.local.links()[0]; s.LastError != "" || s.LastConfirmedAt.IsZero() || s.URL != p.settings.URLs[0] || (s.Backlog == nil) != (r.direction == "in") {
			t.Errorf("status = %+v", s)
		}
		if n := p.local.metric("forwarded_messages_total", p.far.name, "l0"); n != 1 {
			t.Errorf("forwarded_messages_total = %v, want 1", n)
		}
	})
}

func TestPropertiesCross(t *testing.T) {
	each(t, routes("amqp", "mqtt"), func(t *testing.T, r route) {
		p := newPair(t, r)
		p.start()
		expiry := p.source.engine.Now() + time.Hour.Milliseconds()
		p.source.send(p.from, core.Message{
			Body: []byte("\xff\x00"), ContentType: "image/png", Priority: 7, Group: "g", ExpiresAt: expiry,
			Attributes: []core.Attribute{{Kind: core.AttributeProperty, Name: message.PropertyCorrelationID, Value: []byte("c1")}},
		})
		m := p.target.expect("q", "\xff\x00")[0]
		if string(m.ContentType) != "image/png" || string(m.CorrelationID()) != "c1" {
			t.Errorf("content type = %q, correlation ID = %q", m.ContentType, m.CorrelationID())
		}
		// MQTT sends the remaining time in seconds.
		if m.ExpiresAt < expiry-1000 || m.ExpiresAt > m.EnqueuedAt+time.Hour.Milliseconds()+1000 {
			t.Errorf("the message expires at %d, want about %d", m.ExpiresAt, expiry)
		}
		if r.protocol == "amqp" && (m.Priority != 7 || string(m.Group) != "g") {
			t.Errorf("priority = %d, group = %q", m.Priority, m.Group)
		}
	})
}

func TestMoreMessagesThanTheWindowCrossAndFreeTheirMemory(t *testing.T) {
	each(t, routes(), func(t *testing.T, r route) {
		const n, size = 40, 70 << 10 // more than one AMQP frame
		p := newPair(t, r)
		p.settings.Links[0].Window = 3
		p.start()
		var bodies []string
		for i := range n {
			bodies = append(bodies, fmt.Sprintf("%02d%*s", i, size, ""))
		}
		p.source.send(p.from, texts(bodies...)...)
		p.local.awaitCounts(bridge.Counts{Forwarded: n})
		if r.protocol == "sqs" { // its standard queues have no order
			p.target.holds("q", n)
		} else {
			p.target.expect("q", bodies...)
		}
		p.drained()
		if status := p.local.links()[0]; status.LastError != "" {
			t.Errorf("the link had an error: %s", status.LastError)
		}
		p.local.await("free memory", func() bool { used := p.local.host.Memory.Stats().Used; return max(used, -used) < 3*size })
		p.local.stop()
		if p.local.host.Memory.Stats().Used != 0 {
			t.Errorf("memory after the end = %+v", p.local.host.Memory.Stats())
		}
	})
}

// newFIFOPair returns a pair with the queue q.fifo at both sites.
func newFIFOPair(t *testing.T, r route) *pair {
	p := newPair(t, r)
	p.source.declare("q.fifo")
	p.target.declare("q.fifo")
	p.settings.Links[0].Queue = "q.fifo"
	return p
}

func TestFIFOGroupsKeepTheirOrderThroughRefusals(t *testing.T) {
	each(t, queueRoutes(), func(t *testing.T, r route) {
		p := newFIFOPair(t, r)
		p.target.configure("q.fifo", func(c *settings.QueueConfig) { c.MaxMessages = 5 })
		const n = 30
		for i := range n { // content-based deduplication would drop most of these
			p.source.send("q.fifo", core.Message{Body: []byte("same"), Group: fmt.Sprint(i % 3), DedupID: fmt.Sprint(i), Attributes: []core.Attribute{attribute("n", fmt.Sprint(i))}})
		}
		p.start()
		p.local.awaitState(bridge.StateBlocked, "")
		p.target.configure("q.fifo", func(c *settings.QueueConfig) { c.MaxMessages = 0 })
		next := map[string]int{"0": 0, "1": 1, "2": 2}
		for _, m := range p.target.holds("q.fifo", n) {
			if got := valueOf(&m, "n"); got != fmt.Sprint(next[string(m.Group)]) {
				t.Fatalf("group %s has message %s, want %d", m.Group, got, next[string(m.Group)])
			}
			next[string(m.Group)] += 3
		}
		p.source.expect("q.fifo")
	})
}

func TestFIFOTargetDropsARepeatedMessage(t *testing.T) {
	each(t, queueRoutes(), func(t *testing.T, r route) {
		p := newFIFOPair(t, r)
		p.source.configure("q.fifo", func(c *settings.QueueConfig) { c.VisibilityTimeout = time.Second })
		network := p.interpose()
		// The connection fails at the moment when the target has the message, before the source can learn of that.
		cut := sync.OnceFunc(network.cut)
		p.target.accepting.Store(&cut)
		p.source.send("q.fifo", core.Message{Body: []byte("once"), Group: "g", DedupID: "1"})
		p.start()
		p.local.await("an error", func() bool { links := p.local.links(); return len(links) > 0 && links[0].LastError != "" })
		network.down.Store(false)
		p.source.expect("q.fifo")
		p.target.expect("q.fifo", "once")
		repeatsOnlyTheDeletion := r.String() == "sqs_in"
		if p.target.offered.Load() < 2 && !repeatsOnlyTheDeletion {
			t.Error("the message was not repeated")
		}
	})
}

func TestSelectorLeavesOtherMessages(t *testing.T) {
	each(t, []route{{"amqp", "in", false}, {"amqp", "out", false}}, func(t *testing.T, r route) {
		p := newPair(t, r)
		p.settings.Links[0].Selector = "color = 'red'"
		for _, color := range []string{"blue", "red"} {
			p.source.send("q", core.Message{Body: []byte(color), Attributes: []core.Attribute{attribute("color", color)}})
		}
		p.start()
		p.target.expect("q", "red")
		p.source.expect("q", "blue")
	})
}

func TestPatternServesNewQueuesUnderTheirAddresses(t *testing.T) {
	each(t, queueRoutes(), func(t *testing.T, r route) {
		p := newPair(t, r)
		p.settings.Links[0].Queue, p.settings.Links[0].Address = "*", "eu-{name}"
		names := map[*site]string{p.local: "", p.far: "eu-"}
		move := func(queue string) {
			p.far.declare("eu-" + queue)
			p.local.declare(queue)
			p.source.send(names[p.source]+queue, texts(queue)...)
			p.target.expect(names[p.target]+queue, queue)
		}
		p.local.declare("not.selected")
		p.far.declare("eu-not.selected")
		p.source.send(names[p.source]+"not.selected", texts("stays")...)
		p.start()
		move("q")
		move("later")
		p.source.expect(names[p.source]+"not.selected", "stays")
	})
}

func TestTopicAddressIsAPrefix(t *testing.T) {
	each(t, routes("topic"), func(t *testing.T, r route) {
		p := newPair(t, r)
		p.settings.Links[0].Address = map[string]string{"mqtt": "eu/{name}", "amqp": "topic://eu.{name}"}[r.protocol]
		names := map[*site]string{p.local: "t/a", p.far: "eu/t/a"}
		p.target.subscribe("all", "#")
		p.start()
		p.source.send(names[p.source], texts("m")...)
		if m := p.target.expect("all", "m")[0]; string(m.Topic) != names[p.target] {
			t.Errorf("topic = %q, want %q", m.Topic, names[p.target])
		}
	})
}

func TestRetainedFlagCrossesMQTT(t *testing.T) {
	each(t, routes("mqtt"), func(t *testing.T, r route) {
		p := newPair(t, r)
		p.start()
		p.source.send(p.from, texts("first")...)
		p.target.expect("q", "first") // the subscription is complete, and will not send the retained message again
		_, err := p.source.client.PublishTopic(t.Context(), core.TopicPublish{Topic: "t/kept", Retain: true, Messages: texts("kept")}, nil)
		check(t, err)
		p.source.send("t/passing", texts("passing")...)
		p.target.expect("q", "first", "kept", "passing")
		var topics []string
		check(t, p.target.client.Retained().Visit(t.Context(), "#", "", func(topic string, _ *core.Stored) bool { topics = append(topics, topic); return true }))
		if !slices.Equal(topics, []string{"t/kept"}) {
			t.Errorf("retained topics = %q", topics)
		}
	})
}

func TestTopicMessagesWaitForARestartedLink(t *testing.T) {
	each(t, routes("topic"), func(t *testing.T, r route) {
		p := newPair(t, r)
		p.start()
		p.local.stop()
		p.source.send(p.from, texts("1", "2")...)
		p.start()
		p.target.expect("q", "1", "2")
	})
}

func TestChangedFilterReplacesTheBinding(t *testing.T) {
	p := newPair(t, route{"amqp", "out", true})
	p.start()
	p.local.stop()
	p.settings.Links[0].Topic = "t/new"
	p.start()
	p.local.awaitState(bridge.StateIdle, "")
	p.source.send("t/old", texts("old")...)
	p.source.send("t/new", texts("new")...)
	p.target.expect("q", "new")
}

func TestDeeplyNestedMessageCrosses(t *testing.T) {
	each(t, []route{{"amqp", "in", false}, {"amqp", "out", false}}, func(t *testing.T, r route) {
		const depth = 400_000
		encoded := wire.AppendDescriptor(nil, wire.TypeValue)
		for i := depth; i > 0; i-- { // lists with one element each
			encoded = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(append(encoded, 0xd0), uint32(9*i-4)), 1)
		}
		var sections convert.Sections
		check(t, sections.Parse(wire.AppendNull(encoded)))
		m, err := sections.ToCore(convert.Options{MaxBodyBytes: core.MaxBodyBytes})
		check(t, err)
		p := newPair(t, r)
		p.source.send("q", m, core.Message{Body: []byte("next")})
		p.start()
		p.target.expect("q", string(m.Body), "next")
	})
}

func TestDeposedPrimaryForwardsNothing(t *testing.T) {
	each(t, routes("out"), func(t *testing.T, r route) {
		p := newPair(t, r)
		p.start()
		p.source.deposed.Store(true)
		p.source.send(p.from, texts("m")...)
		p.local.awaitState(bridge.StateBlocked, "")
		p.source.expect(p.waiting(), "m")
		if p.target.offered.Load() != 0 {
			t.Error("the message was forwarded")
		}
	})
}

func TestOnlyShardZeroRunsLinks(t *testing.T) {
	p := newPair(t, route{"amqp", "out", false})
	p.source.send("q", texts("m")...)
	p.local.host.Shard = 1
	p.start()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	check(t, p.local.plugin.Run(ctx, p.local.engine))
	if ctx.Err() != nil || len(p.local.links()) != 0 || p.target.offered.Load() != 0 {
		t.Errorf("shard 1 ran the links %+v", p.local.links())
	}
}

func TestUngroupedMessagesOfTwoLinksReachOneFIFOQueue(t *testing.T) {
	each(t, queueRoutes(), func(t *testing.T, r route) {
		p := newPair(t, r)
		p.target.declare("all.fifo")
		p.settings.Links = nil
		for _, name := range []string{"a", "b"} {
			p.source.subscribe(name, "t/#")
			link := bridge.Link{Name: name, Direction: "out", Queue: name, Address: "all.fifo"}
			if r.direction == "in" {
				link = bridge.Link{Name: name, Direction: "in", Queue: "all.fifo", Address: name}
			}
			p.settings.Links = append(p.settings.Links, link)
		}
		p.source.send("t/a", texts("m")...) // both copies have the same ID
		p.start()
		all := p.target.expect("all.fifo", "m", "m")
		if groups := string(all[0].Group) + string(all[1].Group); groups != "ab" && groups != "ba" {
			t.Errorf("groups = %q, want the names of the links", groups)
		}
	})
}

func TestPrefixCannotReachSystemTopics(t *testing.T) {
	p := newPair(t, route{"mqtt", "in", true})
	p.settings.Links[0].Topic, p.settings.Links[0].Address = "#", "eu/{name}"
	p.start()
	p.source.send("eu/$x", texts("system")...)
	p.source.send("eu/t/a", texts("m")...)
	p.target.awaitCounts(bridge.Counts{Forwarded: 1, Skipped: 1})
}
