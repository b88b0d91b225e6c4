package openwire_test

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/openwire"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/plugintest"
)

// topologyFixture is a frontend whose host reports the brokers that the test adds. Its own address is a:1.
type topologyFixture struct {
	fixture
	mu      sync.Mutex
	brokers []plugins.BrokerAddress
	logins  int
}

func startTopology(t *testing.T, update, rebalance bool) *topologyFixture {
	f := &topologyFixture{fixture: fixture{t: t}}
	f.addShard("a:1", 0)
	p, host := openwire.New(), plugintest.NewHost()
	config := p.Config().(*openwire.Config)
	config.Listen, config.UpdateClusterClients, config.RebalanceClusterClients = ":0", update, rebalance
	host.Brokers = func(string) []plugins.BrokerAddress {
		f.mu.Lock()
		defer f.mu.Unlock()
		return slices.Clone(f.brokers)
	}
	if err := p.Init(host); err != nil {
		t.Fatal(err)
	}
	addresses, _ := frontendtest.Serve(t, p, frontendtest.NewEngine(t, frontendtest.WithPlugins(p)))
	f.address = addresses["openwire"]
	return f
}

func (f *topologyFixture) add(b plugins.BrokerAddress) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.brokers = append(f.brokers, b)
}

func (f *topologyFixture) addShard(primary string, shard int) {
	f.add(plugins.BrokerAddress{Address: primary, Shard: shard, Available: true, Preferred: true})
}

// wantAtLogin checks the update that precedes the response to a login. An empty string stands for no update.
func (f *topologyFixture) wantAtLogin(info wire.ConnectionInfo, want string) {
	f.t.Helper()
	c, err := openwiretest.Negotiate(f.dial())
	if err != nil {
		f.t.Fatal(err)
	}
	f.logins++
	info.ResponseRequired, info.ConnectionID = true, wire.ConnectionID(fmt.Sprint("ID:", f.logins))
	if err := c.Write(&info); err != nil {
		f.t.Fatal(err)
	}
	client{c, f.t}.expectUpdate(want)
}

// expectUpdate reads up to the next update or response. A request to rebalance has the prefix "move ".
func (c client) expectUpdate(want string) {
	c.t.Helper()
	for {
		cmd, err := c.Read(time.Now().Add(openwiretest.Timeout))
		got := ""
		switch cmd := cmd.(type) {
		case *wire.BrokerInfo:
			continue
		case *wire.ConnectionControl:
			got = cmd.ConnectedBrokers
			if cmd.RebalanceConnection {
				got = "move " + got
			}
		}
		if err != nil || got != want {
			c.t.Fatalf("got the update %q (%T, %v), want %q", got, cmd, err, want)
		}
		return
	}
}

func TestBrokerListAtLogin(t *testing.T) {
	t.Parallel()
	first, again := wire.ConnectionInfo{FaultTolerant: true}, wire.ConnectionInfo{FaultTolerant: true, FailoverReconnect: true}
	startTopology(t, false, false).wantAtLogin(first, "")

	f := startTopology(t, true, false)
	f.wantAtLogin(first, "tcp://a:1")
	f.wantAtLogin(again, "")
	f.add(plugins.BrokerAddress{Address: "down:1"})
	f.wantAtLogin(first, "tcp://a:1,tcp://down:1")
	f.addShard("b:1", 1)
	f.add(plugins.BrokerAddress{Address: "standby:1", Available: true})
	f.wantAtLogin(first, "tcp://a:1,tcp://standby:1,tcp://b:1")
	f.wantAtLogin(wire.ConnectionInfo{}, "")
	f.wantAtLogin(wire.ConnectionInfo{FaultTolerant: true, ClientID: strings.Repeat("too long", 200)}, "")

	f = startTopology(t, true, true)
	f.addShard("b:1", 1)
	f.wantAtLogin(first, "move tcp://b:1,tcp://a:1")
	f.wantAtLogin(first, "move tcp://a:1,tcp://b:1")
	f.wantAtLogin(again, "tcp://a:1,tcp://b:1")
}

func TestRebalancingSparesClientsThatCouldLoseMessages(t *testing.T) {
	t.Parallel()
	f, queue := startTopology(t, true, true), openwiretest.Queue("q")
	var spared []client
	connect := func() client {
		spared = append(spared, f.connectAs(wire.ConnectionInfo{FaultTolerant: true}))
		return spared[len(spared)-1]
	}
	connect().consume(openwiretest.Topic("t"), 1)
	connect().subscribe(wire.ConsumerInfo{Destination: openwiretest.Queue("exclusive"), Exclusive: true})
	c := connect()
	c.do(c.tx(1, wire.TxBegin))
	c = connect()
	c.do(&wire.DestinationInfo{Destination: wire.Destination{Kind: wire.TempQueue, Name: string(c.Producer.ConnectionID) + ":1"}})
	c = connect()
	if err := c.Write(c.Text(queue, "first")); err != nil {
		t.Fatal(err)
	}
	busy := connect()
	busy.consume(queue, 1)
	unacked := busy.next()

	f.addShard("b:1", 1)
	for _, c := range spared {
		c.expectUpdate("tcp://a:1,tcp://b:1")
	}
	if err := busy.Write(openwiretest.NewAck(unacked, wire.AckStandard)); err != nil {
		t.Fatal(err)
	}
	busy.expectUpdate("tcp://b:1")
	busy.expectUpdate("move tcp://b:1,tcp://a:1")

	// A client that stays is not asked again, and its deliveries resume.
	f.add(plugins.BrokerAddress{Address: "standby:1", Available: true})
	busy.expectUpdate("tcp://a:1,tcp://standby:1,tcp://b:1")
	f.connect().send(queue, "second")
	busy.expect("second")
}

func TestClientsReturnToAShardAfterItsFailover(t *testing.T) {
	t.Parallel()
	f := startTopology(t, true, true)
	f.addShard("b:1", 1)
	c := f.connectAs(wire.ConnectionInfo{FaultTolerant: true, FailoverReconnect: true})
	f.mu.Lock()
	f.brokers[1].Address = "c:1"
	f.mu.Unlock()
	c.expectUpdate("tcp://c:1")
	c.expectUpdate("move tcp://c:1,tcp://a:1")
}

func TestRebalancingMovesAConsumerWithABacklog(t *testing.T) {
	t.Parallel()
	f, queue := startTopology(t, true, true), openwiretest.Queue("q")
	c := f.connectAs(wire.ConnectionInfo{FaultTolerant: true})
	c.send(queue, "first")
	c.send(queue, "second")
	c.consume(queue, 1)
	unacked := c.next()
	f.addShard("b:1", 1)
	c.expectUpdate("tcp://a:1,tcp://b:1")
	f.mu.Lock() // holds back the next interval, which would end the pause of a client that makes no progress
	unlock := sync.OnceFunc(f.mu.Unlock)
	defer unlock()
	c.do(openwiretest.NewAck(unacked, wire.AckStandard))
	unlock()
	c.expectUpdate("tcp://b:1")
	c.expectUpdate("move tcp://b:1,tcp://a:1")
	c.expect("second")
}

func TestRebalancingRequiresUpdates(t *testing.T) {
	if err := (&openwire.Config{RebalanceClusterClients: true}).Validate(); err == nil {
		t.Error("rebalance_cluster_clients was accepted without update_cluster_clients")
	}
}
