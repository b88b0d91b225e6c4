package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/leasemq/broker/internal/wait"
)

const (
	requestTimeout  = 30 * time.Second
	pollInterval    = 2 * time.Millisecond
	concurrentDials = 16
)

// A refusal is an error response from the server, as opposed to a broken connection or a wrong result.
type refusal struct{ error }

func refusalf(format string, args ...any) error { return refusal{fmt.Errorf(format, args...)} }

// A driver sends and receives the benchmark's messages over one protocol. Its exported fields are copied into the JSON
// result.
//
// When the context passed to connect or subscribe is canceled, the driver must interrupt any blocked I/O on that
// connection.
type driver interface {
	// configure checks the driver's flags and adjusts the options that all drivers share. It runs before
	// options.validate.
	configure() error
	// setup creates the resources of a run, such as queues.
	setup(context.Context) error
	// connect opens the connection of a producer.
	connect(context.Context, *producer) (sender, error)
	// subscribe starts delivering messages to a consumer, until stop is called.
	subscribe(context.Context, *consumer) (stop func(), err error)
	// cleanup removes the resources of a run. It is called even if setup fails.
	cleanup(context.Context) error
}

// runner holds the state that the producers and consumers of one run share.
type runner struct {
	o      *options
	driver driver
	fail   context.CancelCauseFunc // Aborts the run. The first error is reported.
	epoch  time.Time

	bodies    *bodyPool
	verifier  *verifier
	latencies latencies
	// credit has one semaphore per destination. Each semaphore limits how many messages may be sent to that destination
	// but not yet consumed (--ahead). If there is no such limit, credit is nil.
	credit []*semaphore.Weighted

	producing atomic.Int64 // Producers that have not finished.
	acked     atomic.Int64 // Messages that the server has acknowledged.
	settled   atomic.Int64 // Distinct deliveries that consumers have acknowledged or deleted.

	mu    sync.Mutex
	stops []func() // Each function closes one open connection.
}

// runWorkload runs the workload described by o. Problems such as lost or corrupt messages are reported in the result,
// not as an error.
func runWorkload(ctx context.Context, o *options, d driver) (res *result, err error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	r := &runner{
		o: o, driver: d, fail: fail, epoch: time.Now(),
		verifier: newVerifier(o),
		credit:   make([]*semaphore.Weighted, o.Destinations),
	}
	if o.JSON {
		r.bodies = newJSONPool(o.Seed, o.Size)
	} else {
		r.bodies = newBodyPool(o.Seed, o.Size, o.textBodies)
	}
	if o.Ahead > 0 && o.Consumers > 0 && !o.Backlog {
		for i := range r.credit {
			r.credit[i] = semaphore.NewWeighted(int64(max(o.Ahead, o.Batch) * o.copies()))
		}
	}
	res = &result{Options: o, Driver: d}
	measure := r.measureLoad
	if o.Idle > 0 {
		measure = r.measureIdle
	}
	if err = d.setup(ctx); err == nil {
		err = measure(ctx, res)
	}
	if err != nil {
		fail(err)
	}
	var stopping sync.WaitGroup
	for _, stop := range r.stops {
		stopping.Go(stop)
	}
	stopping.Wait()
	if !o.skipCleanup {
		if err := d.cleanup(context.WithoutCancel(ctx)); err != nil {
			fail(fmt.Errorf("clean up: %w", err))
		}
	}
	res.Check = r.verifier.check()
	res.Latency = r.latencies.summarize()
	return res, context.Cause(ctx)
}

// now returns the monotonic time since the start of the run.
func (r *runner) now() time.Duration { return time.Since(r.epoch) }

// openAll opens n connections concurrently, by calling open with each index from 0 to n-1. Each call to open returns a
// function that closes its connection. The runner calls those functions when the benchmark ends.
func (r *runner) openAll(ctx context.Context, n int, open func(index int) (stop func(), err error)) error {
	var g errgroup.Group
	g.SetLimit(concurrentDials)
	for i := 0; i < n && ctx.Err() == nil; i++ {
		g.Go(func() error {
			stop, err := open(i)
			if err != nil {
				r.fail(err)
				return err
			}
			r.mu.Lock()
			defer r.mu.Unlock()
			r.stops = append(r.stops, stop)
			return nil
		})
	}
	return errors.Join(g.Wait(), ctx.Err())
}

func (r *runner) startConsumers(ctx context.Context) error {
	return r.openAll(ctx, r.o.Consumers, func(i int) (func(), error) {
		return r.driver.subscribe(ctx, &consumer{run: r, index: i})
	})
}

// connectProducers connects all producers. They begin sending when start is called. They continue until stop is called
// or they have sent the number of messages set by --count.
func (r *runner) connectProducers(ctx context.Context) (start, stop func(), err error) {
	sending, stop := context.WithCancel(ctx)
	producers := make([]*producer, r.o.Producers)
	var running sync.WaitGroup
	err = r.openAll(ctx, len(producers), func(i int) (_ func(), err error) {
		p := newProducer(r, i)
		producers[i] = p
		p.sender, err = r.driver.connect(ctx, p)
		return func() { running.Wait(); p.sender.close() }, err
	})
	return func() {
		begin := r.now()
		r.producing.Store(int64(len(producers)))
		for _, p := range producers {
			running.Go(func() {
				defer r.producing.Add(-1)
				if err := p.produce(sending, begin); err != nil {
					r.fail(fmt.Errorf("send: %w", err))
				}
			})
		}
	}, stop, err
}

// measureLoad runs the producers and consumers and stores the measurements in res. It then waits for the outstanding
// messages.
func (r *runner) measureLoad(ctx context.Context, res *result) error {
	o := r.o
	if !o.Backlog {
		if err := r.startConsumers(ctx); err != nil {
			return err
		}
	}
	start, stop, err := r.connectProducers(ctx)
	defer stop()
	if err != nil {
		return err
	}
	switch {
	case o.Backlog:
		start()
		if err := r.drain(ctx, 0); err != nil {
			return err
		}
		return r.measure(res, func() error { return errors.Join(r.startConsumers(ctx), r.drain(ctx, o.copies())) })
	case o.Count > 0:
		return r.measure(res, func() error { start(); return r.drain(ctx, o.copies()) })
	}
	start()
	if err := wait.Sleep(ctx, o.Warmup); err != nil {
		return err
	}
	err = r.measure(res, func() error { return wait.Sleep(ctx, o.Duration) })
	stop()
	return errors.Join(err, r.drain(ctx, o.copies()))
}

// measureIdle measures the server memory that idle connections use. A dropped connection fails the run.
func (r *runner) measureIdle(ctx context.Context, res *result) error {
	if err := wait.Sleep(ctx, r.o.Warmup); err != nil {
		return err
	}
	before, err := readUsage(r.o.pids...)
	if err != nil {
		return err
	}
	if err := r.startConsumers(ctx); err != nil {
		return err
	}
	err = r.measure(res, func() error { return wait.Sleep(ctx, r.o.Duration) })
	res.Idle = idleCost{
		RSSBefore:     before.RSS,
		PerConnection: (res.ServerMemory.anonymous - before.anonymous) / int64(r.o.Idle),
	}
	return err
}

// measure calls the phase function and records the throughput and resource usage during the call.
//
// Latencies are still recorded after measure returns. Otherwise the results would omit the slowest messages, which
// complete last.
func (r *runner) measure(res *result, phase func() error) error {
	before, err := r.sample()
	if err != nil {
		return err
	}
	r.latencies.enabled.Store(true)
	if err := phase(); err != nil {
		return err
	}
	after, err := r.sample()
	res.setInterval(before, after)
	return err
}

// drain waits until the producers have finished, the server has acknowledged every send, and the consumers have
// received every message. The copies argument is the number of times that each message should be delivered.
//
// drain gives up if nothing progresses for the duration set by --drain. At that point:
//   - An unacknowledged send is an error.
//   - A missing delivery is not an error here. The verifier reports it later.
func (r *runner) drain(ctx context.Context, copies int) error {
	progress := int64(0)
	progressAt := r.now()
	for {
		// Check whether the producers have finished before reading totalSent. In the opposite order, a producer could
		// send more messages and finish between the two reads.
		finished := r.producing.Load() == 0
		acked := r.acked.Load()
		settled := r.settled.Load()
		sent := r.verifier.totalSent.Load()
		caughtUp := acked == sent && settled == sent*int64(copies)
		switch {
		case caughtUp && finished:
			return nil
		case caughtUp || acked+settled > progress:
			progress = acked + settled
			progressAt = r.now()
		case r.now()-progressAt < r.o.drain:
		case acked < sent:
			return fmt.Errorf("%d sends were not acknowledged within %v", sent-acked, r.o.drain)
		default:
			return nil
		}
		if err := wait.Sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
}
