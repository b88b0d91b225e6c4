package core_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
)

// pacedQueue is the queue "q" with a delivery rate, and its consumers.
type pacedQueue struct {
	idleNode
	ctx       context.Context
	consumers sync.WaitGroup

	mu       sync.Mutex
	times    []time.Time // of all deliveries
	counts   []int       // deliveries by consumer
	receives int
}

func withPacedQueue(t *testing.T, kind settings.QueueKind, rate string, test func(*pacedQueue)) {
	withIdleNode(t, func(n idleNode) {
		cfg := settings.UnlimitedQueueConfig(kind)
		cfg.DeliveryRate = rate
		n.declare(cfg, "q")
		ctx, stop := context.WithCancel(n.t.Context())
		p := &pacedQueue{idleNode: n, ctx: ctx}
		defer func() {
			stop()
			p.consumers.Wait()
			synctest.Wait()
			if err := core.Audit(n.engine); err != nil {
				n.t.Error(err)
			}
		}()
		test(p)
	})
}

// fill sends n messages. They belong to the given groups in turn.
func (p *pacedQueue) fill(n int, groups ...string) {
	batch := make([]core.Message, n)
	for i := range batch {
		batch[i].Body = fmt.Append(nil, i)
		if len(groups) > 0 {
			batch[i].Group = groups[i%len(groups)]
			batch[i].DedupID = fmt.Sprint(time.Now().UnixNano(), i)
		}
	}
	p.must(p.client.Publish(p.ctx, "q", batch, nil))
	synctest.Wait()
}

func (p *pacedQueue) configure(edit func(*settings.QueueConfig)) {
	p.must(p.client.Configure(p.ctx, "q", func(c *settings.QueueConfig) error { edit(c); return nil }))
}

func (p *pacedQueue) setRate(rate string) {
	p.configure(func(c *settings.QueueConfig) { c.DeliveryRate = rate })
}

func (p *pacedQueue) poll(o core.ReceiveOptions) []core.Delivery {
	got, err := p.client.Receive(p.ctx, "q", o, nil)
	p.must(got, err)
	return got
}

// subscriber returns the options of a prefetching subscriber, for consume.
func (p *pacedQueue) subscriber(o core.AttachOptions) core.ReceiveOptions {
	o.Ranked = true
	return core.ReceiveOptions{
		Max: 1000, Owner: p.client.NewOwner(), Consumer: p.client.NewStickyConsumer(), Attachment: p.attach("q", o),
		Groups: core.GroupsPrefetched,
	}
}

// consume starts a consumer that deletes what it gets. Without o.Wait, it uses a Watch.
func (p *pacedQueue) consume(o core.ReceiveOptions) {
	p.mu.Lock()
	index := len(p.counts)
	p.counts = append(p.counts, 0)
	p.mu.Unlock()
	ready := make(chan struct{}, 1)
	if o.Wait == 0 {
		o.Watch = core.NewWatch(func() { ready <- struct{}{} })
	}
	p.consumers.Go(func() {
		for p.ctx.Err() == nil {
			got, err := p.client.Receive(p.ctx, "q", o, nil)
			if err != nil && p.ctx.Err() == nil {
				p.t.Error(err)
				break
			}
			p.record(index, got)
			if len(got) == 0 && o.Watch != nil {
				select {
				case <-ready:
				case <-p.ctx.Done():
				}
			}
		}
		if o.Watch != nil {
			o.Watch.Cancel()
		}
	})
	synctest.Wait()
}

func (p *pacedQueue) record(consumer int, got []core.Delivery) {
	p.mu.Lock()
	p.receives++
	p.counts[consumer] += len(got)
	p.times = append(p.times, slices.Repeat([]time.Time{time.Now()}, len(got))...)
	p.mu.Unlock()
	var deletions []core.Settlement
	for i := range got {
		deletions = append(deletions, core.Settlement{Receipt: got[i].Receipt, Action: core.SettleDelete})
	}
	if len(deletions) > 0 {
		if _, err := p.client.Settle(p.t.Context(), "q", deletions, nil); err != nil {
			p.t.Error(err)
		}
	}
}

// expect sleeps for d, and checks that each consumer has had the given number of messages since the last call.
func (p *pacedQueue) expect(d time.Duration, tolerance int, want ...int) {
	p.t.Helper()
	time.Sleep(d)
	synctest.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	if !slices.EqualFunc(p.counts, want, func(a, b int) bool { return max(a-b, b-a) <= tolerance }) {
		p.t.Errorf("the consumers got %v messages, want %v ± %d", p.counts, want, tolerance)
	}
	clear(p.counts)
}

// expectPeak checks the most deliveries in any second.
func (p *pacedQueue) expectPeak(limit int) {
	p.t.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	for i := limit; i < len(p.times); i++ {
		if p.times[i].Sub(p.times[i-limit]) < time.Second {
			p.t.Fatalf("a second had more than %d deliveries", limit)
		}
	}
}

func (p *pacedQueue) takeReceives() (n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	n, p.receives = p.receives, 0
	return n
}

func longPolls() core.ReceiveOptions { return core.ReceiveOptions{Max: 10, Wait: 20 * time.Second} }

func singlePolls() core.ReceiveOptions { return core.ReceiveOptions{Wait: 20 * time.Second} }

func TestRateSpacesDeliveries(t *testing.T) {
	for _, subscribe := range []bool{false, true} {
		withPacedQueue(t, settings.KindStandard, "50/s", func(p *pacedQueue) {
			p.fill(1000)
			o := singlePolls()
			if subscribe {
				o = p.subscriber(core.AttachOptions{})
			}
			p.consume(o)
			p.expect(0, 0, 6)
			for range 300 {
				p.expect(20*time.Millisecond, 0, 1)
			}
			p.expectPeak(56)
		})
	}
}

func TestRateIsSharedInTurns(t *testing.T) {
	for _, kind := range []settings.QueueKind{settings.KindStandard, settings.KindPriority, settings.KindFIFO} {
		withPacedQueue(t, kind, "50/s", func(p *pacedQueue) {
			p.consume(singlePolls())
			p.consume(p.subscriber(core.AttachOptions{}))
			p.consume(core.ReceiveOptions{Max: 1, Owner: p.client.NewOwner()}) // as a trigger
			if kind == settings.KindFIFO {
				p.fill(1000, "a", "b", "c", "d", "e")
			} else {
				p.fill(1000)
			}
			p.expect(6*time.Second, 5, 102, 102, 102)
			p.expectPeak(56)
		})
	}
}

func TestRateAboveTheTimerResolution(t *testing.T) {
	withPacedQueue(t, settings.KindStandard, "2000/s", func(p *pacedQueue) {
		p.consume(p.subscriber(core.AttachOptions{}))
		p.consume(p.subscriber(core.AttachOptions{}))
		p.fill(7000)
		p.expect(time.Second, 150, 1100, 1100)
		p.expect(2*time.Second, 40, 2000, 2000)
		p.expectPeak(2201)
	})
}

func TestRateLeavesWaitingConsumersIdle(t *testing.T) {
	withPacedQueue(t, settings.KindStandard, "1/h", func(p *pacedQueue) {
		p.fill(10)
		for range 200 {
			p.consume(core.ReceiveOptions{Max: 1})
		}
		p.takeReceives()
		time.Sleep(59 * time.Minute)
		if n := p.takeReceives(); n != 0 {
			p.t.Errorf("%d receives ran between two deliveries", n)
		}
		if st, err := p.engine.Stats("q"); err != nil || st.Waiters != 200 {
			p.t.Errorf("the queue has %d waiters (error %v), want 200", st.Waiters, err)
		}
		facts, err := p.engine.Explain("q")
		if err != nil || facts.Stalled || facts.RateLimitedAt != p.engine.Now() || len(p.engine.Troubled(nil, 1)) > 0 {
			p.t.Errorf("Explain = %+v, %v; want a queue that waits for its rate, and is not stalled", facts, err)
		}
		time.Sleep(2 * time.Minute)
		if n := p.takeReceives(); n != 2 {
			p.t.Errorf("one delivery took %d receives, want 2", n)
		}
	})
}

func TestRateGivesShortPollsWhatIsLeft(t *testing.T) {
	withPacedQueue(t, settings.KindStandard, "50/s", func(p *pacedQueue) {
		p.fill(1000)
		for _, want := range []int{10, 10} {
			if got := p.poll(core.ReceiveOptions{Max: 10}); len(got) != want {
				p.t.Errorf("a short poll got %d messages, want %d", len(got), want)
			}
			time.Sleep(time.Second)
		}
		p.consume(singlePolls())
		for range 100 {
			time.Sleep(7 * time.Millisecond)
			synctest.Wait()
			if got := p.poll(core.ReceiveOptions{}); len(got) > 0 {
				p.t.Fatal("a short poll overtook a long poll")
			}
		}
	})
}

func TestRateIgnoresSelectorsThatMatchNothing(t *testing.T) {
	withPacedQueue(t, settings.KindStandard, "50/s", func(p *pacedQueue) {
		for _, text := range []string{"a = 1", "a IS NULL"} {
			o := p.subscriber(core.AttachOptions{})
			var err error
			o.Selector, err = selector.Parse(text)
			p.must(nil, err)
			p.consume(o)
		}
		p.consume(singlePolls())
		p.fill(1000)
		p.expect(6*time.Second, 4, 0, 153, 153)
		if n := p.takeReceives(); n > 2*306 {
			p.t.Errorf("306 deliveries took %d receives", n)
		}
	})
}

func TestRateKeepsThePrecedenceOfConsumers(t *testing.T) {
	for _, first := range []core.AttachOptions{{Priority: 1}, {Exclusive: true}} {
		withPacedQueue(t, settings.KindStandard, "50/s", func(p *pacedQueue) {
			p.consume(p.subscriber(core.AttachOptions{}))
			p.consume(p.subscriber(core.AttachOptions{}))
			p.consume(p.subscriber(first))
			p.fill(1000)
			p.expect(2*time.Second, 0, 0, 0, 106)
		})
	}
	withPacedQueue(t, settings.KindStandard, "50/s", func(p *pacedQueue) {
		p.consume(singlePolls())
		p.fill(1000)
		p.consume(p.subscriber(core.AttachOptions{Priority: -1}))
		p.expect(2*time.Second, 0, 106, 0)
	})
}

func TestRateChangesApplyAtOnce(t *testing.T) {
	withPacedQueue(t, settings.KindStandard, "1/h", func(p *pacedQueue) {
		p.fill(200)
		p.consume(p.subscriber(core.AttachOptions{}))
		p.expect(time.Minute, 0, 1)
		p.setRate("50/s")
		p.expect(time.Second, 0, 56)
		p.setRate("1/m")
		p.expect(59*time.Second, 0, 0)
		p.expect(time.Second, 0, 1)
		p.configure(func(c *settings.QueueConfig) { c.PausedAt = 1 })
		p.expect(10*time.Minute, 0, 0)
		p.configure(func(c *settings.QueueConfig) { c.PausedAt = 0 })
		p.expect(time.Second, 0, 1)
		p.setRate("")
		p.expect(time.Second, 0, 141)

		_, _, err := p.client.Declare(p.ctx, "bad", settings.QueueConfig{DeliveryRate: "0/s"})
		if !errors.Is(err, core.ErrInvalidConfig) {
			p.t.Errorf("a rate of 0/s returned %v, want ErrInvalidConfig", err)
		}
	})
}

func TestRateServesOthersAfterAPollHasLeft(t *testing.T) {
	withPacedQueue(t, settings.KindStandard, "1/m", func(p *pacedQueue) {
		p.fill(1)
		p.poll(core.ReceiveOptions{Visibility: time.Hour})
		p.consumers.Go(func() { _, _ = p.client.Receive(p.ctx, "q", longPolls(), nil) })
		synctest.Wait()
		p.consume(core.ReceiveOptions{Max: 1})
		p.fill(1) // wakes only the poll, which times out before its turn
		p.expect(time.Minute, 0, 1)
	})
}

func TestRateCountsRedeliveriesButNotExpiredMessages(t *testing.T) {
	withPacedQueue(t, settings.KindStandard, "1/s", func(p *pacedQueue) {
		p.must(p.client.Publish(p.ctx, "q", slices.Repeat([]core.Message{{TTL: time.Millisecond}}, 5), nil))
		p.fill(40)
		time.Sleep(10 * time.Millisecond)
		start := time.Now()
		redelivered := 0
		for range 30 {
			got := p.poll(core.ReceiveOptions{Wait: time.Minute, Visibility: time.Hour})
			if got[0].Redelivered {
				redelivered++
			}
			if string(got[0].Body) == "0" {
				p.must(p.client.Settle(p.ctx, "q", []core.Settlement{{Receipt: got[0].Receipt, Action: core.SettleExtend}}, nil))
			}
		}
		if took := time.Since(start); took != 28900*time.Millisecond {
			p.t.Errorf("30 deliveries took %v, want 28.9s", took)
		}
		if redelivered < 10 || redelivered > 20 {
			p.t.Errorf("the poison message got %d of 30 deliveries, want about half", redelivered)
		}
	})
}

func TestRateLetsImmediateMessagesWaitBriefly(t *testing.T) {
	withPacedQueue(t, settings.KindStandard, "1/s", func(p *pacedQueue) {
		o := p.subscriber(core.AttachOptions{})
		p.consume(o)
		p.must(p.client.Publish(p.ctx, "q", slices.Repeat([]core.Message{{TTL: core.TTLImmediate}}, 20), nil))
		p.expect(time.Minute, 0, 6)
		p.expectMessages("q", 0)
	})
}

func TestRateSurvivesEviction(t *testing.T) {
	withPacedQueue(t, settings.KindStandard, "1/h", func(p *pacedQueue) {
		p.fill(2)
		got := p.poll(core.ReceiveOptions{})
		p.must(p.client.Settle(p.ctx, "q", []core.Settlement{{Receipt: got[0].Receipt, Action: core.SettleDelete}}, nil))
		time.Sleep(30 * time.Minute)
		core.Trim(p.engine)
		if got := p.poll(core.ReceiveOptions{}); len(got) > 0 {
			p.t.Error("the queue forgot its last delivery")
		}
	})
}

// Demand would make a bridge fetch messages that could only join the backlog.
func TestRateCausesDemandOnceTheBacklogIsGone(t *testing.T) {
	withPacedQueue(t, settings.KindStandard, "1/m", func(p *pacedQueue) {
		p.fill(2)
		p.consume(p.subscriber(core.AttachOptions{}))
		p.expectDemand(p.client, "", 30*time.Second)
		p.expectDemand(p.client, "", 40*time.Second, "q")
	})
}
