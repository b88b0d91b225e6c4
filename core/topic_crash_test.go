package core_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/storage"
)

// TestFanOutIsAllOrNothing crashes a node at random while publishing to topics. After recovery:
//   - Each acknowledged message must be in all of its queues.
//   - Any other message must be in all of its queues or in none.
//   - Queues must keep messages in the order published.
//   - A topic's retained message must be the latest one that survived the crash.
func TestFanOutIsAllOrNothing(t *testing.T) {
	tier.SlowRace(t)
	for seed := range runBudgetOf(t, 40).seeds() {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { newFanOutDriver(t, seed).run() })
		})
	}
}

// fanOutDriver holds the state of one run of TestFanOutIsAllOrNothing. Every run uses the same topics and queues.
type fanOutDriver struct {
	t       *testing.T
	rng     *rand.Rand
	latency *latency
	fs      *vfs.MemFS
	db      *storage.DB
	engine  *core.Engine
	client  *core.Client
	owner   *core.Owner
	sent    []*fanSent
	pending int // publishes started since the node opened
}

// fanSent records a publish. The message body starts with the number of the publish.
type fanSent struct {
	topic   string
	also    string // an additional queue that gets the message in the same transaction
	retain  bool
	acked   atomic.Bool
	deleted []string // queues from which the message was deleted
}

// fanQueues returns the topic filters of each queue.
func fanQueues() map[string][]string {
	return map[string][]string{
		"all": {"#"}, "some": {"t/0", "t/1"}, "plus": {"+/0", "t/+"}, "fifo": {"t/0", "t/2"}, "priority": {"t/#"}, "plain": nil,
		"to-topic": nil, "to-queue": nil,
	}
}

// fanRoutes returns the routes of the test's forwarding queues, by queue name. These queues store no messages.
func fanRoutes() map[string]settings.Forwarding {
	return map[string]settings.Forwarding{
		"to-topic": {CopyTo: []string{"plain"}, PublishTopic: "{a}/{b}"}, "to-queue": {CopyTo: []string{"plain"}, ForwardTo: "some"},
	}
}

func newFanOutDriver(t *testing.T, seed uint64) *fanOutDriver {
	w := &fanOutDriver{t: t, rng: rand.New(rand.NewPCG(seed, 9)), fs: vfs.NewCrashableMem()}
	w.latency = &latency{rng: rand.New(rand.NewPCG(seed, 1)), max: pick(w.rng, time.Millisecond, 4*time.Millisecond, 30*time.Millisecond)}
	w.open()
	for name, filters := range fanQueues() {
		cfg := settings.DefaultQueueConfig(map[string]settings.QueueKind{"fifo": settings.KindFIFO, "priority": settings.KindPriority}[name])
		cfg.Forwarding = fanRoutes()[name]
		if _, _, err := w.client.Declare(t.Context(), name, cfg); err != nil {
			t.Fatal(err)
		}
		for _, f := range filters {
			if err := w.client.Bind(t.Context(), core.Binding{Filter: f, Queue: name}); err != nil {
				t.Fatal(err)
			}
		}
	}
	w.openMemory()
	return w
}

func (w *fanOutDriver) open() {
	quiet := slog.New(slog.NewTextHandler(io.Discard, nil))
	w.latency.withoutDelay(func() {
		db, boot, err := storage.Open(storage.Options{
			Dir: "data", FS: &slowFS{FS: w.fs, delay: w.latency.delay}, Logger: quiet,
			Profile: storage.Profile{MemTableBytes: 64 << 10, CacheBytes: 1 << 20},
		})
		if err != nil {
			w.t.Fatal(err)
		}
		w.db = db
		if w.engine, err = core.Open(core.Options{Store: db, Committer: db, Boot: boot, Logger: quiet}); err != nil {
			w.t.Fatal(err)
		}
	})
	w.client = w.engine.Client(core.Principal{})
	w.owner = w.client.NewOwner()
	w.pending = 0
}

// openMemory creates a memory queue and binds it to all topics. The queue must not survive a crash.
func (w *fanOutDriver) openMemory() {
	cfg := settings.QueueConfig{Kind: settings.KindMemory, MaxMessages: 5, Overflow: settings.OverflowDropOldest}
	if _, err := w.client.DeclareMemory("memory", cfg, w.owner, nil); err != nil {
		w.t.Fatal(err)
	}
	if err := w.client.Bind(w.t.Context(), core.Binding{Filter: "#", Queue: "memory"}); err != nil {
		w.t.Fatal(err)
	}
}

func (w *fanOutDriver) stop() {
	if err := w.engine.Close(); err != nil {
		w.t.Errorf("close engine: %v", err)
	}
	synctest.Wait()
	w.latency.withoutDelay(func() {
		if err := w.db.Close(); err != nil {
			w.t.Errorf("close storage: %v", err)
		}
	})
}

func (w *fanOutDriver) run() {
	for range 300 {
		switch n := w.rng.IntN(100); {
		case n < 3:
			w.crash()
		case n < 4:
			w.stop()
			w.open()
			w.openMemory()
			w.check()
		case n < 20:
			time.Sleep(time.Duration(w.rng.Int64N(int64(20 * time.Millisecond))))
		case n < 30:
			w.consume()
		default:
			w.publish()
		}
	}
	w.crash()
	w.stop()
}

// publish sends the next numbered message, usually asynchronously.
func (w *fanOutDriver) publish() {
	n := len(w.sent)
	s := &fanSent{topic: pick(w.rng, "t/0", "t/1", "t/2", "u/0"), retain: w.rng.IntN(3) == 0}
	w.sent = append(w.sent, s)
	m := core.Message{Body: fmt.Appendf(nil, "%d %s", n, make([]byte, pick(w.rng, 0, 100, 1000, maxSlowBodyBytes))), Priority: 4}
	p := core.TopicPublish{Topic: s.topic, Messages: []core.Message{m}, Retain: s.retain}
	w.pending++
	ack := func(err error) {
		if !errors.Is(err, core.ErrStopped) {
			s.acked.Store(err == nil)
		}
	}
	switch w.rng.IntN(10) {
	case 0:
		_, err := w.client.PublishTopic(context.Background(), p, nil)
		ack(err)
	case 2:
		s.also, s.retain = "plain", false
		a, b, _ := strings.Cut(s.topic, "/")
		m.Attributes = []core.Attribute{{Name: "a", Value: []byte(a)}, {Name: "b", Value: []byte(b)}}
		w.send("to-topic", m, ack)
	case 3:
		s.topic, s.also, s.retain = "", "plain", false
		w.send("to-queue", m, ack)
	case 1:
		s.also = "plain"
		tx := w.client.Begin()
		if err := errors.Join(tx.PublishTopic(p), tx.Publish("plain", m)); err != nil {
			w.t.Fatal(err)
		}
		if err := tx.CommitAsync(func(_ []core.Published, err error) { ack(err) }); err != nil {
			w.t.Fatal(err)
		}
	default:
		if err := w.client.PublishTopicAsync(p, func(_ []core.TopicResult, err error) { ack(err) }); err != nil {
			w.t.Fatal(err)
		}
	}
}

// send sends m to a queue that forwards its messages. Half of the sends use a transaction.
func (w *fanOutDriver) send(queue string, m core.Message, ack func(error)) {
	done := func(_ []core.Published, err error) { ack(err) }
	if w.rng.IntN(2) == 0 {
		if err := w.client.PublishAsync(queue, []core.Message{m}, done); err != nil {
			w.t.Fatal(err)
		}
		return
	}
	tx := w.client.Begin()
	if err := errors.Join(tx.Publish(queue, m), tx.CommitAsync(done)); err != nil {
		w.t.Fatal(err)
	}
}

// consume deletes some messages from a random queue.
func (w *fanOutDriver) consume() {
	name := pick(w.rng, "all", "some", "plus", "fifo", "priority", "plain", "memory")
	got, err := w.client.Receive(w.t.Context(), name, core.ReceiveOptions{Max: 1 + w.rng.IntN(5), Visibility: time.Minute}, nil)
	if err != nil {
		w.t.Fatal(err)
	}
	for i := range got {
		if w.rng.IntN(2) > 0 {
			continue
		}
		if _, err := w.client.Settle(w.t.Context(), name, []core.Settlement{{Receipt: got[i].Receipt}}, nil); err != nil {
			w.t.Fatal(err)
		}
		s := w.sent[number(w.t, &got[i].Stored)]
		s.deleted = append(s.deleted, name)
	}
}

func number(t *testing.T, m *core.Stored) int {
	digits, _, _ := strings.Cut(string(m.Body), " ")
	n, err := strconv.Atoi(digits)
	if err != nil {
		t.Fatalf("body %.20q does not start with a message number", m.Body)
	}
	return n
}

// crash simulates a power failure and reopens the node.
func (w *fanOutDriver) crash() {
	cfg := vfs.CrashCloneCfg{UnsyncedDataPercent: pick(w.rng, 0, 30, 70, 100)}
	if cfg.UnsyncedDataPercent > 0 {
		cfg.RNG = rand.New(rand.NewPCG(w.rng.Uint64(), 2))
	}
	acked := make([]bool, len(w.sent))
	for i, s := range w.sent {
		acked[i] = s.acked.Load()
	}
	clone := w.fs.CrashClone(cfg)
	w.stop()
	for i, s := range w.sent {
		// The crash happened when the disk was cloned, so an acknowledgement that arrived later does not count.
		s.acked.Store(acked[i])
	}
	w.fs = clone
	w.open()
	w.check()
	w.openMemory()
}

// check verifies the contents of the queues after a crash. A publish that survived this crash must survive later
// crashes too, so check marks each surviving publish as acknowledged.
func (w *fanOutDriver) check() {
	found := make([][]string, len(w.sent))
	for name := range fanQueues() {
		last := -1
		var pos core.PeekPos
		for {
			got, next, err := w.client.Peek(w.t.Context(), name, pos, 50)
			if err != nil {
				w.t.Fatal(err)
			}
			for i := range got {
				n := number(w.t, &got[i].Stored)
				if name != "fifo" && n <= last { // the FIFO queue keeps order only within each topic
					w.t.Errorf("queue %s is out of order: message %d follows message %d", name, n, last)
				}
				last = n
				found[n] = append(found[n], name)
			}
			if next == pos {
				break
			}
			pos = next
		}
	}
	kept := map[string]int{}
	for n, s := range w.sent {
		want := s.deleted
		if s.acked.Load() || len(found[n]) > 0 {
			want = slices.Clone(s.queues())
			s.acked.Store(true)
		}
		want = slices.DeleteFunc(slices.Clone(want), func(q string) bool { return slices.Contains(s.deleted, q) })
		slices.Sort(want)
		slices.Sort(found[n])
		if !slices.Equal(found[n], want) {
			w.t.Errorf("message %d, published to %s, is in queues %v, want %v (acknowledged=%t)", n, s.topic, found[n], want, s.acked.Load())
		}
		if s.retain && s.acked.Load() {
			kept[s.topic] = n
		}
	}
	err := w.client.Retained().Visit(w.t.Context(), "#", "", func(topic string, m *core.Stored) bool {
		if n := number(w.t, m); kept[topic] != n {
			w.t.Errorf("the retained message of topic %s is number %d, want %d", topic, n, kept[topic])
		}
		delete(kept, topic)
		return true
	})
	if err != nil || len(kept) > 0 {
		w.t.Errorf("listing retained messages returned error %v and omitted %v", err, kept)
	}
}

// queues returns the queues that should receive the publish.
func (s *fanSent) queues() []string {
	of := map[string][]string{
		"t/0": {"all", "fifo", "plus", "priority", "some"}, "t/1": {"all", "plus", "priority", "some"},
		"t/2": {"all", "fifo", "plus", "priority"}, "u/0": {"all", "plus"}, "": {"some"},
	}
	out := slices.Clone(of[s.topic])
	if s.also != "" {
		out = append(out, s.also)
	}
	return out
}
