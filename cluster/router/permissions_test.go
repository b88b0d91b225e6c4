package router_test

import (
	"context"
	"errors"
	"math"
	"net"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
)

// Every exported method of core.Client is in exactly one of deniedCalls, filteredCalls and openCalls.

func errorOf[T any](_ T, err error) error { return err }

// deniedCalls returns a call of each method that must fail with core.ErrForbidden if the user has no permissions.
func deniedCalls(ctx context.Context, c *core.Client, queue string) map[string]func() error {
	messages := []core.Message{{Body: []byte("a")}, {Body: []byte("b")}}
	publish := core.TopicPublish{Topic: "a", Messages: messages}
	settlements := []core.Settlement{{}}
	binding := core.Binding{Filter: "a", Queue: queue}
	return map[string]func() error{
		"Authorize": func() error { return c.Authorize(core.OnQueue(access.See, queue)) },
		"Check":     func() error { return c.Check(core.OnQueue(access.See, queue)) },

		"Publish":      func() error { return errorOf(c.Publish(ctx, queue, messages, nil)) },
		"PublishAsync": func() error { return c.PublishAsync(queue, messages, func([]core.Published, error) {}) },
		"PublishEach": func() error {
			_, _, err := c.PublishEach(ctx, queue, messages, nil, nil)
			return err
		},
		"Attach":      func() error { return errorOf(c.Attach(queue, core.AttachOptions{})) },
		"Receive":     func() error { return errorOf(c.Receive(ctx, queue, core.ReceiveOptions{}, nil)) },
		"Settle":      func() error { return errorOf(c.Settle(ctx, queue, settlements, nil)) },
		"SettleAsync": func() error { return c.SettleAsync(queue, settlements, core.CommitNow, func([]error, error) {}) },
		"Search":      func() error { return errorOf(c.Search(ctx, queue, core.SearchOptions{Limit: 1})) },
		"Peek": func() error {
			_, _, err := c.Peek(ctx, queue, core.PeekPos{}, 1)
			return err
		},
		"Begin": func() error { return c.Begin().Publish(queue, messages[0]) },

		"Declare": func() error {
			_, _, err := c.Declare(ctx, queue, standard(0))
			return err
		},
		"DeclareMemory": func() error {
			return errorOf(c.DeclareMemory("new", settings.QueueConfig{Kind: settings.KindMemory}, c.NewOwner(), nil))
		},
		"Configure": func() error {
			return errorOf(c.Configure(ctx, queue, func(*settings.QueueConfig) error { return nil }))
		},
		"Queue":           func() error { return errorOf(c.Queue(ctx, queue)) },
		"Touch":           func() error { return errorOf(c.Touch(ctx, queue)) },
		"Stats":           func() error { return errorOf(c.Stats(ctx, queue)) },
		"Sources":         func() error { return errorOf(c.Sources(ctx, queue, "", 1)) },
		"Purge":           func() error { return c.Purge(ctx, queue) },
		"PurgeHistory":    func() error { return c.PurgeHistory(ctx, queue) },
		"HistoryCoverage": func() error { return errorOf(c.HistoryCoverage(queue, inspect.Filter{})) },
		"ReorderedGroups": func() error { return errorOf(c.ReorderedGroups(ctx, core.MoveOptions{Source: queue}, 1)) },
		"ExportHistory": func() error {
			_, _, err := c.ExportHistory(ctx, queue, inspect.Filter{}, core.ExportPos{}, 1)
			return err
		},
		"Delete": func() error { return c.Delete(ctx, queue) },
		"DeleteIf": func() error {
			if err := c.DeleteIf(ctx, queue, core.IfEmpty); !errors.Is(err, core.ErrForbidden) {
				return err
			}
			return c.DeleteIf(ctx, queue, core.IfUnused)
		},
		"StartMove":  func() error { return errorOf(c.StartMove(ctx, core.MoveOptions{Source: queue})) },
		"CancelMove": func() error { return errorOf(c.CancelMove(ctx, queue, 1)) },
		"MoveTasks":  func() error { return errorOf(c.MoveTasks(ctx, queue, 1)) },
		"If":         func() error { return c.If(nil).Delete(ctx, queue) },
		"Local":      func() error { return c.Local().Purge(ctx, queue) },

		"PublishTopic":      func() error { return errorOf(c.PublishTopic(ctx, publish, nil)) },
		"PublishTopicAsync": func() error { return c.PublishTopicAsync(publish, nil) },
		"PublishTopicEach":  func() error { return c.PublishTopicEach(publish, func(err error) error { return err }) },
		"Bind":              func() error { return c.Bind(ctx, binding) },
		"GroupCommits":      func() error { return c.GroupCommits().Bind(ctx, binding) },
		"Unbind":            func() error { return c.Unbind(ctx, "a", queue) },
		"Bindings":          func() error { return errorOf(c.Bindings(ctx, queue, "", 1)) },
		"ResumeBindings":    func() error { return c.ResumeBindings(ctx, "internal/session") },
		"Retained": func() error {
			return c.Retained().Visit(ctx, "a", "", func(string, *core.Stored) bool { return true })
		},
		"PutSchedule": func() error {
			return errorOf(c.PutSchedule(ctx, core.Schedule{Name: "s", Queue: queue, Cron: "* * * * *"}, messages[0]))
		},
	}
}

// filteredCalls returns a call of each method that skips what the user has no permission for. A call returns the number
// of items that were not skipped.
func filteredCalls(ctx context.Context, c *core.Client) map[string]func() (int, error) {
	return map[string]func() (int, error){
		"Queues":           func() (int, error) { return lengthOf(c.Queues(ctx, "", "", 10)) },
		"DeadLetterQueues": func() (int, error) { return lengthOf(c.DeadLetterQueues(ctx, "", 10)) },
		"Demand":           func() (int, error) { return lengthOf(c.Demand(ctx, "")) },
		"TryPublishTopics": func() (int, error) {
			p := core.TopicPublish{Topic: "a", Unreliable: true, Messages: []core.Message{{Body: []byte("a")}}}
			return c.TryPublishTopics([]core.TopicPublish{p, p}), nil
		},
		"AdmitDelivery": func() (int, error) {
			var d core.Delivery
			d.Topic = []byte("a")
			if c.AdmitDelivery(&d) {
				return 1, nil
			}
			return 0, nil
		},
	}
}

func lengthOf[T any](items []T, err error) (int, error) { return len(items), err }

// openCalls returns a call of each method that needs no permission. A call reports whether its result is right for the user
// of newNoPermissionsFixture.
func openCalls(ctx context.Context, c *core.Client) map[string]func() bool {
	returns := func(call func()) func() bool { // for a method without a result
		return func() bool {
			call()
			return true
		}
	}
	// Only the home shard has schedules.
	onHome := func(err, want error) bool { return errors.Is(err, want) || errors.Is(err, core.ErrCrossShard) }
	return map[string]func() bool{
		// Methods that describe the client itself.
		"AccessChanged":      func() bool { return c.AccessChanged() != nil },
		"Account":            func() bool { return !c.Account().Limited(quota.Connections) },
		"Connection":         func() bool { return c.Connection() != nil },
		"Disabled":           func() bool { return !c.Disabled() },
		"Failures":           func() bool { return c.Failures() != nil },
		"HasShare":           func() bool { return c.HasShare() },
		"IsBridge":           func() bool { return !c.IsBridge() },
		"Principal":          func() bool { return c.Principal().Name == "ann" },
		"ReadableSelector":   func() bool { return c.ReadableSelector("#") != nil },
		"RefusedAsAnonymous": func() bool { return !c.RefusedAsAnonymous() },
		"SendFaults":         func() bool { return c.SendFaults(core.Target{Queue: "on0"}) == nil },
		"User":               func() bool { return c.User().Name == "ann" },
		"WebhookPause":       func() bool { return c.WebhookPause(core.Webhook{User: c.User()}) == "" },

		// Methods that report the broker's configuration, clock or progress.
		"ApplyVirtualDefaults": func() bool {
			cfg := standard(0)
			c.ApplyVirtualDefaults("on0", &cfg)
			return cfg.Overflow == standard(0).Overflow
		},
		"AwaitPublished":   func() bool { return c.AwaitPublished(ctx) == nil },
		"ConfirmPrimary":   func() bool { return c.ConfirmPrimary() == nil },
		"Deadline":         func() bool { return c.Deadline(c.SenderTime(), math.MaxInt64/2) >= math.MaxInt64/2 },
		"Guard":            func() bool { return !c.Guard("on0").Reserved },
		"LastSeq":          func() bool { return c.LastSeq() <= c.Local().LastSeq() },
		"MaxBodyBytes":     func() bool { return c.MaxBodyBytes() > 0 },
		"PresenceObserved": func() bool { return !c.PresenceObserved() },
		"RefusesAtOnce":    func() bool { return !c.RefusesAtOnce("on1") },
		"ReservedQueue":    func() bool { return !c.ReservedQueue("on0") },
		"ExpiryFromSender": func() bool { return c.ExpiryFromSender(1) == 1 },
		"OnAdvance":        func() bool { return c.OnAdvance(nil) != nil },
		"SenderTime":       func() bool { return c.SenderTime() > 0 },
		"Site":             func() bool { return c.Site() == "" },
		"VirtualBindings":  func() bool { return len(c.VirtualBindings("on0")) == 0 },

		// Methods that let the frontend report or count what it has done.
		"Audit":           returns(func() { c.Audit(audit.Denied, "read", "on0") }),
		"Connected":       func() bool { return c.Connected(event.Peer{}) != nil },
		"CountDuplicates": returns(func() { c.CountDuplicates(1) }),
		"Discards":        func() bool { return c.Discards() != nil },
		"TakeQuota":       func() bool { return c.TakeQuota(quota.Connections) == nil },

		// Methods that prepare or finish another operation, which checks the permissions.
		"AppendHandle":      func() bool { return len(c.AppendHandle(nil, core.Receipt{})) > 0 },
		"CheckPrecondition": func() bool { return c.CheckPrecondition(nil) == nil },
		"CommitSoon":        returns(func() { c.CommitSoon() }),
		"NewOwner":          func() bool { return c.NewOwner() != nil },
		"NewPoller":         func() bool { return c.NewPoller() != nil },
		"NewStickyConsumer": func() bool { return c.NewStickyConsumer() != nil },

		// Methods that read a frontend's private state. The frontend checks access to it.
		"BindingCounts": func() bool { return errorOf(c.BindingCounts("internal/")) == nil },
		"Claims":        func() bool { return c.Claims() != core.Claims{} },
		"Record":        func() bool { return errorOf(c.Record(ctx, "r")) == nil },
		"Records":       func() bool { return c.Records(ctx, "r", "", func(string, []byte) bool { return true }) == nil },

		// Methods for topic services, such as SNS. The service authorizes each request.
		"Call":    func() bool { return errors.Is(errorOf(c.Call(ctx, "missing", nil)), core.ErrNoService) },
		"Service": func() bool { return errors.Is(errorOf(c.Service("missing")), core.ErrNoService) },
		"Subscribe": func() bool {
			return errors.Is(errorOf(c.Subscribe(core.Subscription{Topic: "a", Queue: "on0"}, nil)), core.ErrInvalidTopic)
		},
		"CheckSubscription": func() bool {
			return errors.Is(c.CheckSubscription(core.Subscription{Topic: "a", Queue: "on0"}, nil), core.ErrInvalidTopic)
		},

		// Methods that check the destination of each job that they find, unless it is the user's own.
		"RemoveJob":  func() bool { return onHome(c.RemoveJob(ctx, "ID:1"), nil) },
		"RemoveJobs": func() bool { return onHome(c.RemoveJobs(ctx, core.AllJobs()), nil) },
		"VisitJobs": func() bool {
			return onHome(c.VisitJobs(ctx, core.AllJobs(), func(core.Job) error { return core.ErrForbidden }), nil)
		},

		// Methods that reach only the user's own schedules.
		"RemoveSchedule":  func() bool { return onHome(c.RemoveSchedule(ctx, "s"), core.ErrNoSchedule) },
		"RemoveSchedules": func() bool { return onHome(c.RemoveSchedules(ctx), nil) },
		"Schedules": func() bool {
			all, err := c.Schedules(ctx)
			return onHome(err, nil) && len(all) == 0
		},
		"VisitSchedules": func() bool {
			visited := false
			err := c.VisitSchedules(ctx, "", func(core.NamedSchedule) bool {
				visited = true
				return true
			})
			return onHome(err, nil) && !visited
		},
	}
}

func TestEveryClientMethodHasAPermissionRule(t *testing.T) {
	rules := map[string]int{}
	for name := range deniedCalls(t.Context(), nil, "") {
		rules[name]++
	}
	for name := range filteredCalls(t.Context(), nil) {
		rules[name]++
	}
	for name := range openCalls(t.Context(), nil) {
		rules[name]++
	}
	client := reflect.TypeFor[*core.Client]()
	for i := range client.NumMethod() {
		name := client.Method(i).Name
		if rules[name] != 1 {
			t.Errorf("Client.%s must be in exactly one of deniedCalls, filteredCalls and openCalls", name)
		}
		delete(rules, name)
	}
	for name := range rules {
		t.Errorf("Client.%s is listed, but does not exist", name)
	}
}

// newNoPermissionsFixture returns two shards with the queues "on0" and "on1", and a client of the given shard whose user has
// no permissions.
func newNoPermissionsFixture(t *testing.T, via int) (*fixture, *core.Client) {
	policy, err := access.Parse(strings.NewReader("user ann\n"))
	if err != nil {
		t.Fatal(err)
	}
	f := newFixture(t, 2, func(o *core.Options) { usertest.Of(o).Access = func() *access.Policy { return policy } })
	cfg := standard(0)
	cfg.Redelivery.DeadLetterQueue = "dead"
	cfg.Redelivery.MaxReceives = 1
	f.declare("dead", standard(0))
	f.declare("on0", cfg)
	f.declare("on1", standard(1))
	return f, f.Shard(via).Engine.Client(core.Principal{Name: "ann", Remote: &net.TCPAddr{}})
}

var viaShards = map[string]int{"home shard": 0, "other shard": 1}

func TestUserWithoutPermissionsIsDenied(t *testing.T) {
	for name, via := range viaShards {
		t.Run(name, func(t *testing.T) {
			f, c := newNoPermissionsFixture(t, via)
			callAll := func(when string) {
				for _, queue := range []string{"on0", "on1", "missing"} {
					for method, call := range deniedCalls(t.Context(), c, queue) {
						if err := call(); !errors.Is(err, core.ErrForbidden) {
							t.Errorf("%s, %s of %s: got error %v, want ErrForbidden", when, method, queue, err)
						}
					}
				}
			}
			callAll("with both shards")
			f.stop(1 - via) // a method that routes before it authorizes now fails with ErrShardUnavailable
			callAll("with one shard")
		})
	}
}

func TestUserWithoutPermissionsFindsNothing(t *testing.T) {
	for name, via := range viaShards {
		t.Run(name, func(t *testing.T) {
			f, c := newNoPermissionsFixture(t, via)
			broker := f.Client(core.HomeShard)
			ctx, cancel := context.WithCancel(t.Context())
			var consumer sync.WaitGroup
			defer consumer.Wait()
			defer cancel()
			consumer.Go(func() { _, _ = broker.Receive(ctx, "on0", core.ReceiveOptions{Wait: time.Minute}, nil) })
			for method, call := range filteredCalls(ctx, c) {
				f.eventually(method+" has a result for the broker", func() bool {
					n, err := filteredCalls(ctx, broker)[method]()
					f.must(err)
					return n > 0
				})
				if n, err := call(); n != 0 || err != nil {
					t.Errorf("%s: got %d results and error %v, want neither", method, n, err)
				}
			}
		})
	}
}

func TestUserWithoutPermissionsMayCallOpenMethods(t *testing.T) {
	for name, via := range viaShards {
		t.Run(name, func(t *testing.T) {
			f, c := newNoPermissionsFixture(t, via)
			ctx := t.Context()
			operator := f.Shard(core.HomeShard).Engine.Client(core.Principal{Broker: true, Operator: true})
			schedule := core.Schedule{Name: "s", Queue: "on0", Cron: "0 0 1 1 *"}
			f.eventually("the schedule is accepted", func() bool {
				return errorOf(operator.PutSchedule(ctx, schedule, core.Message{Body: []byte("a")})) == nil
			})
			for method, call := range openCalls(ctx, c) {
				if !call() {
					t.Errorf("%s has the wrong result", method)
				}
			}
			if n, err := lengthOf(operator.Schedules(ctx)); n != 1 || err != nil {
				t.Errorf("the operator has %d schedules and error %v, want one schedule", n, err)
			}
		})
	}
}

func TestAllBindingsOmitQueuesThatTheUserMayNotSee(t *testing.T) {
	policy, err := access.Parse(strings.NewReader("user ann\nqueue read *\nqueue deny hidden\n"))
	if err != nil {
		t.Fatal(err)
	}
	f := newFixture(t, 2, func(o *core.Options) { usertest.Of(o).Access = func() *access.Policy { return policy } })
	for _, queue := range []string{"hidden", "visible"} {
		f.declare(queue, standard(0))
		f.must(f.Client(core.HomeShard).Bind(t.Context(), core.Binding{Filter: "a", Queue: queue}))
	}
	for name, via := range viaShards {
		c := f.Shard(via).Engine.Client(core.Principal{Name: "ann", Remote: &net.TCPAddr{}})
		// With a limit of one, the hidden binding must not use up the page.
		got, err := c.Bindings(t.Context(), "", "", 1)
		if err != nil || len(got) != 1 || got[0].Queue != "visible" {
			t.Errorf("through the %s: got %v and error %v, want the binding of the visible queue", name, got, err)
		}
	}
}
