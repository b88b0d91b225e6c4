package openwire_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

// wantRefusal requires an exception of the given class whose message contains text.
func wantRefusal(t *testing.T, err error, class, text string) {
	t.Helper()
	wantException(t, err, class)
	if !strings.Contains(err.Error(), text) {
		t.Fatalf("got %v, want an exception that says %q", err, text)
	}
}

func TestOversizedMessageLeavesConnectionUsable(t *testing.T) {
	f, q := start(t, func(c *configs.Config) { c.MaxMessageSize = 2000 }), openwiretest.Queue("q")
	c := f.connectAs(wire.ConnectionInfo{FaultTolerant: true})
	large := strings.Repeat("x", 3<<20)
	wantRefusal(t, c.Send(q, large), "javax.jms.MessageFormatException", "2000 bytes for the body (max_message_size)")
	c.send(q, "small")

	// A transaction's sends are asynchronous, so only the commit can report that one is missing.
	c.do(c.tx(1, wire.TxBegin))
	for _, text := range []string{"rolled back", large} {
		m := c.Text(q, text)
		m.TransactionID = c.txID(1)
		if err := c.Write(m); err != nil {
			t.Fatal(err)
		}
	}
	_, err := c.Receive(openwiretest.Timeout)
	wantException(t, err, "javax.jms.MessageFormatException")
	wantRefusal(t, c.Request(c.tx(1, wire.TxCommitOnePhase)), "javax.jms.TransactionRolledBackException", "max_message_size")
	f.wantMessages("q", 1, 0)
}

func TestDeletedQueueClosesOnlyItsConsumer(t *testing.T) {
	f, q := start(t), openwiretest.Queue("q")
	c := f.connect()
	id := c.consume(q, 10)
	if err := f.core.Delete(t.Context(), "q"); err != nil {
		t.Fatal(err)
	}
	_, err := c.Receive(openwiretest.Timeout)
	wantRefusal(t, err, "javax.jms.InvalidDestinationException", "does not exist")
	cmd, err := c.Read(time.Now().Add(openwiretest.Timeout))
	if control, ok := cmd.(*wire.ConsumerControl); !ok || !control.Close || control.ConsumerID != id {
		t.Fatalf("got %+v, %v; want a request to close the consumer", cmd, err)
	}
	c.do(&wire.RemoveInfo{ObjectID: id})
	c.consume(q, 10)
	c.send(q, "m")
	c.expect("m")
}

func destroy(d wire.Destination) *wire.DestinationInfo {
	return &wire.DestinationInfo{Destination: d, Operation: wire.DestinationRemove}
}

// testDestroyInUse has a client of the destroyer's node try to destroy what a client of the user's node consumes.
func testDestroyInUse(t *testing.T, user, destroyer *fixture) {
	q, topic := openwiretest.Queue("q"), openwiretest.Topic("a.b")
	c, other := user.connect(), destroyer.connect()
	id := c.consume(q, 10)
	c.send(q, "m")
	c.expect("m")
	c.do(&wire.RemoveInfo{ObjectID: c.subscribe(wire.ConsumerInfo{Destination: openwiretest.Topic("a.*"), SubscriptionName: "s"})})
	for _, d := range []wire.Destination{q, topic} {
		wantRefusal(t, other.Request(destroy(d)), "javax.jms.JMSException", "still has an active subscription")
	}
	user.wantMessages("q", 1, 1)
	c.do(&wire.RemoveInfo{ObjectID: id})
	c.do(&wire.RemoveSubscriptionInfo{SubscriptionName: "s"})
	for _, d := range []wire.Destination{q, topic, openwiretest.Queue("missing")} {
		other.do(destroy(d))
	}
	if _, err := destroyer.core.Queue(t.Context(), "q"); err != core.ErrNoQueue {
		t.Errorf("looking up the destroyed queue returned %v, want ErrNoQueue", err)
	}
}

func TestDestinationInUseIsNotDestroyed(t *testing.T) {
	f := start(t)
	testDestroyInUse(t, f, f)
}

func TestLoginAgainAsAnotherUser(t *testing.T) {
	f, _ := startWithUsers(t, 1<<30)
	c := f.connectAs(wire.ConnectionInfo{ConnectionID: "c", UserName: "bob"})
	c.send(openwiretest.Queue("private"), "m")
	c.do(&wire.RemoveInfo{ObjectID: wire.ConnectionID("c")})
	if err := c.Login(wire.ConnectionInfo{ConnectionID: "c", UserName: "ann"}); err != nil {
		t.Fatal(err)
	}
	wantException(t, c.Send(openwiretest.Queue("private"), "m"), classSecurity)
	c.send(openwiretest.Queue("q"), "m")
}

// A login replaces the session while earlier responses are still being written. This test relies on the race detector.
func TestLoginAgainWithoutWaitingForResponses(t *testing.T) {
	header := wire.Header{ResponseRequired: true}
	c := start(t).connectAs(wire.ConnectionInfo{ConnectionID: "c"})
	for range 100 {
		for range 20 {
			if err := errors.Join(
				c.Write(&wire.RemoveInfo{Header: header, ObjectID: wire.ConnectionID("c")}),
				c.Write(&wire.ConnectionInfo{Header: header, ConnectionID: "c", ClientID: "pooled"}),
			); err != nil {
				t.Fatal(err)
			}
		}
		c.send(openwiretest.Queue("q"), "m")
	}
}

func TestLoginAgainAfterRemovingTheConnection(t *testing.T) {
	f, q := start(t), openwiretest.Queue("q")
	info := wire.ConnectionInfo{ConnectionID: "c", ClientID: "pooled"}
	temporary := &wire.DestinationInfo{Destination: wire.Destination{Kind: wire.TempQueue, Name: "c:1"}}
	c := f.connectAs(info)
	c.send(q, "m")
	for range 3 {
		c.do(temporary)
		c.consume(q, 10)
		c.expect("m")
		c.do(&wire.RemoveInfo{ObjectID: info.ConnectionID})
		wantException(t, c.Send(q, "refused"), "javax.jms.IllegalStateException")

		// The client ID and the temporary queue are gone.
		other := f.connectAs(wire.ConnectionInfo{ConnectionID: "other", ClientID: info.ClientID})
		wantException(t, other.Send(temporary.Destination, "x"), "javax.jms.InvalidDestinationException")
		other.do(&wire.RemoveInfo{ObjectID: wire.ConnectionID("other")})
		if err := c.Login(info); err != nil {
			t.Fatal(err)
		}
	}
}
