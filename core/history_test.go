package core_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

const week = 7 * 24 * time.Hour

// historyNode has the queue "q", with a history of a week unless the test's settings name another.
type historyNode struct {
	*node
	t *testing.T
}

func withHistory(t *testing.T, cfg settings.QueueConfig, tune func(*core.Options), test func(historyNode)) {
	synctest.Test(t, func(t *testing.T) {
		n := historyNode{&node{t: t, fs: vfs.NewCrashableMem(), tune: tune}, t}
		n.open()
		defer n.close()
		if cfg.History == 0 {
			cfg.History = week
		}
		n.declare("q", cfg)
		test(n)
	})
}

func (n historyNode) ok(err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatal(err)
	}
}

func (n historyNode) operator() *core.Client {
	return n.engine.Client(core.Principal{Broker: true, Operator: true})
}

func (n historyNode) declare(name string, cfg settings.QueueConfig) {
	n.t.Helper()
	_, _, err := n.client.Declare(n.t.Context(), name, cfg)
	n.ok(err)
}

func (n historyNode) setHistory(keep time.Duration) {
	n.t.Helper()
	_, err := n.client.Configure(n.t.Context(), "q", func(cfg *settings.QueueConfig) error {
		cfg.History = keep
		return nil
	})
	n.ok(err)
}

func (n historyNode) publish(msgs ...core.Message) {
	n.t.Helper()
	_, err := n.client.Publish(n.t.Context(), "q", msgs, nil)
	n.ok(err)
}

func (n historyNode) send(bodies ...string) {
	n.t.Helper()
	for _, body := range bodies {
		n.publish(core.Message{Body: []byte(body)})
	}
}

func (n historyNode) receive(queue string, most int) []core.Delivery {
	n.t.Helper()
	got, err := n.client.Receive(n.t.Context(), queue, core.ReceiveOptions{Max: most}, nil)
	n.ok(err)
	return got
}

func (n historyNode) settle(queue string, s core.Settlement, deliveries ...core.Delivery) {
	n.t.Helper()
	var all []core.Settlement
	for _, d := range deliveries {
		s.Receipt = d.Receipt
		all = append(all, s)
	}
	errs, err := n.client.Settle(n.t.Context(), queue, all, nil)
	n.ok(errors.Join(append(errs, err)...))
}

// consume acknowledges and returns all ready messages.
func (n historyNode) consume(queue string) (all []core.Delivery) {
	n.t.Helper()
	for got := n.receive(queue, 100); len(got) > 0; got = n.receive(queue, 100) {
		n.settle(queue, core.Settlement{}, got...)
		all = append(all, got...)
	}
	return all
}

// search returns the matching entries, and how many it has examined.
func (n historyNode) search(o core.SearchOptions) (found []core.Peeked, examined int) {
	n.t.Helper()
	synctest.Wait()
	o.History = true
	o.Limit = 100
	for more := true; more; {
		page, err := n.operator().Search(n.t.Context(), "q", o)
		n.ok(err)
		found = append(found, page.Messages...)
		examined += page.Examined
		o.After = page.Next
		o.Before = page.Before
		more = page.More
	}
	return found, examined
}

// wantEntries checks the whole history. Each entry has the form "body outcome attempts".
func (n historyNode) wantEntries(want ...string) {
	n.t.Helper()
	var got []string
	entries, _ := n.search(core.SearchOptions{})
	for _, e := range entries {
		f, _ := e.Finished()
		got = append(got, fmt.Sprintf("%s %s %d", e.Body, f.Outcome, f.Attempts))
	}
	if !slices.Equal(got, want) {
		n.t.Fatalf("the history holds %q, want %q", got, want)
	}
}

func (n historyNode) startTask(o core.MoveOptions) {
	n.t.Helper()
	o.Source = "q"
	o.History = true
	if o.Filter.IsZero() {
		o.Filter.From = 1
	}
	_, err := n.operator().StartMove(n.t.Context(), o)
	n.ok(err)
}

func (n historyNode) awaitTask() core.MoveTask {
	n.t.Helper()
	for {
		time.Sleep(time.Second)
		tasks, err := n.operator().MoveTasks(n.t.Context(), "q", 1)
		n.ok(err)
		if !tasks[0].State.Active() {
			return tasks[0]
		}
	}
}

func bodiesOf(deliveries []core.Delivery) (bodies []string) {
	for _, d := range deliveries {
		bodies = append(bodies, string(d.Body))
	}
	return bodies
}

func TestHistoryRecordsWhoAcknowledgedAndWhen(t *testing.T) {
	withHistory(t, settings.QueueConfig{}, nil, func(n historyNode) {
		n.client = n.engine.Client(core.Principal{Name: "ann", Protocol: "sqs"})
		sentAt := n.engine.Now()
		n.send("order")
		n.receive("q", 1)
		time.Sleep(time.Minute)
		d := n.consume("q")[0]
		finishedAt := n.engine.Now()
		n.crash()
		entries, _ := n.search(core.SearchOptions{Filter: inspect.Filter{IDs: []string{d.ID.String()}}})
		got, _ := entries[0].Finished()
		want := message.Finished{Outcome: message.Acknowledged, Attempts: 2, SentAt: sentAt, Seq: d.Seq, By: "sqs client of user ann"}
		if got != want || entries[0].EnqueuedAt != finishedAt {
			n.t.Errorf("got %+v at %d, want %+v at %d", got, entries[0].EnqueuedAt, want, finishedAt)
		}
	})
}

func TestHistoryRecordsEveryOutcome(t *testing.T) {
	cfg := settings.QueueConfig{
		Redelivery: settings.Redelivery{MaxReceives: 1, DeadLetterQueue: "dead"},
		Overflow:   settings.OverflowDropOldest, MaxMessages: 1,
	}
	withHistory(t, cfg, nil, func(n historyNode) {
		n.send("rejected")
		n.settle("q", core.Settlement{Action: core.SettleReject}, n.receive("q", 1)...)
		n.send("timed-out")
		n.receive("q", 1)
		time.Sleep(time.Minute)
		n.consume("q")
		n.send("unwanted")
		n.settle("q", core.Settlement{Cause: "too large"}, n.receive("q", 1)...)
		n.publish(core.Message{Body: []byte("old"), TTL: time.Second})
		time.Sleep(2 * time.Minute)
		n.send("oldest", "released")
		synctest.Wait()
		n.settle("q", core.Settlement{Action: core.SettleRelease}, n.receive("q", 1)...)
		_, err := n.operator().StartMove(n.t.Context(), core.MoveOptions{Source: "q", Destination: "dead"})
		n.ok(err)
		n.awaitTask()
		n.wantEntries("rejected dead_lettered 1", "timed-out dead_lettered 1", "unwanted discarded 1", "old expired 0",
			"oldest discarded 0")
	})
}

func TestNewHistoryRecordsWhatTheSameChangeDiscards(t *testing.T) {
	withHistory(t, settings.QueueConfig{}, nil, func(n historyNode) {
		for range 20 { // the history is created in the background
			n.ok(n.client.Delete(n.t.Context(), "q"))
			n.declare("q", settings.QueueConfig{})
			n.send("old", "new")
			_, err := n.client.Configure(n.t.Context(), "q", func(cfg *settings.QueueConfig) error {
				cfg.History = week
				cfg.MaxMessages = 1
				cfg.Overflow = settings.OverflowDropOldest
				return nil
			})
			n.ok(err)
			n.wantEntries("old discarded 0")
		}
	})
}

func TestHistoryFollowsTransactions(t *testing.T) {
	withHistory(t, settings.QueueConfig{}, nil, func(n historyNode) {
		n.send("a", "b")
		got := n.receive("q", 2)
		begin := func() *core.Tx {
			tx := n.client.Begin()
			for _, d := range slices.Backward(got) {
				n.ok(tx.Settle("q", core.Settlement{Receipt: d.Receipt}))
			}
			return tx
		}
		begin().Rollback()
		failing := begin()
		n.ok(failing.Publish("missing", core.Message{}))
		if _, err := failing.Commit(n.t.Context()); err == nil {
			n.t.Fatal("a send to a missing queue was committed")
		}
		n.wantEntries()
		_, err := begin().Commit(n.t.Context())
		n.ok(err)
		n.settle("q", core.Settlement{}, got...) // a repeated deletion
		n.wantEntries("a acknowledged 1", "b acknowledged 1")
	})
}

func TestReplayCopiesAcknowledgedMessages(t *testing.T) {
	withHistory(t, settings.QueueConfig{}, nil, func(n historyNode) {
		for i := range 300 {
			body := bytes.Repeat(fmt.Append(nil, i), 1+i%3*3000)
			n.publish(core.Message{Body: body, TTL: time.Hour, Attributes: []core.Attribute{{Name: "n", Value: fmt.Append(nil, i)}}})
		}
		first := n.consume("q")
		n.send("failed")
		n.settle("q", core.Settlement{Action: core.SettleDeadLetter}, n.receive("q", 1)...)
		time.Sleep(24 * time.Hour)
		n.startTask(core.MoveOptions{})
		if task := n.awaitTask(); task.State != core.MoveCompleted || task.Moved != 300 || task.ToMove != 300 {
			n.t.Fatalf("the task ended as %+v", task)
		}
		if entries := n.engine.Histories().Stats("q").Entries; entries != 301 {
			n.t.Errorf("%d entries are left, want 301", entries)
		}
		n.ok(n.operator().PurgeHistory(n.t.Context(), "q")) // the copies keep their shared bodies
		time.Sleep(5 * time.Minute)
		n.crash()
		copies := n.consume("q")
		if !slices.Equal(bodiesOf(copies), bodiesOf(first)) {
			n.t.Fatalf("got %d copies, which differ from the 300 messages", len(copies))
		}
		for i, d := range copies {
			attribute := slices.Collect(d.Attributes)[0]
			if d.ID == first[i].ID || d.ExpiresAt != 0 || d.Outcome() != "" || string(attribute.Value) != fmt.Sprint(i) {
				n.t.Fatalf("copy %d is %+v", i, d.Stored)
			}
		}
	})
}

// The consumer deletes each batch in random order, and one message of it only after further batches.
func TestReplayKeepsFIFOGroupsInOrderThroughCrashes(t *testing.T) {
	const messages = 3000
	smallWindow := func(o *core.Options) { core.SetReplayWindow(o, 100) }
	withHistory(t, settings.QueueConfig{Kind: settings.KindFIFO}, smallWindow, func(n historyNode) {
		rng := rand.New(rand.NewPCG(1, 2))
		var sent []core.Message
		for i := range messages {
			sent = append(sent, core.Message{Body: fmt.Appendf(nil, "%05d", i), Group: fmt.Sprint(i % 7), DedupID: fmt.Sprint(i)})
		}
		n.publish(sent...)
		for got := n.receive("q", 10); len(got) > 0; got = n.receive("q", 10) {
			rng.Shuffle(len(got), func(i, j int) { got[i], got[j] = got[j], got[i] })
			for _, d := range got {
				if len(got) > 1 && d.Group[0] == '0' && string(d.Body) == "00000" {
					n.settle("q", core.Settlement{Action: core.SettleRelease}, d)
				} else {
					n.settle("q", core.Settlement{}, d)
				}
			}
		}
		n.startTask(core.MoveOptions{Rate: 500})
		for range 4 {
			time.Sleep(1100 * time.Millisecond)
			n.crash()
		}
		if task := n.awaitTask(); task.Moved != messages || task.ToMove != messages || task.Expired != 0 {
			n.t.Fatalf("the task ended as %+v", task)
		}
		n.publish(sent[0]) // still a duplicate
		last := map[string]string{}
		copies := n.consume("q")
		for _, d := range copies {
			if group := string(d.Group); string(d.Body) <= last[group] {
				n.t.Fatalf("%s follows %s in group %s", d.Body, last[group], group)
			}
			last[string(d.Group)] = string(d.Body)
		}
		if len(copies) != messages {
			n.t.Errorf("got %d copies, want %d", len(copies), messages)
		}
	})
}

func TestReplayStopsAtAFullDestination(t *testing.T) {
	withHistory(t, settings.QueueConfig{}, nil, func(n historyNode) {
		n.declare("small", settings.QueueConfig{MaxMessages: 2})
		n.send("a", "b", "c")
		n.consume("q")
		n.startTask(core.MoveOptions{Destination: "small"})
		if task := n.awaitTask(); task.Failure != core.MoveFailureFull || task.Moved != 2 {
			n.t.Errorf("the task ended as %+v", task)
		}
		n.startTask(core.MoveOptions{Limit: 1})
		n.awaitTask()
		if got := bodiesOf(n.consume("q")); !slices.Equal(got, []string{"a"}) {
			n.t.Errorf("a replay of one message gave %q", got)
		}
	})
}

func TestHistoryScansOnlyTheRequestedPeriod(t *testing.T) {
	withHistory(t, settings.QueueConfig{}, nil, func(n historyNode) {
		var starts []int64
		for hour := range 6 {
			starts = append(starts, n.engine.Now())
			n.publish(slices.Repeat([]core.Message{{Body: fmt.Append(nil, hour)}}, 150)...)
			n.consume("q")
			time.Sleep(time.Hour)
			n.crash() // sequence numbers jump
		}
		for _, filter := range []inspect.Filter{
			{From: starts[2], Until: starts[4]},
			{MaxAge: 270 * time.Minute, MinAge: 150 * time.Minute},
		} {
			for _, reverse := range []bool{false, true} {
				found, examined := n.search(core.SearchOptions{Filter: filter, Reverse: reverse})
				if len(found) != 300 || examined != 300 || string(found[0].Body)+string(found[299].Body) != map[bool]string{false: "23", true: "32"}[reverse] {
					n.t.Errorf("%+v, reverse %v: found %d of %d examined entries", filter, reverse, len(found), examined)
				}
			}
		}
		n.startTask(core.MoveOptions{Filter: inspect.Filter{From: starts[5]}, Delete: true})
		if task := n.awaitTask(); task.Moved != 150 || task.Examined != 150 || n.engine.Histories().Stats("q").Entries != 750 {
			n.t.Errorf("the erasure ended as %+v", task)
		}
	})
}

func TestOnlyOperatorsReachAHistory(t *testing.T) {
	withHistory(t, settings.QueueConfig{}, nil, func(n historyNode) {
		ctx := n.t.Context()
		n.send("secret")
		n.consume("q")
		_, searchErr := n.client.Search(ctx, "q", core.SearchOptions{History: true})
		_, replayErr := n.client.StartMove(ctx, core.MoveOptions{Source: "q", History: true, Filter: inspect.Filter{From: 1}})
		errs := []error{searchErr, replayErr, n.client.PurgeHistory(ctx, "q")}
		const name = "$history/q"
		for _, c := range []*core.Client{n.client, n.operator()} {
			_, receiveErr := c.Receive(ctx, name, core.ReceiveOptions{}, nil)
			_, _, peekErr := c.Peek(ctx, name, core.PeekPos{}, 1)
			_, sendErr := c.Publish(ctx, name, []core.Message{{}}, nil)
			_, setErr := c.Configure(ctx, name, func(*settings.QueueConfig) error { return nil })
			errs = append(errs, receiveErr, peekErr, sendErr, setErr, c.Delete(ctx, name))
			if names, _ := c.Queues(ctx, "", "", 10); !slices.Equal(names, []string{"q"}) {
				n.t.Errorf("the queues are %q", names)
			}
		}
		for i, err := range errs {
			if !errors.Is(err, core.ErrForbidden) {
				n.t.Errorf("call %d returned %v, want ErrForbidden", i, err)
			}
		}
		n.crash()
		totals, err := n.engine.Survey(ctx, func(core.Activity) {})
		if err != nil || totals.Queues != 1 || totals.Messages != 0 {
			n.t.Errorf("the totals are %+v, with error %v", totals, err)
		}
	})
}

func TestPurgeAndDeletionOfAQueueWithAHistory(t *testing.T) {
	withHistory(t, settings.QueueConfig{}, nil, func(n historyNode) {
		ctx := n.t.Context()
		finish := func() {
			n.send("a")
			n.consume("q")
		}
		finish()
		n.ok(n.client.Purge(ctx, "q"))
		if err := n.operator().DeleteIf(ctx, "q", core.IfEmpty); !errors.Is(err, core.ErrNotEmpty) {
			n.t.Errorf("DeleteIf returned %v, want ErrNotEmpty", err)
		}
		n.wantEntries("a acknowledged 1")
		n.ok(n.operator().Purge(ctx, "q"))
		n.wantEntries()

		finish()
		n.setHistory(0)
		finish()
		n.crash()
		n.wantEntries("a acknowledged 1")
		n.ok(n.client.Delete(ctx, "q"))
		n.declare("q", settings.QueueConfig{})
		for range 2 {
			if _, err := n.operator().Search(ctx, "q", core.SearchOptions{History: true}); !errors.Is(err, core.ErrNoHistory) {
				n.t.Errorf("a search of the new queue's history returned %v", err)
			}
			n.crash()
		}
	})
}

func TestIdleExpiryWaitsForTheHistoryToAgeOut(t *testing.T) {
	withHistory(t, settings.QueueConfig{History: time.Hour, IdleExpiry: time.Minute}, nil, func(n historyNode) {
		n.send("a")
		n.consume("q")
		time.Sleep(50 * time.Minute)
		n.wantEntries("a acknowledged 1")
		time.Sleep(20 * time.Minute)
		if _, err := n.client.Queue(n.t.Context(), "q"); !errors.Is(err, core.ErrNoQueue) {
			n.t.Errorf("the lookup returned %v, want ErrNoQueue", err)
		}
		if discarded := n.engine.Discarded(discard.Retention); discarded != 0 {
			n.t.Errorf("%d entries count as discarded messages", discarded)
		}
	})
}

func TestShorteningAHistory(t *testing.T) {
	withHistory(t, settings.QueueConfig{}, nil, func(n historyNode) {
		n.send("old")
		n.consume("q")
		time.Sleep(3 * time.Hour)
		n.send("new")
		n.consume("q")
		loss, err := n.engine.PreviewConfigure("q", func(cfg *settings.QueueConfig) error {
			cfg.History = time.Hour
			return nil
		})
		if want := (inspect.Loss{Queue: "q", Setting: "history", Messages: 1}); err != nil || loss != want {
			n.t.Errorf("the estimate is %+v with error %v, want %+v", loss, err, want)
		}
		n.setHistory(time.Hour)
		n.wantEntries("new acknowledged 1")
	})
}

// historyPolicy gives every queue a history.
type historyPolicy time.Duration

func (historyPolicy) ChooseKind(settings.PolicyTarget, *settings.QueueConfig) {}

func (historyPolicy) DeadLetterQueues() []string { return nil }

func (p historyPolicy) Apply(_ settings.PolicyTarget, cfg *settings.QueueConfig) {
	cfg.History = time.Duration(p)
	cfg.Inherited = []settings.InheritedSetting{{Key: "history", Policy: ">"}}
}

func TestPolicyChangesTheHistoryOfAnUnloadedQueue(t *testing.T) {
	withHistory(t, settings.QueueConfig{}, nil, func(n historyNode) {
		n.setHistory(0)
		n.engine.SetPolicies(historyPolicy(time.Hour))
		n.send("a")
		n.consume("q")
		time.Sleep(30 * time.Minute)
		n.engine.SetPolicies(historyPolicy(week))
		time.Sleep(3 * time.Hour)
		if n.engine.Histories().Stats("q").Entries != 1 {
			n.t.Fatal("the entry has expired under the earlier policy")
		}
		losses, err := n.engine.PreviewPolicies(n.t.Context(), historyPolicy(time.Hour), nil)
		if err != nil || len(losses) != 1 || losses[0].Messages != 1 {
			n.t.Errorf("the losses are %+v, with error %v", losses, err)
		}
		n.engine.SetPolicies(historyPolicy(time.Hour))
		time.Sleep(5 * time.Minute)
		if n.engine.Histories().Stats("q").Entries != 0 {
			n.t.Error("the entry has outlived the shorter policy")
		}
	})
}

func TestQueuesThatCannotHaveAHistory(t *testing.T) {
	tune := func(o *core.Options) { o.ReservedQueuePrefixes = []string{"session/"} }
	withHistory(t, settings.QueueConfig{}, tune, func(n historyNode) {
		refuses := func(queue, reason string) {
			n.t.Helper()
			_, _, err := n.client.Declare(n.t.Context(), queue, settings.QueueConfig{History: week})
			if !errors.Is(err, core.ErrInvalidConfig) || !strings.Contains(err.Error(), reason) {
				n.t.Errorf("declaring %s returned %v", queue, err)
			}
			n.declare(queue, settings.QueueConfig{})
			n.engine.SetPolicies(historyPolicy(week))
			q, err := n.client.Queue(n.t.Context(), queue)
			n.ok(err)
			facts, err := n.engine.Explain(queue)
			if err != nil || q.Config.History != 0 || !strings.Contains(fmt.Sprint(facts.SkippedSettings), reason) {
				n.t.Errorf("%s has the history %v and the explanation %q: %v", queue, q.Config.History, facts.SkippedSettings, err)
			}
		}
		refuses("session/a", "internal queue")
		n.tune = func(o *core.Options) {
			o.Space = func() (used, free int64) { return 0, 1 << 30 }
			o.OfflineBytes = 1 << 20
		}
		n.crash()
		refuses("on-database", "storage.max_size")
	})
}

func TestHistoriesYieldTheirSpace(t *testing.T) {
	var free atomic.Int64
	free.Store(1 << 30)
	tune := func(o *core.Options) { o.Space = func() (int64, int64) { return 1 << 20, free.Load() } }
	withHistory(t, settings.QueueConfig{}, tune, func(n historyNode) {
		n.declare("small", settings.QueueConfig{History: week})
		_, err := n.client.Publish(n.t.Context(), "small", []core.Message{{}}, nil)
		n.ok(err)
		n.consume("small")
		for i := range 1000 {
			n.send(fmt.Sprintf("%936d", i))
		}
		n.consume("q")
		n.crash()
		free.Store(3 * 100_100)
		time.Sleep(3 * time.Second)
		entries, _ := n.search(core.SearchOptions{})
		if len(entries) != 100 || !strings.HasSuffix(string(entries[0].Body), " 900") || n.engine.Histories().Stats("small").Entries != 1 {
			n.t.Errorf("%d entries are left of the large history, and %d of the small one", len(entries), n.engine.Histories().Stats("small").Entries)
		}

		n.send("last")
		n.engine.BlockProducers(core.ErrDiskFull)
		if got := n.consume("q"); len(got) != 1 || n.engine.Histories().Skipped() != 1 {
			n.t.Errorf("on a full disk, %d messages were consumed and %d entries skipped", len(got), n.engine.Histories().Skipped())
		}
	})
}

func TestAcknowledgementsDoNotRewriteLargeBodies(t *testing.T) {
	withHistory(t, settings.QueueConfig{}, nil, func(n historyNode) {
		n.send(strings.Repeat("x", 64<<10))
		got := n.receive("q", 1)
		written := 0
		n.gate.seen = func(c *change.Change) {
			for _, e := range c.Edits {
				written += len(e.Value)
			}
		}
		n.settle("q", core.Settlement{}, got...)
		if written > 1<<10 {
			n.t.Errorf("the acknowledgement wrote %d bytes", written)
		}
		n.gate.seen = nil
		n.crash()
		time.Sleep(10 * time.Minute) // unused bodies are collected
		if entries, _ := n.search(core.SearchOptions{}); !bytes.Equal(entries[0].Body, got[0].Body) {
			n.t.Errorf("the entry has a body of %d bytes", len(entries[0].Body))
		}
	})
}

func TestOneCommitKeepsALimitedAmountOfContent(t *testing.T) {
	withHistory(t, settings.QueueConfig{}, func(o *core.Options) { o.CommitBytes = 250 << 10 }, func(n historyNode) {
		n.setHistory(0)
		n.send(slices.Repeat([]string{strings.Repeat("x", 100<<10)}, 3)...)
		n.setHistory(week)
		n.settle("q", core.Settlement{}, n.receive("q", 3)...)
		n.startTask(core.MoveOptions{})
		if task := n.awaitTask(); task.Moved != 2 || task.Skipped != 1 || task.Expired != 0 {
			n.t.Errorf("the replay ended as %+v", task)
		}
	})
}

// Under the earlier format, a client could give its queue the name of a history.
func TestOlderQueueIsNotTakenForAHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := historyNode{&node{t: t, fs: vfs.NewCrashableMem()}, t}
		n.open()
		defer n.close()
		const name = "$history/q"
		n.client = n.engine.Client(core.Principal{OwnedPrefixes: []string{name}})
		n.declare(name, settings.QueueConfig{})
		_, err := n.client.Publish(t.Context(), name, []core.Message{{Body: []byte("kept")}}, nil)
		n.ok(err)
		n.crash()
		_, _, err = n.client.Declare(t.Context(), "q", settings.QueueConfig{History: week})
		if !errors.Is(err, core.ErrUpgradePending) || !strings.Contains(err.Error(), name) {
			t.Fatalf("declaring a queue with a history returned %v", err)
		}
		if found, _, err := n.operator().Peek(t.Context(), name, core.PeekPos{}, 1); err != nil || len(found) != 1 {
			t.Fatalf("found %d messages: %v", len(found), err)
		}
		n.ok(n.operator().Delete(t.Context(), name))
		n.declare("q", settings.QueueConfig{History: week})
	})
}
