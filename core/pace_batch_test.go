package core_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// pacedWorker records the receives of one consumer. Read it with pacedQueue.batches.
type pacedWorker struct{ sizes []int }

// work starts a consumer that works for the given time after each batch. A short poll also pauses after an empty one.
func (p *pacedQueue) work(o core.ReceiveOptions, work time.Duration) *pacedWorker {
	p.mu.Lock()
	index := len(p.counts)
	p.counts = append(p.counts, 0)
	p.mu.Unlock()
	w := new(pacedWorker)
	ready := make(chan struct{}, 1)
	if o.Owner != nil {
		o.Watch = core.NewWatch(func() { ready <- struct{}{} })
	}
	p.consumers.Go(func() {
		if o.Watch != nil {
			defer o.Watch.Cancel()
		}
		for p.ctx.Err() == nil {
			got, err := p.client.Receive(p.ctx, "q", o, nil)
			if err != nil {
				if p.ctx.Err() == nil {
					p.t.Error(err)
				}
				return
			}
			p.record(index, got)
			p.mu.Lock()
			if len(got) > 0 {
				w.sizes = append(w.sizes, len(got))
			}
			p.mu.Unlock()
			var worked <-chan time.Time
			switch {
			case len(got) == 0 && o.Wait > 0:
				continue
			case len(got) > 0 || o.Watch == nil:
				worked = time.After(work)
			}
			select {
			case <-worked:
			case <-ready:
			case <-p.ctx.Done():
			}
		}
	})
	synctest.Wait()
	return w
}

// batches returns the sizes of the worker's batches since the last call, and their sum.
func (p *pacedQueue) batches(w *pacedWorker) (sizes []int, sum int) {
	synctest.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	sizes, w.sizes = w.sizes, nil
	for _, n := range sizes {
		sum += n
	}
	return sizes, sum
}

// expectBatches checks that the worker has had at least count batches since the last call, all of the given size.
func (p *pacedQueue) expectBatches(w *pacedWorker, count, size int) {
	p.t.Helper()
	sizes, _ := p.batches(w)
	if len(sizes) < count || slices.ContainsFunc(sizes, func(n int) bool { return n != size }) {
		p.t.Errorf("the batches are %v, want at least %d of %d messages", sizes, count, size)
	}
}

func (p *pacedQueue) trigger() core.ReceiveOptions {
	return core.ReceiveOptions{Max: 10, Owner: p.client.NewOwner(), Attachment: p.attach("q", core.AttachOptions{Batches: true})}
}

// fillAny is like fill, with enough groups for all consumers if the queue needs them.
func (p *pacedQueue) fillAny(kind settings.QueueKind, n int) {
	if kind == settings.KindFIFO {
		p.fill(n, "a", "b", "c", "d", "e", "f")
	} else {
		p.fill(n)
	}
}

func TestRateGivesWholeBatchesToWorkersBelowIt(t *testing.T) {
	consumers := map[string]func(*pacedQueue) core.ReceiveOptions{
		"long poll":  func(*pacedQueue) core.ReceiveOptions { return longPolls() },
		"short poll": func(*pacedQueue) core.ReceiveOptions { return core.ReceiveOptions{Max: 10} },
		"trigger":    (*pacedQueue).trigger,
	}
	for name, options := range consumers {
		for _, c := range []struct {
			kind                 settings.QueueKind
			rate                 string
			workers, batch, peak int
		}{
			{settings.KindStandard, "20/s", 1, 10, 23},
			{settings.KindFIFO, "20/s", 1, 10, 23},
			{settings.KindStandard, "600/m", 1, 10, 12},
			{settings.KindPriority, "50/s", 4, 10, 56},
			{settings.KindFIFO, "30/s", 2, 10, 34},
			{settings.KindStandard, "30/m", 1, 1, 1},
		} {
			t.Run(fmt.Sprint(name, c), func(t *testing.T) {
				withPacedQueue(t, c.kind, c.rate, func(p *pacedQueue) {
					p.fillAny(c.kind, 600)
					var workers []*pacedWorker
					for range c.workers {
						workers = append(workers, p.work(options(p), time.Second))
					}
					time.Sleep(10 * time.Second)
					count := 10
					if c.batch == 1 {
						count = 5
					}
					for _, w := range workers {
						p.expectBatches(w, count, c.batch)
					}
					p.expectPeak(c.peak)
				})
			})
		}
	}
}

// Workers that start together need more than the first second may hold, but much less than the rate.
func TestRateGivesWholeBatchesToWorkersThatStartTogether(t *testing.T) {
	for rate, count := range map[string]int{"20/s": 3, "50/s": 6, "100/s": 12} {
		withPacedQueue(t, settings.KindStandard, rate, func(p *pacedQueue) {
			p.fill(600)
			var workers []*pacedWorker
			for range count {
				workers = append(workers, p.work(longPolls(), 3*time.Second))
			}
			time.Sleep(10 * time.Second)
			for _, w := range workers {
				p.expectBatches(w, 3, 10)
			}
		})
	}
}

func TestRateLetsAWorkerWaitForItsWholeBatch(t *testing.T) {
	withPacedQueue(t, settings.KindStandard, "25/s", func(p *pacedQueue) {
		p.fill(300)
		w := p.work(longPolls(), 450*time.Millisecond) // a third batch does not fit into the second
		time.Sleep(10 * time.Second)
		p.expectBatches(w, 19, 10)
	})
}

func TestRateGivesAsMuchOfABatchAsASecondMayHold(t *testing.T) {
	for rate, want := range map[string]int{"20/s": 23, "9/s": 10, "5/s": 6, "1/s": 2, "30/m": 1, "1/h": 1} {
		for _, wait := range []time.Duration{0, time.Minute} {
			withPacedQueue(t, settings.KindStandard, rate, func(p *pacedQueue) {
				p.fill(100)
				start := time.Now()
				got := p.poll(core.ReceiveOptions{Max: 100, Wait: wait})
				if len(got) != want || time.Since(start) > 0 {
					p.t.Errorf("%s: got %d messages after %v, want %d at once", rate, len(got), time.Since(start), want)
				}
			})
		}
	}
}

func TestRateDoesNotWaitForMoreThanTheQueueHas(t *testing.T) {
	withPacedQueue(t, settings.KindStandard, "20/s", func(p *pacedQueue) {
		p.fill(23)
		start := time.Now()
		for _, want := range []int{10, 10, 3} {
			if got := p.poll(longPolls()); len(got) != want || time.Since(start) > 0 {
				p.t.Errorf("got %d messages after %v, want %d at once", len(got), time.Since(start), want)
			}
		}
	})
}

// Programs often poll until a response is empty.
func TestRateGivesAPollThatTimesOutWhatIsAllowed(t *testing.T) {
	for _, rate := range []string{"1/s", "5/s", "20/s"} {
		withPacedQueue(t, settings.KindStandard, rate, func(p *pacedQueue) {
			p.fill(400)
			for i := range 10 {
				if got := p.poll(core.ReceiveOptions{Max: 100, Wait: time.Second}); len(got) == 0 {
					p.t.Fatalf("%s: poll %d was empty", rate, i)
				}
			}
		})
	}
}

func TestRateIsReachedWithBatchesOfAnySize(t *testing.T) {
	const seconds = 20
	for _, perSecond := range []int{1, 3, 10, 11, 15, 20, 50} {
		for _, maxBytes := range []int64{0, 1} { // the latter ends each batch after one message
			withPacedQueue(t, settings.KindStandard, fmt.Sprint(perSecond, "/s"), func(p *pacedQueue) {
				p.fill(perSecond * (seconds + 3))
				o := longPolls()
				o.MaxBytes = maxBytes
				w := p.work(o, 0)
				time.Sleep(seconds * time.Second)
				if sizes, sum := p.batches(w); sum < perSecond*seconds*95/100 {
					p.t.Errorf("%d/s with MaxBytes %d delivered %d messages: %v", perSecond, maxBytes, sum, sizes)
				}
			})
		}
	}
}

func TestRateGivesWholeBatchesBesideABusySubscriber(t *testing.T) {
	for _, o := range []core.ReceiveOptions{longPolls(), {Max: 10}} {
		withPacedQueue(t, settings.KindStandard, "20/s", func(p *pacedQueue) {
			p.fill(600)
			subscriber := p.work(p.subscriber(core.AttachOptions{}), 0)
			time.Sleep(2 * time.Second)
			worker := p.work(o, 1117*time.Millisecond) // never polls at the instant of the subscriber's turn
			if o.Wait == 0 {                           // a short poll cannot hold back the subscriber, so its batches need time to grow
				time.Sleep(9 * time.Second)
				p.batches(worker)
			}
			p.batches(subscriber)
			time.Sleep(11 * time.Second)
			p.expectBatches(worker, 9, 10)
			if sizes, sum := p.batches(subscriber); sum < 100 {
				p.t.Errorf("the subscriber got %d messages, want at least 100: %v", sum, sizes)
			}
			p.expectPeak(23)
		})
	}
}

func TestRateIsSharedBetweenBatchesAndSingleMessages(t *testing.T) {
	for _, c := range []struct{ batches, singles int }{{1, 1}, {3, 1}, {1, 3}} {
		withPacedQueue(t, settings.KindStandard, "40/s", func(p *pacedQueue) {
			var workers []*pacedWorker
			for range c.batches {
				workers = append(workers, p.work(longPolls(), time.Millisecond))
			}
			for range c.singles {
				workers = append(workers, p.work(singlePolls(), time.Millisecond))
			}
			p.fill(900)
			time.Sleep(20 * time.Second)
			share := 800 / len(workers)
			for i, w := range workers {
				if sizes, sum := p.batches(w); sum < share*3/4 {
					p.t.Errorf("%+v: consumer %d got %d messages, want about %d: %v", c, i, sum, share, sizes)
				}
			}
			p.expectPeak(45)
		})
	}
}

func TestRateServesASlowConsumerBesideBusyBatches(t *testing.T) {
	for _, o := range []core.ReceiveOptions{longPolls(), {Max: 10}} {
		withPacedQueue(t, settings.KindStandard, "20/s", func(p *pacedQueue) {
			p.fill(600)
			p.work(o, 5*time.Millisecond)
			slow := p.work(singlePolls(), 200*time.Millisecond)
			time.Sleep(20 * time.Second)
			if _, sum := p.batches(slow); sum < 60 {
				p.t.Errorf("a consumer that can handle 100 messages got %d", sum)
			}
		})
	}
}

func TestRateRemembersABatchThroughEviction(t *testing.T) {
	withPacedQueue(t, settings.KindStandard, "20/s", func(p *pacedQueue) {
		p.fill(100)
		p.counts = []int{0}
		p.record(0, p.poll(core.ReceiveOptions{Max: 10}))
		time.Sleep(700 * time.Millisecond)
		core.Trim(p.engine)
		if got := p.poll(core.ReceiveOptions{Max: 100}); len(got) != 13 {
			p.t.Errorf("got %d more messages within the second, want 13", len(got))
		}
	})
}

// TestRateBoundsRandomConsumers names each subtest after its seed.
func TestRateBoundsRandomConsumers(t *testing.T) {
	const seconds = 15
	for seed := range uint64(40) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			perMinute := pick(rng, 30, 55, 60, 200, 600, 900, 1200, 1+rng.IntN(3000))
			kind := pick(rng, settings.KindStandard, settings.KindPriority, settings.KindFIFO)
			withPacedQueue(t, kind, fmt.Sprint(perMinute, "/m"), func(p *pacedQueue) {
				perSecond := perMinute*11/600 + 1
				total := perMinute*seconds/60 + perSecond + 1
				p.fillAny(kind, total+10)
				start := time.Now()
				var waiting []*pacedWorker
				for range 1 + rng.IntN(5) {
					o := core.ReceiveOptions{Max: pick(rng, 1, 2, 10, 100), Wait: pick(rng, 0, time.Second, time.Minute)}
					switch rng.IntN(5) {
					case 0:
						o = p.subscriber(core.AttachOptions{})
					case 1:
						o = p.trigger()
					}
					w := p.work(o, time.Duration(1+rng.IntN(pick(rng, 20, 1500)))*time.Millisecond)
					if o.Owner != nil || o.Wait == time.Minute {
						waiting = append(waiting, w)
					}
					time.Sleep(time.Duration(rng.IntN(300)) * time.Millisecond)
				}
				time.Sleep(seconds*time.Second - time.Since(start))
				for i, w := range waiting {
					if _, sum := p.batches(w); sum == 0 {
						p.t.Errorf("waiting consumer %d got nothing at %d/m", i, perMinute)
					}
				}
				p.expectPeak(perSecond)
				p.mu.Lock()
				defer p.mu.Unlock()
				if len(p.times) > total {
					p.t.Errorf("%d/m delivered %d messages in %d s", perMinute, len(p.times), seconds)
				}
			})
		})
	}
}

// A round of the others' batches takes longer than such a poll waits.
func TestRateServesBriefLongPollsBesideBusyBatches(t *testing.T) {
	const seconds = 60
	for _, c := range []struct{ perSecond, patient, brief int }{{5, 1, 1}, {10, 5, 1}, {10, 1, 5}} {
		withPacedQueue(t, settings.KindStandard, fmt.Sprint(c.perSecond, "/s"), func(p *pacedQueue) {
			p.fill(c.perSecond * (seconds + 3))
			var workers []*pacedWorker
			for i := range c.patient + c.brief {
				o := longPolls()
				if i >= c.patient {
					o.Wait = time.Second
				}
				workers = append(workers, p.work(o, 103*time.Millisecond))
				time.Sleep(7 * time.Millisecond)
			}
			time.Sleep(seconds * time.Second)
			share := c.perSecond * seconds / len(workers)
			for i, w := range workers {
				if _, sum := p.batches(w); sum < share/2 {
					p.t.Errorf("%+v: consumer %d got %d messages, want about %d", c, i, sum, share)
				}
			}
			p.expectPeak(c.perSecond*11/10 + 1)
		})
	}
}
