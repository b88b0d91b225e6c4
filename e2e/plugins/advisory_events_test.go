package plugins

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/plugins/advisory"
	"github.com/leasemq/broker/plugins/plugintest"
)

const advisoryPrefix = "ActiveMQ/Advisory/"

// advisoryFixture runs the plugin on an engine whose queue "monitor" collects all advisories.
type advisoryFixture struct {
	*testing.T
	client  *core.Client
	metrics *prometheus.Registry
}

func withAdvisories(t *testing.T, events string, test func(f advisoryFixture)) {
	synctest.Test(t, func(t *testing.T) {
		p := advisory.New()
		*p.Config().(*advisory.Config) = advisory.Config{Enabled: true, Events: strings.Fields(events), MaxRate: 1}
		_, metrics := plugintest.Init(t, p)
		e := frontendtest.NewEngine(t, frontendtest.WithPlugins(p), func(o *core.Options) { o.ReservedQueuePrefixes = []string{"sub/"} })
		f := advisoryFixture{t, e.Client(core.Principal{Name: "ann", OwnedPrefixes: []string{"sub/"}}), metrics}
		f.declare("monitor", settings.QueueConfig{}, core.Binding{Filter: advisoryPrefix + "#"})
		go func() { _ = p.Run(t.Context(), e) }()
		test(f)
	})
}

func (f advisoryFixture) check(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f advisoryFixture) declare(name string, cfg settings.QueueConfig, bindings ...core.Binding) {
	_, _, err := f.client.Declare(f.Context(), name, cfg, bindings...)
	f.check(err)
}

func (f advisoryFixture) send(queue string) error {
	_, err := f.client.Publish(f.Context(), queue, []core.Message{{Body: []byte("secret")}}, nil)
	return err
}

func (f advisoryFixture) publish(topic string) error {
	_, err := f.client.PublishTopic(f.Context(), core.TopicPublish{Topic: topic, Messages: []core.Message{{Body: []byte("secret")}}}, nil)
	return err
}

func (f advisoryFixture) take(queue string, action core.SettleAction) []core.Delivery {
	time.Sleep(100 * time.Millisecond)
	all, err := f.client.Receive(f.Context(), queue, core.ReceiveOptions{Max: 100, Visibility: time.Hour}, nil)
	f.check(err)
	for _, d := range all {
		_, err = f.client.Settle(f.Context(), queue, []core.Settlement{{Receipt: d.Receipt, Action: action}}, nil)
		f.check(err)
	}
	return all
}

func (f advisoryFixture) expect(topics ...string) {
	f.Helper()
	var got []string
	for _, d := range f.take("monitor", core.SettleDelete) {
		got = append(got, strings.TrimPrefix(string(d.Topic), advisoryPrefix))
		if strings.Contains(string(d.Body), "secret") {
			f.Errorf("advisory reveals a secret: %s", d.Body)
		}
	}
	if !slices.Equal(got, topics) {
		f.Fatalf("advisories = %q, want %q", got, topics)
	}
}

func TestOnlyOrdinaryMessagesCauseAdvisories(t *testing.T) {
	withAdvisories(t, "queue-full expired dead-letter no-consumer slow-consumer", func(f advisoryFixture) {
		cfg := settings.QueueConfig{MaxMessages: 1, Retention: time.Minute}
		cfg.Redelivery.MaxReceives, cfg.Redelivery.DeadLetterQueue = 5, "dlq"
		f.declare("dlq", settings.QueueConfig{})
		f.declare("a.b", cfg)
		// The queue "loop" is bound to the advisory topics, and has the same settings as the queue "a.b". Events on
		// "loop", such as the queue filling up, must not produce advisories. Those advisories would be published to
		// "loop" again and cause an endless cycle.
		f.declare("loop", cfg, core.Binding{Filter: advisoryPrefix + "#"})
		f.check(f.send("a.b"))
		for range 3 {
			if err := f.send("a.b"); !errors.Is(err, core.ErrQueueFull) {
				f.Fatalf("a send to a full queue returned %v, want ErrQueueFull", err)
			}
		}
		f.expect("NoConsumer/Queue/a/b", "FULL/Queue/a/b")
		if len(f.take("loop", core.SettleDeadLetter)) != 1 {
			f.Fatal("no advisory was dead-lettered")
		}
		f.take("a.b", core.SettleDeadLetter)
		f.expect("MessageDLQd/Queue/a/b", "NoConsumer/Queue/dlq")
		// This send must not produce a NoConsumer advisory, because f.take has just received from the queue and so
		// counts as a recent consumer.
		f.check(f.send("a.b"))
		time.Sleep(2 * time.Minute)
		f.take("loop", core.SettleDelete)
		f.take("a.b", core.SettleDelete)
		f.expect("Expired/Queue/a/b")
	})
}

func TestConsumerThatWaitsForTheRateIsNotSlow(t *testing.T) {
	withAdvisories(t, "slow-consumer", func(f advisoryFixture) {
		f.declare("q", settings.QueueConfig{DeliveryRate: "1/h"})
		f.client.Connected(event.Peer{}).SetSubscriptions([]event.Consumer{{Queue: "q"}})
		f.check(errors.Join(f.send("q"), f.send("q")))
		f.take("q", core.SettleDelete)
		watch := core.NewWatch(func() {})
		defer watch.Cancel()
		_, err := f.client.Receive(context.Background(), "q", core.ReceiveOptions{Watch: watch}, nil)
		f.check(errors.Join(err, f.send("q")))
		time.Sleep(10 * time.Second)
		f.check(f.send("q"))
		f.expect()
	})
}

func TestSlowConsumerAdvisories(t *testing.T) {
	withAdvisories(t, "slow-consumer no-consumer", func(f advisoryFixture) {
		f.declare("sub/1", settings.QueueConfig{MaxMessages: 1, Overflow: settings.OverflowDropOldest}, core.Binding{Filter: "t/+"})
		f.check(errors.Join(f.publish("t/1"), f.publish("t/2"), f.publish("t/3")))
		f.expect("SlowConsumer/Topic/t/2")

		f.declare("q", settings.QueueConfig{})
		f.client.Connected(event.Peer{}).SetSubscriptions([]event.Consumer{{Queue: "q"}})
		f.check(f.send("q"))
		time.Sleep(10 * time.Second)
		f.check(f.send("q"))
		f.expect("SlowConsumer/Queue/q")
		f.take("q", core.SettleDelete)
		time.Sleep(10 * time.Second)
		f.check(errors.Join(f.send("q"), f.send("q")))
		f.expect()
	})
}

func TestAdvisoriesOmitInternalDestinations(t *testing.T) {
	withAdvisories(t, "destination consumer no-consumer", func(f advisoryFixture) {
		f.expect("Queue")
		f.declare("sub/secret", settings.QueueConfig{})
		f.check(errors.Join(f.send("sub/secret"), f.publish("$temp/secret")))
		c := f.client.Connected(event.Peer{})
		c.SetSubscriptions([]event.Consumer{{Queue: "sub/secret"}, {Topic: "$temp/secret"}, {Topic: "a/#"}})
		c.Close()
		f.expect("Topic", "Consumer/Topic/a/>", "Topic", "Consumer/Topic/a/>")
	})
}

func TestForwardingCannotForgeAdvisories(t *testing.T) {
	withAdvisories(t, "connection", func(f advisoryFixture) {
		for _, topic := range []string{advisoryPrefix + "Connection", "$SYS/brokers/x"} {
			cfg := settings.QueueConfig{Forwarding: settings.Forwarding{PublishTopic: topic}}
			if _, _, err := f.client.Declare(f.Context(), "fixed", cfg); !errors.Is(err, core.ErrForbidden) {
				f.Errorf("declaring a queue that forwards to topic %s returned %v, want ErrForbidden", topic, err)
			}
		}
		// A template passes that check, but can still produce a reserved topic.
		f.declare("template", settings.QueueConfig{Forwarding: settings.Forwarding{PublishTopic: "ActiveMQ/{level}/Connection"}})
		m := core.Message{Attributes: []core.Attribute{{Name: "level", Value: []byte("Advisory")}}}
		if _, err := f.client.Publish(f.Context(), "template", []core.Message{m}, nil); !errors.Is(err, core.ErrForward) {
			f.Errorf("a send that is forwarded to an advisory topic returned %v, want ErrForward", err)
		}
	})
}

func TestAdvisoryFloodIsLimitedAndSparesOtherEvents(t *testing.T) {
	withAdvisories(t, "no-consumer connection", func(f advisoryFixture) {
		for range 100 {
			f.check(f.publish("t"))
		}
		f.client.Connected(event.Peer{})
		f.expect(append(slices.Repeat([]string{"NoConsumer/Topic/t"}, 10), "Connection")...)
		families, err := f.metrics.Gather()
		f.check(err)
		if dropped := families[0]; dropped.Metric[0].Counter.GetValue() != 90 {
			f.Errorf("the metric of dropped events is %v, want 90", dropped)
		}
	})
}

func TestUnknownAdvisoryIsRejected(t *testing.T) {
	if err := (&advisory.Config{Events: []string{"expiry"}}).Validate(); err == nil || !strings.Contains(err.Error(), "expired") {
		t.Errorf("error = %v, want one that lists the valid events", err)
	}
}

func TestLeadingWildcardsDoNotMatchAdvisories(t *testing.T) {
	withAdvisories(t, "destination", func(f advisoryFixture) {
		f.declare("all", settings.QueueConfig{}, core.Binding{Filter: "#"}, core.Binding{Filter: "+/+/+"})
		f.expect("Queue", "Queue")
		f.check(f.publish("ActiveMQ/AdvisoryBoard"))
		if got := f.take("all", core.SettleDelete); len(got) != 1 {
			f.Errorf("received %d messages, want only the client's message", len(got))
		}
	})
}

func TestFullAdvisoryWhenTheStoreIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := advisory.New()
		*p.Config().(*advisory.Config) = advisory.Config{Enabled: true, Events: []string{"queue-full"}, MaxRate: 100}
		plugintest.Init(t, p)
		acl, err := access.Parse(strings.NewReader("user ann\nqueue all *\ntopic readwrite #\n"))
		if err != nil {
			t.Fatal(err)
		}
		e := frontendtest.NewEngine(t, frontendtest.WithPlugins(p), func(o *core.Options) {
			usertest.Of(o).Access = func() *access.Policy { return acl }
			o.Space = func() (used, free int64) { return 1 << 30, 1 }
		})
		f := advisoryFixture{T: t, client: e.Client(core.Principal{Name: "ann"})}
		// A stored queue would not get the advisories.
		owner := f.client.NewOwner()
		defer func() { _ = owner.Release(nil) }()
		_, err = f.client.DeclareMemory("monitor", settings.DefaultQueueConfig(settings.KindMemory), owner, nil)
		f.check(err)
		f.check(f.client.Bind(t.Context(), core.Binding{Queue: "monitor", Filter: advisoryPrefix + "#"}))
		for _, queue := range []string{"q", "large", "tx"} {
			f.declare(queue, settings.QueueConfig{}, core.Binding{Filter: "t/" + queue})
		}
		go func() { _ = p.Run(t.Context(), e) }()

		for err == nil { // with an ACL, a user reaches its share first
			_, err = f.client.Publish(t.Context(), "large", []core.Message{{Body: make([]byte, 200<<10)}}, nil)
		}
		f.expect("FULL/Queue/large")

		e.BlockProducers(core.ErrStoreFull)
		for range 2 {
			for range 3 {
				tx := f.client.Begin()
				f.check(tx.Publish("tx", core.Message{}))
				_, err := tx.Commit(t.Context())
				for _, err := range []error{err, f.send("q"), f.publish("t/q")} {
					if !errors.Is(err, core.ErrStoreFull) {
						t.Fatalf("got %v, want ErrStoreFull", err)
					}
				}
			}
			f.expect("FULL/Queue/tx", "FULL/Queue/q", "FULL/Topic/t/q")
			time.Sleep(time.Second)
		}
	})
}
