package core_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
)

const (
	mixedClients = 4
	mixedCalls   = 120 // of each client between two crashes
	mixedCrashes = 2
	mixedTimeout = 30 * time.Second // only a hang exceeds it

	purgedQueue = "purged"
)

var (
	mixedQueues = []string{"plain", "other", "selected", "grouped", purgedQueue, "memory", "memory2"}
	// mixedTopics maps each topic to the queues that are bound to it.
	mixedTopics = map[string][]string{
		"stored": {"plain", "other"}, "unstored": {"memory", "memory2"}, "both": {"plain", "memory"},
	}
)

// TestMixedTraffic has concurrent clients send persistent and non-persistent messages to stored queues, memory queues and
// topics, while the disk stalls at random and loses power. Type mixedHistory has the checks.
//
// It uses real time, so that memory batches race with commits. A seed therefore repeats the calls, but not their timing.
// For LEASEMQ_SEED and LEASEMQ_SEEDS, see TestCrashModel.
func TestMixedTraffic(t *testing.T) {
	for seed := range crashSeeds(t, 200) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			r := newMixedRun(t, seed)
			defer func() { r.node.close() }()
			for i := 0; i <= mixedCrashes && !t.Failed(); i++ {
				r.round(i < mixedCrashes)
			}
		})
	}
}

type mixedRun struct {
	t        *testing.T
	rng      *rand.Rand
	node     *node
	history  *mixedHistory
	diskLost atomic.Bool
}

func newMixedRun(t *testing.T, seed uint64) *mixedRun {
	r := &mixedRun{
		t: t, rng: rand.New(rand.NewPCG(seed, 0)),
		history: &mixedHistory{t: t, newest: map[mixedStream]int{}, awaited: map[int][]*mixedMessage{}},
	}
	r.node = &node{t: t, fs: vfs.NewCrashableMem(), tune: func(o *core.Options) {
		o.WindowBytes = pick[int64](r.rng, 0, 1, 2<<10)
		o.Committer = &stallingDisk{next: o.Committer, rng: r.newRand(), run: r}
	}}
	r.node.open()
	return r
}

func (r *mixedRun) newRand() *rand.Rand { return rand.New(rand.NewPCG(r.rng.Uint64(), 0)) }

// succeeded reports whether err is nil. An error fails the test unless the disk has been lost.
func (r *mixedRun) succeeded(what string, err error) bool {
	if err != nil && !r.diskLost.Load() {
		r.history.failf("%s: %v", what, err)
	}
	return err == nil
}

// stallingDisk is a Committer that delays commits at random. It does not block Submit, so commits can overlap.
type stallingDisk struct {
	next     core.Committer
	rng      *rand.Rand
	run      *mixedRun
	previous chan struct{} // closed once the latest Change has been reported
}

func (d *stallingDisk) Submit(c *change.Change, done func(change.Pos, error)) {
	delay := pick(d.rng, 0, 0, 100*time.Microsecond, time.Millisecond, 5*time.Millisecond)
	previous, reported := d.previous, make(chan struct{})
	d.previous = reported
	go func() {
		if previous != nil {
			<-previous
		}
		time.Sleep(delay)
		if d.run.diskLost.Load() {
			done(0, errNoDisk)
			close(reported)
			return
		}
		d.next.Submit(c, func(pos change.Pos, err error) {
			if err == nil {
				d.run.history.committed(c)
			}
			done(pos, err)
			close(reported)
		})
	}()
}

// declare creates the queues and bindings that are missing, and returns the session of the consumers.
func (r *mixedRun) declare() *core.Owner {
	c := r.node.client
	owner := c.NewOwner()
	for _, queue := range mixedQueues {
		var err error
		if inMemory(queue) {
			_, err = c.DeclareMemory(queue, settings.QueueConfig{Kind: settings.KindMemory}, owner, func() {})
		} else {
			_, _, err = c.Declare(r.t.Context(), queue, settings.QueueConfig{})
		}
		r.succeeded("declare "+queue, err)
	}
	for topic, queues := range mixedTopics {
		for _, queue := range queues {
			r.succeeded("bind "+queue, c.Bind(r.t.Context(), core.Binding{Filter: topic, Queue: queue}))
		}
	}
	return owner
}

// round runs the clients once. It either crashes in the middle, or waits until all messages have been consumed.
func (r *mixedRun) round(crash bool) {
	owner := r.declare()
	ctx, cancel := context.WithCancel(r.t.Context())
	defer cancel()
	leases := make(chan mixedLease, 1<<16) // never fills, so that consumers do not wait for clients
	var consumers, senders, all sync.WaitGroup
	for _, c := range mixedConsumers(r.t) {
		consumers.Go(func() { r.consume(ctx, c, owner, leases) })
	}
	var callbacks atomic.Int64
	for id := range mixedClients {
		c := &mixedClient{run: r, id: id, rng: r.newRand(), client: r.node.engine.Client(core.Principal{}), pending: &callbacks}
		c.crashes = crash && id == 0
		senders.Add(1)
		all.Go(func() {
			c.sendAll(leases)
			senders.Done()
			c.settleAll(ctx, leases)
		})
	}
	pause := time.Duration(r.rng.IntN(20)) * time.Millisecond
	senders.Go(func() { r.purge(pause) })
	senders.Wait()

	noCallbacks := func() error {
		if n := callbacks.Load(); n != 0 {
			return fmt.Errorf("%d callbacks have not run", n)
		}
		return nil
	}
	if !crash {
		r.await(noCallbacks)
		r.await(r.history.unconsumed)
	}
	cancel()
	all.Wait()
	r.await(noCallbacks)
	if crash {
		r.succeeded("close", r.node.engine.Close()) // ends receives that wait for a commit
	}
	consumers.Wait()
	if crash {
		r.diskLost.Store(false)
		r.node.crash()
		r.history.crashed()
	}
}

// await fails the test unless check soon returns nil.
func (r *mixedRun) await(check func() error) {
	began := time.Now()
	for err := check(); err != nil && !r.t.Failed(); err = check() {
		if time.Since(began) > mixedTimeout {
			r.t.Error(err)
		}
		time.Sleep(time.Millisecond)
	}
}

func (r *mixedRun) purge(pause time.Duration) {
	h := r.history
	for range 2 {
		time.Sleep(pause)
		h.update(func() { h.purgesBegun++ })
		ok := r.succeeded("purge", r.node.client.Purge(r.t.Context(), purgedQueue))
		h.update(func() {
			h.purgesEnded++
			if ok {
				h.lastPurge = h.purgesEnded
			}
		})
	}
}

// mixedConsumer is the only consumer of a queue, or of the messages that match a selector.
type mixedConsumer struct {
	queue    string
	selector *selector.Selector
}

func mixedConsumers(t *testing.T) (all []*mixedConsumer) {
	for _, queue := range mixedQueues {
		if queue != "selected" {
			all = append(all, &mixedConsumer{queue: queue})
		}
	}
	for _, text := range []string{"JMSPriority > 4", "JMSPriority <= 4"} {
		sel, err := selector.Parse(text)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, &mixedConsumer{queue: "selected", selector: sel})
	}
	return all
}

type mixedLease struct {
	queue   string
	receipt core.Receipt
	state   *mixedCopy
}

// consume receives until ctx ends. Its receives outlast mixedTimeout, so that a missed wake-up fails the test.
func (r *mixedRun) consume(ctx context.Context, c *mixedConsumer, owner *core.Owner, leases chan<- mixedLease) {
	o := core.ReceiveOptions{Max: 5, Wait: 2 * mixedTimeout, Owner: owner, Selector: c.selector}
	for {
		lastPurge := r.history.purged()
		got, err := r.node.client.Receive(ctx, c.queue, o, nil)
		if ctx.Err() != nil || !r.succeeded("receive from "+c.queue, err) {
			return
		}
		for i := range got {
			state := r.history.delivered(c, &got[i], lastPurge)
			if c.queue == purgedQueue { // a purge may end the lease at any time, and then a settlement has no order
				r.history.update(func() { state.deleting = true })
				deletion := []core.Settlement{{Receipt: got[i].Receipt}}
				r.succeeded("delete", r.node.client.SettleAsync(c.queue, deletion, core.CommitLazily, func([]error, error) {}))
				continue
			}
			leases <- mixedLease{queue: c.queue, receipt: got[i].Receipt, state: state}
		}
	}
}

// mixedClient makes asynchronous calls, like a connection that both publishes and consumes.
type mixedClient struct {
	run     *mixedRun
	id      int
	rng     *rand.Rand
	client  *core.Client
	crashes bool // the disk is lost during the calls of this client

	calls    int64
	finished atomic.Int64  // number of the newest call that has succeeded
	pending  *atomic.Int64 // callbacks of all clients that have not run
}

// call makes an asynchronous call, and checks that its callback runs once and in order.
func (c *mixedClient) call(what string, start func(done func(error)) error, onSuccess func()) {
	c.calls++
	n := c.calls
	var called atomic.Bool
	c.pending.Add(1)
	done := func(err error) {
		if called.Swap(true) {
			c.run.history.failf("%s: the callback ran twice", what)
		}
		if c.run.succeeded(what, err) {
			if previous := c.finished.Swap(n); previous != n-1 && !c.run.diskLost.Load() {
				c.run.history.failf("%s: the callback of call %d followed that of call %d", what, n, previous)
			}
			onSuccess()
		}
		c.pending.Add(-1)
	}
	if err := start(done); err != nil {
		done(err)
	}
}

func (c *mixedClient) sendAll(leases <-chan mixedLease) {
	persistentPercent := pick(c.rng, 0, 5, 50)
	crashAt := c.rng.IntN(mixedCalls)
	for i := range mixedCalls {
		if c.crashes && i == crashAt {
			c.run.diskLost.Store(true)
		}
		c.send(c.rng.IntN(100) < persistentPercent)
		time.Sleep(pick(c.rng, 0, 0, 0, 50*time.Microsecond, 500*time.Microsecond))
		select {
		case l := <-leases:
			c.settle(l)
		default:
		}
	}
}

func (c *mixedClient) send(persistent bool) {
	h := c.run.history
	msg := core.Message{
		Body: make([]byte, pick(c.rng, 0, 0, 200, 1500)), NonPersistent: !persistent,
		Priority: message.PriorityOf(uint8(c.rng.IntN(10))),
	}
	var m *mixedMessage
	acknowledged := func() { h.acknowledged(m) }
	queue := pick(c.rng, mixedQueues...)
	switch kind := c.rng.IntN(10); {
	case kind < 2:
		topic := "unstored"
		if persistent {
			topic = pick(c.rng, "stored", "both")
		}
		m = h.send(c.id, &msg, mixedTopics[topic]...)
		c.call("publish to "+topic, func(done func(error)) error {
			p := core.TopicPublish{Topic: topic, Messages: []core.Message{msg}}
			return c.client.PublishTopicAsync(p, func(_ []core.TopicResult, err error) { done(err) })
		}, acknowledged)
	case kind < 4 && persistent:
		m = h.send(c.id, &msg, queue)
		c.call("transaction on "+queue, func(done func(error)) error {
			tx := c.client.Begin()
			if err := tx.Publish(queue, msg); err != nil {
				return err
			}
			return tx.CommitAsync(func(_ []core.Published, err error) { done(err) })
		}, acknowledged)
	default:
		if queue == "grouped" {
			msg.Group = pick(c.rng, "", "", "", "", "x", "y")
		}
		if c.rng.IntN(50) == 0 {
			msg.Body = make([]byte, 70<<10) // large enough to start a second commit while one is in flight
		}
		m = h.send(c.id, &msg, queue)
		c.call("send to "+queue, func(done func(error)) error {
			return c.client.PublishAsync(queue, []core.Message{msg}, func(_ []core.Published, err error) { done(err) })
		}, acknowledged)
	}
}

func (c *mixedClient) settleAll(ctx context.Context, leases <-chan mixedLease) {
	for {
		select {
		case l := <-leases:
			c.settle(l)
		case <-ctx.Done():
			return
		}
	}
}

// settle deletes a message, or sometimes returns it to its queue.
func (c *mixedClient) settle(l mixedLease) {
	h := c.run.history
	s := core.Settlement{Receipt: l.receipt, Action: core.SettleDelete}
	if c.rng.IntN(20) == 0 {
		s.Action = core.SettleUnseen
	}
	deletes := s.Action == core.SettleDelete
	h.update(func() { l.state.leased, l.state.deleting = deletes, deletes })
	when := pick(c.rng, core.CommitNow, core.CommitLazily)
	c.call("settle on "+l.queue, func(done func(error)) error {
		return c.client.SettleAsync(l.queue, []core.Settlement{s}, when, func(errs []error, err error) {
			done(errors.Join(err, errors.Join(errs...)))
		})
	}, func() {
		h.update(func() { l.state.deleted = l.state.deleted || deletes })
	})
}
