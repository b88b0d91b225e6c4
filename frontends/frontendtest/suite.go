// Package frontendtest tests frontends against a real in-memory engine. Its [Suite] checks the behavior that
// every protocol must provide.
//
// Only some names of this package are stable; see "Compatibility" in [github.com/leasemq/broker].
package frontendtest

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/plugintest"
)

// Plugin is a plugin that serves a protocol.
type Plugin interface {
	plugins.Plugin
	plugins.Frontend
}

// Suite is the conformance suite for one frontend. It creates the queues that it uses. It does not test negative
// acknowledgements or failed logins; test those with [NewEngine] and [Serve].
type Suite struct {
	// New returns a configured plugin, which the suite initializes and serves without authentication.
	New func() Plugin
	// Dial connects a client to the plugin's first listener, and logs in if the protocol has a login. Any credentials
	// are accepted.
	Dial func(t testing.TB, address string) Peer
	// MaxMessageBytes is the size above which a message must be rejected. The suite uses it as the node's
	// max_message_size. The frontend and the Peer must be able to carry a body of half this size.
	MaxMessageBytes int
	// Shards, if set, starts a sharded broker whose engines all have the given options. The plugin then serves the entry
	// engine, and the queues are on the shard of the owner engine.
	Shards func(t testing.TB, tune ...func(*core.Options)) (entry, owner *core.Engine)
}

// Peer is a protocol client with one connection. The suite may call HangUp while another method is running. It never
// calls the other methods concurrently.
type Peer interface {
	// Send publishes body and waits for the acknowledgement.
	Send(queue string, body []byte) error
	// Receive waits for one message; ok is false on timeout.
	Receive(queue string, wait time.Duration) (m Message, ok bool, err error)
	// Ack acknowledges m and waits until the broker has processed the acknowledgement.
	Ack(m Message) error
	// HangUp closes the socket without a protocol-level disconnect. It may be called more than once.
	HangUp()
}

// Message is a message received by a Peer.
type Message struct {
	Queue       string
	Body        []byte
	Redelivered bool
	Token       string // protocol-specific delivery ID that Peer.Ack uses
}

const (
	waitTimeout   = time.Minute // generous; only a hung test reaches it
	queue         = "conformance"
	keptQueue     = "conformance-kept"
	foreignPrefix = "other-plugin/" // reserved by a plugin that the suite does not run
)

// Run runs each check as a subtest, with a new plugin and engine.
func (s Suite) Run(t *testing.T) {
	t.Run("SendReceiveAck", func(t *testing.T) { sendReceiveAck(t, s.start(t)) })
	t.Run("RedeliveryAfterHangUp", func(t *testing.T) {
		redeliveryAfterHangUp(t, s.startWithVisibility(t, time.Second))
	})
	t.Run("TooLarge", func(t *testing.T) { tooLarge(t, s.start(t)) })
	t.Run("NodeSizeLimit", func(t *testing.T) { nodeSizeLimit(t, s) })
	t.Run("QueueSizeLimit", func(t *testing.T) { queueSizeLimit(t, s.start(t)) })
	t.Run("QueueDefaults", func(t *testing.T) { queueDefaults(t, s.start(t)) })
	t.Run("Pause", func(t *testing.T) { pause(t, s.start(t)) })
	t.Run("ReservedQueue", func(t *testing.T) { reservedQueue(t, s.start(t)) })
	t.Run("Garbage", func(t *testing.T) { garbage(t, s.start(t)) })
	t.Run("Drain", func(t *testing.T) { drain(t, s.start(t)) })
	t.Run("DisconnectedWaiterTakesNoLease", func(t *testing.T) { disconnectedWaiter(t, s.start(t)) })
	t.Run("InterceptorFailure", func(t *testing.T) { interceptorFailure(t, s.start(t)) })
	t.Run("DeposedPrimary", func(t *testing.T) { deposedPrimary(t, s.start(t)) })
	t.Run("SecondTerm", func(t *testing.T) { secondTerm(t, s.start(t)) })
}

// fixture is a running frontend and the engine that stores its queues.
type fixture struct {
	Suite
	t       *testing.T
	plugin  Plugin
	entry   *core.Engine // serves the plugin
	owner   *core.Engine // stores the queues
	address string
	stop    func()
	deposed atomic.Bool // makes ConfirmPrimary fail

	visibility time.Duration // visibility timeout of the queue
}

func (s Suite) start(t *testing.T) *fixture {
	t.Helper()
	return s.startWithVisibility(t, time.Hour)
}

func (s Suite) startWithVisibility(t *testing.T, visibility time.Duration) *fixture {
	t.Helper()
	r := &fixture{Suite: s, t: t, plugin: s.New(), visibility: visibility}
	plugintest.Init(t, r.plugin)
	r.startTerm()
	return r
}

// startTerm opens a new engine and starts the plugin's frontend on it, as a node does each time it becomes the primary.
func (r *fixture) startTerm() {
	r.t.Helper()
	tune := []func(*core.Options){WithPlugins(r.plugin, failingInterceptor{}), func(o *core.Options) {
		o.BodyBytes = int64(r.MaxMessageBytes)
		o.ConfirmLease = r.confirmLease
		o.ReservedQueuePrefixes = append(o.ReservedQueuePrefixes, foreignPrefix)
	}}
	var engine *core.Engine
	if r.Shards != nil {
		engine, r.owner = r.Shards(r.t, tune...)
	} else {
		engine = NewEngine(r.t, tune...)
		r.owner = engine
	}
	r.declare(queue)
	addresses, stop := Serve(r.t, r.plugin, engine)
	r.entry = engine
	r.address = addresses[r.plugin.Listeners()[0].Name]
	r.stop = stop
}

func (r *fixture) declare(name string) {
	r.t.Helper()
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	cfg.VisibilityTimeout = r.visibility
	if r.Shards != nil {
		cfg.Shards.List = []int{r.owner.Shard()}
	}
	if _, _, err := r.owner.Client(core.Principal{}).Declare(r.t.Context(), name, cfg); err != nil {
		r.t.Fatalf("declare queue: %v", err)
	}
}

func (r *fixture) confirmLease() error {
	if r.deposed.Load() {
		return core.ErrNotPrimary
	}
	return nil
}

func (r *fixture) dial() Peer {
	r.t.Helper()
	p := r.Dial(r.t, r.address)
	r.t.Cleanup(p.HangUp)
	return p
}

func (r *fixture) send(p Peer, body string) {
	r.t.Helper()
	if err := p.Send(queue, []byte(body)); err != nil {
		r.t.Fatalf("send %.40q: %v", body, err)
	}
}

func (r *fixture) receive(p Peer, want string) Message {
	r.t.Helper()
	m, ok, err := p.Receive(queue, waitTimeout)
	if err != nil || !ok {
		r.t.Fatalf("Receive returned ok=%v, error %v; want the message %q", ok, err, want)
	}
	if string(m.Body) != want {
		r.t.Fatalf("received %q, want %q", m.Body, want)
	}
	return m
}

func (r *fixture) stats(name string) core.QueueStats {
	r.t.Helper()
	st, err := r.owner.Client(core.Principal{}).Local().Stats(r.t.Context(), name)
	if err != nil {
		r.t.Fatalf("get queue statistics: %v", err)
	}
	return st
}

// eventually polls until the condition holds.
func (r *fixture) eventually(what string, condition func() bool) {
	r.t.Helper()
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	deadline := time.After(waitTimeout)
	for !condition() {
		select {
		case <-tick.C:
		case <-deadline:
			r.t.Fatalf("timed out waiting until %s", what)
		}
	}
}

// sendReceiveAck checks that bodies arrive unchanged and that acknowledged messages are deleted.
func sendReceiveAck(t *testing.T, r *fixture) {
	p := r.dial()
	bodies := []string{"plain", "é😀 <&> \"quoted\" \\ \t\r\n", string(bytes.Repeat([]byte("x"), r.MaxMessageBytes/2))}
	for _, body := range bodies {
		r.send(p, body)
		m := r.receive(p, body)
		if m.Redelivered {
			t.Errorf("first delivery of %.20q is marked as redelivered", body)
		}
		if err := p.Ack(m); err != nil {
			t.Fatalf("acknowledge message: %v", err)
		}
	}
	// MQTT does not confirm an acknowledgement, so the last one may still be on its way to another shard.
	r.eventually("the acknowledged messages are deleted", func() bool {
		st := r.stats(queue)
		return st.Messages == 0 && st.InFlight == 0
	})
	r.send(p, "last")
	r.receive(p, "last")
}

// redeliveryAfterHangUp checks that a disconnected client's unacknowledged message goes to another client.
func redeliveryAfterHangUp(t *testing.T, r *fixture) {
	first := r.dial()
	second := r.dial()
	r.send(second, "unfinished")
	r.receive(first, "unfinished")
	first.HangUp()
	m := r.receive(second, "unfinished")
	if !m.Redelivered {
		t.Error("the second delivery is not marked as redelivered")
	}
	if err := second.Ack(m); err != nil {
		t.Errorf("acknowledge redelivered message: %v", err)
	}
}

// tooLarge checks that an oversized message is rejected without affecting other connections.
func tooLarge(t *testing.T, r *fixture) {
	big := r.dial()
	if err := big.Send(queue, bytes.Repeat([]byte("x"), r.MaxMessageBytes+1)); err == nil {
		t.Error("a message above the limit was accepted")
	}
	if st := r.stats(queue); st.Messages != 0 {
		t.Errorf("the oversized message was stored: %+v", st)
	}
	p := r.dial()
	r.send(p, "small")
	r.receive(p, "small")
}

// nodeSizeLimit checks that a body of exactly max_message_size passes, and that a larger one does not.
func nodeSizeLimit(t *testing.T, s Suite) {
	s.MaxMessageBytes /= 16 // well below any limit of the protocol
	r := s.start(t)
	body := bytes.Repeat([]byte("x"), s.MaxMessageBytes)
	if err := r.dial().Send(queue, append(body, 'x')); err == nil {
		t.Error("a body above max_message_size was accepted")
	}
	p := r.dial()
	r.send(p, string(body))
	r.receive(p, string(body))
}

// configure changes the settings of the suite's queue.
func (r *fixture) configure(edit func(*settings.QueueConfig)) {
	r.t.Helper()
	_, err := r.entry.Client(core.Principal{}).Configure(r.t.Context(), queue, func(cfg *settings.QueueConfig) error {
		edit(cfg)
		return nil
	})
	if err != nil {
		r.t.Fatalf("configure queue: %v", err)
	}
}

// queueSizeLimit checks that the queue's max_message_size applies, although the plugin's own limit is higher.
func queueSizeLimit(t *testing.T, r *fixture) {
	limit := min(1024, r.MaxMessageBytes/4)
	r.configure(func(cfg *settings.QueueConfig) { cfg.MaxMessageBytes = int64(limit) })
	if err := r.dial().Send(queue, bytes.Repeat([]byte("x"), limit+1)); err == nil {
		t.Error("a message above the queue's limit was accepted")
	}
	if st := r.stats(queue); st.Messages != 0 {
		t.Errorf("the oversized message was stored: %+v", st)
	}
	r.send(r.dial(), strings.Repeat("x", limit/2))
}

// queueDefaults checks that a message without options gets the default priority and the queue's delay.
func queueDefaults(t *testing.T, r *fixture) {
	r.configure(func(cfg *settings.QueueConfig) { cfg.Delay = time.Hour })
	r.send(r.dial(), "plain")
	got, _, err := r.entry.Client(core.Principal{}).Peek(t.Context(), queue, core.PeekPos{}, 10)
	if err != nil || len(got) != 1 {
		t.Fatalf("Peek returned %d messages and error %v, want one message", len(got), err)
	}
	if delayed := got[0].Place.Kind == core.PlaceDelayed; !delayed || got[0].Priority != message.DefaultPriority {
		t.Errorf("the message has priority %d and delayed=%v, want %d and true",
			got[0].Priority, delayed, message.DefaultPriority)
	}
}

// pause checks that a paused queue takes sends and acknowledgements but delivers nothing, that resuming it wakes a
// waiting client, and that the queue can name its receivers and producers.
func pause(t *testing.T, r *fixture) {
	first := r.dial()
	waiting := r.dial()
	r.send(first, "before")
	held := r.receive(first, "before")
	r.configure(func(cfg *settings.QueueConfig) { cfg.PausedAt = 1 })
	r.send(waiting, "during")

	got, _, err := r.entry.Client(core.Principal{}).Peek(t.Context(), queue, core.PeekPos{}, 10)
	if err != nil || len(got) != 2 || got[0].Status.Receiver == nil || got[0].Status.Receiver.Remote == "" ||
		got[1].Status.State != inspect.Paused {
		t.Fatalf("Peek returned %+v and error %v, want a message with its receiver's address and a paused one",
			got, err)
	}
	facts, err := r.owner.Explain(queue)
	if p := facts.Flow.Producers; err != nil || len(p) == 0 || p[0].Client.Remote == "" {
		t.Fatalf("Explain returned the producers %+v and error %v, want a producer with its address", p, err)
	}

	if err := first.Ack(held); err != nil {
		t.Fatalf("acknowledge a message of a paused queue: %v", err)
	}
	r.eventually("the message is deleted", func() bool { return r.stats(queue).Messages == 1 })
	first.HangUp()
	r.eventually("the first client is gone", func() bool { st := r.stats(queue); return st.Waiters+st.Consumers == 0 })

	received := make(chan string, 1)
	go func() {
		m, _, _ := waiting.Receive(queue, waitTimeout)
		received <- string(m.Body)
	}()
	r.eventually("the receive is blocked", func() bool { return r.stats(queue).Waiters > 0 })
	if st := r.stats(queue); st.Ready != 1 || st.InFlight != 0 {
		t.Errorf("a paused queue has delivered a message: %+v", st)
	}

	r.configure(func(cfg *settings.QueueConfig) { cfg.PausedAt = 0 })
	if body := <-received; body != "during" {
		t.Errorf("received %q after the queue was resumed, want %q", body, "during")
	}
}

// reservedQueue checks that a client cannot add a message to another plugin's internal queue.
func reservedQueue(t *testing.T, r *fixture) {
	const name = foreignPrefix + "session"
	owner := r.entry.Client(core.Principal{OwnedPrefixes: []string{foreignPrefix}})
	if _, _, err := owner.Declare(t.Context(), name, settings.QueueConfig{}); err != nil {
		t.Fatalf("declare queue: %v", err)
	}
	// A protocol may take the name for that of a topic, and accept the message.
	_ = r.dial().Send(name, []byte("intruder"))
	if st, err := owner.Stats(t.Context(), name); err != nil || st.Messages != 0 {
		t.Errorf("the internal queue has %d messages (error %v), want none", st.Messages, err)
	}
}

// garbage checks that malformed input closes only the connection that sent it.
func garbage(t *testing.T, r *fixture) {
	p := r.dial()
	r.send(p, "before")
	inputs := [][]byte{
		{0},
		bytes.Repeat([]byte{0xFF}, 100),
		[]byte("\r\n\r\n\r\n"),
		bytes.Repeat([]byte("A"), 1<<20),
		[]byte("\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"),
	}
	for _, b := range inputs {
		c, err := net.Dial("tcp", r.address)
		if err != nil {
			t.Fatal(err)
		}
		_, _ = c.Write(b) // the server may close the connection first
		_ = c.(*net.TCPConn).CloseWrite()
		if err := c.SetReadDeadline(time.Now().Add(waitTimeout)); err != nil {
			t.Fatal(err)
		}
		var timeout net.Error
		if _, err := io.Copy(io.Discard, c); errors.As(err, &timeout) && timeout.Timeout() {
			t.Errorf("the server did not close the connection after the malformed input %.10q", b)
		}
		_ = c.Close()
	}
	r.receive(p, "before")
}

// drain checks graceful shutdown. The frontend must close its listener, end pending receives and return within
// frontends.MaxDrain. A message whose send was confirmed must remain in its queue.
func drain(t *testing.T, r *fixture) {
	r.declare(keptQueue)
	p := r.dial()
	waiting := r.dial()
	if err := p.Send(keptQueue, []byte("kept")); err != nil {
		t.Fatalf("send before draining: %v", err)
	}
	done := make(chan bool, 1)
	go func() {
		// At shutdown, the receive may return either no message or an error.
		_, ok, _ := waiting.Receive(queue, waitTimeout)
		done <- ok
	}()
	r.eventually("the receive is blocked", func() bool { return r.stats(queue).Waiters > 0 })
	started := time.Now()
	r.stop()
	if took := time.Since(started); took > frontends.MaxDrain+time.Second {
		t.Errorf("draining took %v, which exceeds frontends.MaxDrain", took)
	}
	if <-done {
		t.Error("the waiting client received a message from an empty queue")
	}
	if c, err := net.Dial("tcp", r.address); err == nil {
		_ = c.Close()
		t.Error("a connection was accepted after the frontend stopped")
	}
	if st := r.stats(keptQueue); st.Messages != 1 {
		t.Errorf("a message whose send was confirmed is missing after shutdown; queue stats: %+v", st)
	}
}

// disconnectedWaiter checks that a client that disconnects during a blocking receive is not given the next message.
func disconnectedWaiter(t *testing.T, r *fixture) {
	gone := r.dial()
	other := r.dial()
	done := make(chan struct{})
	go func() {
		defer close(done)
		_, _, _ = gone.Receive(queue, waitTimeout)
	}()
	r.eventually("the receive is blocked", func() bool { return r.stats(queue).Waiters > 0 })
	gone.HangUp()
	<-done
	r.send(other, "for another")
	if m := r.receive(other, "for another"); m.Redelivered {
		t.Error("the message was first leased to the disconnected client")
	}
}

// failingInterceptor rejects the body "reject" and panics on the body "panic".
type failingInterceptor struct{}

func (failingInterceptor) BeforePublish(_ context.Context, _ core.Principal, _ *core.Target, m *core.Message) error {
	switch string(m.Body) {
	case "reject":
		return errors.New("rejected by the conformance suite")
	case "panic":
		panic("raised by the conformance suite")
	}
	return nil
}

// interceptorFailure checks that a rejection or a panic in an interceptor fails that publish and no other.
func interceptorFailure(t *testing.T, r *fixture) {
	for _, body := range []string{"reject", "panic"} {
		if err := r.dial().Send(queue, []byte(body)); err == nil {
			t.Errorf("send %q succeeded, want an error", body)
		}
	}
	p := r.dial()
	r.send(p, "accepted")
	r.receive(p, "accepted")
}

// secondTerm simulates a node that becomes the primary for a second time. The plugin is stopped and then started with a
// new engine. It must serve clients from the new engine and no longer use the old one.
func secondTerm(_ *testing.T, r *fixture) {
	r.send(r.dial(), "first term")
	r.stop()
	r.startTerm()
	p := r.dial()
	r.send(p, "second term")
	r.receive(p, "second term")
}

// deposedPrimary simulates a node that has lost the primary role: its engine still works, but ConfirmPrimary fails. The
// frontend must not acknowledge or deliver anything.
func deposedPrimary(t *testing.T, r *fixture) {
	if !r.plugin.Listeners()[0].ConfirmsPrimary {
		t.Skip("without ConfirmsPrimary, the node confirms before each write, which this suite does not simulate")
	}
	producer := r.dial()
	consumer := r.dial()
	r.send(producer, "before")
	r.deposed.Store(true)
	if err := producer.Send(queue, []byte("after")); err == nil {
		t.Error("a deposed primary acknowledged a send")
	}
	if m, ok, _ := consumer.Receive(queue, waitTimeout); ok {
		t.Errorf("a deposed primary delivered %q", m.Body)
	}
}
