package amqp_test

import (
	"testing"

	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/amqp/wire"
)

func TestTransactionEndings(t *testing.T) {
	for name, tc := range map[string]struct {
		end       func(c client, coordinator, sender uint32, tx []byte) error
		condition string
	}{
		"commit":             {end: func(c client, k, _ uint32, tx []byte) error { return c.Discharge(k, tx, false) }},
		"rollback":           {end: func(c client, k, _ uint32, tx []byte) error { return c.Discharge(k, tx, true) }},
		"coordinator closed": {end: func(c client, k, _ uint32, _ []byte) error { return c.Detach(k, true) }},
		"rejected send": {func(c client, k, sender uint32, tx []byte) error {
			_, err := c.Send(sender, tx, []byte{0xff})
			wantCondition(c.t, err, wire.DecodeError)
			return c.Discharge(k, tx, false)
		}, wire.TransactionRollback},
		"send on detached link": {func(c client, k, sender uint32, tx []byte) error {
			c.part(wire.Transfer{Handle: sender, ID: wire.Some(100), Settled: true}, []byte{0xff})
			c.part(wire.Transfer{Handle: sender, ID: wire.Some(101), State: wire.State{Transaction: tx}}, amqptest.Text("lost"))
			return c.Discharge(k, tx, false)
		}, wire.TransactionRollback},
		"unfinished message": {func(c client, k, sender uint32, tx []byte) error {
			c.part(wire.Transfer{Handle: sender, ID: wire.Some(100), More: true, State: wire.State{Transaction: tx}}, []byte{0})
			return c.Discharge(k, tx, false)
		}, wire.TransactionRollback},
	} {
		t.Run(name, func(t *testing.T) {
			f := start(t)
			c := f.connect()
			c.send("in", "a", "b", "c")
			coordinator, sender, link := c.attach(amqptest.Coordinator()), c.attach(amqptest.Sender("out")), c.consume("in", 2)
			tx := c.declare(coordinator)
			got := c.expect(link, "a", "b")
			c.accept(tx, got[1], got[0])
			c.sendOn(sender, tx, amqptest.Text("x"))
			f.wantMessages("out", 0, 0)
			wantCondition(t, tc.end(c, coordinator, sender, tx), tc.condition)
			if name == "commit" {
				f.wantMessages("out", 1, 0)
				c.drain(link, "c")
			} else {
				f.wantMessages("out", 0, 0)
				c.drain(link, "a+", "b+", "c")
			}
			wantCondition(t, c.Discharge(c.attach(amqptest.Coordinator()), tx, false), wire.UnknownTransaction)
		})
	}
}

func TestTransactionsAreIndependentAndOutliveTheirConsumer(t *testing.T) {
	f := start(t)
	c := f.connect()
	c.send("q", "a", "b", "c")
	coordinator, link := c.attach(amqptest.Coordinator()), c.consume("q", 3)
	first, second, got := c.declare(coordinator), c.declare(coordinator), c.expect(link, "a", "b", "c")
	c.accept(first, got[0])
	c.write(&wire.Disposition{Receiver: true, First: got[1].ID, State: wire.State{Outcome: wire.TypeAccepted, Transaction: second}})
	check(t, c.Detach(link, true))
	f.wantMessages("q", 3, 2)
	check(t, c.Discharge(coordinator, second, false))
	if d := await[*wire.Disposition](c); d.Receiver || d.First != got[1].ID || !d.Settled || d.State.Outcome != wire.TypeAccepted {
		t.Errorf("the commit settled %+v, want the unsettled outcome", d)
	}
	check(t, c.Discharge(coordinator, first, true))
	c.drain(c.attach(amqptest.Receiver("q")), "a+", "c")
}

func TestLostConnectionRollsBack(t *testing.T) {
	f := start(t)
	c := f.connect()
	c.send("q", "a", "b")
	tx := c.declare(c.attach(amqptest.Coordinator()))
	c.accept(tx, c.expect(c.consume("q", 2), "a", "b")...)
	c.sendOn(c.attach(amqptest.Sender("q")), tx, amqptest.Text("x"))
	check(t, c.Close())
	f.wantFailures("q", 1, 0)
}

func TestRefusedTransactionRequests(t *testing.T) {
	c := start(t).connect()
	coordinator := c.attach(amqptest.Coordinator())
	_, err := c.Send(coordinator, nil, amqptest.Text("commit"))
	wantCondition(t, err, wire.DecodeError)
	_, err = c.Send(coordinator, nil, amqptest.Described(wire.TypeValue, amqptest.Described(wire.TypeDeclare, amqptest.List(amqptest.String("xid")))))
	wantCondition(t, err, wire.NotImplemented)
	_, err = c.Send(c.attach(amqptest.Sender("q")), []byte("unknown"), amqptest.Text("a"))
	wantCondition(t, err, wire.UnknownTransaction)
	for range 10_000 {
		c.declare(coordinator)
	}
	_, err = c.Declare(coordinator)
	wantCondition(t, err, wire.ResourceLimitExceeded)
}

func TestCommitFailsIfAnOutcomeCannotTakeEffect(t *testing.T) {
	for name, lose := range map[string]func(c client, coordinator, link uint32, d *amqptest.Delivery){
		"link detached": func(c client, _, link uint32, _ *amqptest.Delivery) { check(c.t, c.Detach(link, true)) },
		"released": func(c client, _, _ uint32, d *amqptest.Delivery) {
			c.write(&wire.Disposition{Receiver: true, First: d.ID, Settled: true, State: wire.State{Outcome: wire.TypeReleased}})
		},
		"in another transaction": func(c client, k, _ uint32, d *amqptest.Delivery) { c.accept(c.declare(k), d) },
		"rolled back": func(c client, k, _ uint32, d *amqptest.Delivery) {
			tx := c.declare(k)
			c.accept(tx, d)
			check(c.t, c.Discharge(k, tx, true))
		},
	} {
		for outcomeName, outcome := range map[string]wire.Descriptor{
			"accepted": wire.TypeAccepted, "rejected": wire.TypeRejected, "released": wire.TypeReleased, "modified": wire.TypeModified,
		} {
			t.Run(name+"/"+outcomeName, func(t *testing.T) {
				f := start(t)
				c := f.connect()
				c.send("lost", "a")
				c.send("held", "b")
				coordinator, link := c.attach(amqptest.Coordinator()), c.consume("lost", 1)
				lost := c.expect(link, "a")[0]
				held := c.expect(c.consume("held", 1), "b")[0]
				tx := c.declare(coordinator)
				c.sendOn(c.attach(amqptest.Sender("out")), tx, amqptest.Text("x"))
				lose(c, coordinator, link, lost)
				c.write(&wire.Disposition{
					Receiver: true, First: lost.ID, Last: wire.Some(held.ID), Settled: true, State: wire.State{Outcome: outcome, Transaction: tx},
				})
				wantCondition(t, c.Discharge(coordinator, tx, false), wire.TransactionRollback)
				f.wantMessages("out", 0, 0)
				f.wantMessages("held", 1, 0)
			})
		}
	}
}

func TestTransactionCanRepeatAnOutcomeButNotChangeIt(t *testing.T) {
	f := start(t)
	c := f.connect()
	c.send("q", "a", "b", "c")
	coordinator := c.attach(amqptest.Coordinator())
	got := c.expect(c.consume("q", 3), "a", "b", "c")
	tx := c.declare(coordinator)
	c.accept(tx, got[0], got[0], got[1], got[1], got[0])
	check(t, c.Discharge(coordinator, tx, false))
	f.wantMessages("q", 1, 1)

	tx = c.declare(coordinator)
	c.accept(tx, got[2])
	c.write(&wire.Disposition{Receiver: true, First: got[2].ID, Settled: true, State: wire.State{Outcome: wire.TypeReleased, Transaction: tx}})
	wantCondition(t, c.Discharge(coordinator, tx, false), wire.TransactionRollback)
	f.wantMessages("q", 1, 0)
}
