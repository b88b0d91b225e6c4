package bridge_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/bridge"
	"github.com/leasemq/broker/internal/testing/tier"
)

const (
	allTopics  = "user ann\ntopic readwrite #"
	someTopics = "user ann\ntopic readwrite #\ntopic deny t/hidden/#"
)

// numbers returns the texts of the numbers from 0 to n-1.
func numbers(n int) []string {
	all := make([]string, n)
	for i := range all {
		all[i] = strconv.Itoa(i)
	}
	return all
}

// awaitMessages is like holds, for a queue that is too long to read repeatedly.
func (s *site) awaitMessages(queue string, n int) {
	s.t.Helper()
	s.await(fmt.Sprintf("%d messages in %s", n, queue), func() bool {
		stats, err := s.client.Stats(s.t.Context(), queue)
		return err == nil && stats.Messages == int64(n)
	})
}

func TestRefusedTopicKeepsItsMessagesWhileOthersContinue(t *testing.T) {
	each(t, routes("out_topic"), func(t *testing.T, r route) {
		const n = 500
		p := newPair(t, r)
		p.target.subscribe("secret", "t/hidden/#")
		p.far.allow(someTopics)
		p.start()
		for bodies := range slices.Chunk(numbers(n), 100) {
			p.source.send("t/hidden/a", texts(bodies...)...)
		}
		p.source.send("t/a", texts("first")...)
		p.target.expect("q", "first")
		p.reports(bridge.StateBlocked, `topic "t/hidden/a"`)

		p.source.awaitMessages(p.waiting(), n)
		p.local.stop()
		p.source.send("t/a", texts("second")...)
		p.start()
		p.target.expect("q", "first", "second")
		p.source.awaitMessages(p.waiting(), n)
		p.reports(bridge.StateBlocked, `topic "t/hidden/a"`)

		p.far.allow(allTopics)
		p.recovers(2 + n)
		p.target.expect("secret", numbers(n)...)
	})
}

func TestTopicsRecoverOneByOne(t *testing.T) {
	tier.Integration(t)
	tier.NoRace(t)
	each(t, routes("out_topic"), func(t *testing.T, r route) {
		const topics, perTopic = 60, 200 // more messages than a flow keeps leased
		p := newPair(t, r)
		p.target.subscribe("last", fmt.Sprint("t/hidden/", topics-1))
		p.far.allow(someTopics)
		p.start()
		for i := range topics {
			p.source.send(fmt.Sprint("t/hidden/", i), texts(numbers(perTopic)...)...)
		}
		p.source.send("t/a", texts("m")...)
		p.target.expect("q", "m")
		p.far.allow(fmt.Sprint("user ann\ntopic write t/hidden/", topics-1))
		p.target.expect("last", numbers(perTopic)...)
		p.source.awaitMessages(p.waiting(), (topics-1)*perTopic)
		p.reports(bridge.StateBlocked, `topic "t/hidden/`)

		check(t, p.source.client.Purge(t.Context(), p.waiting()))
		p.recovers(1 + perTopic)
	})
}

func TestFullLocalQueueStopsNoOtherTopicOrLink(t *testing.T) {
	t.Parallel()
	const n = 300
	source, target := newSite(t, "source"), newSite(t, "target")
	target.subscribe("full", "down/w")
	target.subscribe("other", "down/x")
	target.subscribe("cmd", "cmd/#")
	target.configure("full", func(c *settings.QueueConfig) { c.MaxMessages = 10 })
	target.connect(source.remote("mqtt", bridge.Link{Direction: "in", Topic: "down/#"}, bridge.Link{Direction: "in", Topic: "cmd/#"}))
	source.await("both subscriptions", func() bool {
		queues := source.bound()
		if len(queues) == 0 {
			return false
		}
		bindings, _ := source.client.Bindings(t.Context(), queues[0], "", 10)
		return len(bindings) >= 2
	})
	for _, topic := range []string{"down/w", "cmd/x", "down/x"} {
		source.send(topic, texts(numbers(n)...)...)
	}
	target.expect("cmd", numbers(n)...)
	target.expect("other", numbers(n)...)
	target.awaitState(bridge.StateBlocked, `topic "down/w"`)

	target.configure("full", func(c *settings.QueueConfig) { c.MaxMessages = 0 })
	target.expect("full", numbers(n)...)
	target.awaitCounts(bridge.Counts{Forwarded: 3 * n})
	target.await("the link to recover", func() bool { return target.links()[0].State != bridge.StateBlocked })
}

func TestDeadLettersOfTopicLinksCanBeRedriven(t *testing.T) {
	each(t, routes("topic"), func(t *testing.T, r route) {
		p := newPair(t, r)
		p.start()
		p.source.send(p.from, texts("not for target")...)
		p.local.expect(dlq, "not for target")
		p.target.lenient.Store(true)
		_, err := p.local.client.StartMove(t.Context(), core.MoveOptions{Source: dlq})
		check(t, err)
		if m := p.target.expect("q", "not for target")[0]; string(m.Topic) != p.from {
			t.Errorf("topic = %q", m.Topic)
		}
	})
}

func TestMoreOversizedMessagesThanTheWindow(t *testing.T) {
	t.Parallel()
	p := newPair(t, route{"amqp", "in", false}, smallBodies)
	p.settings.Links[0].Window = 2
	large := strings.Repeat("x", 1<<20+100)
	p.source.send("q", texts(large, large, large, large, large)...)
	p.start()
	p.local.awaitState(bridge.StateBlocked, "stays at the remote")
	p.source.send("q", texts("next")...)
	p.target.expect("q", "next")
	p.source.holds("q", 5)
	if s := p.local.links()[0]; s.Gaps != 5 || !strings.Contains(s.LastGap, "stays at the remote") {
		t.Errorf("status = %+v", s)
	}
}

func TestRemoteThatForbidsEveryMessageGetsNoneDeadLettered(t *testing.T) {
	t.Parallel()
	s := newSite(t, "local")
	s.declare("q")
	s.send("q", texts("forbidden 1", "forbidden 2")...)
	var retried atomic.Bool
	remote := serve(t, func(c net.Conn) {
		greet(c, "amqp", 3)
		retried.Store(true)
	})
	s.connect(remoteAt("remote", "amqp", remote, bridge.Link{Direction: "out", Queue: "q"}))
	s.awaitState(bridge.StateBlocked, wire.UnauthorizedAccess)
	s.await("two retries", retried.Load)
	s.expect(dlq)
	s.holds("q", 2)
}

func TestLostMessagesShowAsGaps(t *testing.T) {
	each(t, []string{"overflow", "purged", "deleted"}, func(t *testing.T, cause string) {
		const queue = "bridge.b.l0"
		s := newSite(t, "a")
		s.connect(remoteAt("b", "amqp", serve(t, func(net.Conn) {}), bridge.Link{Direction: "out", Topic: "t/#"}))
		s.awaitState(bridge.StateDisconnected, "amqp://")
		if s.metric("gaps_total") != 0 || s.metric("last_gap_timestamp_seconds") != 0 {
			t.Errorf("status = %+v", s.links())
		}
		switch cause {
		case "overflow":
			s.configure(queue, func(c *settings.QueueConfig) { c.MaxMessages, c.Overflow = 1, settings.OverflowDropOldest })
			s.send("t/a", texts("1")...)
			s.send("t/a", texts("2")...)
		case "purged":
			s.send("t/a", texts("1")...)
			check(t, s.client.Purge(t.Context(), queue))
		case "deleted":
			check(t, s.client.Delete(t.Context(), queue))
		}
		s.await("a gap", func() bool { return strings.Contains(s.links()[0].LastGap, cause) })
		if s.metric("gaps_total") == 0 || s.metric("last_gap_timestamp_seconds") == 0 {
			t.Errorf("status = %+v", s.links())
		}
		s.awaitBindings(1)
	})
}

func TestOverflowOfAnOutgoingQueueShowsAsAGap(t *testing.T) {
	t.Parallel()
	s := newSite(t, "a")
	for _, queue := range []string{"jobs.a", "other"} {
		s.declare(queue, func(c *settings.QueueConfig) { c.MaxMessages, c.Overflow = 1, settings.OverflowDropOldest })
	}
	s.connect(remoteAt("b", "amqp", serve(t, func(net.Conn) {}), bridge.Link{Direction: "out", Queue: "jobs.>"}))
	s.awaitState(bridge.StateDisconnected, "amqp://")
	for _, queue := range []string{"other", "other", "jobs.a", "jobs.a"} {
		s.send(queue, texts("m")...)
	}
	s.awaitMessages("other", 1)
	s.await("a gap", func() bool { return s.links()[0].Gaps > 0 })
	if status := s.links()[0]; status.Gaps != 1 || !strings.Contains(status.LastGap, "jobs.a") {
		t.Errorf("status = %+v, want one gap in jobs.a", status)
	}
}

func TestFullSessionAtTheRemoteShowsAsAGap(t *testing.T) {
	each(t, []int{1, 3}, func(t *testing.T, sent int) {
		const limit = 2
		p := newPair(t, route{"mqtt", "in", true})
		p.start()
		p.local.stop()
		p.source.configure(p.waiting(), func(c *settings.QueueConfig) { c.MaxMessages = limit })
		p.source.await("an offline session", func() bool {
			stats, err := p.source.client.Stats(t.Context(), p.waiting())
			return err == nil && stats.Waiters == 0
		})
		for _, body := range numbers(sent) {
			p.source.send(p.from, texts(body)...)
		}
		p.source.awaitMessages(p.waiting(), min(sent, limit))
		p.start()
		p.target.holds("q", min(sent, limit))
		if s := p.local.links()[0]; strings.Contains(s.LastGap, "is full") != (sent > limit) {
			t.Errorf("status = %+v", s)
		}
	})
}

func TestSQSLinkSkipsOnlyWhatItCannotStore(t *testing.T) {
	t.Parallel()
	p := newPair(t, route{"sqs", "in", false}, smallBodies)
	p.far.allow("user ann\nbridge\nqueue all q")
	p.source.configure("q", func(c *settings.QueueConfig) { c.MaxMessageBytes = 2 << 20 })
	fits := strings.Repeat("x", 900<<10) // but not in base64
	p.source.send("q", texts(fits+fits, fits)...)
	p.start()
	p.target.expect("q", fits)
	p.source.expect("q", fits+fits)
	if s := p.local.links()[0]; !strings.Contains(s.LastGap, "stays at the remote") {
		t.Errorf("status = %+v", s)
	}
}

func TestParkedMessageIsUnchanged(t *testing.T) {
	t.Parallel()
	p := newPair(t, route{"mqtt", "in", true})
	p.far.allow(allTopics + "\nbridge")
	p.target.configure("q", func(c *settings.QueueConfig) { c.MaxMessages = 1 })
	p.start()
	m := core.Message{ID: core.NewMessageID(), Body: []byte("parked"), Attributes: []core.Attribute{attribute(message.HeaderFailureCause, "own")}}
	p.source.send(p.from, texts("first")...)
	p.source.send(p.from, m)
	p.target.awaitState(bridge.StateBlocked, p.from)
	p.target.configure("q", func(c *settings.QueueConfig) { c.MaxMessages = 0 })
	if got := p.target.expect("q", "first", "parked")[1]; got.ID != m.ID || string(got.FailureCause()) != "own" || got.Path() != "target/source" {
		t.Errorf("got the ID %v, the cause %q and the path %q", got.ID, got.FailureCause(), got.Path())
	}
}

func TestInvalidTopicAddressBlocksTheLink(t *testing.T) {
	each(t, []string{"/exchanges/amq.fanout/{name}", "topic://*.{name}"}, func(t *testing.T, address string) {
		p := newPair(t, route{"amqp", "out", true})
		p.settings.Links[0].Address = address
		p.start()
		p.source.send(p.from, texts("1", "2")...)
		p.reports(bridge.StateBlocked, "address is invalid")
		p.source.expect(p.waiting(), "1", "2")
	})
}

func TestDeadLetterKeepsPropertiesThatCannotBeStored(t *testing.T) {
	t.Parallel()
	properties := &packets.Properties{}
	for i := range core.MaxAttributes + 1 {
		properties.User = append(properties.User, packets.User{Key: fmt.Sprint("p", i), Value: "v"})
	}
	input := publish(packets.Publish{QoS: 1, PacketID: 1, Payload: []byte("m"), Properties: properties})
	s := attackAfter(t, "mqtt", acceptSubscription, input)
	packed := valueOf(&s.expect(dlq, "m")[0], "bridge_properties")
	if strings.Count(packed, `"value":"dg=="`) != len(properties.User) || !strings.Contains(packed, `"topic":"t/a"`) {
		t.Errorf("bridge_properties = %.300s", packed)
	}
}

func TestClientsCannotUseTheQueuesOfTopicLinks(t *testing.T) {
	each(t, []string{"", "user wide\nqueue all *\ntopic readwrite #"}, func(t *testing.T, acl string) {
		s, ctx := newSite(t, "a"), t.Context()
		if acl != "" {
			s.allow(acl)
		}
		s.connect(remoteAt("b", "amqp", serve(t, func(net.Conn) {}), bridge.Link{Direction: "out", Topic: "t/#"}))
		s.awaitBindings(1)
		wide := s.engine.Client(core.Principal{Name: "wide"})
		for _, queue := range []string{"bridge.b.l0", "bridge.b.future", "bridge.b.future.in"} {
			forwarding := settings.ImplicitQueueConfig("mine", false)
			forwarding.Forwarding.CopyTo = []string{queue}
			_, receive := wide.Receive(ctx, queue, core.ReceiveOptions{}, nil)
			_, _, peek := wide.Peek(ctx, queue, core.PeekPos{}, 1)
			_, send := wide.Publish(ctx, queue, texts("m"), nil)
			_, _, declare := wide.Declare(ctx, queue, settings.ImplicitQueueConfig(queue, false))
			_, _, forward := wide.Declare(ctx, "mine", forwarding)
			_, configure := wide.Configure(ctx, queue, func(*settings.QueueConfig) error { return nil })
			bind := wide.Bind(ctx, core.Binding{Queue: queue, Filter: "t/#"})
			for i, err := range []error{receive, peek, send, declare, forward, configure, bind, wide.Purge(ctx, queue), wide.Delete(ctx, queue)} {
				if !errors.Is(err, core.ErrForbidden) {
					t.Errorf("operation %d on %s returned %v", i, queue, err)
				}
			}
		}
		check(t, errors.Join(wide.Check(core.OnQueue(access.Read, dlq)), wide.Check(core.OnQueue(access.Read, "bridge.jobs"))))
		s.allow("user wide\nqueue all *\ntopic readwrite #\ntopic deny t/hidden")
		if wide.Check(core.OnQueue(access.Read, dlq)) == nil {
			t.Error("the dead letters expose a denied topic")
		}
	})
}

func TestDeadLettersAreGuardedByLocalTopics(t *testing.T) {
	t.Parallel()
	s := newSite(t, "a")
	s.connect(remoteAt("b", "mqtt", serve(t, func(net.Conn) {}), bridge.Link{Direction: "out", Topic: "t/#", LocalPrefix: "site/"}))
	for filter, want := range map[string]error{"t/#": core.ErrForbidden, "site/t/#": nil} {
		s.allow("user wide\nqueue all *\ntopic read " + filter)
		if err := s.engine.Client(core.Principal{Name: "wide"}).Check(core.OnQueue(access.Read, dlq)); !errors.Is(err, want) {
			t.Errorf("a reader of %s got %v, want %v", filter, err, want)
		}
	}
}

func TestCarriedDeadLetterCannotReturnToALinksQueue(t *testing.T) {
	t.Parallel()
	s := newSite(t, "a")
	for source, kept := range map[string]bool{"orders": true, "bridge.b.l0": false} {
		letter := stored(t, core.Message{Imported: &message.ImportedDeadLetter{DeadLetter: core.DeadLetter{Source: source, Reason: core.DeadLetterRejected}}})
		m, err := core.UnpackCarried(s.client, letter.AppendCarried(nil, "", 0))
		check(t, err)
		if (m.Imported != nil) != kept {
			t.Errorf("the source %s became %+v", source, m.Imported)
		}
	}
}

func TestIncomingMessageChoosesOnlyAPermittedTopic(t *testing.T) {
	each(t, routes("amqp_in", "sqs_in"), func(t *testing.T, r route) {
		p := newPair(t, r)
		p.target.allow("user bridge.source\ntopic write devices/+/down\n")
		p.target.configure("q", func(c *settings.QueueConfig) { c.Forwarding.PublishTopic = "{to}" })
		p.target.subscribe("all", "#")
		for _, topic := range []string{"doors/1/open", "devices/7/down"} {
			p.source.send("q", core.Message{Body: []byte(topic), Attributes: []core.Attribute{{Name: "to", Type: "String", Value: []byte(topic)}}})
		}
		p.start()
		p.target.expect(dlq, "doors/1/open")
		p.target.expect("all", "devices/7/down")
	})
}

func TestTopicLinkForwardsOnlyItsFilter(t *testing.T) {
	each(t, routes("out_topic"), func(t *testing.T, r route) {
		const queue = "bridge.target.l0"
		p := newPair(t, r)
		p.target.subscribe("all", "#")
		p.source.subscribe(queue, "other/x")
		p.source.send("other/x", texts("stored")...)
		p.start()
		p.source.expect(dlq, "stored")
		p.source.send("other/x", texts("later")...)
		p.source.send("t/a", texts("m")...)
		p.target.expect("all", "m")
		p.source.expect(dlq, "stored")
	})
}

func TestEveryQueueNameCrossesBetweenLeaseMQBrokers(t *testing.T) {
	names := []string{
		"j,payments", "j,topic://alarms", "payments?", "payments?consumer.exclusive=true", " payments ", "queue://payments", "/queue/payments",
		"/queues/payments", "pay%6Dents", "j.*", "j.>", "j#", "j::payments", "ID:j", "http://localhost/000000000000/payments", "..", "ActiveMQ.Statistics.Broker",
	}
	each(t, queueRoutes(), func(t *testing.T, r route) {
		p := newPair(t, r)
		p.settings.Links[0].Queue = ">"
		for _, name := range append(names, "payments") {
			p.source.declare(name)
			p.target.declare(name)
			_, err := p.source.client.Publish(t.Context(), name, texts(name), nil)
			check(t, err)
		}
		p.start()
		for _, name := range append(names, "payments") {
			p.target.expect(name, name)
		}
	})
}

func TestEveryTopicCrossesBetweenLeaseMQBrokers(t *testing.T) {
	each(t, routes("out_topic"), func(t *testing.T, r route) {
		topics := []string{"queue:%2F%2Fpayments/a", "t/a.b", "t/a,b", "t/a?", "t/*", "t/>", "t/a ", " t/a", "t/a::b", "t/%23", "t//", "/t"}
		p := newPair(t, r)
		p.settings.Links[0].Topic = "#"
		p.target.subscribe("all", "#")
		p.start()
		for _, topic := range topics {
			p.source.send(topic, texts(topic)...)
		}
		for _, m := range p.target.expect("all", topics...) {
			if string(m.Topic) != string(m.Body) {
				t.Errorf("%q arrived as %q", m.Body, m.Topic)
			}
		}
	})
}

func TestNameThatTheRemoteCannotExpressKeepsItsMessages(t *testing.T) {
	t.Parallel()
	s := newSite(t, "local")
	for _, name := range []string{"jobs.a", "jobs.a,payments"} {
		s.declare(name)
		s.send(name, texts("m")...)
	}
	s.connect(remoteAt("remote", "amqp", serve(t, func(c net.Conn) { greet(c, "amqp", 100) }), bridge.Link{Direction: "out", Queue: "jobs.>"}))
	s.awaitState(bridge.StateBlocked, `cannot express the name "jobs.a,payments"`)
	s.expect("jobs.a")
	s.expect("jobs.a,payments", "m")
}

func TestSQSRedirectIsNotFollowed(t *testing.T) {
	t.Parallel()
	other := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("the bridge followed the redirect") }))
	t.Cleanup(other.Close)
	remote := httptest.NewServer(http.RedirectHandler(other.URL, http.StatusFound))
	t.Cleanup(remote.Close)
	s := newSite(t, "local")
	s.connect(remoteAt("remote", "sqs", remote.Listener.Addr().String(), bridge.Link{Direction: "out", Queue: "q"}))
	s.awaitState(bridge.StateBlocked, "redirect")
}

// grouped returns n messages of the given number of interleaved groups.
func grouped(n, groups int) []core.Message {
	messages := texts(numbers(n)...)
	for i := range messages {
		messages[i].Group, messages[i].DedupID = fmt.Sprint("g", i%groups), strconv.Itoa(i)
	}
	return messages
}

func TestFIFOLinkHasAMessageOfEveryGroupInFlight(t *testing.T) {
	t.Parallel()
	const groups = 50
	s := newSite(t, "local")
	s.declare("q.fifo")
	for messages := range slices.Chunk(grouped(groups*100, groups), 500) {
		s.send("q.fifo", messages...)
	}
	var transfers atomic.Int64
	silent := serve(t, func(c net.Conn) {
		greet(c, "amqp", 1)
		for r := wire.NewReader(c, nil); ; {
			f, err := r.Read()
			if err != nil {
				return
			}
			if _, ok := f.Body.(*wire.Transfer); ok && transfers.Add(1) == groups {
				_, _ = io.Copy(io.Discard, c)
			}
		}
	})
	s.connect(remoteAt("remote", "amqp", silent, bridge.Link{Direction: "out", Queue: "q.fifo"}))
	s.await("a message of every group", func() bool { return transfers.Load() == groups })
}

func TestFIFOLinkPipelinesOneGroupAndKeepsItsOrder(t *testing.T) {
	t.Parallel()
	const n = 50
	p := newPair(t, route{"amqp", "out", false})
	p.settings.Links[0].Queue = "q.fifo"
	p.source.declare("q.fifo")
	p.target.declare("q.fifo", func(c *settings.QueueConfig) { c.MaxBytes = 5000 })
	messages, bodies := grouped(n, 1), numbers(n)
	bodies[1], bodies[2] = strings.Repeat("x", 3000), strings.Repeat("y", 3000) // only the later messages would fit
	messages[1].Body, messages[2].Body = []byte(bodies[1]), []byte(bodies[2])
	p.source.send("q.fifo", messages...)
	var unconfirmed atomic.Int64
	p.target.accepting.Store(new(func() {
		stats, _ := p.source.client.Stats(t.Context(), "q.fifo")
		unconfirmed.CompareAndSwap(0, stats.InFlight)
	}))
	p.start()
	p.local.awaitState(bridge.StateBlocked, "full")
	p.target.expect("q.fifo", bodies[:2]...)
	if got := unconfirmed.Load(); got != n {
		t.Errorf("%d messages were in flight at first, want %d", got, n)
	}
	p.target.configure("q.fifo", func(c *settings.QueueConfig) { c.MaxBytes = 0 })
	p.target.expect("q.fifo", bodies...)
}

func TestReleasedTopicMessageIsKept(t *testing.T) {
	t.Parallel()
	s := newSite(t, "local")
	s.connect(remoteAt("remote", "amqp", serve(t, func(c net.Conn) { greet(c, "amqp", 100) }), bridge.Link{Direction: "out", Topic: "t/#"}))
	s.awaitBindings(1)
	s.send("t/a", texts("released")...)
	s.send("t/b", texts("accepted")...)
	s.await("both results", func() bool { links := s.links(); return len(links) > 0 && links[0].Forwarded == 1 })
	if status := s.links()[0]; status.Skipped != 0 || status.State != bridge.StateBlocked {
		t.Fatalf("status = %+v", status)
	}
	s.expect("bridge.remote.l0", "released")
}

func TestIncomingMQTTLinkIsNotIdleBeforeItHasSubscribed(t *testing.T) {
	t.Parallel()
	asked, proceed := make(chan struct{}, 1), make(chan struct{})
	s := newSite(t, "local")
	s.connect(remoteAt("remote", "mqtt", serve(t, func(c net.Conn) {
		_, _ = packets.ReadPacket(c)
		_, _ = (&packets.Connack{Properties: &packets.Properties{ServerKeepAlive: new(uint16(0))}}).WriteTo(c)
		p, err := packets.ReadPacket(c)
		if err != nil {
			return
		}
		asked <- struct{}{}
		select {
		case <-proceed:
		case <-t.Context().Done():
		}
		_, _ = (&packets.Suback{PacketID: p.PacketID(), Reasons: []byte{1}, Properties: &packets.Properties{}}).WriteTo(c)
		_, _ = io.Copy(io.Discard, c)
	}), bridge.Link{Direction: "in", Topic: "t/#"}))
	<-asked
	s.await("a connection", func() bool { links := s.links(); return len(links) > 0 && links[0].URL != "" })
	if status := s.links()[0]; status.State != bridge.StateDisconnected || !strings.Contains(status.LastError, "subscription") {
		t.Errorf("status = %+v", status)
	}
	close(proceed)
	if status := s.awaitState(bridge.StateIdle, ""); status.LastError != "" {
		t.Errorf("status = %+v", status)
	}
}

func TestIncomingLinkIsBlockedWhileItsPublishHangs(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	p := newPair(t, route{"amqp", "in", false})
	hanging, proceed := context.WithCancel(t.Context())
	p.target.accepting.Store(new(func() { <-hanging.Done() }))
	p.start()
	p.source.send("q", texts("m")...)
	p.local.awaitState(bridge.StateBlocked, "has not stored")
	proceed()
	p.recovers(1)
}

// hangingCommitter delays commits while its lock is held.
type hangingCommitter struct {
	change.Committer
	sync.RWMutex
}

func (h *hangingCommitter) Submit(c *change.Change, done func(change.Pos, error)) {
	h.Committer.Submit(c, func(pos change.Pos, err error) {
		h.RLock()
		defer h.RUnlock()
		done(pos, err)
	})
}

func TestOutgoingLinkIsBlockedWhileItsDeleteHangs(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	var disk hangingCommitter
	source := newSite(t, "source", func(o *core.Options) { disk.Committer, o.Committer = o.Committer, &disk })
	target := newSite(t, "target")
	source.declare("q")
	source.send("q", texts("m")...)
	target.accepting.Store(new(sync.OnceFunc(disk.Lock)))
	source.connect(target.remote("amqp", bridge.Link{Direction: "out", Queue: "q"}))
	target.expect("q", "m")
	proceed := sync.OnceFunc(disk.Unlock)
	defer proceed()
	source.awaitState(bridge.StateBlocked, "has not deleted")
	proceed()
	source.awaitState(bridge.StateIdle, "")
}

func TestQueueOfATopicLinkIgnoresDefaultsThatWouldDivertItsMessages(t *testing.T) {
	t.Parallel()
	p := newPair(t, route{"amqp", "out", true})
	p.source.declare("audit")
	p.source.governAutoCreated(configs.Queue{Delay: new(settings.MaxDelay), CopyTo: []string{"audit"}})
	p.start()
	p.source.send(p.from, texts("m")...)
	p.target.expect("q", "m")
	if copies := p.source.peek("audit"); len(copies) != 0 {
		t.Errorf("the reserved queue has passed on %d copies", len(copies))
	}
}

func TestQueueOfATopicLinkDoesNotExpireDuringAnOutage(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	s := newSite(t, "a")
	s.connect(remoteAt("b", "amqp", serve(t, func(net.Conn) {}), bridge.Link{Direction: "out", Topic: "t/#"}))
	s.awaitBindings(1)
	before, err := s.client.Queue(t.Context(), "bridge.b.l0")
	check(t, err)
	s.configure("bridge.b.l0", func(c *settings.QueueConfig) { c.IdleExpiry = 5 * time.Second })
	s.declare("later", func(c *settings.QueueConfig) { c.IdleExpiry = 7 * time.Second })
	s.await("an unused queue to expire", func() bool {
		_, err := s.client.Queue(t.Context(), "later")
		return errors.Is(err, core.ErrNoQueue)
	})
	if after, err := s.client.Queue(t.Context(), "bridge.b.l0"); err != nil || after.ID != before.ID {
		t.Errorf("the link's queue has been deleted; error %v, status %+v", err, s.links())
	}
}

func TestMessagePublishedBeforeTheLinksRunCrossesOnce(t *testing.T) {
	each(t, routes("out_topic"), func(t *testing.T, r route) {
		p := newPair(t, r)
		if r.protocol == "mqtt" { // sends one copy although the filters overlap
			p.settings.Links = append(p.settings.Links, bridge.Link{Name: "l1", Direction: "out", Topic: "t/+"})
		}
		p.source.prepared = func() {
			p.source.send(p.from, texts("early")...)
			for sent := p.source.engine.Now(); p.source.engine.Now() == sent; {
				time.Sleep(time.Millisecond)
			}
		}
		p.source.connect(p.settings)
		p.source.awaitCounts(bridge.Counts{Forwarded: 1, Skipped: int64(len(p.settings.Links) - 1)})
		p.target.expect("q", "early")
		if s := p.source.links()[0]; s.Gaps != 0 {
			t.Errorf("status = %+v", s)
		}
	})
}

func TestLinkThatStartsWithoutItsQueueReportsAGap(t *testing.T) {
	t.Parallel()
	p := newPair(t, route{"amqp", "out", true})
	p.source.prepared = func() { check(t, p.source.client.Delete(t.Context(), "bridge.target.l0")) }
	p.start()
	p.source.await("a gap", func() bool { links := p.source.links(); return len(links) > 0 && links[0].Gaps == 1 })
}

func TestQueuesOfOneUserLeaveFlowsToOthers(t *testing.T) {
	source, target := newSite(t, "source"), newSite(t, "target")
	create := func(user, queue string) {
		_, _, err := source.engine.Client(core.Principal{Name: user}).Declare(t.Context(), queue, settings.QueueConfig{})
		check(t, err)
	}
	move := func(queue string) {
		target.declare(queue)
		source.send(queue, texts("m")...)
		target.expect(queue, "m")
	}
	for i := range 1000 {
		create("ann", fmt.Sprint("jobs.a", i))
	}
	source.connect(target.remote("amqp", bridge.Link{Direction: "out", Queue: "jobs.>"}))
	move("jobs.a999")
	create("bob", "jobs.b")
	move("jobs.b")
}
