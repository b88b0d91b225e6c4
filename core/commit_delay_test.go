package core_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
)

// latencyCommitter simulates a slow disk by delaying each commit. It also records how many messages each commit stores.
type latencyCommitter struct {
	core.Committer
	delay    time.Duration
	messages []int
}

func (c *latencyCommitter) Submit(ch *change.Change, done func(change.Pos, error)) {
	n := 0
	for i := range ch.Edits {
		if ch.Edits[i].Kind == change.EditPutMessage {
			n++
		}
	}
	c.messages = append(c.messages, n)
	time.Sleep(c.delay)
	c.Committer.Submit(ch, done)
}

// openSlowNode starts a node with CommitDelay whose commits take 1 ms. The send function publishes one message.
func openSlowNode(t *testing.T) (slow *latencyCommitter, send func()) {
	slow = &latencyCommitter{delay: time.Millisecond}
	n := &node{t: t, fs: vfs.NewMem(), tune: func(o *core.Options) {
		slow.Committer = o.Committer
		o.Committer, o.CommitDelay = slow, 3*time.Millisecond
	}}
	n.open()
	t.Cleanup(n.close)
	if _, _, err := n.client.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
		t.Fatal(err)
	}
	return slow, func() {
		if _, err := n.client.Publish(t.Context(), "q", []core.Message{{Body: []byte("a")}}, nil); err != nil {
			t.Error(err)
		}
	}
}

// CommitDelay postpones a commit briefly so that more sends can join it. Here, many clients each send again soon after
// every acknowledgement, so they must share commits. With only one client, commits must not be postponed.
func TestBusyClientsShareCommits(t *testing.T) {
	const (
		clients, rounds = 50, 20
		think           = 150 * time.Microsecond // pause between an acknowledgement and the next send
	)
	synctest.Test(t, func(t *testing.T) {
		slow, send := openSlowNode(t)
		began := time.Now()
		send()
		if time.Since(began) != slow.delay {
			t.Errorf("a single send took %v, want the commit latency %v", time.Since(began), slow.delay)
		}
		began = time.Now()
		var wg sync.WaitGroup
		for range clients {
			wg.Go(func() {
				for range rounds {
					send()
					time.Sleep(think)
				}
			})
		}
		wg.Wait()
		// The clock is fake. A commit starts as soon as every client has sent, except in the first rounds.
		if took, limit := time.Since(began), (rounds+2)*(slow.delay+think); took > limit {
			t.Errorf("the sends took %v, want at most %v", took, limit)
		}
		full := 0
		for _, m := range slow.messages {
			if m == clients {
				full++
			}
		}
		if full < rounds-2 {
			t.Errorf("%d commits included a message from every client, want about %d; messages per commit: %v", full, rounds, slow.messages)
		}
	})
}

// Two clients that start at different times must not keep taking turns, with one commit for each send.
func TestTwoClientsShareCommits(t *testing.T) {
	const rounds = 20
	synctest.Test(t, func(t *testing.T) {
		slow, send := openSlowNode(t)
		before := len(slow.messages)
		var wg sync.WaitGroup
		for _, think := range []time.Duration{100 * time.Microsecond, 400 * time.Microsecond} {
			wg.Go(func() {
				for range rounds {
					time.Sleep(think)
					send()
				}
			})
		}
		wg.Wait()
		if commits := slow.messages[before:]; len(commits) > rounds+1 {
			t.Errorf("got %d commits, want at most %d; messages per commit: %v", len(commits), rounds+1, commits)
		}
	})
}

// A client that pauses for long after each send must rarely delay a client that sends continuously.
func TestCommitsRarelyWaitForSlowClient(t *testing.T) {
	const rounds = 100
	synctest.Test(t, func(t *testing.T) {
		slow, send := openSlowNode(t)
		before, began := len(slow.messages), time.Now()
		var wg sync.WaitGroup
		wg.Go(func() {
			for range rounds {
				time.Sleep(2200 * time.Microsecond)
				send()
			}
		})
		const think = 10 * time.Microsecond
		for range 3 * rounds {
			send()
			time.Sleep(think)
		}
		elapsed := time.Since(began)
		wg.Wait()
		// The clock is fake, so any time beyond commits and pauses was spent waiting for the slow client.
		needed := time.Duration(len(slow.messages)-before) * (slow.delay + think)
		if limit := needed + rounds/5*slow.delay/2; elapsed > limit {
			t.Errorf("the sends took %v, want at most %v", elapsed, limit)
		}
	})
}

// A deletion for which no client waits joins the next commit. It starts its own only after 5 ms, or if something else
// has to wait for it.
func TestLazyDeletionJoinsNextCommit(t *testing.T) {
	const maxDelay = 5 * time.Millisecond
	for name, c := range map[string]struct {
		queue  string
		action core.SettleAction
		then   func(n *node, s core.Settlement) error
		want   time.Duration
	}{
		"alone":   {queue: "q", want: maxDelay},
		"FIFO":    {queue: "q.fifo"},
		"release": {queue: "q", action: core.SettleRelease},
		"publish": {queue: "q", want: time.Millisecond, then: func(n *node, _ core.Settlement) error {
			_, err := n.client.Publish(context.Background(), "q", make([]core.Message, 1), nil)
			return err
		}},
		"repeated with a response": {queue: "q", want: time.Millisecond, then: func(n *node, s core.Settlement) error {
			_, err := n.client.Settle(context.Background(), "q", []core.Settlement{s}, nil)
			return err
		}},
		"CommitSoon": {queue: "q", want: time.Millisecond, then: func(n *node, _ core.Settlement) error {
			n.client.CommitSoon()
			return nil
		}},
		"shutdown": {queue: "q", want: time.Millisecond, then: func(n *node, _ core.Settlement) error {
			n.close()
			n.open()
			return nil
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := &node{t: t, fs: vfs.NewMem()}
				n.open()
				defer n.close()
				kind := settings.KindStandard
				if c.queue == "q.fifo" {
					kind = settings.KindFIFO
				}
				_, _, err := n.client.Declare(t.Context(), c.queue, settings.DefaultQueueConfig(kind))
				requireOK(t, err)
				// The second round starts while the timer of the first may still be armed.
				for round := range 2 {
					_, err = n.client.Publish(t.Context(), c.queue, []core.Message{{Group: "g", DedupID: fmt.Sprint(round)}}, nil)
					requireOK(t, err)
					got, err := n.client.Receive(t.Context(), c.queue, core.ReceiveOptions{Owner: n.client.NewOwner()}, nil)
					requireOK(t, err)
					synctest.Wait()
					s, began, took := core.Settlement{Receipt: got[0].Receipt, Action: c.action}, time.Now(), make(chan time.Duration, 1)
					requireOK(t, n.client.SettleAsync(c.queue, []core.Settlement{s}, core.CommitLazily, func(errs []error, err error) {
						if err = errors.Join(err, errors.Join(errs...)); err != nil {
							t.Error(err)
						}
						took <- time.Since(began)
					}))
					time.Sleep(time.Millisecond)
					if c.then != nil {
						requireOK(t, c.then(n, s))
					}
					if d := <-took; d != c.want {
						t.Errorf("round %d: the settlement was durable after %v, want %v", round, d, c.want)
					}
				}
			})
		})
	}
}

// lateCommitter reports each commit 50 ms late, without blocking Submit.
type lateCommitter struct{ core.Committer }

func (c lateCommitter) Submit(ch *change.Change, done func(change.Pos, error)) {
	c.Committer.Submit(ch, func(pos change.Pos, err error) {
		time.Sleep(50 * time.Millisecond)
		done(pos, err)
	})
}

// AsyncCommit takes the callbacks out of the open batch. A batch that is left empty must still bound the delay of the
// next lazy deletion.
func TestLazyDeletionIsCommittedAfterAnEmptiedBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &node{t: t, fs: vfs.NewCrashableMem(), tune: func(o *core.Options) {
			o.AsyncCommit, o.Committer = true, lateCommitter{o.Committer}
		}}
		n.open()
		defer n.close()
		_, _, err := n.client.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard))
		requireOK(t, err)
		_, err = n.client.Publish(t.Context(), "q", messagesWithBodies("a", "b"), nil)
		requireOK(t, err)
		time.Sleep(time.Second)
		got := expectBodies(t, n.client, "q", "a", "b")
		acknowledge := func(d core.Delivery) {
			requireOK(t, n.client.SettleAsync("q", []core.Settlement{{Receipt: d.Receipt}}, core.CommitLazily, func([]error, error) {}))
			time.Sleep(10 * time.Millisecond)
		}
		time.Sleep(time.Second)
		acknowledge(got[0])
		acknowledge(got[0]) // adds only a callback, because the first deletion is still being committed
		time.Sleep(time.Second)
		acknowledge(got[1])
		n.crash()
		time.Sleep(2 * time.Hour)
		expectBodies(t, n.client, "q")
	})
}

// sendLatency returns the mean latency of the sends that load makes, with LocalCommits and the given commit time.
func sendLatency(t *testing.T, commit, commitDelay time.Duration, load func(send func(messages int))) (mean time.Duration) {
	synctest.Test(t, func(t *testing.T) {
		n := &node{t: t, fs: vfs.NewMem(), tune: func(o *core.Options) {
			o.Committer, o.CommitDelay, o.LocalCommits = &latencyCommitter{Committer: o.Committer, delay: commit}, commitDelay, true
		}}
		n.open()
		defer n.close()
		_, _, err := n.client.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard))
		requireOK(t, err)
		var total, sends atomic.Int64
		load(func(messages int) {
			began := time.Now()
			if _, err := n.client.Publish(t.Context(), "q", make([]core.Message, messages), nil); err != nil {
				t.Error(err)
			}
			total.Add(int64(time.Since(began)))
			sends.Add(1)
		})
		mean = time.Duration(total.Load() / sends.Load())
	})
	return mean
}

func TestLocalCommitsWaitOnlyIfThatHelps(t *testing.T) {
	tier.SlowRace(t)
	const slow, fast = 2 * time.Millisecond, 500 * time.Microsecond
	synchronous := func(clients, messages int) func(func(int)) {
		return func(send func(int)) {
			var wg sync.WaitGroup
			for i := range clients {
				wg.Go(func() {
					for range 30 {
						time.Sleep(time.Duration(i+1) * 10 * time.Microsecond)
						send(messages)
					}
				})
			}
			wg.Wait()
		}
	}
	scheduled := func(send func(int)) {
		var wg sync.WaitGroup
		for range 4000 { // long enough for the waits to become rare
			time.Sleep(190 * time.Microsecond)
			wg.Go(func() { send(1) })
		}
		wg.Wait()
	}
	for _, c := range []struct {
		name     string
		commit   time.Duration
		load     func(func(int))
		min, max float64 // latency in fake time, relative to that without CommitDelay
	}{
		{"one client", slow, synchronous(1, 1), 1, 1},
		{"two clients", slow, synchronous(2, 1), 0.5, 0.65},
		{"32 clients", slow, synchronous(32, 1), 0.5, 0.65},
		{"fast disk", fast, synchronous(2, 1), 1, 1},
		{"many messages in flight", slow, synchronous(3, 100), 0.95, 1.05},
		{"fixed rate", slow, scheduled, 0.95, 1.05},
	} {
		with, without := sendLatency(t, c.commit, time.Second, c.load), sendLatency(t, c.commit, 0, c.load)
		if ratio := float64(with) / float64(without); ratio < c.min || ratio > c.max {
			t.Errorf("%s: a send takes %v with CommitDelay and %v without, want a ratio of %v to %v", c.name, with, without, c.min, c.max)
		}
	}
}
