package stomp

import (
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/stomp/frame"
	"github.com/leasemq/broker/plugins"
)

// subscribeTo connects and subscribes with the given header names and values.
func subscribeTo(address string, heads ...string) (*peer, error) {
	p, err := dialPeer(address)
	if err != nil {
		return nil, err
	}
	if err := p.write(&frame.Frame{Command: frame.Subscribe, Headers: headers(append(heads, "receipt", "subscribed")...)}); err != nil {
		return nil, err
	}
	_, err = p.read()
	return p, err
}

// While other subscribers come and go, durable subscriptions receive each message once and in order.
// Non-durable subscriptions are removed with their connections.
func TestTopicsWhileSubscribersComeAndGo(t *testing.T) {
	e := newEngine(t)
	limitBuffers(t, e, configs.Queue{MaxMessages: new(int64(100))})
	address, client := serveTCP(t, newPlugin(t), e), plugins.BrokerFor(New(), e).Client(core.Principal{})
	const count, durable, churners = 300, 3, 4
	var all sync.WaitGroup
	for i := range durable {
		p, err := subscribeTo(address, "id", strconv.Itoa(i), "destination", "/topic/t.*", "durable", "true")
		if err != nil {
			t.Fatal(err)
		}
		all.Go(func() {
			defer p.HangUp()
			for n := range count {
				f, err := p.read()
				if err != nil || string(f.Body) != strconv.Itoa(n) {
					t.Errorf("subscription %d: want message %d, got frame %v, error %v", i, n, f, err)
					return
				}
			}
		})
	}
	done := make(chan struct{})
	var churn sync.WaitGroup
	for i := range churners {
		churn.Go(func() {
			for n := 0; ; n++ {
				select {
				case <-done:
					return
				default:
				}
				p, err := subscribeTo(address, "id", "s", "destination", "/topic/t.>", "ack", "client")
				if err != nil {
					t.Error(err)
					return
				}
				if n%2 == i%2 {
					_ = p.write(&frame.Frame{Command: frame.Unsubscribe, Headers: headers("id", "s")})
				}
				p.HangUp()
			}
		})
	}
	p, err := dialPeer(address)
	if err != nil {
		t.Fatal(err)
	}
	defer p.HangUp()
	for n := range count {
		err := p.write(&frame.Frame{Command: frame.Send, Headers: headers("destination", "/topic/t.x", "receipt", strconv.Itoa(n)), Body: []byte(strconv.Itoa(n))})
		if err != nil {
			t.Fatal(err)
		}
		if f, err := p.read(); err != nil || f.Get("receipt-id") != strconv.Itoa(n) {
			t.Fatalf("want receipt %d, got frame %v, error %v", n, f, err)
		}
	}
	all.Wait()
	close(done)
	churn.Wait()
	// Eventually only the durable subscriptions remain bound.
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
		matched, err := client.PublishTopic(t.Context(), core.TopicPublish{Topic: "t/x", Messages: []core.Message{{Body: []byte("x")}}}, nil)
		if err != nil {
			t.Fatal(err)
		}
		if matched[0].Matched == durable {
			break
		}
		if time.Now().After(deadline) {
			t.Fatalf("%d queues are bound, want %d", matched[0].Matched, durable)
		}
	}
}

// The broker crashes after creating a durable subscription's queue, but before copying the retained messages into it.
// The next SUBSCRIBE must deliver those messages, and removing the subscription must still delete the queue.
func TestDurableSubscriptionIsCompleted(t *testing.T) {
	address, client := listenAndServe(t)
	retained := core.TopicPublish{Topic: "t", Retain: true, Messages: []core.Message{{Body: []byte("kept")}}}
	if _, err := client.PublishTopic(t.Context(), retained, nil); err != nil {
		t.Fatal(err)
	}
	for queue, pairs := range map[string][]string{
		"dsub/~/t/s": {"durable", "true"}, "named": {"x-queue-name", "named", "durable", "true"},
	} {
		b := core.Binding{Filter: "t", Origin: core.OriginSTOMP, Options: core.BindingOptions{Data: []byte("fresh")}}
		if _, _, err := client.Declare(t.Context(), queue, settings.DefaultQueueConfig(settings.KindStandard), b); err != nil {
			t.Fatal(err)
		}
		p, err := dialPeer(address)
		if err != nil {
			t.Fatal(err)
		}
		defer p.HangUp()
		p.subs["s"] = true // the test sends its own SUBSCRIBE, so Receive must not send one
		subscribe := &frame.Frame{Command: frame.Subscribe, Headers: headers(append([]string{"id", "s", "destination", "/topic/t", "ack", "auto"}, pairs...)...)}
		if err := p.do(subscribe); err != nil {
			t.Fatal(err)
		}
		if m, ok, err := p.Receive("s", time.Minute); !ok || err != nil || string(m.Body) != "kept" {
			t.Errorf("%s: Receive = %q, ok=%v, error %v; want the retained message", queue, m.Body, ok, err)
		}
		got, err := client.Bindings(t.Context(), queue, "", 10)
		if err != nil || len(got) != 1 || string(got[0].Options.Data) != "created" {
			t.Errorf("%s: got bindings %+v, error %v; want one binding whose Data field is \"created\"", queue, got, err)
		}
		if err := p.do(&frame.Frame{Command: frame.Unsubscribe, Headers: headers("id", "s", "durable", "true")}); err != nil {
			t.Fatal(err)
		}
		if _, err := client.Queue(t.Context(), queue); !isNoQueue(err) {
			t.Errorf("looking up the deleted queue %s returned %v, want core.ErrNoQueue", queue, err)
		}
	}
}
