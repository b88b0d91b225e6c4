package amqp_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
	"github.com/leasemq/broker/frontends/amqp"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/plugintest"
)

// fixture is an AMQP frontend on an in-memory engine.
type fixture struct {
	t       testing.TB
	plugin  *amqp.Plugin
	host    plugins.Host
	core    *core.Client
	address string
	stop    func()
	acl     atomic.Pointer[access.Policy] // holds nil to allow everything
}

// newFixture returns a fixture that does not serve yet. The functions can change the settings and the host.
func newFixture(t testing.TB, tune ...func(*fixture, *amqp.Config)) *fixture {
	f := &fixture{t: t, plugin: amqp.New(), host: plugintest.NewHost()}
	config := f.plugin.Config().(*amqp.Config)
	config.Listen = ":0"
	for _, change := range tune {
		change(f, config)
	}
	check(t, f.plugin.Init(f.host))
	return f
}

func (f *fixture) newEngine() *core.Engine {
	return frontendtest.NewEngine(f.t, frontendtest.WithPlugins(f.plugin), func(o *core.Options) {
		usertest.Of(o).Access, o.BodyBytes = f.acl.Load, f.host.Protocols.MaxMessageSize
	})
}

func (f *fixture) serve(engine *core.Engine) *fixture {
	addresses, stop := frontendtest.Serve(f.t, f.plugin, engine)
	f.core, f.address, f.stop = engine.Client(core.Principal{Broker: true}), addresses["amqp"], stop
	return f
}

// servePipes serves in-memory connections, which work with fake time.
func (f *fixture) servePipes() *frontendtest.PipeListener {
	listener := frontendtest.NewPipeListener()
	f.serveOn(listener)
	return listener
}

func (f *fixture) serveOn(listener net.Listener) {
	engine, done := f.newEngine(), make(chan error)
	f.core = engine.Client(core.Principal{Broker: true})
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		done <- f.plugin.Serve(ctx, plugins.BrokerFor(f.plugin, engine), map[string]net.Listener{"amqp": listener})
	}()
	f.t.Cleanup(func() {
		cancel()
		check(f.t, <-done)
	})
}

func start(t *testing.T, tune ...func(*fixture, *amqp.Config)) *fixture {
	t.Parallel()
	f := newFixture(t, tune...)
	return f.serve(f.newEngine())
}

func smallBodies(f *fixture, _ *amqp.Config) { f.host.Protocols.MaxMessageSize = 1 << 10 }

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantCondition(t testing.TB, err error, condition string) {
	t.Helper()
	if e, ok := errors.AsType[*wire.Error](err); condition == "" && err != nil || condition != "" && (!ok || e.Condition != condition) {
		t.Fatalf("got the error %v, want the condition %q", err, condition)
	}
}

func (f *fixture) dial() net.Conn {
	f.t.Helper()
	conn, err := net.Dial("tcp", f.address)
	check(f.t, err)
	f.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func (f *fixture) connect() client { return f.connectWith(amqptest.Options{}) }

func (f *fixture) connectWith(o amqptest.Options) client { return connect(f.t, f.dial(), o) }

func connect(t testing.TB, conn net.Conn, o amqptest.Options) client {
	t.Helper()
	c, err := amqptest.Connect(conn, o)
	check(t, err)
	return client{c, t}
}

func (f *fixture) declare(queue string, edit func(*settings.QueueConfig)) {
	f.t.Helper()
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	edit(&cfg)
	_, _, err := f.core.Declare(f.t.Context(), queue, cfg)
	check(f.t, err)
}

func (f *fixture) eventually(what string, condition func() bool) {
	f.t.Helper()
	for deadline := time.Now().Add(amqptest.Timeout); !condition(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			f.t.Fatalf("timed out waiting until %s", what)
		}
	}
}

// holds reports how many messages a queue holds, and how many of them are in flight.
func (f *fixture) holds(queue string) [2]int64 {
	s, _ := f.core.Stats(context.Background(), queue) // a missing queue holds nothing
	return [2]int64{s.Messages, s.InFlight}
}

func (f *fixture) wantMessages(queue string, total, inFlight int64) {
	f.t.Helper()
	if got := f.holds(queue); got != [2]int64{total, inFlight} {
		f.t.Fatalf("queue %s holds %d messages with %d in flight, want %d with %d", queue, got[0], got[1], total, inFlight)
	}
}

// wantFailures waits until a queue has no message in flight, and checks how many deliveries of each message have failed.
func (f *fixture) wantFailures(queue string, want ...int) {
	f.t.Helper()
	f.eventually("the messages are requeued", func() bool { return f.holds(queue)[1] == 0 })
	all, _, err := f.core.Peek(f.t.Context(), queue, core.PeekPos{}, 100)
	var got []int
	for i := range all {
		got = append(got, int(all[i].State.Failures))
	}
	if err != nil || !slices.Equal(got, want) {
		f.t.Fatalf("the messages have failed %v times (%v), want %v", got, err, want)
	}
}

// client is a test client whose methods fail the test on an error.
type client struct {
	*amqptest.Client
	t testing.TB
}

func (c client) write(body wire.Body) {
	c.t.Helper()
	check(c.t, c.Write(body))
}

// part sends one transfer frame.
func (c client) part(t wire.Transfer, payload []byte) {
	c.t.Helper()
	check(c.t, c.WriteBytes(new(wire.Encoder).Append(nil, wire.Frame{Body: &t, Payload: payload})))
}

func await[T wire.Body](c client) T {
	c.t.Helper()
	body, err := amqptest.Await[T](c.Client, nil)
	check(c.t, err)
	return body
}

// sync waits until the broker has read the earlier frames.
func (c client) sync() {
	c.t.Helper()
	check(c.t, c.Detach(c.attach(amqptest.Coordinator()), true))
}

func (c client) attach(a wire.Attach) uint32 {
	c.t.Helper()
	got, err := c.Attach(a)
	check(c.t, err)
	return got.Handle
}

func (c client) sendOn(link uint32, tx, payload []byte) {
	c.t.Helper()
	state, err := c.Send(link, tx, payload)
	if err != nil || state.Outcome != wire.TypeAccepted || !bytes.Equal(state.Transaction, tx) {
		c.t.Fatalf("a send ended with %+v, %v", state, err)
	}
}

func (c client) send(address string, texts ...string) {
	c.t.Helper()
	link := c.attach(amqptest.Sender(address))
	for _, text := range texts {
		c.sendOn(link, nil, amqptest.Text(text))
	}
}

func (c client) consume(address string, credit uint32) uint32 {
	c.t.Helper()
	link := c.attach(amqptest.Receiver(address))
	check(c.t, c.Flow(link, credit, false))
	return link
}

func (c client) next(link uint32) *amqptest.Delivery {
	c.t.Helper()
	d, err := c.Receive(link, amqptest.Timeout)
	if d == nil {
		c.t.Fatalf("no message arrived: %v", err)
	}
	return d
}

// label returns a message's body, followed by a plus sign for each earlier delivery that counts.
func label(d *amqptest.Delivery) string { return d.Body() + strings.Repeat("+", d.Count()) }

// expect receives messages with the given labels.
func (c client) expect(link uint32, labels ...string) (all []*amqptest.Delivery) {
	c.t.Helper()
	for _, want := range labels {
		d := c.next(link)
		all = append(all, d)
		if label(d) != want {
			c.t.Fatalf("received %q, want %q", label(d), want)
		}
	}
	return all
}

// drain checks the labels of all the messages that a link can get now.
func (c client) drain(link uint32, labels ...string) (all []*amqptest.Delivery) {
	c.t.Helper()
	check(c.t, c.Flow(link, 100, true))
	_, err := amqptest.Await(c.Client, func(f *wire.Flow) bool { return f.Handle == wire.Some(link) && f.Drain && f.Credit == wire.Some(0) })
	check(c.t, err)
	var got []string
	for d, _ := c.Receive(link, 0); d != nil; d, _ = c.Receive(link, 0) {
		all, got = append(all, d), append(got, label(d))
	}
	if !slices.Equal(got, labels) {
		c.t.Fatalf("a drain delivered %q, want %q", got, labels)
	}
	return all
}

func (c client) declare(coordinator uint32) []byte {
	c.t.Helper()
	tx, err := c.Declare(coordinator)
	check(c.t, err)
	return tx
}

// accept accepts deliveries, in the transaction tx unless that is nil.
func (c client) accept(tx []byte, all ...*amqptest.Delivery) {
	c.t.Helper()
	for _, d := range all {
		check(c.t, c.Settle(d, wire.State{Outcome: wire.TypeAccepted, Transaction: tx}))
	}
}

func (c client) wantClose(condition string) {
	c.t.Helper()
	if e := await[*wire.Close](c).Error; e.Condition != condition {
		c.t.Fatalf("the connection was closed with %+v, want the condition %q", e, condition)
	}
}

// wantEOF expects the broker to close the socket without a close frame.
func (c client) wantEOF() {
	c.t.Helper()
	if frame, err := amqptest.Await[*wire.Close](c.Client, nil); !errors.Is(err, io.EOF) {
		c.t.Fatalf("got %+v and the error %v, want EOF", frame, err)
	}
}

func (c client) wantDetach(link uint32, condition string) {
	c.t.Helper()
	if d := await[*wire.Detach](c); d.Handle != link || d.Error.Condition != condition {
		c.t.Fatalf("got %+v, want link %d detached with the condition %q", d, link, condition)
	}
}

// Some fields of the properties section.
const (
	fieldID, fieldUser, fieldTo, fieldReplyTo, fieldGroup = 0, 1, 2, 4, 10
)

// properties returns a properties section with one field.
func properties(field int, v wire.Value) wire.Value {
	return amqptest.Described(wire.TypeProperties, amqptest.List(append(make([]wire.Value, field), v)...))
}

func annotation(name string, v wire.Value) wire.Value {
	return amqptest.Described(wire.TypeMessageAnnotations, wire.Map(wire.Symbol(name), v))
}

func property(name string, v wire.Value) wire.Value {
	return amqptest.Described(wire.TypeApplicationProperties, wire.Map(amqptest.String(name), v))
}

// source describes a link that receives from an address, with a modified source.
func source(address string, edit func(*wire.Terminus)) wire.Attach {
	a := amqptest.Receiver(address)
	edit(&a.Source)
	return a
}

func filtered(address string, d wire.Descriptor, v wire.Value) wire.Attach {
	return source(address, func(s *wire.Terminus) { s.Filter = wire.Map(wire.Symbol("any key"), amqptest.Described(d, v)) })
}

func browser(address string) wire.Attach {
	return source(address, func(s *wire.Terminus) { s.DistributionMode = "copy" })
}

func dynamic(capabilities ...string) wire.Attach {
	return source("", func(s *wire.Terminus) { s.Dynamic, s.Capabilities = true, capabilities })
}
