package core_test

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
)

// TestClientAuthorization checks which users may perform each Client operation.
func TestClientAuthorization(t *testing.T) {
	policy, err := access.Parse(strings.NewReader(`
user reader
queue read q
topic read t/#
user writer
queue write q
topic write t/a
user manager
queue manage q
queue write dlq
topic read t/a
user owner
queue all q
queue write dlq
topic read t/a
`))
	if err != nil {
		t.Fatal(err)
	}
	n := &node{t: t, fs: vfs.NewMem(), tune: func(o *core.Options) { usertest.Of(o).Access = func() *access.Policy { return policy } }}
	n.open()
	defer n.close()
	ctx := t.Context()
	broker := n.engine.Client(core.Principal{Broker: true})
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	for _, name := range []string{"q", "dlq", "other"} {
		if _, _, err := broker.Declare(ctx, name, cfg); err != nil {
			t.Fatal(err)
		}
	}
	for _, op := range append(messageOps(ctx), queueOps(ctx)...) {
		var allowed []string
		for _, user := range []string{"", "manager", "owner", "reader", "writer"} {
			if err := op.do(n.engine.Client(core.Principal{Name: user})); !errors.Is(err, core.ErrForbidden) {
				allowed = append(allowed, user)
			}
		}
		if got := strings.Join(allowed, " "); got != op.allowed {
			t.Errorf("%s: allowed users = %q, want %q", op.name, got, op.allowed)
		}
	}
	cfg.Redelivery = settings.Redelivery{DeadLetterQueue: "dlq", MaxReceives: 3}
	for _, name := range []string{"q", "secret"} {
		if _, _, err := broker.Declare(ctx, name, cfg); err != nil {
			t.Fatal(err)
		}
	}
	names, err := n.engine.Client(core.Principal{Name: "owner"}).Sources(ctx, "dlq", "", 10)
	if err != nil || !slices.Equal(names, []string{"q"}) {
		t.Errorf("user \"owner\" listed the queues that dead-letter to dlq and got %q, %v; want only q", names, err)
	}
	seen := map[string]bool{}
	for _, user := range []string{"manager", "reader"} {
		names, err := n.engine.Client(core.Principal{Name: user}).Queues(ctx, "", "", 10)
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range names {
			seen[user+" "+name] = true
		}
	}
	if got := slices.Sorted(maps.Keys(seen)); !slices.Equal(got, []string{"manager dlq", "manager q", "reader q"}) {
		t.Errorf("visible (user, queue) pairs = %q, want manager dlq, manager q and reader q", got)
	}
}

// authorizationCase is a Client operation and the users allowed to perform it.
type authorizationCase struct {
	name    string
	allowed string // allowed users, sorted and space-separated
	do      func(c *core.Client) error
}

func messageOps(ctx context.Context) []authorizationCase {
	msgs := []core.Message{{Body: []byte("x")}}
	return []authorizationCase{
		{"publish", "owner writer", func(c *core.Client) error { _, err := c.Publish(ctx, "q", msgs, nil); return err }},
		{"publish asynchronously", "owner writer", func(c *core.Client) error {
			return c.PublishAsync("q", msgs, func([]core.Published, error) {})
		}},
		{"publish in a transaction", "owner writer", func(c *core.Client) error { return c.Begin().Publish("q", msgs[0]) }},
		{"publish to a topic", "writer", func(c *core.Client) error {
			_, err := c.PublishTopic(ctx, core.TopicPublish{Topic: "t/a", Messages: msgs}, nil)
			return err
		}},
		{"publish to another topic", "", func(c *core.Client) error {
			return c.PublishTopicAsync(core.TopicPublish{Topic: "t/b", Messages: msgs}, func([]core.TopicResult, error) {})
		}},
		{"receive", "owner reader", func(c *core.Client) error {
			_, err := c.Receive(ctx, "q", core.ReceiveOptions{Max: 1}, nil)
			return err
		}},
		{"settle", "owner reader", func(c *core.Client) error { _, err := c.Settle(ctx, "q", nil, nil); return err }},
		{"settle async", "owner reader", func(c *core.Client) error { return c.SettleAsync("q", nil, core.CommitNow, func([]error, error) {}) }},
		{"settle in a transaction", "owner reader", func(c *core.Client) error { return c.Begin().Settle("q", core.Settlement{}) }},
		{"peek", "owner reader", func(c *core.Client) error { _, _, err := c.Peek(ctx, "q", core.PeekPos{}, 1); return err }},
		{"publish a reply", " manager owner reader writer", func(c *core.Client) error {
			_, err := c.PublishTopic(ctx, core.TopicPublish{Topic: "$temp/x", Messages: msgs, Reply: true}, nil)
			return err
		}},
		{"retained replies", "", func(c *core.Client) error {
			return c.Retained().Visit(ctx, "$temp/#", "", func(string, *core.Stored) bool { return true })
		}},
		{"retained", "manager owner reader", func(c *core.Client) error {
			return c.Retained().Visit(ctx, "t/+", "", func(string, *core.Stored) bool { return true })
		}},
	}
}

func queueOps(ctx context.Context) []authorizationCase {
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	configure := func(c *core.Client, edit func(*settings.QueueConfig)) error {
		_, err := c.Configure(ctx, "q", func(cfg *settings.QueueConfig) error {
			edit(cfg)
			return nil
		})
		return err
	}
	return []authorizationCase{
		{"describe", "manager owner reader writer", func(c *core.Client) error { _, err := c.Queue(ctx, "q"); return err }},
		{"count", "manager owner reader writer", func(c *core.Client) error { _, err := c.Stats(ctx, "q"); return err }},
		{"sources", "manager owner reader writer", func(c *core.Client) error { _, err := c.Sources(ctx, "q", "", 1); return err }},
		{"bindings", "manager owner reader writer", func(c *core.Client) error { _, err := c.Bindings(ctx, "q", "", 1); return err }},
		{"moves", "manager owner reader writer", func(c *core.Client) error { _, err := c.MoveTasks(ctx, "q", 1); return err }},
		{"declare existing", "manager owner reader writer", func(c *core.Client) error { _, _, err := c.Declare(ctx, "q", cfg); return err }},
		{"declare another", "", func(c *core.Client) error { _, _, err := c.Declare(ctx, "new", cfg); return err }},
		{"purge", "manager owner", func(c *core.Client) error { return c.Purge(ctx, "q") }},
		{"bind", "owner reader", func(c *core.Client) error { return c.Bind(ctx, core.Binding{Filter: "t/a", Queue: "q"}) }},
		// The "bind" case above has already created this binding. Binding again changes nothing, so it needs only read
		// access to the filter and any one permission on the queue. More users are therefore allowed here than in the
		// "bind" case.
		{"repeat a binding", "manager owner reader", func(c *core.Client) error { return c.Bind(ctx, core.Binding{Filter: "t/a", Queue: "q"}) }},
		{"bind an unreadable filter", "", func(c *core.Client) error { return c.Bind(ctx, core.Binding{Filter: "u/#", Queue: "q"}) }},
		{"bind a partly readable filter", "owner reader", func(c *core.Client) error { return c.Bind(ctx, core.Binding{Filter: "t/#", Queue: "q"}) }},
		{"configure", "manager owner", func(c *core.Client) error { return configure(c, func(cfg *settings.QueueConfig) { cfg.MaxMessages++ }) }},
		{"dead-letter to a writable queue", "owner", func(c *core.Client) error {
			return configure(c, func(cfg *settings.QueueConfig) {
				cfg.Redelivery = settings.Redelivery{DeadLetterQueue: "dlq", MaxReceives: 3}
			})
		}},
		{"dead-letter elsewhere", "", func(c *core.Client) error {
			return configure(c, func(cfg *settings.QueueConfig) {
				cfg.Redelivery = settings.Redelivery{DeadLetterQueue: "other", MaxReceives: 3}
			})
		}},
		{"copy elsewhere", "", func(c *core.Client) error {
			return configure(c, func(cfg *settings.QueueConfig) { cfg.Forwarding.CopyTo = []string{"other"} })
		}},
		{"publish elsewhere", "", func(c *core.Client) error {
			return configure(c, func(cfg *settings.QueueConfig) { cfg.Forwarding.PublishTopic = "t/{name}" })
		}},
		{"move", "owner", func(c *core.Client) error {
			_, err := c.StartMove(ctx, core.MoveOptions{Source: "q", Destination: "dlq"})
			return err
		}},
		{"move elsewhere", "", func(c *core.Client) error {
			_, err := c.StartMove(ctx, core.MoveOptions{Source: "q", Destination: "other"})
			return err
		}},
		{"move back", "manager owner", func(c *core.Client) error {
			_, err := c.StartMove(ctx, core.MoveOptions{Source: "q"})
			return err
		}},
		{"unbind", "manager owner", func(c *core.Client) error { return c.Unbind(ctx, "t/a", "q") }},
		{"delete", "manager owner", func(c *core.Client) error { return c.Delete(ctx, "q") }},
	}
}
