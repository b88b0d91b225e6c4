package openwire_test

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/usertest"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/openwire"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/plugins/plugintest"
)

// fixture is an OpenWire frontend on an in-memory engine.
type fixture struct {
	engine  *core.Engine
	t       *testing.T
	core    *core.Client
	address string
	acl     *atomic.Pointer[access.Policy] // holds nil to allow everything
}

func start(t *testing.T, tune ...func(*configs.Config)) *fixture {
	t.Parallel()
	p := openwire.New()
	p.Config().(*openwire.Config).Listen = ":0"
	config, host := configs.Default(), plugintest.NewHost()
	for _, f := range tune {
		f(&config)
	}
	host.Protocols = config.Protocols
	policies, err := queuesettings.CompilePolicies(config.Policies, nil)
	if err := errors.Join(err, p.Init(host)); err != nil {
		t.Fatal(err)
	}
	acl := new(atomic.Pointer[access.Policy])
	engine := frontendtest.NewEngine(t, frontendtest.WithPlugins(p), func(o *core.Options) {
		usertest.Of(o).Access, o.BodyBytes, o.Policies = acl.Load, config.MaxMessageSize, policies
	})
	addresses, _ := frontendtest.Serve(t, p, engine)
	return &fixture{t: t, engine: engine, core: engine.Client(core.Principal{Broker: true}), address: addresses["openwire"], acl: acl}
}

func (f *fixture) dial() net.Conn {
	f.t.Helper()
	conn, err := net.Dial("tcp", f.address)
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func (f *fixture) connect() client { return f.connectAs(wire.ConnectionInfo{}) }

func (f *fixture) connectAs(info wire.ConnectionInfo) client {
	f.t.Helper()
	c, err := openwiretest.Connect(f.dial(), info)
	if err != nil {
		f.t.Fatal(err)
	}
	return client{c, f.t}
}

// wantMessages checks how many messages a queue holds, and how many of them are in flight.
func (f *fixture) wantMessages(queue string, total, inFlight int64) {
	f.t.Helper()
	s, err := f.core.Stats(context.Background(), queue)
	if err != nil && !errors.Is(err, core.ErrNoQueue) || s.Messages != total || s.InFlight != inFlight {
		f.t.Fatalf("queue %s holds %d messages with %d in flight (%v), want %d with %d", queue, s.Messages, s.InFlight, err, total, inFlight)
	}
}

// client is a test client whose methods fail the test on an error.
type client struct {
	*openwiretest.Client
	t *testing.T
}

func (c client) do(cmd wire.Command) {
	c.t.Helper()
	if err := c.Request(cmd); err != nil {
		c.t.Fatalf("%T: %v", cmd, err)
	}
}

func (c client) send(to wire.Destination, texts ...string) {
	c.t.Helper()
	for _, text := range texts {
		c.do(c.Text(to, text))
	}
}

func (c client) consume(from wire.Destination, prefetch int32) wire.ConsumerID {
	c.t.Helper()
	return c.subscribe(wire.ConsumerInfo{Destination: from, PrefetchSize: prefetch})
}

func (c client) subscribe(info wire.ConsumerInfo) wire.ConsumerID {
	c.t.Helper()
	id, err := c.Subscribe(info)
	if err != nil {
		c.t.Fatal(err)
	}
	return id
}

func (c client) next() *wire.MessageDispatch {
	c.t.Helper()
	d, err := c.Receive(openwiretest.Timeout)
	if d == nil {
		c.t.Fatalf("no dispatch arrived: %v", err)
	}
	return d
}

// expect receives text messages with the given bodies. An empty string stands for a dispatch without a message.
func (c client) expect(texts ...string) (all []*wire.MessageDispatch) {
	c.t.Helper()
	for _, want := range texts {
		d := c.next()
		var got []byte
		if d.Message != nil {
			got, _ = wire.DecodeText(d.Message.Content)
		}
		if string(got) != want {
			c.t.Fatalf("received %q, want %q", got, want)
		}
		all = append(all, d)
	}
	return all
}

func (c client) expectNothing() {
	c.t.Helper()
	if d, err := c.Receive(50 * time.Millisecond); d != nil || err != nil {
		c.t.Fatalf("received %+v, %v; want nothing", d, err)
	}
}

func (c client) txID(n int64) wire.TransactionID {
	return wire.TransactionID{ConnectionID: c.Producer.ConnectionID, Value: n}
}

func (c client) tx(n int64, op wire.TransactionOperation) *wire.TransactionInfo {
	return &wire.TransactionInfo{TransactionID: c.txID(n), Operation: op}
}

// rangeAck acknowledges all the given dispatches. A zero tx means that there is no transaction.
func rangeAck(kind wire.AckType, tx wire.TransactionID, all ...*wire.MessageDispatch) *wire.MessageAck {
	ack := openwiretest.NewAck(all[len(all)-1], kind)
	ack.FirstMessageID, ack.MessageCount, ack.TransactionID = all[0].Message.MessageID, int32(len(all)), tx
	return ack
}

func wantException(t *testing.T, err error, class string) {
	t.Helper()
	var e *openwiretest.Error
	if !errors.As(err, &e) || e.Class != class {
		t.Fatalf("got %v, want %s", err, class)
	}
}
