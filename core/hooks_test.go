package core_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
)

// scriptedInterceptor is an interceptor that does what the message body says, such as "reject" or "queue:NAME".
type scriptedInterceptor struct{}

func (scriptedInterceptor) BeforePublish(ctx context.Context, p core.Principal, to *core.Target, m *core.Message) error {
	switch command, arg, _ := strings.Cut(string(m.Body), ":"); command {
	case "edit":
		m.Body, m.Attributes[0].Name = []byte("by "+p.Name), "edited"
	case "queue":
		to.Queue, to.Topic = arg, ""
	case "topic":
		to.Queue, to.Topic = "", arg
	case "invalid":
		m.Priority = 99
	case "reject":
		return fmt.Errorf("%w\n\x00\xff%s", core.ErrNoQueue, strings.Repeat("x", 1e4))
	case "wait":
		<-ctx.Done()
		return ctx.Err()
	case "panic":
		panic("test")
	}
	return nil
}

func requireOK(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// openHookNode opens a node whose client is the user ann. Each queue is bound to the topic of the same name.
func openHookNode(t *testing.T, observers ...event.Observer) *node {
	t.Helper()
	policy, err := access.Parse(strings.NewReader("user ann\nqueue all *\ntopic #\nqueue deny secret\ntopic deny secret"))
	requireOK(t, err)
	n := &node{t: t, fs: vfs.NewMem(), tune: func(o *core.Options) {
		o.Interceptors, o.Observers = []core.Interceptor{scriptedInterceptor{}}, observers
		usertest.Of(o).Access, o.ReservedQueuePrefixes = func() *access.Policy { return policy }, []string{"own/"}
	}}
	n.open()
	t.Cleanup(n.close)
	for _, name := range []string{"a", "b", "secret", "own/q", "tiny"} {
		cfg := settings.DefaultQueueConfig(settings.KindStandard)
		if name == "tiny" {
			cfg.MaxMessageBytes = 1
		}
		_, _, err := n.engine.Client(core.Principal{Broker: true, OwnedPrefixes: []string{"own/"}}).Declare(t.Context(), name, cfg, core.Binding{Filter: name})
		requireOK(t, err)
	}
	n.client = n.engine.Client(core.Principal{Name: "ann", OwnedPrefixes: []string{"own/"}})
	return n
}

func messagesWithBodies(bodies ...string) (msgs []core.Message) {
	for _, body := range bodies {
		msgs = append(msgs, core.Message{Body: []byte(body), Attributes: []core.Attribute{{Name: "original"}}})
	}
	return msgs
}

func expectBodies(t *testing.T, c *core.Client, queue string, want ...string) []core.Delivery {
	t.Helper()
	deliveries, err := c.Receive(t.Context(), queue, core.ReceiveOptions{Max: 100, Visibility: time.Hour}, nil)
	requireOK(t, err)
	var got []string
	for _, d := range deliveries {
		got = append(got, string(d.Body))
	}
	if !slices.Equal(got, want) {
		t.Fatalf("received %q from %s, want %q", got, queue, want)
	}
	return deliveries
}

// publishVia publishes the messages and waits for the results. The method argument names the API to use, such as
// "Tx.Publish".
func publishVia(c *core.Client, method, to string, msgs []core.Message) (sent []core.Published, topics []core.TopicResult, err error) {
	ctx, p, done, tx := context.Background(), core.TopicPublish{Topic: to, Messages: msgs}, make(chan error, 1), c.Begin()
	switch method {
	case "Publish":
		sent, err = c.Publish(ctx, to, msgs, nil)
	case "PublishTopic":
		topics, err = c.PublishTopic(ctx, p, nil)
	case "PublishAsync":
		err = c.PublishAsync(to, msgs, func(r []core.Published, err error) { sent = r; done <- err })
	case "PublishTopicAsync":
		err = c.PublishTopicAsync(p, func(r []core.TopicResult, err error) { topics = r; done <- err })
	case "Tx.Publish":
		for i := 0; i < len(msgs) && err == nil; i++ {
			err = tx.Publish(to, msgs[i])
		}
	case "Tx.PublishTopic":
		err = tx.PublishTopic(p)
	}
	if err == nil && strings.HasSuffix(method, "Async") {
		err = <-done
	} else if err == nil && strings.HasPrefix(method, "Tx.") {
		sent, err = tx.Commit(ctx)
		topics = tx.Topics()
	}
	return sent, topics, err
}

func forEachPublishMethod(t *testing.T, test func(t *testing.T, n *node, method string)) {
	for _, method := range []string{"Publish", "PublishAsync", "Tx.Publish", "PublishTopic", "PublishTopicAsync", "Tx.PublishTopic"} {
		t.Run(method, func(t *testing.T) { test(t, openHookNode(t), method) })
	}
}

func TestInterceptorEditsAndReroutes(t *testing.T) {
	forEachPublishMethod(t, func(t *testing.T, n *node, method string) {
		msgs := messagesWithBodies("edit", "reject")
		msgs[1].Internal = true
		_, _, err := publishVia(n.client, method, "a", msgs)
		requireOK(t, err)
		expectBodies(t, n.client, "a", "by ann", "reject")
		if string(msgs[0].Body) != "edit" || msgs[0].Attributes[0].Name != "original" {
			t.Errorf("the caller's message was modified: %+v", msgs[0])
		}

		sent, topics, err := publishVia(n.client, method, "a", messagesWithBodies("topic:b", "queue:b", "topic:unbound", "edit"))
		requireOK(t, err)
		a, b := expectBodies(t, n.client, "a", "by ann"), expectBodies(t, n.client, "b", "topic:b", "queue:b")
		if strings.Contains(method, "Topic") {
			if want := []core.TopicResult{{Matched: 1}, {Matched: 1}, {}, {Matched: 1}}; len(sent) > 0 || !slices.Equal(topics, want) {
				t.Errorf("got queue results %v and topic results %v, want only the topic results %v", sent, topics, want)
			}
		} else if len(topics) > 0 || len(sent) != 4 || sent[0].ID != b[0].ID || sent[1].ID != b[1].ID || sent[3].ID != a[0].ID {
			t.Errorf("got queue results %v and topic results %v, want only queue results, with the IDs of the four messages in order", sent, topics)
		}
	})
}

func TestInterceptorFailureStoresNothing(t *testing.T) {
	forEachPublishMethod(t, func(t *testing.T, n *node, method string) {
		for _, body := range []string{
			"reject", "panic", "invalid", "queue:", "queue:secret", "topic:secret", "queue:own/q", "queue:missing", "queue:tiny", "topic:a/#",
		} {
			want := core.ErrRejected
			if body == "panic" {
				want = core.ErrInterceptorPanic
			}
			_, _, err := publishVia(n.client, method, "a", messagesWithBodies("fine", body))
			var failed *core.InterceptError
			if !errors.Is(err, want) || errors.Is(err, core.ErrNoQueue) || !errors.As(err, &failed) || failed.Index != 1 && method != "Tx.Publish" {
				t.Fatalf("%s: error %#v, want %v for message 1", body, err, want)
			}
			if text := err.Error(); len(text) > 500 || !utf8.ValidString(text) || strings.ContainsAny(text, "\n\x00") {
				t.Errorf("%s: error %q is not one short line of UTF-8", body, text)
			}
		}
		if _, _, err := publishVia(n.client, method, "secret", messagesWithBodies("queue:a")); !errors.Is(err, core.ErrForbidden) {
			t.Errorf("publish to a forbidden target: error %v, want ErrForbidden", err)
		}
		expectBodies(t, n.client, "a")
		if got := n.engine.HookStats(); got.InterceptorPanics != 1 {
			t.Errorf("stats = %+v, want one interceptor panic", got)
		}
	})
}

func TestInterceptorRerouteKeepsAsyncOrderAndRetain(t *testing.T) {
	n := openHookNode(t)
	bodies := []string{"first", "queue:b", "second", "topic:b"}
	completed := make(chan string, len(bodies))
	for _, body := range bodies {
		p := core.TopicPublish{Topic: "a", Retain: true, Messages: messagesWithBodies(body)}
		requireOK(t, n.client.PublishTopicAsync(p, func([]core.TopicResult, error) { completed <- body }))
	}
	for _, want := range bodies {
		if got := <-completed; got != want {
			t.Errorf("publishes completed out of order: got %q, want %q", got, want)
		}
	}
	var retained []string
	requireOK(t, n.engine.Client(core.Principal{Broker: true}).Retained().Visit(t.Context(), "#", "", func(topic string, m *core.Stored) bool {
		retained = append(retained, topic+"="+string(m.Body))
		return true
	}))
	if want := []string{"a=second", "b=topic:b"}; !slices.Equal(retained, want) {
		t.Errorf("retained %q, want %q", retained, want)
	}
}

type observerFunc func(event.Event)

func (f observerFunc) Observe(e event.Event) { f(e) }

func TestObserverSeesCommittedEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		events := make(chan string, 100)
		n := openHookNode(t, observerFunc(func(e event.Event) { events <- fmt.Sprintf("%s %s %s %d", e.Kind, e.Queue, e.User, e.ID[0]) }))
		c, ctx := n.client, t.Context()
		take := func() (got []string) {
			for synctest.Wait(); len(events) > 0; {
				got = append(got, <-events)
			}
			return got
		}
		expect := func(err error, want ...string) {
			t.Helper()
			if got := take(); err != nil || !slices.Equal(got, want) {
				t.Fatalf("events %q, error %v; want %q", got, err, want)
			}
		}
		send := func(id byte) error {
			return c.PublishAsync("q", []core.Message{{ID: core.MessageID{id}, TTL: time.Second}}, nil)
		}
		settle := func(queue string, action core.SettleAction) error {
			_, err := c.Settle(ctx, queue, []core.Settlement{{Receipt: expectBodies(t, c, queue, "")[0].Receipt, Action: action}}, nil)
			return err
		}
		take()
		cfg := settings.DefaultQueueConfig(settings.KindStandard)
		cfg.Redelivery.MaxReceives, cfg.Redelivery.DeadLetterQueue = 5, "b"
		cfg.MaxMessages, cfg.Overflow = 1, settings.OverflowDropOldest
		_, _, err := c.Declare(ctx, "q", cfg)
		expect(err, "queue-created q ann 0")
		n.gate.hold()
		expect(send(1))
		n.gate.release()
		expect(nil, "published q ann 1")
		expect(settle("q", core.SettleDelete), "delivered q ann 1", "deleted q ann 1")
		expect(send(2), "published q ann 2")
		expect(settle("q", core.SettleDeadLetter), "delivered q ann 2", "dead-lettered q ann 2", "published b ann 2")
		expect(settle("b", core.SettleDeadLetter), "delivered b ann 2", "discarded b ann 2")
		expect(send(3), "published q ann 3")
		expect(send(4), "published q ann 4", "discarded q  3")
		time.Sleep(2 * time.Second)
		expectBodies(t, c, "q")
		expect(nil, "expired q  4")
		for _, method := range []string{"PublishTopic", "Tx.Publish"} {
			_, _, err = publishVia(c, method, "a", []core.Message{{ID: core.MessageID{5}}})
			expect(err, "published a ann 5")
		}
		expect(c.Purge(ctx, "a"), "queue-purged a ann 0")
		expect(c.Delete(ctx, "a"), "queue-deleted a ann 0")
		n.gate.fail()
		expect(send(6))
	})
}

func TestObserverFailuresAreIsolated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var stuck sync.WaitGroup
		stuck.Add(1)
		defer stuck.Done()
		n := openHookNode(t, observerFunc(func(event.Event) { stuck.Wait() }), observerFunc(func(event.Event) { panic("test") }))
		for range 17 {
			_, err := n.client.Publish(t.Context(), "a", make([]core.Message, 1000), nil)
			requireOK(t, err)
			synctest.Wait()
		}
		requireOK(t, n.engine.Close())
		// There are 17005 events: 17000 published messages and five created queues. One observer panics on every event.
		// The other observer blocks on the first event. The next 16384 events fill its buffer, and the rest are
		// dropped.
		if got, want := n.engine.HookStats(), (core.HookStats{ObserverPanics: 17005, DroppedEvents: 17005 - 1 - 16384}); got != want {
			t.Errorf("stats = %+v, want %+v", got, want)
		}
	})
}

func TestCloseInterruptsInterceptors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, msgs, results := openHookNode(t), messagesWithBodies("wait"), make(chan error)
		go func() { results <- n.client.Begin().Publish("a", msgs[0]) }()
		go func() { results <- n.client.PublishTopicAsync(core.TopicPublish{Topic: "a", Messages: msgs}, nil) }()
		go func() {
			_, err := n.client.Publish(t.Context(), "a", msgs, nil)
			results <- err
		}()
		synctest.Wait()
		requireOK(t, n.engine.Close())
		for range 3 {
			if err := <-results; !errors.Is(err, core.ErrStopped) || errors.Is(err, core.ErrRejected) {
				t.Errorf("error = %v, want ErrStopped", err)
			}
		}
	})
}
