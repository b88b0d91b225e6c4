package core_test

import (
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/settings"
)

// An idle queue is evicted from memory and reloaded when it is next used. A queue stays in memory while it has a
// waiting receive or an in-flight message.
func TestIdleQueuesAreEvicted(t *testing.T) {
	n := &node{t: t, fs: vfs.NewCrashableMem()}
	n.open()
	defer n.close()
	ctx := t.Context()
	for i := range 20 {
		name := fmt.Sprint("q", i)
		if _, _, err := n.client.Declare(ctx, name, settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
			t.Fatal(err)
		}
		if err := n.client.Bind(ctx, core.Binding{Filter: "t/#", Queue: name}); err != nil {
			t.Fatal(err)
		}
	}
	publish := func(want int) {
		t.Helper()
		got, err := n.client.PublishTopic(ctx, core.TopicPublish{Topic: "t/1", Messages: []core.Message{{Body: []byte("x")}}}, nil)
		if err != nil || got[0].Matched != want {
			t.Errorf("publish returned %v, %v; want %d matching queues", got, err, want)
		}
	}
	receive := func(name string, w *core.Watch, want int) {
		t.Helper()
		got, err := n.client.Receive(ctx, name, core.ReceiveOptions{Max: 10, Visibility: settings.MaxVisibility, Watch: w}, nil)
		if err != nil || len(got) != want {
			t.Errorf("received from queue %s: got %d messages (error %v), want %d", name, len(got), err, want)
		}
	}
	publish(20)
	called := make(chan struct{}, 1)
	watch := core.NewWatch(func() { called <- struct{}{} })
	receive("q0", watch, 1)
	receive("q1", nil, 1)
	receive("q0", watch, 0)
	core.Trim(n.engine)
	if got := core.Loaded(n.engine); got != 2 {
		t.Errorf("%d queues are in memory, want 2: q0 has a waiting receive and q1 has a message in flight", got)
	}
	publish(20)
	<-called
	receive("q0", watch, 1)
	receive("q1", nil, 1)
	receive("q2", nil, 2)
}

// stallingStore is a Store whose listings of queues wait for resume while stall is set.
type stallingStore struct {
	core.Store
	stall   atomic.Bool
	stalled atomic.Bool // a listing has had to wait
	resume  chan struct{}
}

// Names implements core.Store.
func (s *stallingStore) Names(prefix, after string, visit func(string, core.QID) bool) error {
	if s.stall.Load() {
		s.stalled.Store(true)
		<-s.resume
	}
	return s.Store.Names(prefix, after, visit)
}

// A sweep visits every stored queue, which can take many seconds. The limit on loaded queues must hold meanwhile.
func TestIdleQueuesAreEvictedDuringASweep(t *testing.T) {
	store := new(stallingStore)
	n := &node{tune: func(o *core.Options) {
		store.Store, store.resume = o.Store, make(chan struct{})
		o.Store = store
	}}
	onNode(t, n, func(t *testing.T, n *node) {
		defer close(store.resume)
		declareAll(t, n, "a", "b", "c")
		synctest.Wait()
		store.stall.Store(true)
		time.Sleep(90 * time.Second)
		if !store.stalled.Load() {
			t.Fatal("no sweep has started")
		}
		for _, name := range []string{"new1", "new2"} {
			core.LowerLoadedLimit(n.engine)
			declareAll(t, n, name)
			synctest.Wait()
		}
		if got := core.Loaded(n.engine); got > 2 {
			t.Errorf("%d queues are in memory, want at most the 2 new ones", got)
		}
	})
}

func reconfigure(t *testing.T, n *node, name string, edit func(*settings.QueueConfig)) {
	t.Helper()
	if _, err := n.client.Configure(t.Context(), name, func(c *settings.QueueConfig) error { edit(c); return nil }); err != nil {
		t.Fatal(err)
	}
}

// Dead letters wait for their turn without the source's lock. If the source were evicted and reloaded meanwhile, the
// old object would overwrite the stored counters. An evicted dead-letter queue must not be mistaken for a missing one.
func TestDeadLetteringPreventsEviction(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		ctx := t.Context()
		declareAll(t, n, "dead")
		reconfigure(t, n, "q", func(c *settings.QueueConfig) {
			c.Redelivery = settings.Redelivery{DeadLetterQueue: "dead", MaxReceives: 1}
		})
		publish(t, n, core.Message{Body: make([]byte, 200<<10)})
		take(t, n, core.ReceiveOptions{Max: 1, Visibility: time.Second})
		time.Sleep(2 * time.Second)

		release := core.HoldDeadLetters(n.engine, "q")
		var receiver sync.WaitGroup
		receiver.Go(func() {
			if got, err := n.client.Receive(ctx, "q", core.ReceiveOptions{Max: 1}, nil); err != nil || len(got) > 0 {
				t.Errorf("Receive = %d messages, %v; want none", len(got), err)
			}
		})
		synctest.Wait()
		core.Trim(n.engine)
		if !core.IsLoaded(n.engine, "q") {
			t.Error("the source was evicted while dead letters were waiting")
		}
		publish(t, n, core.Message{Body: []byte("later"), Delay: time.Minute}) // the waiting receive must not take it
		release()
		receiver.Wait()

		awaitEviction(t, n)
		expectOnce(t, n, "later", "q")
		if got := count(t, n, "dead", map[string]int{}); got != 1 {
			t.Errorf("the dead-letter queue has %d messages, want 1", got)
		}
	})
}

func expectOnce(t *testing.T, n *node, body string, queues ...string) {
	t.Helper()
	for _, name := range queues {
		if got := readyIn(t, n, name); !slices.Equal(got, []string{body}) {
			t.Errorf("queue %s delivered %q, want %q once", name, got, body)
		}
	}
}

// trimmingStore is a Store that evicts all idle queues whenever a queue is loaded. An operation on a few queues then
// sees the same evictions as an operation on tens of thousands of queues.
type trimmingStore struct {
	core.Store
	engine atomic.Pointer[core.Engine] // nil turns the evictions off
	loads  atomic.Int64
}

// QueueID implements core.Store.
func (s *trimmingStore) QueueID(name string) (core.QID, error) {
	if e := s.engine.Load(); e != nil {
		if s.loads.Add(1) > 1000 {
			return 0, errors.New("the same queues are loaded again and again")
		}
		core.Trim(e)
	}
	return s.Store.QueueID(name)
}

// An operation must finish, and store one copy in each queue, although its own loads make the engine evict queues.
func TestOperationOnManyQueuesSurvivesEvictions(t *testing.T) {
	var queues []string
	for i := range 40 {
		queues = append(queues, fmt.Sprint("target", i))
	}
	toTopic := core.TopicPublish{Topic: "a/b", Messages: []core.Message{text("x")}}
	transact := func(t *testing.T, n *node, stage func(*core.Tx) error) {
		tx := n.client.Begin()
		staged := stage(tx)
		if _, err := tx.Commit(t.Context()); staged != nil || err != nil {
			t.Fatal(errors.Join(staged, err))
		}
	}
	for name, operation := range map[string]func(*testing.T, *node){
		"topic":      func(t *testing.T, n *node) { publishTo(t, n, toTopic) },
		"forwarding": func(t *testing.T, n *node) { publish(t, n, text("x")) },
		"topic in a transaction": func(t *testing.T, n *node) {
			transact(t, n, func(tx *core.Tx) error { return tx.PublishTopic(toTopic) })
		},
		"subscriptions": func(t *testing.T, n *node) {
			service := n.engine.Client(core.Principal{Broker: true, OwnedPrefixes: []string{"service"}})
			unchanged := func(o *core.Offer) core.Copy { return core.Copy{Message: o.Message} }
			for _, q := range queues {
				if _, err := service.Subscribe(core.Subscription{Topic: "service", Queue: q, Copy: unchanged}, nil); err != nil {
					t.Fatal(err)
				}
			}
			publishTo(t, n, core.TopicPublish{Topic: "service", Messages: toTopic.Messages})
		},
		"queues in a transaction": func(t *testing.T, n *node) {
			transact(t, n, func(tx *core.Tx) (err error) {
				for _, q := range queues {
					err = errors.Join(err, tx.Publish(q, text("x")))
				}
				return err
			})
		},
	} {
		// The queues that are already loaded are evicted between two of the operation's lookups.
		for _, loaded := range []int{0, len(queues) / 2} {
			t.Run(fmt.Sprintf("%s/%d loaded", name, loaded), func(t *testing.T) {
				store := new(trimmingStore)
				n := &node{tune: func(o *core.Options) { store.Store, o.Store = o.Store, store }}
				onNode(t, n, func(t *testing.T, n *node) {
					declareAll(t, n, append([]string{"detour", "relay"}, queues...)...)
					for _, q := range queues {
						for _, filter := range []string{"a/b", "a/+", "a/#"} {
							if err := n.client.Bind(t.Context(), core.Binding{Filter: filter, Queue: q}); err != nil {
								t.Fatal(err)
							}
						}
					}
					// A message to q reaches the relay on two paths, and must be published once.
					reconfigure(t, n, "q", func(c *settings.QueueConfig) { c.Forwarding.CopyTo = []string{"relay", "detour"} })
					reconfigure(t, n, "detour", func(c *settings.QueueConfig) { c.Forwarding.ForwardTo = "relay" })
					reconfigure(t, n, "relay", func(c *settings.QueueConfig) { c.Forwarding.PublishTopic = toTopic.Topic })
					core.Trim(n.engine)
					declareAll(t, n, append([]string{"q", "relay"}, queues[:loaded]...)...)

					store.engine.Store(n.engine)
					operation(t, n)
					store.engine.Store(nil)

					core.Trim(n.engine)
					if core.Loaded(n.engine) != 0 {
						t.Errorf("%d queues cannot be evicted after the operation", core.Loaded(n.engine))
					}
					expectOnce(t, n, "x", queues...)
				})
			})
		}
	}
}

// A queue that is evicted while a client declares it still exists. Creating it again would orphan its messages.
func TestDeclareDuringEvictionKeepsTheQueue(t *testing.T) {
	n := &node{t: t, fs: vfs.NewCrashableMem()}
	n.open()
	defer n.close()
	declareAll(t, n, "q")
	publish(t, n, text("x"))
	var clients sync.WaitGroup
	for range 16 {
		clients.Go(func() {
			for range 2000 {
				core.Trim(n.engine)
				if _, created, err := n.client.Declare(t.Context(), "q", settings.QueueConfig{}); created || err != nil {
					t.Errorf("Declare of an existing queue: created = %v, error = %v", created, err)
					return
				}
			}
		})
	}
	clients.Wait()
	if got := take(t, n, core.ReceiveOptions{Max: 1}); len(got) != 1 {
		t.Error("the queue has lost its message")
	}
}

// keepEvicting evicts idle queues in a loop until stop is called. It pauses now and then, so that fake time can advance.
func keepEvicting(e *core.Engine) (stop func()) {
	var running sync.WaitGroup
	stopped := make(chan struct{})
	running.Go(func() {
		for pause := 50 * time.Microsecond; ; pause += pause / 2 {
			for range 3 {
				core.Trim(e)
				runtime.Gosched()
			}
			select {
			case <-stopped:
				return
			case <-time.After(pause):
			}
		}
	})
	return func() {
		close(stopped)
		running.Wait()
	}
}

// A client with one reply queue per request must not accumulate those queues, or the charges for their leases.
func TestSessionForgetsClosedQueues(t *testing.T) {
	for name, end := range map[string]func(*testing.T, *node, core.Receipt) error{
		"deleted": func(t *testing.T, n *node, _ core.Receipt) error { return n.client.Delete(t.Context(), "q") },
		"purged":  func(t *testing.T, n *node, _ core.Receipt) error { return n.client.Purge(t.Context(), "q") },
		"evicted": func(t *testing.T, n *node, r core.Receipt) error {
			_, err := n.client.Settle(t.Context(), "q", []core.Settlement{{Receipt: r}}, nil)
			awaitEviction(t, n)
			return err
		},
	} {
		onNode(t, new(node), func(t *testing.T, n *node) {
			o := n.client.NewOwner()
			publish(t, n, text("x"))
			err := end(t, n, take(t, n, core.ReceiveOptions{Owner: o})[0].Receipt)
			if got := core.QueuesOf(o); got != 0 || err != nil {
				t.Errorf("the session still refers to %d %s queues (error %v)", got, name, err)
			}
		})
	}
}

// Whenever evictions and sweeps happen, a queue must drop exactly the messages that exceed its limit, without delay.
func TestTrimIsExactDuringEvictions(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		n.ok(n.declare("ann", "a-q", settings.QueueConfig{MaxMessages: 10, Overflow: settings.OverflowDropOldest}))
		for round := range int64(5) {
			stop := keepEvicting(n.engine)
			n.ok(n.send("ann", "a-q", numbered(0, 1200)...))
			n.holds("a-q", 10)
			n.discarded(discard.Overflow, 1200*(round+1)-10)
			stop()
			time.Sleep(time.Minute)
		}
	})
}
