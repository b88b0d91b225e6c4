package main

import (
	"context"
	"fmt"
	"math"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/internal/wait"
)

// maxWindow is the largest --window. Each unacknowledged send needs its own 16-bit MQTT packet identifier.
const maxWindow = math.MaxUint16

// A sender transmits a producer's messages over one protocol.
type sender interface {
	// send sends or buffers a batch. It must not keep a reference to the batch after returning.
	//
	// The slot argument is the batch's index in producer.slots. Once the server acknowledges the batch, the driver must
	// call producer.ack(slot). That call may come before send returns, or later from another goroutine.
	send(slot int, batch []message) error
	// flush writes any buffered batches.
	flush() error
	close()
}

// message is an outgoing message. Its group and dedupID are empty except on FIFO queues.
type message struct {
	body           []byte
	group, dedupID string
}

// producer sends numbered messages to one destination. It limits how many batches can be unacknowledged at once.
type producer struct {
	run    *runner
	index  int
	sender sender
	window int // Maximum unacknowledged batches. driver.connect may lower it to the server's limit.
	slots  []pendingBatch
	free   chan int // Indexes of unused slots.
}

// pendingBatch describes an unacknowledged batch. A size of zero marks an unused slot.
type pendingBatch struct{ size, due atomic.Int64 }

func newProducer(r *runner, index int) *producer {
	n := r.o.Window
	return &producer{run: r, index: index, window: n, slots: make([]pendingBatch, n), free: make(chan int, n)}
}

// produce sends messages until ctx ends or the producer has sent its share of --count.
//
// With --rate, each message has a scheduled send time, and its latency is measured from that time. Measuring from the
// actual send would hide most of a server stall, because the stall also delays the sends. That mistake is known as
// coordinated omission.
func (p *producer) produce(ctx context.Context, begin time.Duration) error {
	r := p.run
	o := p.run.o
	for slot := range p.window {
		p.free <- slot
	}
	quota := int64(math.MaxInt64)
	if o.Count > 0 {
		quota = (o.Count + int64(o.Producers-1-p.index)) / int64(o.Producers)
	}
	batch := make([]message, o.Batch)
	for seq := int64(0); seq < quota && ctx.Err() == nil; seq += int64(len(batch)) {
		batch = batch[:min(int64(o.Batch), quota-seq)]
		var due time.Duration
		if o.Rate > 0 {
			// Compute when this batch is due. The producers take turns sending a batch, and together they send at the
			// rate set by --rate. The variable "position" is the number of messages that all producers are scheduled to
			// send before this batch.
			position := seq*int64(o.Producers) + int64(p.index*o.Batch)
			due = begin + time.Duration(float64(position)*float64(time.Second)/o.Rate)
		}
		slot, ok := p.acquire(ctx, len(batch), due)
		if !ok {
			break
		}
		if o.Rate == 0 {
			due = r.now()
		}
		for i := range batch {
			m := &batch[i]
			s := stamp{producer: p.index, seq: seq + int64(i), due: due}
			m.body = r.bodies.append(m.body[:0], s)
			if o.FIFO {
				m.group = strconv.Itoa(p.index*o.Groups + int(s.seq%int64(o.Groups)))
				m.dedupID = string(m.body[:stampBytes])
			}
		}
		p.slots[slot].due.Store(int64(due))
		p.slots[slot].size.Store(int64(len(batch)))
		r.verifier.recordSend(p.index, len(batch))
		if err := p.sender.send(slot, batch); err != nil {
			return err
		}
	}
	return p.sender.flush()
}

// acquire waits until the producer may send a batch of n messages, which requires all of the following:
//   - The scheduled send time has arrived.
//   - The batch fits within the limit on unconsumed messages (--ahead).
//   - The batch fits within the limit on unacknowledged batches (--window).
//
// It returns a free index in p.slots, or false if ctx ends first.
func (p *producer) acquire(ctx context.Context, n int, due time.Duration) (slot int, ok bool) {
	r := p.run
	credit := r.credit[p.index%len(r.credit)]
	weight := int64(n * r.o.copies())
	early := due > 0 && due > r.now()
	hasCredit := credit == nil
	if !hasCredit && !early {
		hasCredit = credit.TryAcquire(weight)
	}
	if !early && hasCredit && len(p.free) > 0 {
		return <-p.free, true
	}
	// Flush buffered messages before blocking. The producer may be waiting for their acknowledgements, which cannot
	// arrive until the messages are sent.
	if err := p.sender.flush(); err != nil {
		r.fail(fmt.Errorf("send: %w", err))
		return 0, false
	}
	if early && wait.Sleep(ctx, due-r.now()) != nil {
		return 0, false
	}
	if !hasCredit && credit.Acquire(ctx, weight) != nil {
		return 0, false
	}
	select {
	case slot = <-p.free:
		return slot, true
	case <-ctx.Done():
		return 0, false
	}
}

// ack records that the server acknowledged the batch described by p.slots[slot]. It never blocks.
func (p *producer) ack(slot int) error {
	var size int64
	if slot >= 0 && slot < len(p.slots) {
		size = p.slots[slot].size.Swap(0)
	}
	if size == 0 {
		return fmt.Errorf("server acknowledged batch ID %d, but no such batch is pending", slot)
	}
	p.run.latencies.record(stepSend, p.index, p.run.now()-time.Duration(p.slots[slot].due.Load()))
	p.run.acked.Add(size)
	p.free <- slot
	return nil
}
