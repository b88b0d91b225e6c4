package router_test

import (
	"bytes"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

func TestSendIsStoredOnlyByTheOwningShard(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard(2))
	f.send(1, "q", "a")
	f.wantStored("q", 0, 0, 1)

	// An acknowledged send survives the loss of the node that the producer was connected to.
	f.stop(1)
	f.stop(2)
	f.restart(2)
	if got := f.consume(0, "q", 1); got[0] != "a" {
		t.Errorf("got %q, want a", got)
	}
}

func TestMessageCrossesShardsUnchanged(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", standard(1))
	sent := core.Message{
		ID: core.NewMessageID(), Body: bytes.Repeat([]byte("0123456789abcdef"), 1<<16), ContentType: "text/plain", Group: "g",
		Attributes: []core.Attribute{{Name: "color", Type: "String", Value: []byte("red")}}, Origin: core.OriginSQS, Priority: 7,
	}
	_, err := f.Client(0).Publish(t.Context(), "q", []core.Message{sent}, nil)
	f.must(err)
	got := f.receive(0, "q", 1)[0]
	var attributes []string
	for a := range got.Attributes {
		attributes = append(attributes, a.Name+":"+a.Type+":"+string(a.Value))
	}
	if got.ID != sent.ID || !bytes.Equal(got.Body, sent.Body) || string(got.ContentType) != "text/plain" || string(got.Group) != "g" ||
		got.Origin != core.OriginSQS || got.Priority != 7 || got.State.Receives != 1 || !slices.Equal(attributes, []string{"color:String:red"}) {
		got.Body = nil
		t.Errorf("got %+v with attributes %v", got, attributes)
	}
}

func TestSendWithUnknownOutcomeIsNotRepeated(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard(1, 2))
	f.Network.DropFrames(0, 1, 1, true)
	f.Network.DropFrames(0, 2, 1, true)
	f.wantError(f.trySend(0, "q", "", "a"), core.ErrOutcomeUnknown)
	if n := f.local(1, "q").Messages + f.local(2, "q").Messages; n != 1 {
		t.Errorf("%d messages are stored, want 1", n)
	}
}

func TestSendIsNotStoredAfterALostOne(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", fifo(1))
	c, interrupted := f.Client(0), make(chan error, 1)
	c.Connection().OnInterrupt(func(err error) { interrupted <- err })
	results := make(chan error, 3)
	publish := func(body string) error {
		return c.PublishAsync("q", []core.Message{{Body: []byte(body), Group: "g"}}, func(_ []core.Published, err error) { results <- err })
	}
	f.Network.DropFrames(0, 1, 1, false)
	f.must(publish("1"))
	if err := publish("2"); err != nil {
		results <- core.ErrOutcomeUnknown // the link had already ended
	}
	f.wantError(<-results, core.ErrOutcomeUnknown)
	f.wantError(<-results, core.ErrOutcomeUnknown)
	f.wantError(<-interrupted, core.ErrOutcomeUnknown)
	f.AwaitLink(0, 1, true)
	f.wantError(publish("3"), core.ErrShardUnavailable)
	f.wantStored("q", 0, 0)
}

func TestStandardSendPrefersTheLocalPartition(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("all", standard())
	f.send(1, "all", numbered("m", 20)...)
	f.wantStored("all", 0, 20, 0)

	f.declare("elsewhere", standard(1, 2))
	f.send(0, "elsewhere", numbered("m", 20)...)
	if a, b := f.local(1, "elsewhere").Messages, f.local(2, "elsewhere").Messages; a == 0 || b == 0 || a+b != 20 {
		t.Errorf("the partitions hold %d and %d messages, want 20 spread over both", a, b)
	}
}

func TestFullPartitionPassesTheWholeBatchOn(t *testing.T) {
	f := newFixture(t, 3)
	cfg := standard()
	cfg.MaxMessages = 9
	f.declare("q", cfg)
	publish := func() error {
		batch := []core.Message{{Body: []byte("a")}, {Body: []byte("b")}}
		_, err := f.Client(1).Publish(t.Context(), "q", batch, nil)
		return err
	}
	for range 3 {
		f.must(publish())
	}
	f.wantStored("q", 2, 2, 2) // each partition has a third of the limit, so a second batch does not fit
	f.wantError(publish(), core.ErrQueueFull)
	f.wantStored("q", 2, 2, 2)
}

func TestDivertedSendDoesNotReadReusedBuffers(t *testing.T) {
	f := newFixture(t, 3)
	cfg := standard(1, 2)
	cfg.MaxMessages = 40
	f.declare("q", cfg)
	f.send(1, "q", numbered("fill", 20)...)
	var pending sync.WaitGroup
	for _, body := range numbered("m", 20) {
		buffer := []byte(body)
		pending.Add(1)
		f.must(f.Client(0).PublishAsync("q", []core.Message{{Body: buffer}}, func(_ []core.Published, err error) {
			defer pending.Done()
			if err != nil {
				t.Error(err)
			}
		}))
		clear(buffer)
	}
	pending.Wait()
	want := slices.Concat(numbered("fill", 20), numbered("m", 20))
	if got := slices.Sorted(slices.Values(f.consume(0, "q", 40))); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestStandardSendsContinueWhileShardsAreDown(t *testing.T) {
	f := newFixture(t, 4)
	f.declare("all", standard())
	f.declare("pair", standard(2, 3))
	f.stop(core.HomeShard)
	f.stop(2)
	f.send(1, "all", "a")
	f.send(1, "pair", numbered("m", 5)...)
	f.wantStored("all", 0, 1, 0, 0)
	f.wantStored("pair", 0, 0, 0, 5)

	// The copy of the catalog is stored, so it also serves a new primary.
	f.stop(1)
	f.restart(1)
	f.send(1, "pair", "b")
	f.must(f.tryDeclare(1, "pair", standard(2, 3)))
	f.consume(1, "pair", 6)
}

// groupOn returns a message group that a FIFO queue stores on the given shard.
func (f *fixture) groupOn(queue string, shard int) string {
	q, err := f.Client(shard).Queue(f.t.Context(), queue)
	f.must(err)
	for i := 0; ; i++ {
		if group := fmt.Sprint("group", i); q.Placement.ShardOf(group) == shard {
			return group
		}
	}
}

func TestFIFOGroupStaysOnOneShard(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", fifo())
	group, want := f.groupOn("q", 2), numbered("m", 30)
	for i, body := range want {
		f.must(f.trySend(i%3, "q", group, body))
	}
	f.must(f.trySend(0, "q", group, want[1])) // a duplicate, which first entered at another node
	f.wantStored("q", 0, 0, 30)

	f.stop(2)
	f.wantError(f.trySend(1, "q", group, "late"), core.ErrShardUnavailable)
	f.must(f.trySend(1, "q", f.groupOn("q", 0), "other"))
	f.consume(1, "q", 1)
	f.restart(2)
	if got := f.consume(1, "q", 30); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// The hash decides where stored messages are, so it must be the same in every version.
func TestGroupHashIsStable(t *testing.T) {
	p, got := settings.Placement{Sends: []int{0, 1, 2, 5}}, []int{}
	for _, group := range []string{"a", "b", "c", "d", "orders", "customer-17"} {
		got = append(got, p.ShardOf(group))
	}
	if want := []int{1, 1, 2, 1, 2, 5}; !slices.Equal(got, want) {
		t.Errorf("got shards %v, want %v", got, want)
	}
}

func TestSendsThatNeedOneShardAreRefused(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("fifo", fifo())
	f.declare("standard", standard())
	f.declare("single", standard(1))
	publish := func(queue string, msgs ...core.Message) error {
		_, err := f.Client(0).Publish(t.Context(), queue, msgs, nil)
		return err
	}
	// The batch is refused even though both groups happen to be on one shard.
	first := f.groupOn("fifo", 1)
	for i := 0; ; i++ {
		if other := fmt.Sprint("other", i); (settings.Placement{Sends: []int{0, 1}}).ShardOf(other) == 1 {
			f.wantError(publish("fifo", core.Message{Group: first}, core.Message{Group: other}), core.ErrCrossShard)
			break
		}
	}
	f.wantError(publish("standard", core.Message{Group: "g", StickyGroup: true}), core.ErrCrossShard)
	f.must(publish("standard", core.Message{Group: "g", Origin: core.OriginSQS}))
	f.must(publish("single", core.Message{Group: "g", StickyGroup: true}))
	f.wantStored("fifo", 0, 0)
}

// A queue's definition reaches the shards one after another, while clients may already use the queue.
func TestSendWaitsForTheDefinitionOfANewQueue(t *testing.T) {
	f := newFixture(t, 3)
	f.Network.Pause(0, 2)
	var running sync.WaitGroup
	defer running.Wait()
	run := func(operation func() error) {
		running.Go(func() {
			if err := operation(); err != nil {
				t.Error(err)
			}
		})
	}
	run(func() error { return f.tryDeclare(0, "q", standard(2)) })
	f.eventually("shard 1 has the queue", func() bool {
		_, err := f.Shard(1).Engine.Catalog().Route("q")
		return err == nil
	})
	for via := range 2 {
		run(func() error { return f.trySend(via, "q", "", "m") })
		run(func() error {
			tx := f.Client(via).Begin()
			if err := tx.Publish("q", core.Message{Body: []byte("m")}); err != nil {
				return err
			}
			_, err := tx.Commit(t.Context())
			return err
		})
	}
	time.Sleep(50 * time.Millisecond) // the sends should begin first
	f.Network.Heal(0, 2)
	running.Wait()
	f.wantStored("q", 0, 0, 4)
}

// While a queue moves from shard 1 to shard 2, either that shard or the sender on shard 3 learns of the move late.
func TestSendsContinueWhileAQueueMoves(t *testing.T) {
	for _, held := range []int{2, 3} {
		t.Run(fmt.Sprint("shard ", held, " is late"), func(t *testing.T) {
			f := newFixture(t, 4)
			f.declare("q", standard(1))
			f.Network.Pause(0, held)
			var moving sync.WaitGroup
			defer moving.Wait()
			moving.Go(func() {
				_, _ = f.Client(0).Configure(t.Context(), "q", func(cfg *settings.QueueConfig) error {
					cfg.Shards = settings.ShardSet{List: []int{2}}
					return nil
				})
			})
			f.eventually("the other shards have the new placement", func() bool {
				return !slices.ContainsFunc([]int{1, 2, 3}, func(shard int) bool {
					route, _ := f.Shard(shard).Engine.Catalog().Route("q")
					return shard != held && !slices.Equal(route.Sends, []int{2})
				})
			})
			time.AfterFunc(50*time.Millisecond, func() { f.Network.Heal(0, held) })
			f.send(3, "q", "a")
			f.consume(0, "q", 1)
		})
	}
}

func TestLargePublishWaitsForTheStoreWithoutBlockingTheLink(t *testing.T) {
	waiting, resume := make(chan int, 8), make(chan struct{})
	f := newFixture(t, 2, func(o *core.Options) {
		o.AwaitStore = func(_ <-chan struct{}, size int) {
			waiting <- size
			<-resume
		}
	})
	defer close(resume)
	f.declare("q", standard(0))
	c, large := f.Client(1), []core.Message{{Body: make([]byte, 300<<10)}}
	for name, publish := range map[string]func() error{
		"queue": func() error { return f.trySend(1, "q", "", string(large[0].Body)) },
		"topic": func() error {
			_, err := c.PublishTopic(t.Context(), core.TopicPublish{Topic: "t", Messages: large}, nil)
			return err
		},
		"transaction": func() error {
			tx := c.Begin()
			if err := tx.Publish("q", large[0]); err != nil {
				return err
			}
			_, err := core.Await(t.Context(), tx.CommitAsync)
			return err
		},
	} {
		result := make(chan error, 1)
		go func() { result <- publish() }()
		select {
		case <-waiting:
		case err := <-result:
			t.Fatalf("%s: the publish returned %v without waiting for the store", name, err)
		}
		small := make(chan error, 1)
		go func() { small <- f.trySend(1, "q", "", "small") }()
		f.eventually("a small message has passed the large one", func() bool { return len(small) > 0 })
		f.must(<-small)
		resume <- struct{}{}
		f.eventually("the large message is stored without a second wait", func() bool { return len(result) > 0 })
		f.must(<-result)
	}
}
