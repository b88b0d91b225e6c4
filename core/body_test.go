package core_test

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/settings"
)

// largeBody returns a body so large that a publish to several queues stores it once instead of once per queue.
func largeBody(name string) []byte {
	return append([]byte(name+" "), bytes.Repeat([]byte("x"), 1000)...)
}

// openFanOut opens a node with standard queues bound to "a/#".
func openFanOut(t *testing.T, n *node, queues ...string) {
	t.Helper()
	if n.fs == nil {
		n.fs = vfs.NewMem()
	}
	n.open()
	declareAll(t, n, queues...)
	for _, q := range queues {
		if err := n.client.Bind(t.Context(), core.Binding{Filter: "a/#", Queue: q}); err != nil {
			t.Fatal(err)
		}
	}
}

func publishTo(t *testing.T, n *node, p core.TopicPublish) core.TopicResult {
	t.Helper()
	out, err := n.client.PublishTopic(t.Context(), p, nil)
	if err != nil || len(out) != len(p.Messages) {
		t.Fatalf("publish returned %v, %v; want one result per message", out, err)
	}
	return out[0]
}

// segmentCounts returns the reference counts of the stored body segments.
func segmentCounts(t *testing.T, n *node) (counts []uint64) {
	t.Helper()
	err := n.db.Segments(func(_ core.QID, v []byte) bool {
		count, err := core.DecodeSegment(v)
		if err != nil {
			t.Error(err)
		}
		counts = append(counts, count)
		return true
	})
	if err != nil {
		t.Error(err)
	}
	return counts
}

// takeBody receives one message, checks its body and settles it.
func takeBody(t *testing.T, n *node, queue string, want []byte, action core.SettleAction) {
	t.Helper()
	got, err := n.client.Receive(t.Context(), queue, core.ReceiveOptions{Max: 1, Visibility: time.Minute}, nil)
	if err != nil || len(got) != 1 || !bytes.Equal(got[0].Body, want) {
		t.Fatalf("queue %s delivered %d messages (error %v), want one with the expected %d-byte body; deliveries: %v", queue, len(got), err, len(want), got)
	}
	errs, err := n.client.Settle(t.Context(), queue, []core.Settlement{{Receipt: got[0].Receipt, Action: action}}, nil)
	if err != nil || errs[0] != nil {
		t.Fatalf("settle in queue %s: entry errors %v, call error %v; want none", queue, errs, err)
	}
}

// putCounter counts how many shared message bodies are written to storage, and the total size of all values written.
type putCounter struct{ bodies, bytes atomic.Int64 }

func (p *putCounter) watch(n *node) {
	n.gate.seen = func(c *change.Change) {
		for i := range c.Edits {
			if c.Edits[i].Kind == change.EditPutBody {
				p.bodies.Add(1)
			}
			p.bytes.Add(int64(len(c.Edits[i].Value)))
		}
	}
}

func TestLargeFanOutBodyIsStoredOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &node{t: t}
		openFanOut(t, n, "q0", "q1", "q2", "q3", "q4", "q5")
		defer func() { n.close() }()
		var puts putCounter
		puts.watch(n)
		body := largeBody("once")
		publishTo(t, n, core.TopicPublish{SkipFull: true, Topic: "a/b", Messages: []core.Message{{Body: body}}})
		synctest.Wait()
		if bodies, size := puts.bodies.Load(), puts.bytes.Load(); bodies != 1 || size > int64(len(body)+6*150) {
			t.Errorf("stored %d bodies and %d bytes for 6 copies of a %d-byte body, want the body stored once", bodies, size, len(body))
		}
		if got := segmentCounts(t, n); !slices.Equal(got, []uint64{6}) {
			t.Errorf("body segments have reference counts %v, want one segment with 6 references", got)
		}
		takeBody(t, n, "q0", body, core.SettleDelete) // served from memory
		takeBody(t, n, "q1", body, core.SettleRelease)
		takeBody(t, n, "q1", body, core.SettleDelete) // reread from storage
		n.close()
		n.open()
		takeBody(t, n, "q2", body, core.SettleDelete) // read from storage after the restart
		got, _, err := n.client.Peek(t.Context(), "q3", core.PeekPos{}, 10)
		if err != nil || len(got) != 1 || !bytes.Equal(got[0].Body, body) {
			t.Errorf("peek q3 = %v, %v; want one message with the published body", got, err)
		}
		if err := n.client.Purge(t.Context(), "q3"); err != nil {
			t.Fatal(err)
		}
		if err := n.client.Delete(t.Context(), "q4"); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if got := segmentCounts(t, n); !slices.Equal(got, []uint64{1}) {
			t.Errorf("body segments have reference counts %v, want one segment with 1 reference", got)
		}
		takeBody(t, n, "q5", body, core.SettleDelete)
		time.Sleep(time.Minute)
		if got := segmentCounts(t, n); len(got) != 0 {
			t.Errorf("body segments remain, with reference counts %v; want all of them removed", got)
		}
	})
}

func TestSmallFanOutsAndSmallBodiesAreCopied(t *testing.T) {
	for _, c := range []struct {
		queues, bytes int
		bodies        int64
	}{{3, 512, 0}, {4, 511, 0}, {4, 512, 1}} {
		n := &node{t: t}
		var queues []string
		for i := range c.queues {
			queues = append(queues, fmt.Sprint("q", i))
		}
		openFanOut(t, n, queues...)
		var puts putCounter
		puts.watch(n)
		publishTo(t, n, core.TopicPublish{SkipFull: true, Topic: "a/b", Messages: []core.Message{{Body: make([]byte, c.bytes)}}})
		if got := puts.bodies.Load(); got != c.bodies {
			t.Errorf("publishing %d bytes to %d queues stored %d shared bodies, want %d", c.bytes, c.queues, got, c.bodies)
		}
		n.close()
	}
}

func TestOnlyStoredCopiesShareBodies(t *testing.T) {
	n := &node{t: t}
	openFanOut(t, n, "q0", "q1", "q2", "full")
	defer n.close()
	if _, err := n.client.Configure(t.Context(), "full", func(c *settings.QueueConfig) error {
		c.MaxMessages, c.Overflow = 1, settings.OverflowReject
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	owner := n.client.NewOwner()
	if _, err := n.client.DeclareMemory("memory", settings.DefaultQueueConfig(settings.KindMemory), owner, nil); err != nil {
		t.Fatal(err)
	}
	if err := n.client.Bind(t.Context(), core.Binding{Filter: "a/#", Queue: "memory"}); err != nil {
		t.Fatal(err)
	}
	body := largeBody("memory")
	sendAll(t, n.client, "full", text("there is no room for more"))
	var puts putCounter
	puts.watch(n)
	if got := publishTo(t, n, core.TopicPublish{SkipFull: true, Topic: "a/b", Messages: []core.Message{{Body: body}}}); got.Matched != 4 || got.Full != 1 {
		t.Errorf("publish result = %+v, want 4 matched queues and 1 full queue", got)
	}
	if got := puts.bodies.Load(); got != 0 {
		t.Errorf("a publish to three durable queues stored %d shared bodies, want 0", got)
	}
	if err := n.client.Purge(t.Context(), "full"); err != nil {
		t.Fatal(err)
	}
	publishTo(t, n, core.TopicPublish{SkipFull: true, Topic: "a/b", Messages: []core.Message{{Body: body}}})
	if got := puts.bodies.Load(); got != 1 {
		t.Errorf("a publish to four durable queues stored %d shared bodies, want 1", got)
	}
	for range 2 {
		takeBody(t, n, "memory", body, core.SettleDelete)
	}
	if err := owner.Release(nil); err != nil {
		t.Fatal(err)
	}
	if got := segmentCounts(t, n); !slices.Equal(got, []uint64{4}) {
		t.Errorf("body segments have reference counts %v, want one segment with 4 references", got)
	}
}

func TestMovesPreserveSharedBodies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &node{t: t}
		openFanOut(t, n, "q0", "q1", "q2", "q3")
		defer func() { n.close() }()
		declareAll(t, n, "dead", "other")
		if _, err := n.client.Configure(t.Context(), "q0", func(c *settings.QueueConfig) error {
			c.Redelivery = settings.Redelivery{DeadLetterQueue: "dead", MaxReceives: 10}
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		var puts putCounter
		puts.watch(n)
		body := largeBody("moved")
		publishTo(t, n, core.TopicPublish{SkipFull: true, Topic: "a/b", Messages: []core.Message{{Body: body, Attributes: []core.Attribute{{Name: "k", Value: []byte("v")}}}}})
		takeBody(t, n, "q0", body, core.SettleDeadLetter)
		mustStartMove(t, n, core.MoveOptions{Source: "dead", Destination: "other"})
		time.Sleep(time.Second)
		if got := segmentCounts(t, n); !slices.Equal(got, []uint64{4}) || puts.bodies.Load() != 1 {
			t.Errorf("body segments have reference counts %v and %d bodies were stored; want one segment with 4 references, and 1 body", got, puts.bodies.Load())
		}
		got, _, err := n.client.Peek(t.Context(), "other", core.PeekPos{}, 1)
		if err != nil || len(got) != 1 || len(slices.Collect(got[0].Attributes)) != 1 || !bytes.Equal(got[0].Body, body) {
			t.Fatalf("Peek of queue \"other\" = %v, %v; want one message with its body and attribute", got, err)
		}
		takeBody(t, n, "other", body, core.SettleRelease)
		n.close()
		n.open()
		takeBody(t, n, "other", body, core.SettleDelete)
		if got := segmentCounts(t, n); !slices.Equal(got, []uint64{3}) {
			t.Errorf("body segments have reference counts %v, want one segment with 3 references", got)
		}
	})
}

func TestRetainedMessageOutlivesSharedBody(t *testing.T) {
	n := &node{t: t}
	openFanOut(t, n, "q0", "q1", "q2", "q3")
	defer func() { n.close() }()
	body := largeBody("kept")
	publishTo(t, n, core.TopicPublish{SkipFull: true, Topic: "a/b", Retain: true, Messages: []core.Message{{Body: body}}})
	n.close()
	n.open()
	for _, q := range []string{"q0", "q1", "q2", "q3"} {
		takeBody(t, n, q, body, core.SettleDelete)
	}
	shown := 0
	err := n.client.Retained().Visit(t.Context(), "a/b", "", func(_ string, m *core.Stored) bool {
		shown++
		if !bytes.Equal(m.Body, body) {
			t.Errorf("retained body = %.40q, want the published body", m.Body)
		}
		return true
	})
	if err != nil || shown != 1 {
		t.Errorf("%d retained messages, %v; want 1", shown, err)
	}
}

func TestFIFOAndTransactionsShareBodies(t *testing.T) {
	n := &node{t: t}
	openFanOut(t, n, "q0", "q1", "q2")
	defer func() { n.close() }()
	for _, name := range []string{"a.fifo", "b.fifo"} {
		if _, _, err := n.client.Declare(t.Context(), name, settings.DefaultQueueConfig(settings.KindFIFO), core.Binding{Filter: "a/#"}); err != nil {
			t.Fatal(err)
		}
	}
	var puts putCounter
	puts.watch(n)
	first, second := largeBody("first"), largeBody("second")
	tx := n.client.Begin()
	for _, body := range [][]byte{first, second} {
		if err := tx.PublishTopic(core.TopicPublish{SkipFull: true, Topic: "a/b", Messages: []core.Message{{Body: body, TTL: time.Hour}}}); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := tx.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got := segmentCounts(t, n); !slices.Equal(got, []uint64{10}) || puts.bodies.Load() != 2 {
		t.Errorf("body segments have reference counts %v and %d bodies were stored; want one segment with 10 references, and 2 bodies", got, puts.bodies.Load())
	}
	takeBody(t, n, "a.fifo", first, core.SettleDelete)
	n.close()
	n.open()
	takeBody(t, n, "a.fifo", second, core.SettleDelete)
	takeBody(t, n, "b.fifo", first, core.SettleDelete)
	takeBody(t, n, "b.fifo", second, core.SettleDelete)
}

// damaged is a Store that corrupts shared bodies on read.
type damaged struct {
	core.Store
	body func(v []byte) []byte
}

func (d *damaged) Body(segment core.QID, s core.Seq) ([]byte, error) {
	v, err := d.Store.Body(segment, s)
	return d.body(v), err
}

func TestCorruptBodyIsNotDelivered(t *testing.T) {
	for name, damage := range map[string]func(v []byte) []byte{
		"missing":       func([]byte) []byte { return nil },
		"empty":         func([]byte) []byte { return []byte{} },
		"cut":           func(v []byte) []byte { return v[:len(v)-1] },
		"other version": func(v []byte) []byte { return append([]byte{2}, v[1:]...) },
	} {
		n := &node{t: t}
		openFanOut(t, n, "q0", "q1", "q2", "q3")
		publishTo(t, n, core.TopicPublish{SkipFull: true, Topic: "a/b", Messages: []core.Message{{Body: largeBody("lost")}}})
		n.close()
		n.tune = func(o *core.Options) { o.Store = &damaged{o.Store, damage} }
		n.open()
		got, err := n.client.Receive(t.Context(), "q0", core.ReceiveOptions{Max: 1, Visibility: time.Minute}, nil)
		if len(got) != 0 || err != nil {
			t.Errorf("%s: receive = %v, %v; want no messages", name, got, err)
		}
		shown, _, err := n.client.Peek(t.Context(), "q1", core.PeekPos{}, 1)
		if len(shown) != 0 || err != nil {
			t.Errorf("%s: peek = %v, %v; want no messages", name, shown, err)
		}
		if page, err := n.client.Search(t.Context(), "q1", core.SearchOptions{}); page.Matched != 0 || page.Damaged != 1 || err != nil {
			t.Errorf("%s: search = %+v, %v; want one damaged message", name, page, err)
		}
		if st, err := n.client.Stats(t.Context(), "q0"); err != nil || st.Messages != 1 {
			t.Errorf("%s: Stats = %+v, %v; want the corrupt message to stay in the queue", name, st, err)
		}
		n.close()
	}
}

// delayedAcks is a Committer that can hold back its completion callbacks.
type delayedAcks struct {
	core.Committer
	mu      sync.Mutex
	held    bool
	waiting []func()
}

// Submit implements core.Committer.
func (l *delayedAcks) Submit(c *change.Change, done func(change.Pos, error)) {
	l.Committer.Submit(c, func(pos change.Pos, err error) {
		l.mu.Lock()
		defer l.mu.Unlock()
		if l.held {
			l.waiting = append(l.waiting, func() { done(pos, err) })
			return
		}
		done(pos, err)
	})
}

func (l *delayedAcks) hold() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.held = true
}

func (l *delayedAcks) release() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.held = false
	for _, ack := range l.waiting {
		ack()
	}
	l.waiting = nil
}

// A body segment is removed when it is both unreferenced and closed to new bodies. The segment must not be removed
// twice if the two conditions are met by overlapping commits:
//  1. One Change deletes the last message that refers to the segment.
//  2. Before that Change is acknowledged, a second Change closes the segment.
func TestEmptySegmentIsRemovedOnce(t *testing.T) {
	for range 10 {
		synctest.Test(t, func(t *testing.T) {
			late := new(delayedAcks)
			n := &node{t: t, tune: func(o *core.Options) {
				late.Committer, o.Committer = o.Committer, late
				core.SetSegmentBytes(o, 1)
			}}
			queues := []string{"q0", "q1", "q2", "q3"}
			openFanOut(t, n, queues...)
			defer n.close()
			first, second := largeBody("first"), largeBody("second")
			publishTo(t, n, core.TopicPublish{SkipFull: true, Topic: "a/b", Messages: []core.Message{{Body: first}}})
			for _, q := range queues[:3] {
				takeBody(t, n, q, first, core.SettleDelete)
			}
			got, err := n.client.Receive(t.Context(), "q3", core.ReceiveOptions{Max: 1, Visibility: time.Minute}, nil)
			if err != nil || len(got) != 1 {
				t.Fatalf("q3 delivered %v, %v; want one message", got, err)
			}
			synctest.Wait()
			late.hold()
			err = n.client.SettleAsync("q3", []core.Settlement{{Receipt: got[0].Receipt}}, core.CommitNow, func([]error, error) {})
			if err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			p := core.TopicPublish{SkipFull: true, Topic: "a/b", Messages: []core.Message{{Body: second}}}
			if err := n.client.PublishTopicAsync(p, func([]core.TopicResult, error) {}); err != nil {
				t.Fatal(err)
			}
			late.release()
			time.Sleep(time.Minute)
			if got := segmentCounts(t, n); !slices.Equal(got, []uint64{4}) {
				t.Errorf("reference counts are %v, want only the 4 references from the second publish", got)
			}
		})
	}
}

// When too many messages await redelivery, the engine drops their leases from memory and keeps them only in storage.
// Deleting such a message must still release its reference to the shared body.
func TestDeletingSpilledLeaseReleasesBody(t *testing.T) {
	n := &node{t: t, opened: func(e *core.Engine) { core.SetMaxReturned(e, 1) }}
	openFanOut(t, n, "q0", "q1", "q2", "q3")
	defer func() { n.close() }()
	msgs := make([]core.Message, 5)
	for i := range msgs {
		msgs[i].Body = largeBody(strconv.Itoa(i))
	}
	if _, err := n.client.PublishTopic(t.Context(), core.TopicPublish{SkipFull: true, Topic: "a/b", Messages: msgs}, nil); err != nil {
		t.Fatal(err)
	}
	got, err := n.client.Receive(t.Context(), "q0", core.ReceiveOptions{Max: 10, Visibility: core.Immediately}, nil)
	if err != nil || len(got) != len(msgs) {
		t.Fatalf("q0 delivered %d messages, %v; want all published messages", len(got), err)
	}
	n.close()
	n.open()
	for i := range got {
		errs, err := n.client.Settle(t.Context(), "q0", []core.Settlement{{Receipt: got[i].Receipt}}, nil)
		if err != nil || errs[0] != nil {
			t.Fatalf("delete: entry errors %v, call error %v; want none", errs, err)
		}
	}
	if got := segmentCounts(t, n); !slices.Equal(got, []uint64{15}) {
		t.Errorf("body segments have reference counts %v, want one segment with 15 references", got)
	}
}

// scanHook calls a function before the state of a queue is read, as a collection of shared bodies does for each queue.
type scanHook struct {
	core.Store
	before func(core.QID)
}

func (s scanHook) QueueState(q core.QID) ([]byte, error) {
	s.before(q)
	return s.Store.QueueState(q)
}

func TestWaitingMessagesKeepOnlyTheirOwnBodies(t *testing.T) {
	for _, variant := range []string{"plain", "restart", "move during the scan"} {
		t.Run(variant, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var moveAt atomic.Uint64
				n := &node{t: t}
				n.tune = func(o *core.Options) {
					core.SetSegmentBytes(o, 10_000)
					o.Store = scanHook{o.Store, func(q core.QID) {
						if moveAt.CompareAndSwap(uint64(q), 0) {
							_, _ = n.client.StartMove(t.Context(), core.MoveOptions{Source: "waiting", Destination: "q0"})
							time.Sleep(time.Second)
						}
					}}
				}
				openFanOut(t, n, "q0", "q1", "q2", "q3")
				defer func() { n.close() }()
				waiting, _, err := n.client.Declare(t.Context(), "waiting", settings.QueueConfig{}, core.Binding{Filter: "a/0"})
				if err != nil {
					t.Fatal(err)
				}
				for i := range 101 {
					body := largeBody(fmt.Sprint(i))
					publishTo(t, n, core.TopicPublish{Topic: fmt.Sprint("a/", i%10), Messages: []core.Message{{Body: body}}})
					for q := range 4 {
						takeBody(t, n, fmt.Sprint("q", q), body, core.SettleDelete)
					}
				}
				holder := "waiting"
				switch variant {
				case "restart":
					n.close()
					n.open()
				case "move during the scan":
					holder = "q0"
					moveAt.Store(uint64(waiting.QID))
					core.CollectBodies(n.engine)
					core.CollectBodies(n.engine)
				}
				if holder == "waiting" {
					time.Sleep(121 * time.Second)
				}
				synctest.Wait()
				stored := 0
				err = n.db.Segments(func(segment core.QID, _ []byte) bool {
					return n.db.SegmentBodies(segment, func(core.Seq) bool {
						stored++
						return true
					}) == nil
				})
				if err != nil || stored != 11 {
					t.Errorf("%d bodies are stored for 11 messages: %v", stored, err)
				}
				core.DropCache(n.engine, holder)
				for i := range 11 {
					takeBody(t, n, holder, largeBody(fmt.Sprint(10*i)), core.SettleDelete)
				}
			})
		})
	}
}
