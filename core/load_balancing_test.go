package core_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// workerPool runs workers that receive in a loop and records their messages.
type workerPool struct {
	t    *testing.T
	n    *node
	mu   sync.Mutex
	got  [][]string
	work sync.WaitGroup
	ctx  context.Context
	done func(d *core.Delivery) core.SettleAction // decides how to settle each delivery; if nil, messages stay in flight
}

// withWorkers starts workers on queue "q". Each string in the list describes one worker:
//   - "poll" receives up to 10 messages, like SQS.
//   - "push" receives up to 64 with sticky groups, like STOMP.
//   - "watch" receives up to 64 through a Watch, like MQTT.
//   - Any other string is the selector that the worker receives with.
func withWorkers(t *testing.T, kind settings.QueueKind, workers []string, do func(t *testing.T, c *workerPool)) {
	t.Helper()
	onNode(t, new(node), func(t *testing.T, n *node) {
		if err := n.client.Delete(t.Context(), "q"); err != nil {
			t.Fatal(err)
		}
		if _, _, err := n.client.Declare(t.Context(), "q", settings.DefaultQueueConfig(kind)); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		c := &workerPool{t: t, n: n, got: make([][]string, len(workers)), ctx: ctx}
		for i, kind := range workers {
			c.work.Go(func() { c.receive(i, kind) })
			synctest.Wait()
		}
		do(t, c)
		synctest.Wait()
		if err := core.Audit(n.engine); err != nil {
			t.Error(err)
		}
		cancel()
		c.work.Wait()
	})
}

func (c *workerPool) receive(i int, kind string) {
	o := core.ReceiveOptions{Max: 64, Visibility: time.Hour, Wait: time.Hour}
	called := make(chan struct{}, 1)
	switch kind {
	case "poll":
		o.Max = 10
	case "push":
		o.Consumer, o.Owner = c.n.client.NewStickyConsumer(), c.n.client.NewOwner()
	case "watch":
		o.Watch = core.NewWatch(func() { called <- struct{}{} })
		defer o.Watch.Cancel()
	default:
		o.Selector = parse(c.t, kind)
	}
	for {
		got, err := c.n.client.Receive(c.ctx, "q", o, nil)
		if c.ctx.Err() != nil {
			return
		}
		if err != nil {
			c.t.Error(err)
			return
		}
		c.mu.Lock()
		for j := range got {
			c.got[i] = append(c.got[i], string(got[j].Body))
		}
		c.mu.Unlock()
		c.settle(got)
		if o.Watch != nil && len(got) == 0 {
			select {
			case <-called:
			case <-c.ctx.Done():
				return
			}
		}
	}
}

func (c *workerPool) settle(got []core.Delivery) {
	if c.done == nil || len(got) == 0 {
		return
	}
	var batch []core.Settlement
	for i := range got {
		batch = append(batch, core.Settlement{Receipt: got[i].Receipt, Action: c.done(&got[i])})
	}
	if errs, err := c.n.client.Settle(c.ctx, "q", batch, nil); c.ctx.Err() == nil && errors.Join(append(errs, err)...) != nil {
		c.t.Error(errs, err)
	}
}

// counts returns how many messages each worker has received. Only bodies with the given prefix are counted.
func (c *workerPool) counts(prefix string) (n []int) {
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, got := range c.got {
		k := 0
		for _, body := range got {
			if len(body) >= len(prefix) && body[:len(prefix)] == prefix {
				k++
			}
		}
		n = append(n, k)
	}
	return n
}

// Waiting workers must each get the same number of messages, whatever their batch size and whether they receive like an
// SQS, STOMP or MQTT consumer.
func TestWaitingWorkersShareMessages(t *testing.T) {
	for _, workers := range [][]string{
		{"push", "push", "push", "push"},
		{"watch", "watch", "watch", "watch"},
		{"poll", "push", "watch", "poll"},
	} {
		for _, batch := range []int{1, 2, 40} {
			t.Run(fmt.Sprint(workers, batch), func(t *testing.T) {
				withWorkers(t, settings.KindStandard, workers, func(t *testing.T, c *workerPool) {
					for range 40 / batch {
						publish(t, c.n, colored(batch, "red")...)
						synctest.Wait()
					}
					if got := c.counts(""); !slices.Equal(got, []int{10, 10, 10, 10}) {
						t.Errorf("messages per worker = %v, want 10 each", got)
					}
				})
			})
		}
	}
}

// When several workers are waiting on a priority queue, each must receive the same number of messages.
func TestWaitingWorkersSharePriorityQueue(t *testing.T) {
	withWorkers(t, settings.KindPriority, []string{"watch", "watch", "watch", "watch"}, func(t *testing.T, c *workerPool) {
		publish(t, c.n, colored(40, "red")...)
		if got := c.counts(""); !slices.Equal(got, []int{10, 10, 10, 10}) {
			t.Errorf("messages per worker = %v, want 10 each", got)
		}
	})
}

// A FIFO queue gives each waiting worker the same number of message groups and never splits a group.
func TestWaitingWorkersShareGroups(t *testing.T) {
	withWorkers(t, settings.KindFIFO, []string{"watch", "watch", "watch", "watch"}, func(t *testing.T, c *workerPool) {
		var msgs []core.Message
		for i := range 40 {
			msgs = append(msgs, core.Message{Body: fmt.Append(nil, i), Group: fmt.Sprint(i % 8), DedupID: fmt.Sprint(i)})
		}
		publish(t, c.n, msgs...)
		if got := c.counts(""); !slices.Equal(got, []int{10, 10, 10, 10}) {
			t.Errorf("messages per worker = %v, want 10 each", got)
		}
	})
}

// One worker has a selector and the other has none. They take turns receiving the messages that match the selector. All
// other messages go to the worker without a selector.
func TestSelectorSharesMatchesWithPlainReceivers(t *testing.T) {
	for _, kind := range []string{"push", "watch", "poll"} {
		for _, batch := range []int{1, 2, 20} {
			t.Run(fmt.Sprint(kind, batch), func(t *testing.T) {
				withWorkers(t, settings.KindStandard, []string{"color = 'red'", kind}, func(t *testing.T, c *workerPool) {
					for range 40 / batch {
						publish(t, c.n, colored(batch, "red")...)
						synctest.Wait()
						publish(t, c.n, colored(batch, "blue")...)
						synctest.Wait()
					}
					if red, blue := c.counts("red"), c.counts("blue"); !slices.Equal(red, []int{20, 20}) || !slices.Equal(blue, []int{0, 40}) {
						t.Errorf("messages per worker: red %v, blue %v; want [20 20] and [0 40]", red, blue)
					}
				})
			})
		}
	}
}

// Workers with and without a selector also take turns receiving the messages of a single FIFO group.
func TestSelectorSharesFIFOGroupWithPlainReceivers(t *testing.T) {
	withWorkers(t, settings.KindFIFO, []string{"color = 'red'", "watch", "poll"}, func(t *testing.T, c *workerPool) {
		c.done = func(*core.Delivery) core.SettleAction { return core.SettleDelete }
		for i := range 60 {
			m := colored(1, "red")
			m[0].DedupID, m[0].Group = fmt.Sprint(i), "g"
			publish(t, c.n, m...)
			synctest.Wait()
		}
		if got := c.counts(""); !slices.Equal(got, []int{20, 20, 20}) {
			t.Errorf("messages per worker = %v, want 20 each", got)
		}
	})
}

// If a worker is woken for a message but does not take it, the queue must wake another worker. No lease expires in this
// test, because an expiry would wake the workers and hide a lost wake-up.
func TestWorkerWakeupsAreNotLost(t *testing.T) {
	kinds := []string{"poll", "push", "watch", "color = 'red'", "color = 'blue'", "color <> 'green'"}
	for seed := range uint64(runBudgetOf(t, 200).runs) {
		rng := rand.New(rand.NewPCG(seed, 1))
		workers := []string{kinds[rng.IntN(3)]} // at least one worker has no selector
		for range rng.IntN(6) {
			workers = append(workers, kinds[rng.IntN(len(kinds))])
		}
		kind := []settings.QueueKind{settings.KindStandard, settings.KindFIFO, settings.KindPriority}[rng.IntN(3)]
		t.Run(fmt.Sprint(seed, kind, workers), func(t *testing.T) {
			withWorkers(t, kind, workers, func(t *testing.T, c *workerPool) {
				c.done = func(d *core.Delivery) core.SettleAction {
					if d.State.Receives == 1 && d.Seq%4 == 0 {
						return core.SettleRelease
					}
					return core.SettleDelete
				}
				var senders sync.WaitGroup
				for i := range 4 {
					rng := rand.New(rand.NewPCG(seed, uint64(i)))
					senders.Go(func() {
						for j := range 10 {
							msgs := colored(1+rng.IntN(5), []string{"red", "blue", "green"}[rng.IntN(3)])
							for k := range msgs {
								msgs[k].DedupID = fmt.Sprint(i, j, k)
								if kind == settings.KindFIFO || rng.IntN(3) == 0 {
									msgs[k].Group = fmt.Sprint(rng.IntN(5))
								}
							}
							publish(t, c.n, msgs...)
							time.Sleep(time.Duration(rng.IntN(3)))
						}
					})
				}
				senders.Wait()
				synctest.Wait()
				if st, err := c.n.client.Stats(t.Context(), "q"); err != nil || st.Messages != 0 || st.Waiters != len(workers) {
					t.Errorf("Stats = %+v, %v; want no messages and every worker waiting", st, err)
				}
			})
		})
	}
}
