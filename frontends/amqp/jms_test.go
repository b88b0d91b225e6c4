package amqp_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/amqp"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/internal/testing/tier"
)

func qpidJMS() amqptest.Options {
	return amqptest.Options{Open: wire.Open{Properties: wire.Map(wire.Symbol("product"), amqptest.String("QpidJMS"))}}
}

func TestNothingOvertakesRolledBackMessage(t *testing.T) {
	c := start(t).connect()
	c.send("q", "a", "b")
	coordinator, link := c.attach(amqptest.Coordinator()), c.attach(amqptest.Receiver("q"))
	for i := range 8 {
		check(t, c.Flow(link, 1, false))
		tx := c.declare(coordinator)
		c.accept(tx, c.expect(link, "a"+strings.Repeat("+", i))...)
		check(t, c.Discharge(coordinator, tx, true))
	}
}

func TestQueueRetriesWhatTheClientGivesUpOn(t *testing.T) {
	failed, refused := wire.State{Outcome: wire.TypeModified, Failed: true}, wire.State{Outcome: wire.TypeModified, Failed: true, Undeliverable: true}
	for name, tc := range map[string]struct {
		client          amqptest.Options
		application     wire.State
		maxRedeliveries int
		want            string // the time and delivery count of what the application sees
	}{
		"rejected":        {amqptest.Options{}, wire.State{Outcome: wire.TypeRejected}, 9, "[0s/0 1s/1 6s/2 31s/3]"},
		"undeliverable":   {amqptest.Options{}, refused, 9, "[0s/0 1s/1 6s/2 31s/3]"},
		"JMS application": {qpidJMS(), refused, 9, "[0s/0 1s/1 6s/2 31s/3]"},
		"JMS policy of 0": {qpidJMS(), failed, 0, "[0s/0 1s/0 6s/0 31s/0]"},
		"JMS policy of 1": {qpidJMS(), failed, 1, "[0s/0 1s/1 6s/1 31s/1]"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t)
				c := connect(t, f.servePipes().Dial(t), tc.client)
				defer c.Close()
				f.declare("dead", func(*settings.QueueConfig) {})
				f.declare("q", func(q *settings.QueueConfig) {
					q.Redelivery = settings.Redelivery{InitialDelay: time.Second, Multiplier: 5, MaxReceives: 4, DeadLetterQueue: "dead"}
				})
				c.send("q", "a")
				link, began := c.consume("q", 100), time.Now()
				var seen []string
				for len(seen) < 4 {
					d, err := c.Receive(link, time.Minute)
					check(t, err)
					state := refused
					if d.Count() <= tc.maxRedeliveries {
						state, seen = tc.application, append(seen, fmt.Sprint(time.Since(began).Round(time.Second), "/", d.Count()))
					}
					check(t, c.Settle(d, state))
				}
				if got := fmt.Sprint(seen); got != tc.want {
					t.Errorf("the application saw %s, want %s", got, tc.want)
				}
				f.wantMessages("dead", 1, 0)
			})
		})
	}
}

func TestUnsettledMessagesAtTheEndOfALink(t *testing.T) {
	bridge := amqptest.Options{Open: wire.Open{Desired: []string{convert.BridgeCapability}}}
	for name, tc := range map[string]struct {
		client amqptest.Options
		end    wire.Body // nil loses the connection
		counts bool
	}{
		"detach":         {end: &wire.Detach{Handle: 2}},
		"closing detach": {end: &wire.Detach{Handle: 2, Closed: true}},
		"end":            {end: &wire.End{}, counts: true},
		"close":          {end: &wire.Close{}, counts: true},
		"lost":           {counts: true},
		"JMS end":        {client: qpidJMS(), end: &wire.End{}},
		"JMS close":      {client: qpidJMS(), end: &wire.Close{}},
		"JMS lost":       {client: qpidJMS(), counts: true},
		"bridge end":     {client: bridge, end: &wire.End{}},
		"bridge close":   {client: bridge, end: &wire.Close{}},
	} {
		t.Run(name, func(t *testing.T) {
			f := start(t)
			c := f.connectWith(tc.client)
			c.send("q", "a", "b", "c")
			c.drain(c.attach(source("q", func(s *wire.Terminus) {
				s.DefaultOutcome = wire.State{Outcome: wire.TypeModified, Failed: true}
			})), "a", "b", "c")
			if tc.end == nil {
				check(t, c.Close())
			} else {
				c.write(tc.end)
				_, err := c.Next(amqptest.Timeout, func(f wire.Frame) bool { return f.Body.Type() == tc.end.Type() })
				check(t, err)
				f.wantMessages("q", 3, 0)
			}
			c = f.connect()
			if tc.counts {
				f.wantFailures("q", 1, 0, 0)
				c.drain(c.attach(amqptest.Receiver("q")), "a+", "b+", "c+") // the application may have seen all of them
			} else {
				f.wantFailures("q", 0, 0, 0)
				c.drain(c.attach(amqptest.Receiver("q")), "a", "b", "c")
			}
		})
	}
}

func TestRollbackLeavesUnsettledDeliveriesWithTheReceiver(t *testing.T) {
	f := start(t)
	c := f.connect()
	c.send("q", "a", "b", "c", "d", "e", "f", "g", "h")
	coordinator, link := c.attach(amqptest.Coordinator()), c.attach(amqptest.Receiver("q"))
	got, tx := c.drain(link, "a", "b", "c", "d", "e", "f", "g", "h"), c.declare(coordinator)
	accepted := wire.State{Outcome: wire.TypeAccepted, Transaction: tx}
	dispose := func(i int, settled bool, state wire.State) {
		c.write(&wire.Disposition{Receiver: true, First: got[i].ID, Settled: settled, State: state})
	}
	for _, i := range []int{4, 0, 7, 1, 6, 2, 5} {
		dispose(i, false, accepted)
	}
	dispose(0, true, accepted)
	dispose(1, true, wire.State{})
	check(t, c.Discharge(coordinator, tx, true))
	c.accept(nil, c.drain(link, "a+", "b+")...)

	dispose(2, true, wire.State{Outcome: wire.TypeReleased})
	dispose(4, true, accepted) // the transaction has ended
	c.accept(nil, c.drain(link, "c", "e+")...)
	c.accept(nil, got[5])
	tx = c.declare(coordinator)
	c.accept(tx, got[6])
	check(t, c.Discharge(coordinator, tx, false))
	check(t, c.Detach(link, true))

	link = c.attach(amqptest.Receiver("q"))
	got, accepted.Transaction = c.drain(link, "d", "h+"), c.declare(coordinator)
	dispose(0, false, accepted)
	check(t, c.Detach(link, true))
	check(t, c.Discharge(coordinator, accepted.Transaction, true))
	c.drain(c.attach(amqptest.Receiver("q")), "d+", "h+")
}

func TestNullSourceDescribesDurableSubscription(t *testing.T) {
	c := start(t).connectWith(amqptest.Options{Open: wire.Open{ContainerID: "app"}})
	for text, noLocal := range map[string]bool{"": false, "(n = 1) OR (n = 2)": true, "convert_string_expressions:n > 1": false} {
		a := filtered(fmt.Sprint("topic://t?consumer.noLocal=", noLocal), wire.TypeSelectorFilter, amqptest.String(text))
		a.Name, a.Source.Durable = "sub", 2
		check(t, c.Detach(c.attach(a), false))
		got, err := c.Attach(wire.Attach{Name: "sub", Receiver: true})
		check(t, err)
		_, stored := got.Source.Filter.Lookup("apache.org:selector-filter:string").Described()
		if string(stored.Content()) != text || got.Source.Filter.Lookup("apache.org:no-local-filter:list").IsNull() == noLocal || got.Source.DistributionMode != "copy" {
			t.Errorf("got %+v, want the selector %q, no-local %v and the mode copy", got.Source, text, noLocal)
		}
		check(t, c.Detach(got.Handle, true))
	}
}

func TestAddressOptions(t *testing.T) {
	for address, want := range map[string][]string{
		"topic://t?consumer.retroactive=true&consumer.dispatchAsync=false": {"0", "1", "2"},
		"topic://t?consumer.noLocal=true":                                  nil,
		"topic://t?consumer.maximumPendingMessageLimit=1":                  {"2"},
		"q?consumer.selector=n+%3E+0":                                      {"1", "2"},
		"q?consumer.prefetchSize=2":                                        {"0", "1"},
	} {
		t.Run(address, func(t *testing.T) {
			c := start(t).connect()
			in, out := c.attach(amqptest.Receiver(address)), c.attach(amqptest.Sender(address))
			for n := range uint64(3) {
				c.sendOn(out, nil, amqptest.Text(fmt.Sprint(n), property("n", wire.AppendNumber(nil, wire.CodeInt, n))))
			}
			c.drain(in, want...)
		})
	}
}

func TestConsumersAndLinksAreLimited(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	listener := newFixture(t).servePipes()
	c := connect(t, listener.Dial(t), amqptest.Options{})
	defer c.Close()
	var last uint32
	for range destination.MaxConsumers {
		last = c.attach(amqptest.Receiver("q"))
	}
	_, err := c.Attach(amqptest.Receiver("q"))
	wantCondition(t, err, wire.ResourceLimitExceeded)
	check(t, c.Detach(last, true))
	c.attach(amqptest.Receiver("q"))

	c = connect(t, listener.Dial(t), amqptest.Options{})
	defer c.Close()
	for range 3 * destination.MaxConsumers {
		c.attach(amqptest.Sender(""))
		await[*wire.Flow](c)
	}
	_, err = c.Attach(amqptest.Sender(""))
	wantCondition(t, err, wire.ResourceLimitExceeded)
}

func TestPoisonMessagesCanSkipRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, func(f *fixture, _ *amqp.Config) { f.host.Protocols.PoisonMessages = "dead-letter" })
		c := connect(t, f.servePipes().Dial(t), qpidJMS())
		defer c.Close()
		f.declare("dead", func(*settings.QueueConfig) {})
		f.declare("q", func(q *settings.QueueConfig) {
			q.Redelivery = settings.Redelivery{MaxReceives: 4, DeadLetterQueue: "dead"}
		})
		c.send("q", "a")
		d, err := c.Receive(c.consume("q", 1), time.Minute)
		check(t, err)
		check(t, c.Settle(d, wire.State{Outcome: wire.TypeRejected}))
		f.wantMessages("dead", 1, 0)
	})
}

func TestJMSRollbacksComeBeforeTheQueuesRetries(t *testing.T) {
	for maxRedeliveries, want := range map[int]string{0: "[0s 1s 6s]", 2: "[0s 0s 0s 1s 6s]", 99: "[0s 0s 0s 0s 0s 0s 0s 1s 6s]"} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t)
			c := connect(t, f.servePipes().Dial(t), qpidJMS())
			defer c.Close()
			f.declare("dead", func(*settings.QueueConfig) {})
			f.declare("q", func(q *settings.QueueConfig) {
				q.Redelivery = settings.Redelivery{InitialDelay: time.Second, Multiplier: 5, MaxReceives: 3, DeadLetterQueue: "dead"}
			})
			c.send("q", "a")
			coordinator, link, began := c.attach(amqptest.Coordinator()), c.consume("q", 100), time.Now()
			var seen []time.Duration
			for len(seen) < len(strings.Fields(want)) {
				d, err := c.Receive(link, time.Minute)
				check(t, err)
				if d.Count() > maxRedeliveries {
					check(t, c.Settle(d, wire.State{Outcome: wire.TypeModified, Failed: true, Undeliverable: true}))
					continue
				}
				seen = append(seen, time.Since(began).Round(time.Second))
				tx := c.declare(coordinator)
				c.accept(tx, d)
				check(t, c.Discharge(coordinator, tx, true))
			}
			if got := fmt.Sprint(seen); got != want {
				t.Errorf("with %d redeliveries, the application saw the message at %s, want %s", maxRedeliveries, got, want)
			}
			f.wantMessages("dead", 1, 0)
		})
	}
}

func TestShortLivedWorkersDoNotFailPrefetchedMessages(t *testing.T) {
	f := start(t)
	f.declare("dead", func(*settings.QueueConfig) {})
	f.declare("q", func(q *settings.QueueConfig) {
		q.Redelivery = settings.Redelivery{MaxReceives: 1, DeadLetterQueue: "dead"}
	})
	f.connect().send("q", "a", "b", "c", "d", "poison")
	for _, want := range []string{"a b c d poison", "b+ c+ d+ poison+", "c++ d+ poison+", "d++ poison+", "poison++"} {
		c := f.connect()
		if got := c.drain(c.attach(amqptest.Receiver("q")), strings.Fields(want)...); len(got) > 1 {
			c.accept(nil, got[0])
		}
		c.write(&wire.Close{})
		await[*wire.Close](c)
	}
	f.wantMessages("dead", 1, 0)
}

func TestFailingReceiverDoesNotBlockOthers(t *testing.T) {
	f := start(t)
	for i, state := range []wire.State{{Outcome: wire.TypeReleased}, {Outcome: wire.TypeModified, Failed: true}} {
		queue := fmt.Sprint("q", i)
		failing, healthy := f.connect(), f.connect()
		healthy.send(queue, "poison")
		link, other := failing.attach(amqptest.Receiver(queue+"?consumer.priority=9")), healthy.attach(amqptest.Receiver(queue))
		for range 8 {
			check(t, failing.Flow(link, 1, false))
			d, err := failing.Receive(link, amqptest.Timeout)
			check(t, err)
			healthy.send(queue, "m")
			check(t, healthy.Flow(other, 1, false))
			healthy.accept(nil, healthy.expect(other, "m")...)
			check(t, failing.Settle(d, state))
		}
	}
}

func TestGroupFirstForConsumer(t *testing.T) {
	const name = "JMSXGroupFirstForConsumer"
	c, group := start(t).connectWith(qpidJMS()), properties(fieldGroup, amqptest.String("g"))
	out := c.attach(amqptest.Sender("q"))
	c.sendOn(out, nil, amqptest.Text("first", group))
	c.sendOn(out, nil, amqptest.Text("forwarded", group, property(name, wire.AppendBool(nil, true))))
	for i, d := range c.drain(c.attach(amqptest.Receiver("q")), "first", "forwarded") {
		if got := strings.Contains(string(d.Payload), name); got != (i == 0) {
			t.Errorf("message %d: %s is %v", i, name, got)
		}
	}
}

func TestLostConnectionsRaiseOnlyTheOldestDeliveryCount(t *testing.T) {
	f := start(t)
	f.connect().send("q", "a", "b")
	for lost := range 8 {
		c := f.connectWith(qpidJMS())
		c.expect(c.consume("q", 2), "a"+strings.Repeat("+", lost), "b"+strings.Repeat("+", min(lost, 1)))
		check(t, c.Close())
		f.wantFailures("q", lost+1, 0)
	}

	// Rollbacks still count, and the lost connections have not used up the replays.
	c := f.connectWith(qpidJMS())
	coordinator := c.attach(amqptest.Coordinator())
	link := c.consume("q", 1)
	c.accept(nil, c.next(link))
	for rollbacks := range 3 {
		check(t, c.Flow(link, 1, false))
		tx := c.declare(coordinator)
		c.accept(tx, c.expect(link, "b+"+strings.Repeat("+", rollbacks))...)
		check(t, c.Discharge(coordinator, tx, true))
	}
	f.wantFailures("q", 0)
}
