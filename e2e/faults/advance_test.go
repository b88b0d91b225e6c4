package faults

import (
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/Azure/go-amqp"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/bridge"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/frontends/trigger"
)

const twoDays = 48 * time.Hour

// A subscriber subscribes to the queue "q". The result waits for a message, and returns the function that acknowledges it.
type subscriber func(f *fixture) (receive func() (ack func()))

func subscribers() map[string]subscriber {
	return map[string]subscriber{
		"STOMP": func(f *fixture) func() func() {
			c := f.stomp()
			c.Subscribe(f.t, "q", "client-individual")
			return func() func() {
				id := c.Next(f.t).Headers["ack"]
				return func() { c.Must(f.t, "ACK", "", "id", id) }
			}
		},
		"MQTT": func(f *fixture) func() func() {
			c := f.mqtt(harness.MQTTSession{})
			c.Subscribe(f.t, "$queue/q", 1)
			return func() func() {
				m := c.NextUnacked(f.t)
				return func() { c.Acknowledge(f.t, m) }
			}
		},
		"OpenWire": func(f *fixture) func() func() {
			c := f.openWire(wire.ConnectionInfo{})
			_, err := c.Subscribe(wire.ConsumerInfo{Destination: openwiretest.Queue("q"), PrefetchSize: 1})
			f.must(err)
			return func() func() {
				d, err := c.Receive(timeout)
				f.must(err)
				return func() { f.must(c.Ack(d)) }
			}
		},
		"AMQP": func(f *fixture) func() func() {
			link, err := f.amqp().NewReceiver(f.t.Context(), "q", nil)
			f.must(err)
			return func() func() {
				m, err := link.Receive(f.t.Context(), nil)
				f.must(err)
				return func() { f.must(link.AcceptMessage(f.t.Context(), m)) }
			}
		},
	}
}

func (f *fixture) publishDelayed(queue string, delay time.Duration) {
	f.t.Helper()
	_, err := f.Client().Publish(f.t.Context(), queue, []core.Message{{Body: []byte("m"), Delay: delay}}, nil)
	f.must(err)
}

func TestStreamingConsumersOutlastAnAdvance(t *testing.T) {
	t.Parallel()
	for protocol, subscribe := range subscribers() {
		t.Run(protocol, func(t *testing.T) {
			t.Parallel()
			f := start(t)
			receive := subscribe(f)
			f.publishDelayed("q", time.Hour)
			f.must(f.Advance(time.Hour))
			ack := receive()
			f.must(f.Advance(twoDays))
			ack()
			f.awaitMessages("q", 0)
		})
	}
}

func TestJMSExpiryCountsFromTheSendersClock(t *testing.T) {
	t.Parallel()
	for protocol, send := range map[string]func(f *fixture, expiry time.Time) error{
		"OpenWire": func(f *fixture, expiry time.Time) error {
			c := f.openWire(wire.ConnectionInfo{})
			m := c.Text(openwiretest.Queue("q"), "m")
			m.Timestamp = 0 // otherwise, the broker would derive a time to live
			m.Expiration = expiry.UnixMilli()
			return c.Request(m)
		},
		"AMQP": func(f *fixture, expiry time.Time) error {
			link, err := f.amqp().NewSender(f.t.Context(), "q", nil)
			f.must(err)
			m := amqp.NewMessage([]byte("m"))
			m.Header = &amqp.MessageHeader{Durable: true}
			m.Properties = &amqp.MessageProperties{AbsoluteExpiryTime: &expiry}
			return link.Send(f.t.Context(), m, nil)
		},
	} {
		t.Run(protocol, func(t *testing.T) {
			t.Parallel()
			f := start(t)
			f.must(f.Advance(twoDays))
			f.must(send(f, time.Now().Add(time.Hour)))
			f.must(f.Advance(30 * time.Minute))
			f.wantBodies("q", "m")
			f.must(f.Advance(time.Hour))
			f.awaitMessages("q", 0)
		})
	}
}

func TestAdvanceRetriesATrigger(t *testing.T) {
	t.Parallel()
	var requests atomic.Int32
	worker := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if requests.Add(1) == 1 {
			w.WriteHeader(http.StatusInternalServerError)
		}
	}))
	defer worker.Close()
	f := start(t, broker.Configure(func(c *trigger.Config) {
		c.Triggers = []trigger.Trigger{{Queue: "work", URL: configs.SecretURL(worker.URL)}}
	}), broker.Set("queues", "{work: {visibility_timeout: 1h}}"))
	f.publish("work", "m")
	for deadline := time.Now().Add(timeout); requests.Load() < 2; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("the worker got %d requests, want 2", requests.Load())
		}
		f.must(f.Advance(time.Minute)) // in steps, because the broker may not have seen the failure yet
	}
	f.awaitMessages("work", 0)
}

func TestBridgeCarriesMessagesAfterAnAdvance(t *testing.T) {
	t.Parallel()
	remote := start(t)
	remote.declare("back", settings.QueueConfig{})
	local := start(t, broker.Configure(func(c *bridge.Config) {
		c.Site = "shop"
		c.Remotes = []bridge.Remote{{
			Name: "office",
			URLs: []string{"amqp://" + remote.addr("amqp")},
			Links: []bridge.Link{
				{Name: "orders", Direction: "out", Queue: "q"}, {Name: "replies", Direction: "in", Queue: "back"},
			},
		}}
	}), broker.Set("queues", "{back: {}}"))
	local.publishDelayed("q", time.Hour)
	local.must(local.Advance(twoDays))
	remote.awaitMessages("q", 1)

	expiring := core.Message{Body: []byte("m"), ExpiresAt: time.Now().Add(time.Hour).UnixMilli()}
	_, err := remote.Client().Publish(t.Context(), "back", []core.Message{expiring}, nil)
	remote.must(err)
	remote.awaitMessages("back", 0)
	local.wantBodies("back", "m")
}
