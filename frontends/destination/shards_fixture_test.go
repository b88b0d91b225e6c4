package destination_test

import (
	"errors"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	gostomp "github.com/go-stomp/stomp/v3"

	"github.com/leasemq/broker/cluster/router/routertest"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/openwire"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/frontends/stomp"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/advisory"
	"github.com/leasemq/broker/plugins/plugintest"
)

// shards is a cluster in which every shard serves STOMP and OpenWire, and publishes advisories.
type shards struct {
	*routertest.Cluster
	t     *testing.T
	nodes map[int]*shardNode
}

type shardNode struct {
	stomp                         *stomp.Plugin
	openwire                      *openwire.Plugin
	advisory                      *advisory.Plugin
	stompAddress, openwireAddress string
	stop                          func()
}

func newShards(t *testing.T, n int, tune ...func(*core.Options)) *shards {
	t.Parallel()
	s := &shards{t: t, nodes: map[int]*shardNode{}}
	s.Cluster = routertest.New(t, n, func(o *core.Options) {
		node := &shardNode{stomp: stomp.New(), openwire: openwire.New(), advisory: advisory.New()}
		node.openwire.Config().(*openwire.Config).Listen = ":0"
		shared := new(plugins.Shared)
		for _, p := range []plugins.Plugin{node.stomp, node.openwire, node.advisory} {
			host := plugintest.NewHost()
			host.Shared = shared
			must(t, p.Init(host))
		}
		frontendtest.WithPlugins(node.stomp, node.openwire, node.advisory)(o)
		for _, f := range tune {
			f(o)
		}
		s.nodes[o.Shard] = node
	})
	for shard := range n {
		s.serve(shard)
	}
	return s
}

func (s *shards) serve(shard int) {
	node, engine := s.nodes[shard], s.Shard(shard).Engine
	a, stopSTOMP := frontendtest.Serve(s.t, node.stomp, engine)
	b, stopOpenWire := frontendtest.Serve(s.t, node.openwire, engine)
	node.stompAddress, node.openwireAddress, node.stop = a["stomp"], b["openwire"], func() { stopSTOMP(); stopOpenWire() }
	// The servers start in the background. A test may list their sessions without having connected to them.
	for _, sessions := range []plugins.SessionManager{node.stomp, node.openwire} {
		s.eventually("the frontend serves", func() bool {
			return sessions.Sessions(s.t.Context(), "", func(plugins.Session) bool { return false }) != core.ErrNotPrimary
		})
	}
}

func (s *shards) runAdvisories() {
	var running sync.WaitGroup
	for shard, node := range s.nodes {
		running.Go(func() { _ = node.advisory.Run(s.t.Context(), s.Shard(shard).Engine) })
	}
	s.t.Cleanup(running.Wait)
}

func (s *shards) stopHome() {
	s.nodes[0].stop()
	s.Stop(0)
	s.AwaitLink(1, 0, false)
}

func (s *shards) startHome() {
	s.Start(0)
	s.serve(0)
}

func (s *shards) declare(name string, on ...int) {
	s.t.Helper()
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	cfg.Shards.List = on
	_, _, err := s.Client(0).Declare(s.t.Context(), name, cfg)
	must(s.t, err)
}

func (s *shards) eventually(what string, condition func() bool) {
	s.t.Helper()
	for began := time.Now(); !condition(); time.Sleep(2 * time.Millisecond) {
		if time.Since(began) > time.Minute {
			s.t.Fatalf("timed out waiting until %s", what)
		}
	}
}

func (s *shards) dial(address string) net.Conn {
	socket, err := net.Dial("tcp", address)
	must(s.t, err)
	s.t.Cleanup(func() { _ = socket.Close() })
	return socket
}

func (s *shards) trySTOMP(shard int, clientID string) (*gostomp.Conn, error) {
	return gostomp.Connect(s.dial(s.nodes[shard].stompAddress), gostomp.ConnOpt.Header("client-id", clientID),
		gostomp.ConnOpt.Logger(silent{}))
}

func (s *shards) stomp(shard int, clientID string) *gostomp.Conn {
	s.t.Helper()
	conn, err := s.trySTOMP(shard, clientID)
	must(s.t, err)
	return conn
}

// silent discards the STOMP client's log.
type silent struct{ gostomp.Logger }

func (silent) Infof(string, ...any)    {}
func (silent) Warningf(string, ...any) {}
func (silent) Errorf(string, ...any)   {}
func (silent) Error(string)            {}
func (silent) Info(string)             {}

// subscribe returns once the broker has created the subscription.
func (s *shards) subscribe(conn *gostomp.Conn, to string) *gostomp.Subscription {
	s.t.Helper()
	sub, err := conn.Subscribe(to, gostomp.AckAuto)
	must(s.t, err)
	tx := conn.Begin()
	must(s.t, tx.AbortWithReceipt())
	return sub
}

func (s *shards) receive(sub *gostomp.Subscription) *gostomp.Message {
	s.t.Helper()
	select {
	case m := <-sub.C:
		must(s.t, m.Err)
		return m
	case <-time.After(time.Minute):
		s.t.Fatalf("no message arrived from %s", sub.Destination())
		return nil
	}
}

// jms is an OpenWire client that tracks the announced temporary destinations, as the Java client does.
type jms struct {
	*openwiretest.Client
	t         *testing.T
	announced map[wire.Destination]bool
}

func (s *shards) tryJMS(shard int, info wire.ConnectionInfo) (*jms, error) {
	c, err := openwiretest.Connect(s.dial(s.nodes[shard].openwireAddress), info)
	if err == nil {
		_, err = c.Subscribe(wire.ConsumerInfo{
			Destination: openwiretest.Topic("ActiveMQ.Advisory.TempQueue,ActiveMQ.Advisory.TempTopic"), PrefetchSize: 1000,
		})
	}
	return &jms{c, s.t, map[wire.Destination]bool{}}, err
}

func (s *shards) jms(shard int, info wire.ConnectionInfo) *jms {
	s.t.Helper()
	c, err := s.tryJMS(shard, info)
	must(s.t, err)
	return c
}

func (c *jms) consume(from wire.Destination, durable string) {
	c.t.Helper()
	_, err := c.Subscribe(wire.ConsumerInfo{Destination: from, PrefetchSize: 100, SubscriptionName: durable})
	must(c.t, err)
}

func (c *jms) temporary(kind wire.DestinationKind, suffix string) wire.Destination {
	c.t.Helper()
	d := wire.Destination{Kind: kind, Name: string(c.Producer.ConnectionID) + ":" + suffix}
	must(c.t, c.Request(&wire.DestinationInfo{Destination: d}))
	return d
}

// next reads one dispatch. It returns nil if that dispatch is an advisory.
func (c *jms) next() *wire.MessageDispatch {
	c.t.Helper()
	d, err := c.Receive(openwiretest.Timeout)
	if d == nil {
		c.t.Fatalf("no dispatch arrived: %v", err)
	}
	if change, ok := d.Message.DataStructure.(*wire.DestinationInfo); ok {
		c.announced[change.Destination] = change.Operation == wire.DestinationAdd
		return nil
	}
	return d
}

func (c *jms) expect(text string) (d *wire.MessageDispatch) {
	c.t.Helper()
	for d == nil {
		d = c.next()
	}
	if got, _ := wire.DecodeText(d.Message.Content); string(got) != text {
		c.t.Fatalf("received %q, want %q", got, text)
	}
	return d
}

func (c *jms) awaitAdvisory(d wire.Destination, exists bool) {
	c.t.Helper()
	for got, seen := c.announced[d]; !seen || got != exists; got, seen = c.announced[d] {
		c.next()
	}
}

// awaitClose waits until the broker has closed the connection, and returns the reason that it gave.
func (c *jms) awaitClose() (reason error) {
	c.t.Helper()
	for {
		d, err := c.Receive(openwiretest.Timeout)
		switch {
		case errors.As(err, new(*openwiretest.Error)):
			reason = err
		case err != nil:
			return reason
		case d == nil:
			c.t.Fatal("the connection is still open")
		}
	}
}

func wantText(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("got error %v, want one that contains %q", err, text)
	}
}
