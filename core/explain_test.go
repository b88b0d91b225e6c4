package core_test

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
)

// explained is a node with the queue "q".
type explained struct {
	*node
	t *testing.T
}

func withExplained(t *testing.T, cfg settings.QueueConfig, f func(t *testing.T, n explained)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		n := explained{&node{t: t, fs: vfs.NewCrashableMem()}, t}
		n.open()
		defer n.close()
		cfg.VisibilityTimeout, cfg.ContentDedup = time.Hour, cfg.Kind == settings.KindFIFO
		_, _, err := n.client.Declare(t.Context(), "q", cfg)
		n.check(err)
		f(t, n)
	})
}

func (n explained) check(err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatal(err)
	}
}

func (n explained) fill(group string, count int) []core.Published {
	msgs := make([]core.Message, count)
	for i := range msgs {
		msgs[i] = core.Message{Body: fmt.Append(nil, group, i), Group: group}
	}
	out, err := n.client.Publish(n.t.Context(), "q", msgs, nil)
	n.check(err)
	return out
}

// take receives as the given user, and checks the number of messages.
func (n explained) take(user string, o core.ReceiveOptions, want int) []core.Delivery {
	n.t.Helper()
	got, err := n.engine.Client(core.Principal{Name: user}).Receive(n.t.Context(), "q", o, nil)
	if err != nil || len(got) != want {
		n.t.Errorf("received %d messages and error %v, want %d messages", len(got), err, want)
	}
	return got
}

func (n explained) setPausedAt(at int64) {
	_, err := n.client.Configure(n.t.Context(), "q", func(c *settings.QueueConfig) error { c.PausedAt = at; return nil })
	n.check(err)
}

func (n explained) facts() inspect.Facts {
	f, err := n.engine.Explain("q")
	n.check(err)
	return f
}

func (n explained) status(i int) inspect.Status {
	page, _, err := n.client.Peek(n.t.Context(), "q", core.PeekPos{}, i+1)
	n.check(err)
	return page[i].Status
}

func (n explained) wantBlocked(want int64) {
	n.t.Helper()
	if r, err := n.engine.Catalog().Report(n.t.Context(), "q"); err != nil || r.Blocked != want {
		n.t.Errorf("the report has %d blocked messages and error %v, want %d", r.Blocked, err, want)
	}
}

func (n explained) selector(text string) *selector.Selector {
	s, err := selector.Parse(text)
	n.check(err)
	return s
}

func TestResumeWakesEveryKindOfReceive(t *testing.T) {
	for _, kind := range []settings.QueueKind{settings.KindStandard, settings.KindFIFO, settings.KindPriority} {
		withExplained(t, settings.QueueConfig{Kind: kind, IdleExpiry: time.Minute}, func(t *testing.T, n explained) {
			done := make(chan struct{}, 4)
			poll := func(o core.ReceiveOptions) {
				o.Wait = time.Hour
				go func() { n.take("", o, 1); done <- struct{}{} }()
				synctest.Wait()
			}
			poll(core.ReceiveOptions{})
			n.setPausedAt(1)
			poll(core.ReceiveOptions{Selector: n.selector("missing IS NULL")})
			poll(core.ReceiveOptions{Consumer: n.client.NewStickyConsumer()})
			time.Sleep(30 * time.Minute) // long enough to expire or unload an idle queue
			for _, group := range []string{"a", "b", "c", "d"} {
				n.fill(group, 1)
			}
			poll(core.ReceiveOptions{})
			n.take("", core.ReceiveOptions{Wait: time.Second}, 0)
			if len(done) > 0 {
				t.Fatal("a receive from a paused queue has returned")
			}
			n.setPausedAt(0)
			time.Sleep(time.Second)
			if len(done) != 4 {
				t.Errorf("%d of 4 receives have returned after the queue was resumed", len(done))
			}
		})
	}
}

func TestPauseSurvivesPurgeAndCrash(t *testing.T) {
	withExplained(t, settings.QueueConfig{IdleExpiry: time.Minute}, func(t *testing.T, n explained) {
		n.setPausedAt(1)
		n.check(n.client.Purge(t.Context(), "q"))
		n.crash()
		time.Sleep(time.Hour)
		n.fill("", 1)
		n.take("", core.ReceiveOptions{}, 0)
		n.check(n.client.Purge(t.Context(), "q"))
		n.setPausedAt(0)
		time.Sleep(2 * time.Minute)
		if _, err := n.client.Queue(t.Context(), "q"); err != core.ErrNoQueue {
			t.Errorf("looking up the resumed idle queue returned %v, want ErrNoQueue", err)
		}
	})
}

func TestBlockedFIFOGroupNamesMessageAndReceiver(t *testing.T) {
	withExplained(t, settings.QueueConfig{Kind: settings.KindFIFO}, func(t *testing.T, n explained) {
		first := n.fill("g", 100)[0].ID
		got := n.take("ann", core.ReceiveOptions{Max: 2}, 2)
		n.wantBlocked(98)
		if s := n.status(99); s.State != inspect.Blocked || s.BlockedBy != first || s.Receiver.User != "ann" || s.ReceivedAt != n.engine.Now() {
			t.Errorf("the last message has the status %+v", s)
		}
		if g := n.facts().Groups; len(g) != 1 || g[0].Name != "g" || g[0].Waiting != 98 || g[0].Message != first.String() || g[0].Holder.Receiver.User != "ann" {
			t.Errorf("got the groups %+v", g)
		}
		_, err := n.client.Settle(t.Context(), "q", []core.Settlement{
			{Receipt: got[0].Receipt, Action: core.SettleRelease}, {Receipt: got[1].Receipt, Action: core.SettleRelease, Delay: time.Minute},
		}, nil)
		n.check(err)
		n.wantBlocked(98)
		if f := n.facts(); n.status(0).State != inspect.Ready || f.Groups[0].Reason != inspect.GroupBackoff || f.BackoffUntil != n.engine.Now()+60_000 {
			t.Errorf("after the release, the first message is %s and the facts are %+v", n.status(0).State, f)
		}
		n.take("ann", core.ReceiveOptions{}, 1)
		n.crash()
		if s := n.status(0); s.State != inspect.InFlight || s.Receiver != nil || n.facts().Holders[0].Receiver != nil {
			t.Errorf("after a crash, the status is %+v, want an unknown receiver", s)
		}
	})
}

func TestPausedMessagesKeepTheirOtherStates(t *testing.T) {
	withExplained(t, settings.QueueConfig{Kind: settings.KindFIFO}, func(t *testing.T, n explained) {
		n.fill("held", 3)
		n.take("ann", core.ReceiveOptions{}, 1)
		n.fill("free", 4)
		n.setPausedAt(1)
		for state, want := range map[inspect.State]int{inspect.InFlight: 1, inspect.Blocked: 2, inspect.Paused: 4, inspect.Ready: 4} {
			page, err := n.client.Search(t.Context(), "q", core.SearchOptions{Filter: inspect.Filter{States: []inspect.State{state}}, Count: true})
			if err != nil || page.Matched != want {
				t.Errorf("%d messages are %s (%v), want %d", page.Matched, state, err, want)
			}
		}
	})
}

func TestBlockedCountsAssignedGroupsInMixedLanes(t *testing.T) {
	for name, tc := range map[string]struct {
		config settings.QueueConfig
		others int // groups that have no consumer
	}{
		"priority":    {settings.QueueConfig{Kind: settings.KindPriority}, 10},
		"many groups": {settings.QueueConfig{Kind: settings.KindPriority}, lanes.MaxIdleGroups + 600},
		"delayed":     {settings.QueueConfig{Delay: time.Second}, 10},
	} {
		t.Run(name, func(t *testing.T) {
			withExplained(t, tc.config, func(t *testing.T, n explained) {
				send := func(msgs ...core.Message) {
					for batch := range slices.Chunk(msgs, 100) {
						_, err := n.client.Publish(t.Context(), "q", batch, nil)
						n.check(err)
					}
					time.Sleep(2 * time.Second)
				}
				g, others := core.Message{Group: "g"}, make([]core.Message, tc.others)
				for i := range others {
					others[i].Group = fmt.Sprint(i)
				}
				send(g, g, g)
				send(others...)
				send(g, core.Message{Group: "g", Priority: 1}, core.Message{})
				n.wantBlocked(0)
				o := core.ReceiveOptions{Max: 1, Consumer: n.client.NewStickyConsumer(), Owner: n.client.NewOwner()}
				for deleted, action := range []core.SettleAction{core.SettleRelease, core.SettleDelete} {
					s := core.Settlement{Receipt: n.take("ann", o, 1)[0].Receipt, Action: action}
					n.wantBlocked(4)
					errs, err := n.client.Settle(t.Context(), "q", []core.Settlement{s}, nil)
					n.check(err)
					n.check(errs[0])
					n.wantBlocked(int64(5 - deleted))
				}
				send(g)
				n.wantBlocked(5)
				if tc.config.Kind == settings.KindPriority {
					send(core.Message{Group: "h", Priority: 9}, core.Message{Group: "h"})
					n.wantBlocked(5)
					n.take("ann", o, 1)
					n.wantBlocked(6)
				}
				n.check(n.client.Purge(t.Context(), "q"))
				send(g, g, core.Message{})
				n.take("ann", o, 1)
				n.wantBlocked(1)
			})
		})
	}
}

func TestExplainFindsGroupsThatWaitForTheirConsumer(t *testing.T) {
	withExplained(t, settings.QueueConfig{}, func(t *testing.T, n explained) {
		sent := n.fill("g", 3)
		o := core.ReceiveOptions{Consumer: n.client.NewStickyConsumer(), Owner: n.client.NewOwner()}
		n.take("ann", o, 1)
		n.wantBlocked(2)
		if s, g := n.status(1), n.facts().Groups[0]; s.State != inspect.Blocked || s.Receiver.User != "ann" || g.Reason != inspect.GroupConsumer {
			t.Errorf("got the status %+v and the group %+v", s, g)
		}
		o.Selector, o.Watch = n.selector("color = 'red'"), core.NewWatch(func() {})
		n.take("ann", o, 0)
		if g := n.facts().Groups[0]; g.Reason != inspect.GroupSelector || g.Message != sent[1].ID.String() {
			t.Errorf("got the group %+v, want a selector that does not match message %v", g, sent[1].ID)
		}
	})
}

func TestExplainFindsUnmatchedFIFOGroup(t *testing.T) {
	withExplained(t, settings.QueueConfig{Kind: settings.KindFIFO}, func(t *testing.T, n explained) {
		sent := n.fill("g", 2)
		n.take("", core.ReceiveOptions{Selector: n.selector("color = 'red'"), Watch: core.NewWatch(func() {})}, 0)
		f := n.facts()
		if !slices.Equal(f.Unmatched, []string{"color = 'red'"}) || len(f.Groups) != 1 || f.Groups[0].Message != sent[0].ID.String() {
			t.Errorf("got the facts %+v", f)
		}
	})
}

func TestExplainFindsExhaustedLookahead(t *testing.T) {
	withExplained(t, settings.QueueConfig{Kind: settings.KindPriority}, func(t *testing.T, n explained) {
		n.fill("hot", 1100)
		n.fill("other", 1)
		n.take("ann", core.ReceiveOptions{Consumer: n.client.NewStickyConsumer()}, 1)
		before := n.facts().Lookahead
		n.take("bob", core.ReceiveOptions{Consumer: n.client.NewStickyConsumer()}, 0)
		if after := n.facts().Lookahead; before != 0 || after != 1024 {
			t.Errorf("Lookahead went from %d to %d, want 0 and 1024", before, after)
		}
	})
}

func TestExplainFindsDelaysAndRefusals(t *testing.T) {
	for _, kind := range []settings.QueueKind{settings.KindStandard, settings.KindFIFO} {
		withExplained(t, settings.QueueConfig{Kind: kind, Delay: time.Minute, MaxMessages: 2}, func(t *testing.T, n explained) {
			n.fill("g", 2)
			n.engine.BlockProducers(core.ErrDiskFull)
			if f := n.facts(); f.NextDue != n.engine.Now()+60_000 || !f.Full || f.Refusal != core.ErrDiskFull.Error() {
				t.Errorf("got the facts %+v", f)
			}
		})
	}
}

func TestExplainNamesTheSourcesOfCopiesAndDeadLetters(t *testing.T) {
	withExplained(t, settings.DefaultQueueConfig(settings.KindStandard), func(t *testing.T, n explained) {
		ctx, cfg := t.Context(), settings.DefaultQueueConfig(settings.KindStandard)
		cfg.Redelivery.DeadLetterQueue, cfg.Redelivery.MaxReceives = "q", 1
		_, _, err := n.client.Declare(ctx, "source", cfg)
		n.check(err)
		for _, queue := range []string{"q", "source"} {
			n.check(n.client.Bind(ctx, core.Binding{Filter: "readings", Queue: queue}))
		}
		device := n.engine.Client(core.Principal{Name: "ann", ClientID: "lamp", Protocol: "mqtt"})
		_, err = device.PublishTopic(ctx, core.TopicPublish{Topic: "readings", Messages: make([]core.Message, 3)}, nil)
		n.check(err)
		got, err := n.client.Receive(ctx, "source", core.ReceiveOptions{}, nil)
		n.check(err)
		_, err = n.client.Settle(ctx, "source", []core.Settlement{{Receipt: got[0].Receipt, Action: core.SettleDeadLetter}}, nil)
		n.check(err)
		want := []inspect.Producer{{Client: inspect.Client{User: "ann", ClientID: "lamp", Protocol: "mqtt"}, Rate: 3}, {Queue: "source", Rate: 1}}
		if got := n.facts().Flow.Producers; !slices.Equal(got, want) {
			t.Errorf("got %+v, want %+v", got, want)
		}
	})
}
