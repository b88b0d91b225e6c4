package openwire_test

import (
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

func TestTransactionAppliesOnlyOnCommit(t *testing.T) {
	f, in := start(t), openwiretest.Queue("in")
	c := f.connect()
	c.send(in, "1", "2")
	c.consume(in, 10)
	got := c.expect("1", "2")
	for n, end := range []wire.TransactionOperation{wire.TxRollback, wire.TxCommitOnePhase} {
		c.do(c.tx(int64(n), wire.TxBegin))
		m := c.Text(openwiretest.Queue("out"), "result")
		m.TransactionID = c.txID(int64(n))
		c.do(m)
		c.do(rangeAck(wire.AckStandard, m.TransactionID, got...))
		f.wantMessages("in", 2, 2)
		f.wantMessages("out", 0, 0)
		c.do(c.tx(int64(n), end))
	}
	f.wantMessages("in", 0, 0)
	c.consume(openwiretest.Queue("out"), 10)
	c.expect("result")
	f.wantMessages("out", 1, 1)
}

func TestClosedConsumerKeepsMessagesUntilItsTransactionEnds(t *testing.T) {
	f, q := start(t), openwiretest.Queue("q")
	c := f.connect()
	c.send(q, "1", "2")
	id := c.consume(q, 10)
	c.do(c.tx(1, wire.TxBegin))
	c.do(rangeAck(wire.AckStandard, c.txID(1), c.expect("1", "2")[0]))
	c.do(&wire.RemoveInfo{ObjectID: id, LastDeliveredSequenceID: -2})
	f.wantMessages("q", 2, 1)
	c.do(c.tx(1, wire.TxRollback))
	f.wantMessages("q", 2, 0)
}

func TestFailedAsynchronousSendDoomsItsTransaction(t *testing.T) {
	f := start(t)
	c := f.connect()
	c.do(c.tx(1, wire.TxBegin))
	good, bad := c.Text(openwiretest.Queue("q"), "good"), c.Text(openwiretest.Topic("a.*"), "bad")
	good.TransactionID, bad.TransactionID = c.txID(1), c.txID(1)
	c.do(good)
	if err := c.Write(bad); err != nil {
		t.Fatal(err)
	}
	_, err := c.Receive(openwiretest.Timeout)
	wantException(t, err, "javax.jms.InvalidDestinationException")
	wantException(t, c.Request(c.tx(1, wire.TxCommitOnePhase)), "javax.jms.TransactionRolledBackException")
	f.wantMessages("q", 0, 0)
}

func TestTransactionAfterReconnectNeedsItsMessagesRedelivered(t *testing.T) {
	f, q := start(t), openwiretest.Queue("q")
	info := wire.ConnectionInfo{ConnectionID: "ID:app", ClientID: "app", FaultTolerant: true}
	old := f.connectAs(info)
	old.send(q, "1", "2")
	old.consume(q, 10)
	before := old.expect("1", "2")

	c := f.connectAs(info)
	id := c.consume(q, 0)
	commit := func(n int64) error {
		c.do(c.tx(n, wire.TxBegin))
		m := c.Text(openwiretest.Queue("out"), "result")
		ack := rangeAck(wire.AckStandard, c.txID(n), before...)
		ack.ConsumerID, m.TransactionID = id, c.txID(n)
		c.do(m)
		c.do(m) // a replay within the transaction
		c.do(ack)
		return c.Request(c.tx(n, wire.TxCommitOnePhase))
	}
	wantException(t, commit(1), "javax.jms.TransactionRolledBackException")
	f.wantMessages("out", 0, 0)
	c.do(&wire.ConsumerControl{ConsumerID: id, Prefetch: 10})
	c.expect("1", "2")
	if err := commit(2); err != nil {
		t.Fatal(err)
	}
	f.wantMessages("q", 0, 0)
	f.wantMessages("out", 1, 0)
}

func TestCommitSucceedsAfterAnOperatorDeletesItsMessage(t *testing.T) {
	f, in := start(t), openwiretest.Queue("in")
	c := f.connect()
	c.send(in, "poison", "good")
	c.consume(in, 2)
	c.do(c.tx(1, wire.TxBegin))
	m := c.Text(openwiretest.Queue("out"), "result")
	m.TransactionID = c.txID(1)
	got := c.expect("poison", "good")
	c.do(m)
	c.do(rangeAck(wire.AckStandard, m.TransactionID, got...))
	if _, err := f.core.StartMove(t.Context(), core.MoveOptions{Source: "in", Delete: true, Filter: inspect.Filter{Text: "poison"}}); err != nil {
		t.Fatal(err)
	}
	for deadline := time.Now().Add(openwiretest.Timeout); time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		if s, err := f.core.Stats(t.Context(), "in"); err != nil || s.Messages == 1 {
			break
		}
	}
	f.wantMessages("in", 1, 1)
	c.do(c.tx(1, wire.TxCommitOnePhase))
	f.wantMessages("in", 0, 0)
	f.wantMessages("out", 1, 0)
	f.connect().send(in, "1", "2")
	c.expect("1", "2")
}

func TestCommitFailsAfterAcknowledgingForAClosedConsumer(t *testing.T) {
	f, q := start(t), openwiretest.Queue("q")
	c := f.connect()
	c.send(q, "1")
	id := c.consume(q, 10)
	got := c.expect("1")
	c.do(c.tx(1, wire.TxBegin))
	c.do(&wire.RemoveInfo{ObjectID: id, LastDeliveredSequenceID: -2})
	c.do(rangeAck(wire.AckStandard, c.txID(1), got...))
	wantException(t, c.Request(c.tx(1, wire.TxCommitOnePhase)), "javax.jms.TransactionRolledBackException")
	f.wantMessages("q", 1, 0)
}

func TestRolledBackAcksCountAsFailingDeliveries(t *testing.T) {
	f, in := start(t), openwiretest.Queue("in")
	c := f.connect()
	c.send(in, "1", "2")
	c.consume(in, 10)
	got := c.expect("1", "2")
	for n := range int64(100) { // the diagnosis needs failures in two different seconds
		c.do(c.tx(n, wire.TxBegin))
		c.do(rangeAck(wire.AckStandard, c.txID(n), got...))
		c.do(c.tx(n, wire.TxRollback))
		if facts, _ := f.engine.Explain("in"); facts.Flow.Failures.Rejected == 2*(n+1) {
			f.wantMessages("in", 2, 2)
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
	t.Error("the rollbacks were not counted")
}

func TestRolledBackMessagesCountAfterPartialReplay(t *testing.T) {
	c, q := start(t).connect(), openwiretest.Queue("q")
	c.send(q, "replayed", "rolled back", "prefetched")
	id := c.consume(q, 10)
	got := c.expect("replayed", "rolled back", "prefetched")
	c.do(c.tx(1, wire.TxBegin))
	c.do(rangeAck(wire.AckStandard, c.txID(1), got[:2]...))
	c.do(c.tx(1, wire.TxRollback))
	c.do(&wire.RemoveInfo{ObjectID: id, LastDeliveredSequenceID: got[0].Message.MessageID.BrokerSequenceID})
	c.consume(q, 10)
	got = c.expect("replayed", "rolled back", "prefetched")
	for i, want := range []int32{1, 1, 0} {
		if got[i].RedeliveryCounter != want {
			t.Errorf("message %d has the redelivery counter %d, want %d", i, got[i].RedeliveryCounter, want)
		}
	}
}
