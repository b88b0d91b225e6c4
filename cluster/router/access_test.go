package router_test

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
)

// newStaleACLFixture returns a client of shard 1, where it has only the given rules. The home shard allows everything, and
// has the queues "q" and "other". The first is bound to the topic "a". Both shards write to the returned audit log.
func newStaleACLFixture(t *testing.T, rules string) (*fixture, *core.Client, *audit.Log) {
	log := audit.New(slog.DiscardHandler)
	f := newFixture(t, 2, func(o *core.Options) {
		text := "user ann;" + []string{"queue all *; topic readwrite #", rules}[o.Shard]
		policy, err := access.Parse(strings.NewReader(strings.ReplaceAll(text, ";", "\n")))
		if err != nil {
			t.Fatal(err)
		}
		usertest.Of(o).Access, o.Audit = func() *access.Policy { return policy }, log
	})
	f.declare("q", standard(0))
	f.declare("other", standard(0))
	f.must(f.Client(0).Bind(t.Context(), core.Binding{Filter: "a", Queue: "q"}))
	return f, f.Shard(1).Engine.Client(core.Principal{Name: "ann", Remote: &net.TCPAddr{}, OwnedPrefixes: []string{"internal/"}}), log
}

func TestCallingShardAuthorizes(t *testing.T) {
	ctx := t.Context()
	last := func(_ any, err error) error { return err }
	declare := func(cfg settings.QueueConfig, bindings ...core.Binding) func(*core.Client) error {
		return func(c *core.Client) error {
			_, _, err := c.Declare(ctx, "new", cfg, bindings...)
			return err
		}
	}
	configure := func(to settings.QueueConfig) func(*core.Client) error {
		return func(c *core.Client) error {
			return last(c.Configure(ctx, "q", func(cfg *settings.QueueConfig) error {
				cfg.Redelivery = to.Redelivery
				return nil
			}))
		}
	}
	redirecting := standard(0)
	redirecting.Redelivery.DeadLetterQueue, redirecting.Redelivery.MaxReceives = "other", 1
	blocking := standard(0)
	blocking.Charge, blocking.Overflow = settings.ChargeSubscription, settings.OverflowReject
	messages, settlements := []core.Message{{Body: []byte("x")}}, []core.Settlement{{}}
	publish := core.TopicPublish{Topic: "a", Messages: messages}
	for name, test := range map[string]struct {
		rules string
		run   func(*core.Client) error
	}{
		"publish":          {"queue read q", func(c *core.Client) error { return last(c.Publish(ctx, "q", messages, nil)) }},
		"publish to topic": {"topic read a", func(c *core.Client) error { return last(c.PublishTopic(ctx, publish, nil)) }},
		"receive":          {"queue write q", func(c *core.Client) error { return last(c.Receive(ctx, "q", core.ReceiveOptions{}, nil)) }},
		"settle":           {"queue write q", func(c *core.Client) error { return last(c.Settle(ctx, "q", settlements, nil)) }},
		"settle async": {"queue write q", func(c *core.Client) error {
			return c.SettleAsync("q", settlements, core.CommitNow, func([]error, error) {})
		}},
		"search":        {"queue write q", func(c *core.Client) error { return last(c.Search(ctx, "q", core.SearchOptions{Limit: 1})) }},
		"purge":         {"queue read q", func(c *core.Client) error { return c.Purge(ctx, "q") }},
		"delete":        {"queue read q", func(c *core.Client) error { return c.Delete(ctx, "q") }},
		"delete unused": {"queue read q", func(c *core.Client) error { return c.DeleteIf(ctx, "q", core.IfUnused) }},

		"transaction publish":          {"queue read q", func(c *core.Client) error { return c.Begin().Publish("q", messages[0]) }},
		"transaction publish to topic": {"topic read a", func(c *core.Client) error { return c.Begin().PublishTopic(publish) }},
		"transaction settle":           {"queue write q", func(c *core.Client) error { return c.Begin().Settle("q", settlements[0]) }},

		"declare":              {"queue read new", declare(standard(0))},
		"declare bound":        {"queue all new", declare(standard(0), core.Binding{Filter: "a"})},
		"declare dead letters": {"queue all new", declare(redirecting)},
		"declare blocking subscription": {"", func(c *core.Client) error {
			_, _, err := c.Declare(ctx, "internal/s", blocking)
			return err
		}},
		"configure":              {"queue read q", configure(standard(0))},
		"configure dead letters": {"queue all q", configure(redirecting)},

		"redrive": {"queue read q", func(c *core.Client) error { return last(c.StartMove(ctx, core.MoveOptions{Source: "q"})) }},
		"move": {"queue all q", func(c *core.Client) error {
			return last(c.StartMove(ctx, core.MoveOptions{Source: "q", Destination: "other"}))
		}},
		"cancel move": {"queue read q", func(c *core.Client) error { return last(c.CancelMove(ctx, "q", 1)) }},
		"list moves":  {"", func(c *core.Client) error { return last(c.MoveTasks(ctx, "q", 1)) }},

		"bind topic":    {"queue all q", func(c *core.Client) error { return c.Bind(ctx, core.Binding{Filter: "b", Queue: "q"}) }},
		"bind queue":    {"queue read q; topic read b", func(c *core.Client) error { return c.Bind(ctx, core.Binding{Filter: "b", Queue: "q"}) }},
		"unbind":        {"queue read q", func(c *core.Client) error { return c.Unbind(ctx, "a", "q") }},
		"list bindings": {"", func(c *core.Client) error { return last(c.Bindings(ctx, "q", "", 1)) }},
		"retained": {"", func(c *core.Client) error {
			return c.Retained().Visit(ctx, "a", "", func(string, *core.Stored) bool { return true })
		}},
	} {
		t.Run(name, func(t *testing.T) {
			f, c, log := newStaleACLFixture(t, test.rules)
			f.wantError(test.run(c), core.ErrForbidden)
			if err := test.run(f.Shard(0).Engine.Client(c.Principal())); errors.Is(err, core.ErrForbidden) {
				t.Errorf("the home shard denies the operation too: %v", err)
			}
			if n := log.Counts()[audit.Counter{Kind: audit.Denied}]; n != 1 {
				t.Errorf("got %d denials in the audit log, want 1", n)
			}
		})
	}
}

func TestDeniedScheduleIsAudited(t *testing.T) {
	f, c, log := newStaleACLFixture(t, "queue all q")
	_, err := c.PutSchedule(t.Context(), core.Schedule{Name: "s", Queue: "q", Cron: "* * * * *"}, core.Message{})
	f.wantError(err, core.ErrForbidden)
	if n := log.Counts()[audit.Counter{Kind: audit.Denied}]; n != 1 {
		t.Errorf("got %d denials in the audit log, want 1", n)
	}
}

// callFunc is a core.TopicService that ignores the request.
type callFunc func(*core.Client) error

func (f callFunc) OpenTopics(*core.Client) (core.CallHandler, error) { return f, nil }

func (f callFunc) ServeCall(_ context.Context, c *core.Client, _ [][]byte) ([][]byte, error) {
	return nil, f(c)
}

func TestServiceCallGetsOnlyThePermissionsOfTheCallingShard(t *testing.T) {
	parse := func(rules string) *access.Policy {
		policy, err := access.Parse(strings.NewReader("user ann\n" + rules))
		if err != nil {
			t.Fatal(err)
		}
		return policy
	}
	var policies [2]atomic.Pointer[access.Policy]
	policies[0].Store(parse("topic read a\ntopic read b"))
	policies[1].Store(parse("topic read b\ntopic read a"))
	wide := parse("topic read #")
	handler := callFunc(func(c *core.Client) error {
		policies[0].Store(wide) // the edit arrives during the call
		return c.Check(core.OnTopic(access.Read, "secret"))
	})
	f := newFixture(t, 2, func(o *core.Options) {
		usertest.Of(o).Access = policies[o.Shard].Load
		o.TopicServices = map[string]core.TopicService{"s": handler}
	})
	call := func(c *core.Client) error {
		_, err := c.Call(t.Context(), "s", nil)
		return err
	}
	ann := core.Principal{Name: "ann", Remote: &net.TCPAddr{}}
	old := f.Shard(1).Engine.Client(ann)
	f.wantError(call(old), core.ErrForbidden)
	f.wantError(call(old), core.ErrShardUnavailable)
	old.Principal().LimitPermissions()
	policies[1].Store(wide)
	f.wantError(call(old), core.ErrShardUnavailable)
	f.must(call(f.Shard(1).Engine.Client(ann)))
}

func TestCallingShardFiltersRetainedMessages(t *testing.T) {
	f, c, _ := newStaleACLFixture(t, "topic read b")
	for _, topic := range []string{"a", "b"} {
		_, err := f.Client(0).PublishTopic(t.Context(), core.TopicPublish{Topic: topic, Retain: true, Messages: []core.Message{{Body: []byte("x")}}}, nil)
		f.must(err)
	}
	topics := ""
	f.must(c.Retained().Visit(t.Context(), "#", "", func(topic string, _ *core.Stored) bool {
		topics += topic
		return true
	}))
	if topics != "b" {
		t.Errorf("got the retained messages of %q, want only b", topics)
	}
}

func TestCallingShardFiltersQueueNames(t *testing.T) {
	f, c, _ := newStaleACLFixture(t, "queue read q")
	for _, limit := range []int{1, 2, 10} { // with 1, the home shard's first page has only "other"
		names, err := c.Queues(t.Context(), "", "", limit)
		f.must(err)
		if !slices.Equal(names, []string{"q"}) {
			t.Errorf("with a limit of %d, got the queues %q, want only q", limit, names)
		}
	}
}

func TestReaderRepeatsDeclarationsThroughAnotherShard(t *testing.T) {
	f, c, log := newStaleACLFixture(t, "queue read *; topic read a")
	cfg := standard(0)
	cfg.IdleExpiry = time.Hour
	f.declare("expiring", cfg)
	declare := func(name string) error {
		_, _, err := c.Declare(t.Context(), name, cfg)
		return err
	}
	binding := core.Binding{Filter: "a", Queue: "q"}
	f.must(cmp.Or(declare("q"), declare("expiring"), c.Bind(t.Context(), binding)))
	f.stop(0)
	f.must(cmp.Or(declare("q"), declare("expiring")))
	f.wantError(c.Bind(t.Context(), binding), core.ErrShardUnavailable)
	if n := log.Counts()[audit.Counter{Kind: audit.Denied}]; n != 0 {
		t.Errorf("got %d denials in the audit log, want none", n)
	}
}
