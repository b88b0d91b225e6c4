// Package faults tests injected faults on every protocol, against an embedded broker.
package faults

import (
	"bytes"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/Azure/go-amqp"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/fault"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

// timeout only guards against hangs.
const timeout = time.Minute

// fixture is a broker with test controls and the standard queue "q".
type fixture struct {
	*broker.Node
	t   *testing.T
	log logBuffer
}

type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *logBuffer) count(text string) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return strings.Count(b.text.String(), text)
}

func start(t *testing.T, options ...broker.Option) *fixture {
	t.Helper()
	f := &fixture{t: t}
	logger := slog.New(slog.NewTextHandler(&f.log, nil))
	options = append(options, broker.TestControls(), broker.WithLogger(logger),
		broker.Set("amqp.listen", "127.0.0.1:0"), broker.Set("openwire.listen", "127.0.0.1:0"))
	var err error
	f.Node, err = broker.Run(t.Context(), options...)
	f.must(err)
	t.Cleanup(func() { _ = f.Close() })
	f.declare("q", settings.QueueConfig{})
	return f
}

func (f *fixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

// addr returns the address of a listener. Given an empty one, some clients would dial their default port.
func (f *fixture) addr(listener string) string {
	f.t.Helper()
	addr := f.Addr(listener)
	if addr == "" {
		f.t.Fatalf("the broker has no listener %s", listener)
	}
	return addr
}

func (f *fixture) declare(name string, cfg settings.QueueConfig) {
	f.t.Helper()
	_, _, err := f.Client().Declare(f.t.Context(), name, cfg)
	f.must(err)
}

// bind makes the queue "q" get the messages of a topic.
func (f *fixture) bind(topic string) {
	f.t.Helper()
	f.must(f.Client().Bind(f.t.Context(), core.Binding{Filter: topic, Queue: "q"}))
}

// addEverywhere adds rules of one kind that always fire, for all queues and topics.
func (f *fixture) addEverywhere(kind fault.Kind) {
	f.t.Helper()
	f.must(f.AddFault(fault.Rule{Kind: kind, Queue: "*"}))
	f.must(f.AddFault(fault.Rule{Kind: kind, Topic: "#"}))
}

// wantFired checks how often all rules have fired, and that the log has a line for each time.
func (f *fixture) wantFired(want int) {
	f.t.Helper()
	rules, err := f.Faults()
	f.must(err)
	fired := 0
	for _, r := range rules {
		fired += r.Fired
	}
	if logged := f.log.count(`msg="fault injected"`); fired != want || logged != want {
		f.t.Errorf("%d faults fired and %d were logged, want %d", fired, logged, want)
	}
}

func (f *fixture) publish(queue string, bodies ...string) {
	f.t.Helper()
	for _, body := range bodies {
		_, err := f.Client().Publish(f.t.Context(), queue, []core.Message{{Body: []byte(body)}}, nil)
		f.must(err)
	}
}

// bodies returns the messages in a queue without receiving them.
func (f *fixture) bodies(queue string) (bodies []string) {
	f.t.Helper()
	msgs, _, err := f.Client().Peek(f.t.Context(), queue, core.PeekPos{}, 1000)
	f.must(err)
	for i := range msgs {
		bodies = append(bodies, string(msgs[i].Body))
	}
	return bodies
}

func (f *fixture) wantBodies(queue string, want ...string) {
	f.t.Helper()
	if got := f.bodies(queue); !slices.Equal(got, want) {
		f.t.Errorf("the queue %s has %q, want %q", queue, got, want)
	}
}

// awaitMessages waits until a queue has n messages, including those in flight.
func (f *fixture) awaitMessages(queue string, n int64) {
	f.t.Helper()
	for deadline := time.Now().Add(timeout); ; time.Sleep(time.Millisecond) {
		stats, err := f.Client().Stats(f.t.Context(), queue)
		f.must(err)
		if stats.Messages == n {
			return
		}
		if time.Now().After(deadline) {
			f.t.Fatalf("the queue %s has %d messages, want %d", queue, stats.Messages, n)
		}
	}
}

// sqs returns a client that never retries.
func (f *fixture) sqs() *harness.SQSClient {
	f.t.Helper()
	c, err := harness.TryDialSQS(f.t, f.addr("sqs"))
	f.must(err)
	return c
}

func (f *fixture) queueURL(name string) string {
	return "http://" + f.addr("sqs") + "/000000000000/" + name
}

// subscribeSNS creates the SNS topic "t", and subscribes the queue "q" with raw delivery.
func (f *fixture) subscribeSNS() harness.SNSClient {
	f.t.Helper()
	c := f.sqs().SNS()
	f.must(c.CreateTopic("t"))
	_, err := c.Subscribe("t", "q", "RawMessageDelivery", "true")
	f.must(err)
	return c
}

func (f *fixture) stomp() *harness.STOMPClient { return harness.DialSTOMP(f.t, f.addr("stomp")) }

func (f *fixture) mqtt(s harness.MQTTSession) *harness.MQTTClient {
	return harness.DialMQTT(f.t, f.addr("mqtt"), s)
}

func (f *fixture) openWire(info wire.ConnectionInfo) *openwiretest.Client {
	f.t.Helper()
	conn, err := net.Dial("tcp", f.addr("openwire"))
	f.must(err)
	f.t.Cleanup(func() { _ = conn.Close() })
	c, err := openwiretest.Connect(conn, info)
	f.must(err)
	return c
}

func (f *fixture) amqp() *amqp.Session {
	f.t.Helper()
	conn, err := amqp.Dial(f.t.Context(), "amqp://"+f.addr("amqp"), nil)
	f.must(err)
	f.t.Cleanup(func() { _ = conn.Close() })
	session, err := conn.NewSession(f.t.Context(), nil)
	f.must(err)
	return session
}
