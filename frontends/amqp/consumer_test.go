package amqp_test

import (
	"fmt"
	"log/slog"
	"math"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/amqp"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestOutcomes(t *testing.T) {
	for name, tc := range map[string]struct {
		state      wire.State
		left, dead []string
	}{
		"accepted":      {state: wire.State{Outcome: wire.TypeAccepted}, left: []string{"b"}},
		"released":      {state: wire.State{Outcome: wire.TypeReleased}, left: []string{"a", "b"}},
		"modified":      {state: wire.State{Outcome: wire.TypeModified}, left: []string{"a", "b"}},
		"failed":        {state: wire.State{Outcome: wire.TypeModified, Failed: true}, left: []string{"a+", "b"}},
		"no outcome":    {left: []string{"a+", "b"}},
		"rejected":      {wire.State{Outcome: wire.TypeRejected}, []string{"b"}, []string{"a"}},
		"undeliverable": {wire.State{Outcome: wire.TypeModified, Failed: true, Undeliverable: true}, []string{"b"}, []string{"a"}},
	} {
		t.Run(name, func(t *testing.T) {
			c := start(t).connect()
			c.send("q", "a", "b")
			link := c.consume("q", 1)
			c.write(&wire.Disposition{Receiver: true, First: c.next(link).ID, Settled: true, State: tc.state})
			c.drain(link, tc.left...)
			c.drain(c.attach(amqptest.Receiver(destination.DeadLetterQueue)), tc.dead...)
		})
	}
}

func TestExpiredMessageIsNotPoison(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		c := connect(t, f.servePipes().Dial(t), amqptest.Options{})
		defer c.Close()
		header := amqptest.Described(wire.TypeHeader, amqptest.List(nil, nil, wire.AppendNumber(nil, wire.CodeUint, 5000)))
		c.sendOn(c.attach(amqptest.Sender("q")), nil, header)
		time.Sleep(2 * time.Second)
		d := c.next(c.consume("q", 1))
		if ttl, _ := d.Field(wire.TypeHeader, 2).Int(); ttl != 3000 {
			t.Errorf("the remaining ttl is %d, want 3000", ttl)
		}
		time.Sleep(3 * time.Second)
		check(t, c.Settle(d, wire.State{Outcome: wire.TypeModified, Failed: true, Undeliverable: true}))
		f.wantMessages("q", 0, 0)
		f.wantMessages(destination.DeadLetterQueue, 0, 0)
	})
}

func TestSettledTransfersAreDeleted(t *testing.T) {
	f := start(t)
	c, a := f.connect(), amqptest.Receiver("q")
	c.send("q", "a", "b")
	a.SenderMode = wire.Some(wire.ModeSettled)
	if d := c.drain(c.attach(a), "a", "b")[0]; !d.Settled {
		t.Error("the transfer is not settled")
	}
	f.eventually("the messages are deleted", func() bool { return f.holds("q")[0] == 0 })
}

func TestRangeOverSeveralLinksKeepsOrderAndIgnoresUnknownIDs(t *testing.T) {
	c := start(t).connect()
	c.send("q", "a", "b", "c")
	c.send("r", "a", "b", "c")
	links := []uint32{c.attach(amqptest.Receiver("q")), c.attach(amqptest.Receiver("r"))}
	for i := range 6 {
		check(t, c.Flow(links[i%2], 1, false))
		c.next(links[i%2])
	}
	c.write(&wire.Disposition{Receiver: true, First: 1000, Settled: true, State: wire.State{Outcome: wire.TypeAccepted}})
	check(t, c.Flow(links[0], 10, false))
	c.write(&wire.Disposition{Receiver: true, Last: wire.Some(math.MaxInt32), Settled: true, State: wire.State{Outcome: wire.TypeReleased}})
	c.expect(links[0], "a", "b", "c")
	c.drain(links[1], "a", "b", "c")
}

func TestDrain(t *testing.T) {
	for name, tc := range map[string]struct {
		config func(*settings.QueueConfig)
		want   []string
	}{
		"all":      {func(*settings.QueueConfig) {}, []string{"a", "b", "c"}},
		"delayed":  {func(c *settings.QueueConfig) { c.Delay = time.Hour }, nil},
		"paused":   {func(c *settings.QueueConfig) { c.PausedAt = 1 }, nil},
		"prefetch": {func(c *settings.QueueConfig) { c.Prefetch = 2 }, []string{"a", "b"}},
	} {
		t.Run(name, func(t *testing.T) {
			f := start(t)
			f.declare("q", tc.config)
			c := f.connect()
			link := c.attach(amqptest.Receiver("q"))
			c.drain(link)
			c.send("q", "a", "b", "c")
			got := c.drain(link, tc.want...)
			check(t, c.Flow(link, 0, true))
			flow, err := amqptest.Await(c.Client, func(f *wire.Flow) bool { return f.Drain })
			if err != nil || flow.DeliveryCount.N != 200 {
				t.Fatalf("a drain without credit returned %+v, %v; want the delivery count 200", flow, err)
			}
			if name == "prefetch" {
				check(t, c.Flow(link, 5, false))
				c.accept(nil, got[0])
				c.expect(link, "c")
			}
		})
	}
}

func TestExclusiveConsumerLeavesOthersNothingToDrain(t *testing.T) {
	c := start(t).connect()
	exclusive, other := c.attach(amqptest.Receiver("q?consumer.exclusive=true")), c.attach(amqptest.Receiver("q"))
	c.send("q", "a", "b")
	c.drain(other)
	c.drain(exclusive, "a", "b")
	check(t, c.Detach(exclusive, true))
	c.drain(other, "a", "b")
}

func TestConsumerPriorityAndStickyGroups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, preferred := connect(t, newFixture(t).servePipes().Dial(t), amqptest.Options{}), amqptest.Receiver("q")
		defer c.Close()
		preferred.Properties = wire.Map(wire.Symbol("priority"), wire.AppendNumber(nil, wire.CodeInt, 1))
		low, high, out := c.consume("q", 10), c.attach(preferred), c.attach(amqptest.Sender("q"))
		check(t, c.Flow(high, 2, false))
		for _, text := range []string{"a1", "b1", "a2", "c1"} {
			synctest.Wait()
			c.sendOn(out, nil, amqptest.Text(text, properties(fieldGroup, amqptest.String(text[:1]))))
		}
		c.drain(low, "c1")
		c.drain(high, "a1", "b1", "a2")
	})
}

// readByFrame receives a link's messages through a session window of one frame, until the link has been drained.
func readByFrame(c client, link uint32) (payloads [][]byte) {
	c.t.Helper()
	var payload []byte
	flow := wire.Flow{Window: wire.Window{Incoming: 1}, Handle: wire.Some(link), Credit: wire.Some(100), Drain: true}
	for frames := uint32(1); ; frames++ {
		c.write(&flow)
		f, err := c.Next(amqptest.Timeout, func(f wire.Frame) bool {
			drained, ok := f.Body.(*wire.Flow)
			return ok && drained.Drain || f.Body.Type() == wire.TypeTransfer
		})
		check(c.t, err)
		t, ok := f.Body.(*wire.Transfer)
		if !ok {
			return payloads
		}
		if size := len(new(wire.Encoder).Append(nil, f)); size > wire.MinFrameLimit {
			c.t.Fatalf("a frame has %d bytes", size)
		}
		payload = append(payload, f.Payload...)
		if !t.More {
			payloads, payload = append(payloads, payload), nil
		}
		flow = wire.Flow{NextIncomingID: wire.Some(frames), Window: wire.Window{Incoming: 1}}
	}
}

func narrowest() amqptest.Options {
	return amqptest.Options{Window: 1, Open: wire.Open{MaxFrameSize: wire.Some(wire.MinFrameLimit)}}
}

func TestLargestMessagePassesSmallestFramesAndWindow(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c, size := connect(t, newFixture(t).servePipes().Dial(t), narrowest()), 16<<20 // a pipe makes the round trips cheap
	defer c.Close()
	if testing.Short() {
		size = 256 << 10
	}
	body := strings.Repeat("0123456789abcdef", size/16)
	c.send("q", body)
	got := readByFrame(c, c.attach(amqptest.Receiver("q")))
	if len(got) != 1 || (&amqptest.Delivery{Payload: got[0]}).Body() != body {
		t.Errorf("received %d messages, want one with the same body", len(got))
	}
}

func TestBrowserShowsAllGroupsThroughSmallWindow(t *testing.T) {
	f := start(t)
	c := f.connectWith(narrowest())
	link := c.attach(amqptest.Sender("q"))
	for i := range 9 {
		c.sendOn(link, nil, amqptest.Text(strings.Repeat("x", 1000), properties(fieldGroup, amqptest.String(fmt.Sprint(i%3)))))
	}
	if got := readByFrame(c, c.attach(browser("q"))); len(got) != 9 {
		t.Errorf("the browser saw %d messages, want 9", len(got))
	}
	c.write(&wire.Disposition{Receiver: true, Last: wire.Some(8), Settled: true, State: wire.State{Outcome: wire.TypeAccepted}})
	c.sync()
	f.wantMessages("q", 9, 0)
}

func TestBrowseContinuesIfWindowClosesInItsLastBatch(t *testing.T) {
	o := narrowest()
	o.Window = 8
	c, large := start(t).connectWith(o), strings.Repeat("x", 4000)
	c.sendOn(c.attach(amqptest.Sender("q")), nil, amqptest.Text("grouped", properties(fieldGroup, amqptest.String("g"))))
	c.send("q", "a", large, "last")
	link := c.attach(browser("q"))
	check(t, c.Flow(link, 100, false))
	c.expect(link, "grouped", "a")
	for range o.Window - 2 {
		await[*wire.Transfer](c)
	}
	check(t, c.Flow(link, 100, false))
	c.next(link) // the rest of the large message
	c.expect(link, "last")
	c.drain(link)
}

func TestDetachInTheMiddleOfMessageRequeuesIt(t *testing.T) {
	for _, mode := range []uint32{wire.ModeUnsettled, wire.ModeSettled} {
		t.Run(fmt.Sprint("mode ", mode), func(t *testing.T) {
			f := start(t)
			c, a := f.connectWith(narrowest()), amqptest.Receiver("q")
			c.send("q", strings.Repeat("x", 2000))
			a.SenderMode = wire.Some(mode)
			link := c.attach(a)
			check(t, c.Flow(link, 1, false))
			await[*wire.Transfer](c)
			check(t, c.Detach(link, true))
			f.wantMessages("q", 1, 0)
		})
	}
}

func TestCountersWrapAround(t *testing.T) {
	const from = math.MaxUint32 - 1
	f := start(t)
	c, sender := f.connect(), amqptest.Sender("q")
	sender.InitialDeliveryCount = wire.Some(from)
	out := c.attach(sender)
	for i, text := range []string{"a", "b", "c", "d", "e"} {
		id := from + uint32(i)
		c.part(wire.Transfer{Handle: out, ID: wire.Some(id)}, amqptest.Text(text))
		if d := await[*wire.Disposition](c); d.First != id {
			t.Fatalf("the broker settled delivery %d, want %d", d.First, id)
		}
	}
	link := c.attach(amqptest.Receiver("q"))
	f.plugin.SetCounters(from)
	flow := wire.Flow{
		NextIncomingID: wire.Some(from), Window: wire.Window{Incoming: 10},
		Handle: wire.Some(link), DeliveryCount: wire.Some(from), Credit: wire.Some(4),
	}
	c.write(&flow)
	got := c.expect(link, "a", "b", "c", "d")
	flow.Drain = true // the same frame grants no further credit
	c.write(&flow)
	drained, err := amqptest.Await(c.Client, func(f *wire.Flow) bool { return f.Drain })
	if err != nil || got[3].ID != 1 || drained.DeliveryCount.N != 2 || drained.NextOutgoingID != 2 {
		t.Fatalf("the last delivery ID is %d and the flow state is %+v (%v), want 1 and counters at 2", got[3].ID, drained, err)
	}
	c.write(&wire.Disposition{Receiver: true, First: from, Last: wire.Some(0), State: wire.State{Outcome: wire.TypeAccepted}})
	await[*wire.Disposition](c)
	f.wantMessages("q", 2, 1)
}

func TestSelectorsAndNoLocal(t *testing.T) {
	f := start(t)
	shared := amqptest.Options{Open: wire.Open{ContainerID: "shared"}}
	c, other := f.connectWith(shared), f.connectWith(shared)
	for _, address := range []string{"q", "topic://t"} {
		got, err := c.Attach(filtered(address, wire.TypeSelectorFilter, amqptest.String("n > 1")))
		if err != nil || got.Source.Filter.Lookup("any key").IsNull() {
			t.Fatalf("got %+v, %v; want the filter echoed", got, err)
		}
		link := c.attach(amqptest.Sender(address))
		for n := range uint64(4) {
			c.sendOn(link, nil, amqptest.Text(fmt.Sprint(n), property("n", wire.AppendNumber(nil, wire.CodeUint, n))))
		}
		c.drain(got.Handle, "2", "3")
	}
	link := c.attach(filtered("topic://u", wire.TypeNoLocalFilter, amqptest.List()))
	c.send("topic://u", "own")
	other.send("topic://u", "other")
	c.drain(link, "other")
}

func TestDurableSubscription(t *testing.T) {
	f := start(t)
	options, sender := amqptest.Options{Open: wire.Open{ContainerID: "app"}}, f.connect()
	a := source("t", func(s *wire.Terminus) { s.Durable, s.Capabilities = 2, []string{"topic"} })
	a.Name = "sub"
	c := f.connectWith(options)
	check(t, c.Detach(c.attach(a), false))
	c.write(&wire.Close{})
	c.wantClose("")
	sender.send("topic://t", "kept")

	c = f.connectWith(options)
	link := c.attach(a)
	c.drain(link, "kept")
	_, err := c.Attach(a)
	wantCondition(t, err, wire.ResourceLocked)
	check(t, c.Detach(link, false))

	lookup := wire.Attach{Name: "sub", Receiver: true}
	got, err := c.Attach(lookup)
	if err != nil || got.Source.Address != "topic://t" {
		t.Fatalf("a null source returned %+v, %v; want the stored topic", got, err)
	}
	check(t, c.Detach(got.Handle, true))
	_, err = c.Attach(lookup)
	wantCondition(t, err, wire.NotFound)
}

func TestTemporaryNodeEndsWithItsLink(t *testing.T) {
	for capability, prefix := range map[string]string{"temporary-queue": "temp-queue://", "temporary-topic": "temp-topic://"} {
		t.Run(capability, func(t *testing.T) {
			f := start(t)
			owner, other := f.connect(), f.connect()
			node, err := owner.Attach(dynamic(capability))
			if err != nil || !strings.HasPrefix(node.Source.Address, prefix) {
				t.Fatalf("got %+v, %v; want an address that starts with %s", node, err, prefix)
			}
			address := node.Source.Address
			other.send(address, "reply")
			owner.drain(node.Handle, "reply")
			_, err = other.Attach(amqptest.Receiver(address))
			wantCondition(t, err, wire.UnauthorizedAccess)
			second := owner.consume(address, 1)
			check(t, owner.Detach(node.Handle, true))
			owner.wantDetach(second, wire.ResourceDeleted)
			_, err = other.Attach(amqptest.Sender(address))
			wantCondition(t, err, wire.NotFound)
		})
	}
}

func TestBrokerDetachesReceiver(t *testing.T) {
	f := start(t)
	c, small := f.connect(), amqptest.Receiver("q")
	c.send("q", strings.Repeat("x", 1000))
	small.MaxMessageSize = 500
	link := c.attach(small)
	check(t, c.Flow(link, 1, false))
	c.wantDetach(link, wire.MessageSizeExceeded)
	link = c.consume("q", 2)
	if d := c.next(link); d.Count() != 0 {
		t.Errorf("the undelivered message has the count %d", d.Count())
	}
	check(t, f.core.Delete(t.Context(), "q"))
	c.wantDetach(link, wire.ResourceDeleted)
	c.send("other", "the connection still works")
}

func TestClosedWindowEndsConnectionOnlyIfItDelaysOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, func(f *fixture, _ *amqp.Config) {
			f.host.Memory = budget.NewPool(16<<20, slog.New(slog.DiscardHandler))
			f.host.Protocols.MaxMessageSize = 1 << 20
			f.host.Protocols.IdleTimeout = 0
		})
		c := connect(t, f.servePipes().Dial(t), narrowest())
		defer c.Close()
		c.send("q", strings.Repeat("x", 1<<20))
		c.consume("q", 1)
		await[*wire.Transfer](c)
		received := uint32(1)
		read := func(frames uint32) {
			c.write(&wire.Flow{NextIncomingID: wire.Some(received), Window: wire.Window{Incoming: frames}})
			for range frames {
				await[*wire.Transfer](c)
			}
			received += frames
		}
		time.Sleep(time.Hour + time.Second)

		other := f.host.Memory.Open(12<<20, func() {})
		retryFor := func(seconds int) { // as a waiting delivery does
			for range seconds {
				other.MaySend(1 << 20)
				time.Sleep(time.Second)
			}
		}
		for range 3 {
			read(200)
			retryFor(50)
		}
		if other.MaySend(1 << 20) {
			t.Fatal("the unfinished message delays nothing")
		}
		read(1) // too little to count as progress
		retryFor(20)
		if !other.MaySend(1 << 20) {
			t.Fatal("the unfinished message still delays others")
		}
		f.wantMessages("q", 1, 0)
	})
}
