package openwire_test

import (
	"errors"
	"io"
	"testing"
	"time"

	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

func TestReplayedSendIsStoredOnce(t *testing.T) {
	f := start(t)
	info := wire.ConnectionInfo{ConnectionID: "ID:app", ClientID: "app", FaultTolerant: true}
	old := f.connectAs(info)
	both := openwiretest.Queue("a,b")
	first, second := old.Text(both, "1"), old.Text(both, "2")
	first.Persistent = false
	old.do(first)
	old.do(second)
	c := f.connectAs(info)
	c.do(first)
	c.do(second)
	second.MessageID.ProducerSequenceID++
	c.do(second)
	f.wantMessages("a", 3, 0)
	f.wantMessages("b", 3, 0)
	if _, err := old.Receive(openwiretest.Timeout); !errors.Is(err, io.EOF) {
		t.Errorf("the replaced connection read %v, want EOF", err)
	}
	_, err := openwiretest.Connect(f.dial(), wire.ConnectionInfo{ClientID: "app"})
	wantException(t, err, "javax.jms.InvalidClientIDException")
}

func TestAsynchronousSendsRefillTheProducerWindow(t *testing.T) {
	f := start(t)
	c := f.connect()
	c.do(&wire.ProducerInfo{ProducerID: c.Producer, WindowSize: 4096})
	const n = 2000 // more than the broker lets wait for a commit
	for range n {
		if err := c.Write(c.Text(openwiretest.Queue("q"), "text")); err != nil {
			t.Fatal(err)
		}
	}
	for range n {
		cmd, err := c.Read(time.Now().Add(openwiretest.Timeout))
		if ack, ok := cmd.(*wire.ProducerAck); !ok || ack.ProducerID != c.Producer || ack.Size != 1024+8 {
			t.Fatalf("got %+v, %v; want a ProducerAck", cmd, err)
		}
	}
	f.wantMessages("q", n, 0)
}

func TestTemporaryQueueIsAnnouncedAndPrivate(t *testing.T) {
	f := start(t)
	owner, other := f.connect(), f.connect()
	temp := wire.Destination{Kind: wire.TempQueue, Name: string(owner.Producer.ConnectionID) + ":1"}
	announced := func(op wire.DestinationOperation) {
		t.Helper()
		if got, _ := other.next().Message.DataStructure.(*wire.DestinationInfo); got == nil || got.Destination != temp || got.Operation != op {
			t.Fatalf("the advisory holds %+v, want operation %d on %v", got, op, temp)
		}
	}
	owner.do(&wire.DestinationInfo{Destination: temp})
	other.consume(openwiretest.Topic("ActiveMQ.Advisory.TempQueue,ActiveMQ.Advisory.TempTopic"), 1000)
	announced(wire.DestinationAdd)
	_, err := other.Subscribe(wire.ConsumerInfo{Destination: temp})
	wantException(t, err, "java.lang.SecurityException")
	other.send(temp, "reply")
	owner.consume(temp, 1)
	owner.expect("reply")
	_ = owner.Close()
	announced(wire.DestinationRemove)
	wantException(t, other.Send(temp, "late"), "javax.jms.InvalidDestinationException")
}

func TestUnsupportedFeaturesLeaveTheConnectionUsable(t *testing.T) {
	f, q := start(t), openwiretest.Queue("q")
	c := f.connect()
	id := wire.ConsumerID{ConnectionID: c.Producer.ConnectionID, SessionID: 1, Value: 99}
	blob := c.Text(q, "")
	blob.Kind = wire.TypeBlobMessage
	for class, commands := range map[string][]wire.Command{
		"javax.jms.JMSException": {
			c.tx(1, wire.TxPrepare), blob,
			&wire.BrokerInfo{}, &wire.ControlCommand{Command: "shutdown"},
		},
		"javax.jms.InvalidDestinationException": {
			&wire.ConsumerInfo{ConsumerID: id, Destination: openwiretest.Queue("a.>")},
			&wire.ConsumerInfo{ConsumerID: id, Destination: openwiretest.Queue("a,b")},
			&wire.ConsumerInfo{ConsumerID: id}, c.Text(openwiretest.Queue("dsub/app/all"), "internal queue"),
		},
		"javax.jms.InvalidSelectorException": {&wire.ConsumerInfo{ConsumerID: id, Destination: q, Selector: "XPATH '/a'"}},
	} {
		for _, cmd := range commands {
			wantException(t, c.Request(cmd), class)
		}
	}
	c.send(q, "1")
}

func TestCommandBeforeLoginClosesTheConnection(t *testing.T) {
	f := start(t)
	c, err := openwiretest.Negotiate(f.dial())
	if err != nil {
		t.Fatal(err)
	}
	wantException(t, c.Send(openwiretest.Queue("q"), "1"), "javax.jms.JMSException")
	if _, err := c.Receive(openwiretest.Timeout); !errors.Is(err, io.EOF) {
		t.Errorf("read %v, want EOF", err)
	}
	f.wantMessages("q", 0, 0)
}

func TestSilentClientGetsKeepAlivesAndIsDisconnected(t *testing.T) {
	conn := start(t).dial()
	offer := wire.Offer(300*time.Millisecond, 1<<20)
	offer.MaxInactivityInitialDelay = 0
	b, _ := wire.Append(nil, offer, wire.MaxVersion)
	b, _ = wire.Append(b, &wire.ConnectionInfo{ConnectionID: "ID:app"}, wire.MaxVersion)
	if _, err := conn.Write(b); err != nil {
		t.Fatal(err)
	}
	_ = conn.SetReadDeadline(time.Now().Add(openwiretest.Timeout))
	keepAlives := 0
	for r := wire.NewReader(conn, wire.Limits{FrameBytes: 1 << 20}); ; {
		cmd, err := r.Read()
		if err != nil {
			if !errors.Is(err, io.EOF) || keepAlives == 0 {
				t.Errorf("read %v after %d keep-alives, want EOF after at least one", err, keepAlives)
			}
			return
		}
		if cmd.Type() == wire.TypeKeepAliveInfo {
			keepAlives++
		}
	}
}
