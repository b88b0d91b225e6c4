package openwire_test

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/internal/testing/tier"
)

const (
	xaRolledBack    = 100
	xaUnknownBranch = -4
)

func xid(n int) wire.TransactionID {
	const format, present = 1, 1
	encoded := binary.BigEndian.AppendUint32(nil, format)
	global, branch := fmt.Append(nil, n), []byte{1}
	for _, part := range [][]byte{global, branch} {
		encoded = append(encoded, present)
		encoded = binary.BigEndian.AppendUint32(encoded, uint32(len(part)))
		encoded = append(encoded, part...)
	}
	return wire.TransactionID{XID: wire.XID(encoded)}
}

func xa(n int, op wire.TransactionOperation) *wire.TransactionInfo {
	return &wire.TransactionInfo{TransactionID: xid(n), Operation: op}
}

func (c client) refused(cmd wire.Command, code int) {
	c.t.Helper()
	err := c.Request(cmd)
	wantException(c.t, err, "javax.transaction.xa.XAException")
	if !strings.HasSuffix(err.Error(), fmt.Sprint("xaErrorCode:", code)) {
		c.t.Fatalf("got %v, want the code %d", err, code)
	}
}

// receiveIn joins branch n, acknowledges a new message of the queue "qin", and ends its work.
func (c client) receiveIn(n int) *wire.MessageDispatch {
	c.t.Helper()
	c.send(openwiretest.Queue("qin"), "request")
	c.consume(openwiretest.Queue("qin"), 10)
	d := c.next()
	c.do(xa(n, wire.TxBegin))
	c.do(rangeAck(wire.AckStandard, xid(n), d))
	c.do(xa(n, wire.TxEnd))
	return d
}

// sendIn joins branch n and sends a message to the queue "qout" asynchronously. It does not end its work.
func (c client) sendIn(n int) {
	c.t.Helper()
	c.do(xa(n, wire.TxBegin))
	m := c.Text(openwiretest.Queue("qout"), "reply")
	m.TransactionID = xid(n)
	if err := c.Write(m); err != nil {
		c.t.Fatal(err)
	}
}

func (c client) logOut() { c.do(&wire.RemoveInfo{ObjectID: c.Producer.ConnectionID}) }

func (f *fixture) reconnect() client {
	return f.connectAs(wire.ConnectionInfo{FaultTolerant: true, FailoverReconnect: true})
}

func TestXABranchCommitsTheWorkOfAllConnections(t *testing.T) {
	f := start(t)
	receiver, sender := f.connect(), f.connect()
	receiver.receiveIn(1)
	for _, n := range []int{1, 2, 1} { // suspends and resumes the first branch
		sender.sendIn(n)
		sender.do(xa(n, wire.TxEnd))
	}
	f.wantMessages("qin", 1, 1)
	f.wantMessages("qout", 0, 0)
	sender.do(xa(1, wire.TxCommitOnePhase))
	f.wantMessages("qin", 0, 0)
	f.wantMessages("qout", 2, 0)
	receiver.refused(xa(1, wire.TxCommitOnePhase), xaUnknownBranch)
}

// negotiate opens a connection whose WireFormatInfo names the given host.
func (f *fixture) negotiate(host string) client {
	f.t.Helper()
	c, err := openwiretest.NegotiateHost(f.dial(), host)
	if err != nil {
		f.t.Fatal(err)
	}
	return client{c, f.t}
}

// brokerIDs logs in, and returns the broker IDs that the client has received by then.
func (c client) brokerIDs(name wire.ConnectionID, failover bool) (ids []string) {
	c.t.Helper()
	info := &wire.ConnectionInfo{ConnectionID: name, ClientID: string(name), FaultTolerant: failover}
	info.ResponseRequired = true
	if err := c.Write(info); err != nil {
		c.t.Fatal(err)
	}
	for {
		cmd, err := c.Read(time.Now().Add(openwiretest.Timeout))
		if err != nil {
			c.t.Fatal(err)
		}
		switch cmd := cmd.(type) {
		case *wire.BrokerInfo:
			ids = append(ids, cmd.BrokerID)
		case *wire.Response:
			return ids
		}
	}
}

// A container compares the IDs even before a connection has logged in.
func TestFailoverConnectionsShareNoXAResourceManager(t *testing.T) {
	f := start(t)
	plain := f.negotiate("broker").brokerIDs("a", false)
	hostless := f.negotiate("").brokerIDs("b", false)
	if !slices.Equal(plain, hostless[len(hostless)-1:]) {
		t.Errorf("plain connections have the broker IDs %v and %v", plain, hostless)
	}
	taken := slices.Concat(hostless, f.negotiate("").brokerIDs("c", true))
	for _, id := range f.negotiate("").brokerIDs("d", true) {
		if slices.Contains(taken, id) {
			t.Errorf("a failover connection shares the broker ID %s", id)
		}
	}
}

func TestXAIsRefusedToAFailoverConnectionThatLooksPlain(t *testing.T) {
	f := start(t)
	c := f.negotiate("broker")
	if err := c.Login(wire.ConnectionInfo{FaultTolerant: true}); err != nil {
		t.Fatal(err)
	}
	c.consume(openwiretest.Queue("other"), 1)
	c.sendIn(1)
	c.refused(xa(1, wire.TxEnd), xaUnknownBranch)
	f.wantMessages("qout", 0, 0)
}

func TestXABranchCommitsOnAnotherShard(t *testing.T) {
	f, shards := startOnShard(t)
	shards.Fill("qin", []int{2})
	shards.Fill("qout", []int{2})
	receiver, sender := f.connect(), f.connect()
	sender.sendIn(1)
	sender.do(xa(1, wire.TxEnd))
	receiver.receiveIn(1)
	receiver.do(xa(1, wire.TxCommitOnePhase))
	if in, out := storedOn(t, shards, "qin", 2), storedOn(t, shards, "qout", 2); in != 0 || out != 1 {
		t.Fatalf("%d requests and %d replies are stored, want 0 and 1", in, out)
	}
}

func TestXAIncompleteBranchIsRolledBack(t *testing.T) {
	for name, disturb := range map[string]func(f *fixture, sender client){
		"rollback":        func(_ *fixture, c client) { c.do(xa(1, wire.TxRollback)) },
		"prepare":         func(_ *fixture, c client) { c.refused(xa(1, wire.TxPrepare), xaRolledBack) },
		"unfinished work": func(_ *fixture, c client) { c.sendIn(1) },
		"lost connection": func(_ *fixture, c client) { c.logOut() },
		"outside commit":  func(f *fixture, _ client) { f.connect().refused(xa(1, wire.TxCommitOnePhase), xaRolledBack) },
		"replayed consumer": func(f *fixture, _ client) {
			c := f.reconnect()
			c.consume(openwiretest.Queue("other"), 1)
			c.do(xa(1, wire.TxBegin))
			c.do(xa(1, wire.TxEnd))
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := start(t)
			receiver, sender := f.connect(), f.connect()
			d := receiver.receiveIn(1)
			sender.sendIn(1)
			sender.do(xa(1, wire.TxEnd))
			disturb(f, sender)
			receiver.sendIn(1) // resuming must not reopen the branch
			receiver.do(xa(1, wire.TxEnd))
			receiver.refused(xa(1, wire.TxCommitTwoPhase), xaUnknownBranch)
			receiver.refused(xa(1, wire.TxCommitOnePhase), xaRolledBack)
			f.wantMessages("qin", 1, 1)
			f.wantMessages("qout", 0, 0)
			receiver.do(openwiretest.NewAck(d, wire.AckPoison))
			f.wantMessages(destination.DeadLetterQueue, 1, 0)
		})
	}
}

func TestXARefusedPrepareNamesTheRemedy(t *testing.T) {
	c := start(t).connect()
	c.receiveIn(1)
	err := c.Request(xa(1, wire.TxPrepare))
	if err == nil || !strings.Contains(err.Error(), "TransactionSupport=none") {
		t.Fatalf("got %v, want an error that names the container's setting", err)
	}
}

func TestXACommitIsAtomicWhileAConnectionCloses(t *testing.T) {
	f := start(t)
	committer := f.connect()
	var stored int64
	for n := range 30 {
		other := f.connect()
		for _, c := range []client{other, committer} {
			c.sendIn(n)
			c.do(xa(n, wire.TxEnd))
		}
		var closing sync.WaitGroup
		closing.Go(func() { _ = other.Close() })
		if committer.Request(xa(n, wire.TxCommitOnePhase)) == nil {
			stored += 2
		}
		closing.Wait()
		f.wantMessages("qout", stored, 0)
	}
}

func TestXABranchBelongsToOneUser(t *testing.T) {
	f, _ := startWithUsers(t, 1<<30)
	ann, bob := f.login("ann"), f.login("bob")
	ann.receiveIn(1)
	bob.sendIn(1)
	for _, op := range []wire.TransactionOperation{wire.TxEnd, wire.TxPrepare, wire.TxCommitOnePhase, wire.TxRollback} {
		bob.refused(xa(1, op), xaUnknownBranch)
	}
	bob.logOut()
	ann.do(xa(1, wire.TxCommitOnePhase))
	f.wantMessages("qin", 0, 0)
	f.wantMessages("qout", 0, 0)
}

func TestXAReplayedBranchNeverCommits(t *testing.T) {
	f := start(t)
	c, other := f.reconnect(), f.connect()
	c.sendIn(1)
	other.sendIn(1)
	other.do(xa(1, wire.TxEnd))
	c.do(xa(1, wire.TxEnd))
	c.refused(xa(1, wire.TxCommitOnePhase), xaRolledBack)
	f.wantMessages("qout", 0, 0)
	c.receiveIn(2)
	c.do(xa(2, wire.TxCommitOnePhase))
}

func TestXASenderRecoversAfterReplayingOldBranches(t *testing.T) {
	tier.Integration(t)
	f := start(t)
	receiver, sender := f.connect(), f.reconnect()
	for n := range destination.MaxConsumers + 1 { // more than a connection can keep open
		sender.sendIn(10 + n)
		sender.refused(xa(10+n, wire.TxEnd), xaRolledBack)
	}
	receiver.receiveIn(1)
	sender.sendIn(1)
	sender.do(xa(1, wire.TxEnd))
	receiver.do(xa(1, wire.TxCommitOnePhase))

	sender.do(xa(10, wire.TxRollback))
	sender.sendIn(2)
	sender.do(xa(2, wire.TxEnd))
	sender.do(xa(2, wire.TxCommitOnePhase))
	f.wantMessages("qout", 2, 0)
}

func TestXAOpenBranchesAreLimited(t *testing.T) {
	c := start(t).connect()
	for n := range destination.MaxConsumers + 1 {
		c.do(xa(n, wire.TxBegin))
	}
	c.refused(xa(destination.MaxConsumers, wire.TxEnd), xaRolledBack)
}

func TestXARecoveryFindsNothing(t *testing.T) {
	c := start(t).connect()
	c.receiveIn(1)
	scan := &wire.TransactionInfo{Header: wire.Header{ResponseRequired: true}, Operation: wire.TxRecover}
	if err := c.Write(scan); err != nil {
		t.Fatal(err)
	}
	got, err := c.Read(time.Now().Add(openwiretest.Timeout))
	if r, ok := got.(*wire.EmptyArrayResponse); !ok || r.CorrelationID != scan.CommandID {
		t.Fatalf("got %+v, %v; want an empty array", got, err)
	}
}

func TestContainerConsumesOnlyThroughItsTransactions(t *testing.T) {
	for name, remaining := range map[string]int64{"XA": 2, "local": 2, "no transactions": 1} {
		t.Run(name, func(t *testing.T) {
			f, q := start(t), openwiretest.Queue("q")
			c := f.connect()
			c.send(q, "1", "2")
			id := wire.ConsumerID{ConnectionID: c.Producer.ConnectionID, SessionID: -1, Value: 1}
			c.do(&wire.ConsumerInfo{ConsumerID: id, Destination: q, PrefetchSize: 10})
			got := c.expect("1", "2")
			switch name {
			case "XA":
				c.do(xa(1, wire.TxBegin))
			case "local":
				c.do(c.tx(1, wire.TxBegin))
				c.do(rangeAck(wire.AckStandard, c.txID(1), got[0]))
			}
			c.do(openwiretest.NewAck(got[1], wire.AckStandard))
			c.logOut()
			f.wantMessages("q", remaining, 0)
		})
	}
}
