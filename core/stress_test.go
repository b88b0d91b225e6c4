package core_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
)

// stress runs many goroutines on one queue and tracks the deleted messages.
type stress struct {
	t    *testing.T
	n    *node
	name string
	fifo bool
	sels []*selector.Selector // optional selectors that together match every message
	want int
	ctx  context.Context // canceled once every message is deleted
	done context.CancelFunc

	mu      sync.Mutex
	deleted map[string]int // maps each deleted message's body to its position in the order of deletion
	next    map[string]int // next expected message number per FIFO group
}

// TestConcurrentUseLosesNothing runs concurrent senders and receivers on each kind of queue. Receivers cancel,
// disconnect while being woken, and release messages. The test checks that:
//   - Every message is deleted once.
//   - The messages of each FIFO group are deleted in order.
//   - The fake clock does not jump, which would mean that a receiver missed its wake-up and timed out.
func TestConcurrentUseLosesNothing(t *testing.T) { concurrentUse(t) }

// Every receiver in this test uses a selector. An unfiltered receiver would hide bugs by picking up any message that
// the selectors missed.
func TestConcurrentSelectorsLoseNothing(t *testing.T) {
	tier.Integration(t)
	concurrentUse(t, "JMSPriority < 3", "JMSPriority BETWEEN 3 AND 6", "JMSPriority > 6", "JMSTimestamp > 0")
}

func concurrentUse(t *testing.T, selectors ...string) {
	var sels []*selector.Selector
	for _, text := range selectors {
		sels = append(sels, parse(t, text))
	}
	for name, kind := range map[string]settings.QueueKind{"standard": settings.KindStandard, "fifo": settings.KindFIFO, "priority": settings.KindPriority} {
		for _, cacheBytes := range []int64{core.DefaultWindowBytes, 2000} {
			t.Run(fmt.Sprint(name, "/cache=", cacheBytes), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					n := &node{t: t, fs: vfs.NewMem(), tune: func(o *core.Options) { o.WindowBytes = cacheBytes }}
					n.open()
					defer n.close()
					cfg := settings.DefaultQueueConfig(kind)
					cfg.ContentDedup = true
					if _, _, err := n.client.Declare(t.Context(), name, cfg); err != nil {
						t.Fatal(err)
					}
					s := &stress{
						t: t, n: n, name: name, fifo: kind == settings.KindFIFO, want: 4 * 100, sels: sels,
						deleted: make(map[string]int), next: make(map[string]int),
					}
					s.ctx, s.done = context.WithCancel(t.Context())
					s.run()
				})
			})
		}
	}
}

func (s *stress) run() {
	stop := keepEvicting(s.n.engine)
	began := time.Now()
	var wg sync.WaitGroup
	for i := range 4 {
		wg.Go(func() { s.send(i) })
	}
	for i := range 12 {
		wg.Go(func() { s.receive(i, rand.New(rand.NewPCG(uint64(i), 1))) })
	}
	wg.Wait()
	stop()
	synctest.Wait()
	if took := time.Since(began); took > 10*time.Minute {
		s.t.Errorf("the run took %v, which suggests that a waiting receive was not woken for a message", took)
	}
	st, err := s.n.client.Stats(s.t.Context(), s.name)
	if err != nil || st.Messages != 0 || st.InFlight != 0 || st.Waiters != 0 {
		s.t.Errorf("Stats = %+v, %v; want no messages, leases or waiters", st, err)
	}
	if err := core.Audit(s.n.engine); err != nil {
		s.t.Error(err)
	}
}

// delayFor returns d, or 0 for the FIFO queue, which refuses a message with its own delay.
func delayFor(queue string, d time.Duration) time.Duration {
	if queue == "fifo" {
		return 0
	}
	return d
}

// send sends a hundred messages of one group.
func (s *stress) send(group int) {
	rng := rand.New(rand.NewPCG(uint64(group), 2))
	for i := 0; i < 100; {
		var batch []core.Message
		for range min(1+rng.IntN(5), 100-i) {
			batch = append(batch, core.Message{
				Body: fmt.Appendf(nil, "%d %d", group, i), Group: fmt.Sprint(group), Priority: message.PriorityOf(uint8(rng.IntN(10))),
				Delay: delayFor(s.name, time.Duration(rng.IntN(2))*20*time.Millisecond),
			})
			i++
		}
		if _, err := s.n.client.Publish(s.t.Context(), s.name, batch, nil); err != nil {
			s.t.Error(err)
			return
		}
		time.Sleep(time.Duration(rng.IntN(20)) * time.Millisecond)
	}
}

// receive consumes messages until all are deleted.
func (s *stress) receive(i int, rng *rand.Rand) {
	for {
		if s.ctx.Err() != nil {
			return
		}
		ctx, cancel := context.WithCancel(s.ctx)
		o := core.ReceiveOptions{Max: 1 + rng.IntN(4), Visibility: 30 * time.Second, Wait: time.Hour}
		if len(s.sels) > 0 {
			o.Selector = s.sels[i%len(s.sels)] // assign selectors round-robin, so that each one has a receiver
		}
		var owner *core.Owner
		switch rng.IntN(4) {
		case 0: // cancel the receive at a random time, possibly just as a message wakes it
			time.AfterFunc(time.Duration(rng.IntN(30))*time.Millisecond, cancel)
		case 1: // simulate a disconnected client
			o.Alive = func() bool { return rng.IntN(3) > 0 }
		case 2:
			owner = s.n.client.NewOwner()
			o.Owner = owner
			time.AfterFunc(time.Duration(rng.IntN(30))*time.Millisecond, func() {
				if err := owner.Release(nil); err != nil {
					s.t.Error(err)
				}
				cancel()
			})
		}
		s.mu.Lock()
		before := len(s.deleted)
		s.mu.Unlock()
		got, err := s.n.client.Receive(ctx, s.name, o, nil)
		if err != nil && !errors.Is(err, context.Canceled) {
			s.t.Error(err)
		}
		kept := true
		for i := range got {
			s.mu.Lock()
			if n, ok := s.deleted[string(got[i].Body)]; ok && n < before {
				s.t.Errorf("%q was deleted and is delivered again", got[i].Body)
			}
			s.mu.Unlock()
			kept = s.settle(rng, &got[i], kept || !s.fifo) && kept
		}
		cancel()
	}
}

// settle usually deletes the message, but sometimes requeues it. It reports whether the message was deleted.
//
// The kept argument is false if an earlier message of the same FIFO batch was requeued. The message is then always
// requeued too, so that the batch stays in order.
func (s *stress) settle(rng *rand.Rand, d *core.Delivery, kept bool) bool {
	x := core.Settlement{Receipt: d.Receipt, Action: core.SettleDelete}
	switch n := rng.IntN(8); {
	case n == 0 || !kept:
		x.Action = core.SettleRelease
	case n == 1:
		x.Action, x.Delay = core.SettleRelease, 10*time.Millisecond
	case n == 2:
		x.Action = core.SettleReject
	}
	body, group := string(d.Body), string(d.Group)
	s.mu.Lock()
	defer s.mu.Unlock()
	errs, err := s.n.client.Settle(s.t.Context(), s.name, []core.Settlement{x}, nil)
	if err != nil {
		s.t.Error(err)
		return false
	}
	if errs[0] != nil || x.Action != core.SettleDelete {
		return false // the message was requeued, or the session has ended
	}
	if owned := d.State.Flags&change.StateSession != 0; owned && s.stillStored(d) {
		return false
	}
	if _, ok := s.deleted[body]; ok {
		// This receiver's session has ended, which requeued the message. Another receiver has since deleted it.
		return false
	}
	s.deleted[body] = len(s.deleted)
	if s.fifo {
		var g, n int
		if _, err := fmt.Sscan(body, &g, &n); err != nil || s.next[group] != n {
			s.t.Errorf("deleted %q, want message %d of its group: %v", body, s.next[group], err)
		}
		s.next[group]++
	}
	if len(s.deleted) == s.want {
		s.done()
	}
	return true
}

// stillStored reports whether a message is still in the queue after a delete that returned no error. If the message was
// redelivered before the delete, the receipt was outdated and the engine silently ignored the delete.
func (s *stress) stillStored(d *core.Delivery) bool {
	var pos core.PeekPos
	for {
		got, next, err := s.n.client.Peek(s.t.Context(), s.name, pos, 100)
		if err != nil {
			s.t.Error(err)
			return false
		}
		for i := range got {
			if got[i].Seq == d.Seq {
				return true
			}
		}
		if next == pos {
			return false
		}
		pos = next
	}
}

// Declaring, purging and deleting queues that are in use must not panic, hang or leak.
func TestQueueChurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &node{t: t, fs: vfs.NewMem(), tune: func(o *core.Options) { o.WindowBytes = 200 }}
		n.opened = func(e *core.Engine) {
			core.SetMaxReturned(e, 2)
			core.SetMaxLanes(e, 1)
		}
		n.open()
		var wg sync.WaitGroup
		for i := range 8 {
			wg.Go(func() {
				rng := rand.New(rand.NewPCG(uint64(i), 3))
				owner := n.client.NewOwner()
				for range 150 {
					if err := randomQueueOp(t.Context(), n.client, rng, owner); err != nil && !errors.Is(err, core.ErrNoQueue) {
						t.Error(err)
						return
					}
				}
			})
		}
		wg.Wait()
		synctest.Wait()
		if err := core.Audit(n.engine); err != nil {
			t.Error(err)
		}
		names, err := n.client.Queues(t.Context(), "", "", 100)
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range names {
			if err := n.client.Delete(t.Context(), name); err != nil {
				t.Error(err)
			}
		}
		time.Sleep(10 * time.Minute) // wait until the data of deleted and purged queues has been removed
		synctest.Wait()
		if err := n.db.Reaps(func(q core.QID) bool {
			t.Errorf("the data of a purged or deleted queue (QID %d) was never removed from storage", q)
			return true
		}); err != nil {
			t.Error(err)
		}
		if err := core.Audit(n.engine); err != nil {
			t.Error(err)
		}
		n.close()
	})
}

// randomQueueOp performs a random operation on a queue that may not exist.
func randomQueueOp(ctx context.Context, c *core.Client, rng *rand.Rand, owner *core.Owner) error {
	name := []string{"standard", "fifo", "priority"}[rng.IntN(3)]
	switch n := rng.IntN(100); {
	case n < 10:
		kinds := map[string]settings.QueueKind{"standard": settings.KindStandard, "fifo": settings.KindFIFO, "priority": settings.KindPriority}
		cfg := settings.DefaultQueueConfig(kinds[name])
		cfg.ContentDedup = true
		cfg.Redelivery = settings.Redelivery{DeadLetterQueue: "standard", ClientTarget: "standard", MaxReceives: 2}
		_, _, err := c.Declare(ctx, name, cfg)
		return err
	case n < 13:
		return c.Delete(ctx, name)
	case n < 18:
		return c.Purge(ctx, name)
	case n < 50:
		msgs := make([]core.Message, 1+rng.IntN(20))
		for i := range msgs {
			msgs[i] = core.Message{
				Body: fmt.Appendf(nil, "%d", rng.Uint64()), Group: fmt.Sprint(rng.IntN(5)), Priority: message.PriorityOf(uint8(rng.IntN(10))),
				Delay: delayFor(name, time.Duration(rng.IntN(3))*100*time.Millisecond),
			}
		}
		_, err := c.Publish(ctx, name, msgs, nil)
		return err
	case n < 55:
		_, err := c.Stats(ctx, name)
		return err
	case n < 60:
		_, _, err := c.Peek(ctx, name, core.PeekPos{}, 50)
		return err
	case n < 65:
		time.Sleep(time.Duration(rng.IntN(1000)) * time.Millisecond)
		return nil
	}
	o := core.ReceiveOptions{Max: 1 + rng.IntN(10), Visibility: time.Duration(1+rng.IntN(500)) * time.Millisecond, Wait: time.Duration(rng.IntN(2)) * time.Second}
	if rng.IntN(3) == 0 {
		o.Owner = owner
	}
	got, err := c.Receive(ctx, name, o, nil)
	if err != nil {
		return err
	}
	var batch []core.Settlement
	for i := range got {
		batch = append(batch, core.Settlement{Receipt: got[i].Receipt, Action: core.SettleAction(rng.IntN(5))})
	}
	_, err = c.Settle(ctx, name, batch, nil)
	return err
}
