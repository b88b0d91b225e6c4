package core_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

func TestEveryPublishObeysTheQueueSizeLimit(t *testing.T) {
	n := newACLNode(t, "user *; queue all *")
	c, ctx := n.as("ann"), t.Context()
	_, _, err := c.Declare(ctx, "small", settings.QueueConfig{MaxMessageBytes: 10})
	n.ok(err)
	_, _, err = n.as("operator").Declare(ctx, "forwards", settings.QueueConfig{Forwarding: settings.Forwarding{ForwardTo: "small"}})
	n.ok(err)
	paths := map[string]func(queue string, m core.Message) error{
		"Publish": func(queue string, m core.Message) error {
			_, err := c.Publish(ctx, queue, []core.Message{m}, nil)
			return err
		},
		"PublishAsync": func(queue string, m core.Message) error {
			return c.PublishAsync(queue, []core.Message{m}, func([]core.Published, error) {})
		},
		"operator": func(queue string, m core.Message) error {
			_, _, err := n.as("operator").PublishEach(ctx, queue, []core.Message{m}, nil, nil)
			return err
		},
		"Tx": func(queue string, m core.Message) error {
			tx := c.Begin()
			n.ok(tx.Publish(queue, m))
			_, err := tx.Commit(ctx)
			return err
		},
	}
	added := []core.Attribute{{Kind: core.AttributeProperty, Name: message.PropertyClientID, Value: []byte("not counted")}}
	for name, publish := range paths {
		for origin := range core.OriginPlugin + 1 {
			for _, queue := range []string{"small", "forwards"} {
				n.ok(publish(queue, core.Message{Body: make([]byte, 10), Attributes: added, Origin: origin}))
				if err := publish(queue, core.Message{Body: make([]byte, 11), Origin: origin}); !errors.Is(err, core.ErrTooLarge) {
					t.Errorf("%s to %q with origin %d returned %v, want ErrTooLarge", name, queue, origin, err)
				}
			}
		}
	}
}

func TestZeroValuesSelectTheDefaults(t *testing.T) {
	n := newACLNode(t, "")
	c, ctx := n.as("operator"), t.Context()
	publish := func(queue string, msgs ...core.Message) {
		_, err := c.Publish(ctx, queue, msgs, nil)
		n.ok(err)
	}
	receive := func(queue string, o core.ReceiveOptions) (bodies string) {
		got, err := c.Receive(ctx, queue, o, nil)
		n.ok(err)
		for _, d := range got {
			bodies += fmt.Sprintf("%s%d", d.Body, d.Priority)
		}
		return bodies
	}
	for name, cfg := range map[string]settings.QueueConfig{"ranked": {Kind: settings.KindPriority}, "delayed": {Delay: time.Hour}} {
		_, _, err := c.Declare(ctx, name, cfg)
		n.ok(err)
	}
	publish("ranked", core.Message{Body: []byte("a"), Priority: core.PriorityLowest}, core.Message{Body: []byte("b"), Priority: 1},
		core.Message{Body: []byte("c")}, core.Message{Body: []byte("d"), Priority: 5})
	publish("delayed", core.Message{Body: []byte("later")}, core.Message{Body: []byte("now"), Delay: core.Immediately})
	for i, step := range []struct {
		queue string
		o     core.ReceiveOptions
		want  string
	}{
		{"ranked", core.ReceiveOptions{Max: 9, Visibility: core.Immediately}, "d5c4b1a0"},
		{"ranked", core.ReceiveOptions{}, "d5"},
		{"ranked", core.ReceiveOptions{Max: 9}, "c4b1a0"},
		{"ranked", core.ReceiveOptions{Max: 9}, ""},
		{"delayed", core.ReceiveOptions{Max: 9}, "now4"},
	} {
		if got := receive(step.queue, step.o); got != step.want {
			t.Errorf("receive %d returned %q, want %q", i, got, step.want)
		}
	}

	// ApplyVirtualDefaults calls SaveDefaults, which must not turn an unset timeout into a chosen one.
	var unset settings.QueueConfig
	unset.SaveDefaults()
	if q, _, err := c.Declare(ctx, "unset", unset); err != nil || q.Config.VisibilityTimeout != 30*time.Second {
		t.Errorf("the visibility timeout is %v (error %v), want 30s", q.Config.VisibilityTimeout, err)
	}

	var explicit settings.QueueConfig
	explicit.SetExplicit("visibility_timeout")
	saved := explicit
	saved.SaveDefaults()
	saved.SaveDefaults()
	for name, cfg := range map[string]settings.QueueConfig{
		"explicit": explicit, "saved": saved, "immediately": {VisibilityTimeout: core.Immediately},
	} {
		if q, _, err := c.Declare(ctx, name, cfg); err != nil || q.Config.VisibilityTimeout != 0 {
			t.Errorf("%s: the visibility timeout is %v (error %v), want 0", name, q.Config.VisibilityTimeout, err)
		}
	}
}

// reservedOperations returns the operations that name the internal queue "session/s" or a new one. Those whose keys start
// with "add" create such a queue or add messages to it.
func reservedOperations(ctx context.Context, c *core.Client) map[string]func() error {
	const name = "session/s"
	configure := func(queue string, edit func(*settings.QueueConfig)) func() error {
		return func() error {
			_, err := c.Configure(ctx, queue, func(cfg *settings.QueueConfig) error { edit(cfg); return nil })
			return err
		}
	}
	return map[string]func() error{
		"add by publish":     func() error { _, err := c.Publish(ctx, name, make([]core.Message, 1), nil); return err },
		"add by transaction": func() error { return c.Begin().Publish(name, core.Message{}) },
		"add by binding":     func() error { return c.Bind(ctx, core.Binding{Filter: "#", Queue: name}) },
		"add by move":        func() error { _, err := c.StartMove(ctx, core.MoveOptions{Source: "q", Destination: name}); return err },
		"add by forwarding":  configure("q", func(cfg *settings.QueueConfig) { cfg.Forwarding.CopyTo = []string{name} }),
		"add as dead letter": configure("q", func(cfg *settings.QueueConfig) {
			cfg.Redelivery = settings.Redelivery{DeadLetterQueue: name, MaxReceives: 1}
		}),
		"add a queue": func() error { _, _, err := c.Declare(ctx, "session/new", settings.QueueConfig{}); return err },
		"add a memory queue": func() error {
			_, err := c.DeclareMemory("session/memory", settings.QueueConfig{Kind: settings.KindMemory}, c.NewOwner(), nil)
			return err
		},
		"add a user":  func() error { return c.ResumeBindings(ctx, name) },
		"configure":   configure(name, func(*settings.QueueConfig) {}),
		"receive":     func() error { _, err := c.Receive(ctx, name, core.ReceiveOptions{}, nil); return err },
		"peek":        func() error { _, _, err := c.Peek(ctx, name, core.PeekPos{}, 1); return err },
		"settle":      func() error { _, err := c.Settle(ctx, name, nil, nil); return err },
		"purge":       func() error { return c.Purge(ctx, name) },
		"then delete": func() error { return c.Delete(ctx, name) },
	}
}

func TestReservedQueuesAreRefusedUnlessOwned(t *testing.T) {
	for role, c := range map[string]struct {
		principal core.Principal
		add, use  bool
	}{
		"owner":        {core.Principal{OwnedPrefixes: []string{"session/"}}, true, true},
		"other plugin": {core.Principal{OwnedPrefixes: []string{"other/"}}, false, false},
		"broker":       {core.Principal{Broker: true}, false, false},
		"operator":     {core.Principal{Broker: true, Operator: true}, false, true},
	} {
		n := newACLNode(t, "")
		n.policy.Store(nil)
		operations := reservedOperations(t.Context(), n.engine.Client(c.principal))
		for _, name := range slices.Sorted(maps.Keys(operations)) {
			allowed := c.add || c.use && !strings.HasPrefix(name, "add")
			if name == "add by forwarding" || name == "add as dead letter" {
				allowed = false // a frontend cannot check these names, which may have placeholders
			}
			if err := operations[name](); allowed && err != nil || !allowed && !errors.Is(err, core.ErrForbidden) {
				t.Errorf("%s: %s returned %v, want allowed=%v", role, name, err, allowed)
			}
		}
	}
}
