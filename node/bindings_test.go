package node_test

import (
	"strings"
	"testing"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/bridge"
)

func withBindings(dir string, l *logs, bindings ...configs.Binding) []broker.Option {
	return append(withQueues(dir, l, configs.Queue{Name: "a"}, configs.Queue{Name: "b"}),
		broker.Edit(func(c *configs.Config) { c.Topics.Bindings = bindings }))
}

func bindingsOf(t *testing.T, node *broker.Node) (all []string) {
	t.Helper()
	got, err := node.Client().Bindings(t.Context(), "", "", 100)
	if err != nil {
		t.Fatal(err)
	}
	for _, b := range got {
		all = append(all, b.Filter+" "+b.Queue)
	}
	return all
}

// A node creates the configured bindings at startup, and removes those that have left the configuration.
func TestConfiguredBindingsAreCreated(t *testing.T) {
	dir, l := t.TempDir(), new(logs)
	node := run(t, withBindings(dir, l, configs.Binding{Filter: "x/#", Queue: "a"}, configs.Binding{Filter: "x/+", Queue: "b"})...)
	res, err := node.Client().PublishTopic(t.Context(), core.TopicPublish{Topic: "x/1", Messages: []core.Message{{Body: []byte("hello")}}}, nil)
	if err != nil || res[0].Matched != 2 {
		t.Fatalf("PublishTopic = %+v, %v; want two matched queues", res, err)
	}
	if err := node.Close(); err != nil {
		t.Fatal(err)
	}
	node = run(t, withBindings(dir, l, configs.Binding{Filter: "x/#", Queue: "a"}, configs.Binding{Filter: "y", Queue: "a"})...)
	if got, want := strings.Join(bindingsOf(t, node), ", "), "x/# a, y a"; got != want {
		t.Errorf("bindings %s, want %s", got, want)
	}
}

// At startup, the selector in the configuration replaces the selector of an existing binding.
func TestBindingSelectors(t *testing.T) {
	dir, l := t.TempDir(), new(logs)
	color := func(value string) core.TopicPublish {
		m := core.Message{Body: []byte(value)}
		m.Attributes = []core.Attribute{{Kind: core.AttributeUser, Name: "color", Value: []byte(value)}}
		return core.TopicPublish{Topic: "x", Messages: []core.Message{m}}
	}
	for _, want := range []string{"red", "blue", ""} {
		b := configs.Binding{Filter: "x", Queue: "a"}
		if want != "" {
			b.Selector = "color = '" + want + "'"
		}
		node := run(t, withBindings(dir, l, b)...)
		for _, sent := range []string{"red", "blue"} {
			matched := 0
			if sent == want || want == "" {
				matched = 1
			}
			res, err := node.Client().PublishTopic(t.Context(), color(sent), nil)
			if err != nil || res[0].Matched != matched {
				t.Errorf("selector %q: publishing a message with color %s returned %+v, %v; want %d matched queues", b.Selector, sent, res, err, matched)
			}
		}
		if err := node.Close(); err != nil {
			t.Fatal(err)
		}
	}
	for _, wrong := range []string{"color =", "1", strings.Repeat("x", 70_000)} {
		options := withBindings(t.TempDir(), new(logs), configs.Binding{Filter: "x", Queue: "a", Selector: wrong})
		if err := startError(t, options...); !strings.Contains(err.Error(), "topics.bindings: invalid selector for queue a: ") {
			t.Errorf("selector %.20s: got %v, want an invalid selector error", wrong, err)
		}
	}
}

func TestBindingFiltersAreValidated(t *testing.T) {
	for _, filter := range []string{"a#", "a/#/b", "a+/b", strings.Repeat("a/", 200)} {
		options := withBindings(t.TempDir(), new(logs), configs.Binding{Filter: filter, Queue: "a"})
		if err := startError(t, options...); !strings.Contains(err.Error(), "topics.bindings: ") {
			t.Errorf("filter %.20s: got %v, want an error about topics.bindings", filter, err)
		}
	}
}

// A publish right after the start must reach an outgoing topic link, even if the link is new.
func TestTopicLinksAreBoundBeforeTheNodeServes(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"a", "b", "c"} {
		node := run(t, broker.Data(dir), broker.Configure(func(c *bridge.Config) {
			links := []bridge.Link{{Name: name, Direction: "out", Topic: name}}
			*c = bridge.Config{Site: "eu", Remotes: []bridge.Remote{{Name: "us", URLs: []string{"amqp://127.0.0.1:1"}, Links: links}}}
		}))
		res, err := node.Client().PublishTopic(t.Context(), core.TopicPublish{Topic: name, Messages: []core.Message{{Body: []byte("m")}}}, nil)
		if err != nil || res[0].Matched != 1 {
			t.Errorf("link %s: PublishTopic = %+v, %v; want one matched queue", name, res, err)
		}
		if err := node.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
