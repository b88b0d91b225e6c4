package main

import (
	"context"
	"sync"
)

// consumer counts the messages that one connection receives, and checks them for corruption, duplicates and order. It
// is not safe for concurrent use.
type consumer struct {
	run       *runner
	index     int
	unsettled int64 // Messages received but not yet acknowledged or deleted, excluding duplicates.
}

// deliver checks a received body for corruption and records the delivery. The caller may reuse the slice afterward.
func (c *consumer) deliver(body []byte) {
	r := c.run
	if s, ok := r.bodies.parse(body); !ok {
		r.verifier.corrupt.Add(1)
	} else if r.verifier.recordDelivery(c.index, s) {
		c.unsettled++
		r.latencies.record(stepEndToEnd, c.index, r.now()-s.due)
	}
}

// settle records that all messages delivered so far have been acknowledged or deleted.
func (c *consumer) settle() {
	if credit := c.run.credit[c.index%len(c.run.credit)]; credit != nil {
		credit.Release(c.unsettled)
	}
	c.run.settled.Add(c.unsettled)
	c.unsettled = 0
}

// poll receives and deletes messages in the background until the returned stop function is called. The driver supplies
// three callbacks:
//   - receive fetches messages, passes each body to c.deliver and returns the number of messages.
//   - remove deletes the messages that were just received.
//   - cancel must end ctx and unblock the other two callbacks.
func (c *consumer) poll(
	ctx context.Context, cancel func(), receive func() (int, error), remove func() error,
) (stop func()) {
	r := c.run
	cycle := func() error {
		start := r.now()
		if n, err := receive(); n == 0 || err != nil {
			return err
		}
		received := r.now()
		if err := remove(); err != nil {
			return err
		}
		r.latencies.record(stepReceive, c.index, received-start)
		r.latencies.record(stepDelete, c.index, r.now()-received)
		c.settle()
		return nil
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		for ctx.Err() == nil {
			if err := cycle(); err != nil && ctx.Err() == nil {
				r.fail(err)
			}
		}
	})
	return func() { cancel(); wg.Wait() }
}
