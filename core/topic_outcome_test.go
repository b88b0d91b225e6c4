package core_test

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/core/settings"
	coretap "github.com/leasemq/broker/core/tap"
	"github.com/leasemq/broker/core/usertest"
)

// takeRouting returns the routing of the only message in a tap, and a summary of each outcome.
func takeRouting(t *testing.T, w *coretap.Tap) (r coretap.Routing, summaries []string) {
	t.Helper()
	taken, _, err := w.Take(t.Context())
	if err != nil || len(taken) != 1 {
		t.Fatalf("the tap has %d messages, error %v; want 1", len(taken), err)
	}
	for _, o := range taken[0].Routing.Outcomes {
		summaries = append(summaries, strings.Join(strings.Fields(fmt.Sprintln(o.Queue, o.Result, o.Reason, o.Selector)), " "))
	}
	return taken[0].Routing, summaries
}

func TestTapShowsTheOutcomeForEachSubscription(t *testing.T) {
	onNode(t, &node{}, func(t *testing.T, n *node) {
		bind := func(name string, cfg settings.QueueConfig, selector string) {
			b := core.Binding{Filter: "t", Options: core.BindingOptions{Selector: selector}}
			if _, _, err := n.client.Declare(t.Context(), name, cfg, b); err != nil {
				t.Fatal(err)
			}
		}
		publish := func(topic string) {
			m := core.Message{Body: make([]byte, 2048), Group: "g", DedupID: "same"}
			p := core.TopicPublish{Topic: topic, Messages: []core.Message{m}, SkipFull: true}
			if _, err := n.client.PublishTopic(t.Context(), p, nil); err != nil {
				t.Fatal(err)
			}
		}
		bind("all", settings.QueueConfig{}, "")
		bind("fifo", settings.QueueConfig{Kind: settings.KindFIFO}, "")
		bind("full", settings.QueueConfig{MaxMessages: 1}, "")
		bind("red", settings.QueueConfig{}, "color = 'red'")
		bind("small", settings.QueueConfig{MaxMessageBytes: 1024}, "")
		publish("t")
		w, err := n.engine.Tap("#", nil)
		if err != nil {
			t.Fatal(err)
		}
		defer w.Close()

		publish("t")
		want := []string{
			"fifo discarded duplicate", "full discarded overflow", "red not_selected selector color = 'red'",
			"small discarded too_large", "all copied",
		}
		if r, got := takeRouting(t, w); !slices.Equal(got, want) || r.Reached != 1 {
			t.Errorf("reached %d with the outcomes %q, want 1 and %q", r.Reached, got, want)
		}

		publish("other")
		if r, got := takeRouting(t, w); got != nil || r.Reached != 0 {
			t.Errorf("a topic without bindings reached %d with the outcomes %q", r.Reached, got)
		}

		// So many offline queues get a broadcast. The outcomes without a copy are still listed.
		const offline = 1100
		for i := range offline {
			bind(fmt.Sprint("a", i), settings.QueueConfig{}, "")
		}
		publish("t")
		takeRouting(t, w)
		publish("t") // now the broadcast loads only the queue that can be full
		want = []string{
			"full discarded overflow", "red not_selected selector color = 'red'",
			"fifo pending broadcast", "small pending broadcast", "a0 copied",
		}
		r, got := takeRouting(t, w)
		if !slices.Equal(got[:len(want)], want) || r.Reached != offline+3 || len(got)+r.Omitted != offline+len(want) {
			t.Errorf("a broadcast reached %d with %d omitted outcomes and %q", r.Reached, r.Omitted, got)
		}
	})
}

func TestTraceShowsMessagesThatWereNotSelected(t *testing.T) {
	withTracedQueue(t, "q", settings.QueueConfig{}, func(q *tracedQueue) {
		b := core.Binding{Filter: "colors", Queue: "q", Options: core.BindingOptions{Selector: "color = 'red'"}}
		q.check(q.sender.Bind(q.t.Context(), b))
		_, err := q.sender.PublishTopic(q.t.Context(), core.TopicPublish{Topic: "colors", Messages: []core.Message{{}}}, nil)
		q.check(err)
		q.want("not-selected selector colors color = 'red'")
	})
}

func TestTraceShowsTopicsThatTheACLHides(t *testing.T) {
	hub := activity.NewHub(slog.New(slog.DiscardHandler))
	acl, err := access.Parse(strings.NewReader("topic all #\nqueue all *\nuser ann\ntopic read #\ntopic deny secret\nqueue all q\n"))
	if err != nil {
		t.Fatal(err)
	}
	tune := func(o *core.Options) {
		o.Activity = hub
		usertest.Of(o).Access = func() *access.Policy { return acl }
	}
	onNode(t, &node{tune: tune}, func(t *testing.T, n *node) {
		q := &tracedQueue{t: t, name: "q", hub: hub, trace: hub.Trace(activity.Filter{Queue: "q"})}
		defer q.trace.Close()
		ann := n.engine.Client(core.Principal{Name: "ann"})
		q.check(ann.Bind(t.Context(), core.Binding{Filter: "#", Queue: "q"}))
		_, err := n.client.PublishTopic(t.Context(), core.TopicPublish{Topic: "secret", Messages: []core.Message{{}}}, nil)
		q.check(err)
		q.want("discarded denied secret")
	})
}

func TestTapShowsDeniedAndDeferredCopies(t *testing.T) {
	withService(t, func(n *serviceNode) {
		n.declare(settings.QueueConfig{}, "ann", "bob")
		n.setACL("user ann\ntopic read svc/t\nqueue all ann\nuser bob\nqueue all bob\n")
		n.add("ann", costly(tagged("ann", "", ""), time.Minute))
		n.add("bob", tagged("bob", "", ""))
		w, err := n.engine.Tap(serviceTopic, nil)
		n.ok(err)
		defer w.Close()
		n.send("costly")
		want := []string{"bob discarded denied", "ann pending deferred"}
		if r, got := takeRouting(n.t, w); !slices.Equal(got, want) || r.Reached != 1 {
			n.t.Errorf("reached %d with the outcomes %q, want 1 and %q", r.Reached, got, want)
		}
	})
}

func TestTapShowsBindingsWhoseOptionsRejectAMessage(t *testing.T) {
	onNode(t, &node{}, func(t *testing.T, n *node) {
		for name, options := range map[string]core.BindingOptions{
			"never": {Selector: core.SelectNothing}, "own": {NoLocal: "me"}, "reliable": {Accept: core.AcceptReliable},
		} {
			b := core.Binding{Filter: "t", Options: options}
			if _, _, err := n.client.Declare(t.Context(), name, settings.QueueConfig{}, b); err != nil {
				t.Fatal(err)
			}
		}
		w, err := n.engine.Tap("t", nil)
		if err != nil {
			t.Fatal(err)
		}
		defer w.Close()
		p := core.TopicPublish{Topic: "t", Messages: []core.Message{{}}, From: "me", Unreliable: true}
		if _, err := n.client.PublishTopic(t.Context(), p, nil); err != nil {
			t.Fatal(err)
		}
		want := []string{
			"never not_selected selector FALSE", "own not_selected no_local", "reliable not_selected qos_0_while_offline",
		}
		if r, got := takeRouting(t, w); !slices.Equal(got, want) || r.Reached != 0 {
			t.Errorf("reached %d with the outcomes %q, want 0 and %q", r.Reached, got, want)
		}
	})
}

func TestTapShowsWhyACopyWasDeadLettered(t *testing.T) {
	withService(t, func(n *serviceNode) {
		n.declare(settings.QueueConfig{MaxMessages: 1}, "q", "dead")
		n.add("", tagged("q", "dead", ""))
		n.send("fills the queue")
		w, err := n.engine.Tap(serviceTopic, nil)
		n.ok(err)
		defer w.Close()
		n.send("overflows")
		want := []string{"q discarded overflow", "dead copied dead_letter"}
		if _, got := takeRouting(n.t, w); !slices.Equal(got, want) {
			n.t.Errorf("got the outcomes %q, want %q", got, want)
		}
	})
}
