package router_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// txStep adds an operation to a transaction.
type txStep func(*core.Tx) error

func sendStep(queue, group string) txStep {
	return func(tx *core.Tx) error {
		return tx.Publish(queue, core.Message{Body: []byte(core.NewMessageID().String()), Group: group})
	}
}

func ackStep(queue string, d core.Delivery) txStep {
	return func(tx *core.Tx) error { return tx.SettleHeld(queue, core.Settlement{Receipt: d.Receipt}) }
}

func topicStep(topic string) txStep {
	return func(tx *core.Tx) error {
		return tx.PublishTopic(core.TopicPublish{Topic: topic, Messages: []core.Message{{}}})
	}
}

func recordStep(tx *core.Tx) error { return tx.PutRecord("test/record", []byte("value")) }

func (f *fixture) stage(c *core.Client, steps ...txStep) *core.Tx {
	f.t.Helper()
	tx := c.Begin()
	for _, step := range steps {
		f.must(step(tx))
	}
	return tx
}

func (f *fixture) tryCommit(via int, steps ...txStep) error {
	f.t.Helper()
	_, err := f.stage(f.Client(via), steps...).Commit(f.t.Context())
	return err
}

func TestTransactionReceivesOneMessageAndSends(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("in", standard())
	f.declare("out", standard())
	for holder := range 3 {
		for via := range 3 {
			f.send(holder, "in", "job")
			f.must(f.tryCommit(via, ackStep("in", f.receive(via, "in", 1)[0]), sendStep("out", ""), sendStep("out", "")))
		}
	}
	f.wantStored("in", 0, 0, 0)
	f.wantStored("out", 6, 6, 6)
}

func TestTransactionIsRefusedByItsShape(t *testing.T) {
	f := newFixture(t, 3)
	forwarding := standard(0)
	forwarding.Forwarding.PublishTopic = "news"
	queues := map[string]settings.QueueConfig{
		"all": standard(), "one": standard(1), "two": standard(2), "pair": standard(1, 2), "fifo": fifo(), "forwarding": forwarding,
	}
	for name, cfg := range queues {
		f.declare(name, cfg)
	}
	// Every message and group is on shard 1, so each transaction that stays within that shard could be committed.
	f.send(1, "all", "a", "b")
	acks, group := f.receive(1, "all", 2), f.groupOn("fifo", 1)
	ack := ackStep("all", acks[0])
	grouped := func(tx *core.Tx) error { return tx.Publish("all", core.Message{Group: "g", StickyGroup: true}) }
	for _, test := range []struct {
		advice string
		steps  []txStep
	}{
		{"commit after each message", []txStep{ack, ackStep("all", acks[1])}},
		{"commit after each group", []txStep{sendStep("fifo", group), sendStep("fifo", group+"x")}},
		{"same single shard", []txStep{ack, sendStep("one", "")}},
		{"same single shard", []txStep{ack, sendStep("fifo", group)}},
		{"same single shard", []txStep{sendStep("one", ""), sendStep("two", "")}},
		{"same single shard", []txStep{ack, sendStep("forwarding", "")}},
		{"shards to all", []txStep{ack, sendStep("pair", "")}},
		{"shards to all", []txStep{topicStep("news"), sendStep("pair", "")}},
		{"shard 0 only", []txStep{ack, topicStep("news")}},
		{"shard 0 only", []txStep{recordStep, sendStep("one", "")}},
		{"use a FIFO queue", []txStep{grouped}},
	} {
		for via := range 3 {
			if err := f.tryCommit(via, test.steps...); !errors.Is(err, core.ErrCrossShard) || !strings.Contains(err.Error(), test.advice) {
				t.Errorf("through shard %d: got %v, want ErrCrossShard with the advice %q", via, err, test.advice)
			}
		}
	}
	f.wantStored("all", 0, 2, 0)
	for _, name := range []string{"one", "two", "pair", "fifo"} {
		f.wantStored(name, 0, 0, 0)
	}
}

func TestTransactionRunsOnItsAnchor(t *testing.T) {
	f := newFixture(t, 3)
	for name, cfg := range map[string]settings.QueueConfig{"all": standard(), "one": standard(1), "pair": standard(0, 2), "fifo": fifo()} {
		f.declare(name, cfg)
	}
	f.must(f.tryDeclare(0, "internal/q", settings.QueueConfig{}))
	f.must(f.Client(0).Bind(t.Context(), core.Binding{Filter: "news", Queue: "internal/q"}))

	tx := f.stage(f.Client(1), recordStep, topicStep("news"), sendStep("internal/q", ""), sendStep("all", ""))
	if out, err := tx.Commit(t.Context()); err != nil || len(out) != 2 || !slices.Equal(tx.Topics(), []core.TopicResult{{Matched: 1}}) {
		t.Fatalf("got %v, %v and error %v; want two sends and one topic publish with a match", out, tx.Topics(), err)
	}
	if value, err := f.Client(0).Record(t.Context(), "test/record"); err != nil || string(value) != "value" {
		t.Errorf("the home shard has the record %q (error %v), want \"value\"", value, err)
	}
	f.wantStored("internal/q", 2)
	f.wantStored("all", 1, 0, 0)

	f.send(0, "one", "a", "b")
	both := f.receive(2, "one", 2)
	f.must(f.tryCommit(2, ackStep("one", both[0]), ackStep("one", both[1]), sendStep("one", ""), sendStep("all", "")))
	f.wantStored("one", 0, 1, 0)
	group := f.groupOn("fifo", 2)
	f.must(f.tryCommit(0, sendStep("fifo", group), sendStep("all", ""), sendStep("fifo", group)))
	f.wantStored("fifo", 0, 0, 2)
	f.wantStored("all", 1, 1, 1)

	f.stop(2)
	f.wantError(f.tryCommit(0, sendStep("fifo", group), sendStep("all", "")), core.ErrShardUnavailable)
	f.must(f.tryCommit(1, sendStep("all", ""), sendStep("pair", "")))
	f.wantStored("all", 2, 1, 0)
}

func TestCompositeSendMovesOnFromAFullPartition(t *testing.T) {
	f := newFixture(t, 3)
	small := standard()
	small.MaxMessages, small.Overflow = 3, settings.OverflowReject
	f.declare("small", small)
	f.declare("large", standard())
	for range 3 {
		f.must(f.tryCommit(1, sendStep("large", ""), sendStep("small", "")))
	}
	f.wantError(f.tryCommit(1, sendStep("large", ""), sendStep("small", "")), core.ErrQueueFull)
	f.wantStored("large", 1, 1, 1)
}

func TestTransactionWithUnknownOutcomeIsNotRepeated(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard(1, 2))
	f.Network.DropFrames(0, 1, 1, true)
	f.Network.DropFrames(0, 2, 1, true)
	f.wantError(f.tryCommit(0, sendStep("q", "")), core.ErrOutcomeUnknown)
	if n := f.local(1, "q").Messages + f.local(2, "q").Messages; n > 1 {
		t.Errorf("%d messages are stored, want at most 1", n)
	}
}

func TestOnlyACommittedTransactionEndsRemoteLeases(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", standard(1))
	f.declare("fifo", fifo(1))
	// consume receives a message in a new session, and acknowledges it in a transaction that also has the given step.
	consume := func(step txStep) (*core.Client, error) {
		f.send(1, "q", "job")
		c := f.Client(0)
		c.Connection().OnInterrupt(func(error) {})
		got, err := c.Receive(t.Context(), "q", core.ReceiveOptions{Max: 1, Owner: c.NewOwner(), Wait: time.Minute}, nil)
		f.must(err)
		committed := make(chan error, 1)
		if err := f.stage(c, ackStep("q", got[0]), step).CommitAsync(func(_ []core.Published, err error) { committed <- err }); err != nil {
			return c, err
		}
		f.must(<-committed)
		return c, nil
	}
	finished, err := consume(sendStep("fifo", "group"))
	f.must(err)
	holding, err := consume(sendStep("fifo", ""))
	f.wantError(err, core.ErrMissingGroup)
	f.stop(1)
	f.eventually("the session that holds a lease is interrupted", holding.Connection().Interrupted)
	if finished.Connection().Interrupted() {
		t.Error("a session without leases was interrupted")
	}
}

// bodyRouter is an interceptor that reroutes a message whose body is "to:QUEUE".
type bodyRouter struct{}

func (bodyRouter) BeforePublish(_ context.Context, _ core.Principal, to *core.Target, m *core.Message) error {
	if queue, ok := strings.CutPrefix(string(m.Body), "to:"); ok {
		to.Queue = queue
	}
	m.Body = append([]byte("seen "), m.Body...)
	return nil
}

// strictQueue is a validator that rejects the body "bad" for the queue "strict".
type strictQueue struct{}

func (strictQueue) Stricter(queue string, _ core.Target) bool { return queue == "strict" }

func (strictQueue) BeforePublish(_ context.Context, _ core.Principal, to *core.Target, m *core.Message) error {
	if to.Queue == "strict" && string(m.Body) == "bad" {
		return errors.New("bad body")
	}
	return nil
}

func TestValidationOnAnotherShardNamesTheMessage(t *testing.T) {
	f := newFixture(t, 2, func(o *core.Options) { o.Interceptors = []core.Interceptor{strictQueue{}} })
	forwarding := standard(0)
	forwarding.Forwarding.ForwardTo = "strict"
	f.declare("strict", standard(0))
	f.declare("in", forwarding)
	f.must(f.Client(0).Bind(t.Context(), core.Binding{Filter: "t", Queue: "strict"}))
	good, bad := core.Message{Body: []byte("good")}, core.Message{Body: []byte("bad")}
	for via := range 2 {
		c := f.Client(via)
		_, errs, err := c.PublishEach(t.Context(), "in", []core.Message{bad, good, bad, good}, nil, nil)
		f.must(err)
		for i, want := range []error{core.ErrRejected, nil, core.ErrRejected, nil} {
			f.wantError(errs[i], want)
		}
		p := core.TopicPublish{Topic: "t", Messages: []core.Message{good, bad}}
		_, err = c.PublishTopic(t.Context(), p, nil)
		if rejected, ok := errors.AsType[*core.InterceptError](err); !ok || rejected.Index != 1 {
			t.Errorf("shard %d: got error %v, want a rejection of the second message", via, err)
		}
		tx := c.Begin()
		if err = tx.PublishTopic(p); err == nil {
			_, err = tx.Commit(t.Context())
		}
		f.wantError(err, core.ErrRejected)
	}
	f.wantStored("strict", 4, 0)
}

func TestReroutedPublishIsATransaction(t *testing.T) {
	f := newFixture(t, 3, func(o *core.Options) { o.Interceptors = []core.Interceptor{bodyRouter{}} })
	f.declare("one", standard(1))
	f.declare("two", standard(2))
	f.send(0, "one", "to:two")
	if got := f.consume(0, "two", 1); got[0] != "seen to:two" {
		t.Errorf("received %q, want a message that was intercepted once", got)
	}
	mixed := []core.Message{{Body: []byte("stays")}, {Body: []byte("to:two")}}
	_, err := f.Client(0).Publish(t.Context(), "one", mixed, nil)
	f.wantError(err, core.ErrCrossShard)
	f.wantStored("one", 0, 0, 0)
	_, errs, err := f.Client(0).PublishEach(t.Context(), "one", mixed, nil, nil)
	f.must(errors.Join(append(errs, err)...))
	f.wantStored("one", 0, 1, 0)
	f.wantStored("two", 0, 0, 1)
}

func TestDrainingShardTakesSendsOnlyWithASettlement(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("in", standard())
	f.declare("out", standard())
	f.send(2, "in", "job")
	job := f.receive(0, "in", 1)[0]
	f.must(f.Shard(0).Router.Drain(t.Context(), 2))
	f.must(f.tryCommit(2, sendStep("out", "")))
	if n := f.local(2, "out").Messages; n != 0 {
		t.Fatalf("the draining shard took %d messages without a settlement", n)
	}
	f.must(f.tryCommit(1, ackStep("in", job), sendStep("out", "")))
	if n := f.local(2, "out").Messages; n != 1 {
		t.Fatalf("the draining shard has %d results, want 1", n)
	}
	f.consume(0, "out", 2)
	f.awaitRetirement(2, "out")
	f.wantError(f.tryCommit(2, ackStep("in", job), sendStep("out", "")), core.ErrNotHeld)
	f.must(f.tryCommit(2, func(tx *core.Tx) error { return tx.Settle("in", core.Settlement{Receipt: job.Receipt}) }, sendStep("out", "")))
	if n := f.local(2, "out").Messages; n != 0 {
		t.Errorf("the retired shard took %d messages", n)
	}
}

// awaitRetirement waits until every shard has removed a retired shard from the queue's placement.
func (f *fixture) awaitRetirement(retired int, queue string) {
	f.t.Helper()
	for shard := 0; f.Shard(shard) != nil; shard++ {
		f.eventually("the shard has retired", func() bool {
			route, err := f.Shard(shard).Engine.Catalog().Route(queue)
			return err == nil && !slices.Contains(route.Partitions, retired)
		})
	}
}

func TestTransactionKeepsWorkingWhileAShardIsAddedAndDrained(t *testing.T) {
	f := newFixture(t, 2)
	copying := standard()
	copying.Forwarding.CopyTo = []string{"audit"}
	f.declare("audit", standard())
	f.declare("in", standard())
	f.declare("out", copying)
	f.Start(2)
	changed := make(chan error, 1)
	go func() {
		home := f.Shard(core.HomeShard).Router
		changed <- errors.Join(home.Add(t.Context(), 2), home.Drain(t.Context(), 1))
	}()
	defer func() { f.must(<-changed) }()
	for via, after := 0, 0; after < 6; via = (via + 1) % 3 {
		after += len(changed)
		f.send(via%2, "in", "job")
		job := f.receive(via, "in", 1)[0]
		f.must(f.tryCommit(via, ackStep("in", job), sendStep("out", "")))
		f.consume(via, "out", 1)
	}
}

func TestTransactionIsRetryableWhileItsShardHasOlderDefinitions(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("in", standard(1, 2))
	f.declare("out", standard(2))
	f.send(2, "in", "job")
	job := f.receive(1, "in", 1)[0]
	f.Network.Cut(0, 2)
	f.AwaitLink(0, 2, false)
	var changing sync.WaitGroup
	defer changing.Wait()
	changing.Go(func() {
		_, _ = f.Client(0).Configure(t.Context(), "out", func(cfg *settings.QueueConfig) error { // fails until shard 2 has the change
			cfg.Shards = settings.ShardSet{All: true}
			return nil
		})
	})
	awaitChange := func(shard int) {
		f.eventually("the shard has the new placement", func() bool {
			route, _ := f.Shard(shard).Engine.Catalog().Route("out")
			return route.Partitioned()
		})
	}
	awaitChange(1)
	f.wantError(f.tryCommit(1, ackStep("in", job), sendStep("out", "")), core.ErrShardUnavailable)
	f.Network.Heal(0, 2)
	awaitChange(2)
	f.must(f.tryCommit(1, ackStep("in", job), sendStep("out", "")))
}
