package bridge

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/dedup"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/internal/wait"
)

// incomingBytes estimates the memory of a driver.Incoming, not counting its Bytes.
const incomingBytes = 512

// inbox holds the state of an incoming flow while it is attached.
type inbox struct {
	*flow
	receiver driver.Receiver
	fifo     bool
	parking  bool                // the parking queue may have messages, which later ones must not overtake
	replayed bool                // the first part of the current dead letter was replayed
	largest  int                 // size of the largest message in the latest batch
	room     *semaphore.Weighted // limits the size of the messages that wait
	slots    *semaphore.Weighted // limits their number, even if the remote ignores its credit
	arrived  chan struct{}
	skipped  atomic.Int64 // messages that stay at the remote

	mu      sync.Mutex
	waiting []driver.Incoming
	closed  bool
}

// receive stores the remote's messages until something fails.
func (f *flow) receive(ctx context.Context, fail func(error)) (err error) {
	in := &inbox{
		flow:    f,
		room:    semaphore.NewWeighted(maxWindowBytes),
		slots:   semaphore.NewWeighted(int64(f.window())),
		arrived: make(chan struct{}, 1),
	}
	in.parking = f.Topic != ""
	address, err := f.remoteAddress(cmp.Or(f.queue, f.Topic))
	if err != nil {
		return err
	}
	if f.queue != "" {
		queue, err := f.client.Queue(ctx, f.queue)
		if err != nil {
			return err
		}
		if in.fifo = queue.Config.Kind == settings.KindFIFO; f.OnDemand && (in.fifo || queue.Placement.Partitioned()) {
			return errors.New("on_demand needs a standard queue on one shard")
		}
	}
	defer func() {
		in.mu.Lock()
		defer in.mu.Unlock()
		in.closed = true
		in.free(in.waiting)
	}()
	text := f.Selector
	if f.OnDemand {
		text = selector.Both(text, f.demand.selector)
	}
	in.receiver, err = f.conn.Receiver(ctx, driver.ReceiverOptions{
		Address: address, Selector: text, Background: f.OnDemand,
		Deliver:  func(m driver.Incoming) error { return in.add(ctx, m) },
		Working:  func() { f.status.unblock(f.queue) },
		Retrying: func(err error) { f.status.block(f.queue, err) },
		Warn:     f.status.setWarning,
		Skip:     in.skip,
	}, fail)
	if err != nil {
		return err
	}
	defer in.receiver.Close()
	for err == nil {
		err = in.step(ctx)
	}
	fail(err) // Close needs the context to have ended
	return err
}

// skip reports a message that stays at the remote. Some brokers send no more once a window of them is unsettled, so the flow
// then counts as blocked until it stores another message.
func (in *inbox) skip(err error) {
	in.status.miss(err)
	if in.skipped.Add(1) >= int64(in.window()) {
		in.status.block(in.queue, err)
	}
	wait.Signal(in.arrived)
}

func weight(m *driver.Incoming) int64 { return int64(min(incomingBytes+m.Bytes, maxWindowBytes)) }

// add queues a message, once there is room for it.
func (in *inbox) add(ctx context.Context, m driver.Incoming) error {
	in.replay.note(&m)
	// After an error, the flow ends, so only the connection's account needs to stay exact.
	if err := in.slots.Acquire(ctx, 1); err != nil {
		return err
	}
	if err := in.room.Acquire(ctx, weight(&m)); err != nil {
		return err
	}
	if err := in.conn.account.Reserve(ctx, incomingBytes+m.Bytes); err != nil {
		return err
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.closed {
		in.free([]driver.Incoming{m})
		return context.Canceled
	}
	in.waiting = append(in.waiting, m)
	wait.Signal(in.arrived)
	return nil
}

func (in *inbox) free(batch []driver.Incoming) {
	for i := range batch {
		in.conn.account.Add(-incomingBytes - batch[i].Bytes)
		in.room.Release(weight(&batch[i]))
		if batch[i].Replayed {
			in.replay.stored()
		}
	}
	in.slots.Release(int64(len(batch)))
}

// step grants credit, waits for messages, stores them and accepts them.
func (in *inbox) step(ctx context.Context) error {
	// Ask for no more than there is room for, because a driver that waits for room delays the connection's other flows.
	window := min(in.window(), max(maxWindowBytes/max(in.largest, 1), 1))
	credit := window
	var tick <-chan time.Time
	var changed <-chan struct{}
	if in.OnDemand {
		var err error
		if credit, tick, err = in.demandedCredit(ctx, window); err != nil {
			return err
		}
		changed = in.demand.changed
	}
	if err := in.receiver.Grant(credit); err != nil {
		return err
	}
	select {
	case <-in.arrived:
	case <-tick:
	case <-changed:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	in.mu.Lock()
	batch := in.waiting
	in.waiting = nil
	in.mu.Unlock()
	if len(batch) == 0 {
		return nil
	}
	defer in.free(batch)
	if in.OnDemand {
		in.demand.pulled(len(batch))
	}
	in.largest = 0
	for i := range batch {
		in.largest = max(in.largest, batch[i].Bytes)
		in.describe(&batch[i])
	}
	in.replies.prepareIncoming(ctx, in.conn, batch)
	return in.store(ctx, batch)
}

// describe completes a message for its local destination. It sets m.Err if the message must not be published there.
func (in *inbox) describe(m *driver.Incoming) {
	if m.Err == nil {
		m.Err = in.unpack(m)
	}
	if in.Topic != "" {
		m.Err = cmp.Or(in.admit(m), m.Err)
	}
	if m.Err != nil {
		return
	}
	if m.Outdated {
		m.Err = errSkipped
		return
	}
	out := &m.Message
	if in.Topic != "" && m.Label == message.CarriedLabel {
		out.Readdress(m.Topic)
		out.Downgrade(m.Unreliable, m.Retain)
	}
	out.StickyGroup = false // groups do not hold across sites
	id := cmp.Or(out.DedupID, m.ID)
	out.DedupID = ""
	if in.fifo {
		// The link's name keeps it from suppressing the messages of others.
		key := dedup.MakeKey(in.qualifiedName(), cmp.Or(id, core.NewMessageID().String()))
		out.Group = cmp.Or(out.Group, in.Name)
		out.DedupID = dedup.ScopedPrefix + hex.EncodeToString(key[:])
	}
	path, err := in.extend(out.Path())
	if m.Replayed && errors.Is(err, errSkipped) {
		return // this site may have lost its own message, whose path keeps it from crossing again
	}
	if err == nil {
		err = out.SetPath(path)
	}
	m.Err = err
}

// store publishes and accepts messages in order. After a failure, it continues one message at a time, and repeats a
// message for as long as the failure is temporary. Holding the messages keeps the remote from counting failed deliveries.
// A topic link parks such a message instead.
func (in *inbox) store(ctx context.Context, batch []driver.Incoming) error {
	if in.parking {
		n, err := in.parked(ctx)
		in.parking = n > 0 || err != nil
	}

	var refused *driver.Incoming // the latest message whose Err comes from publishing it
	limit := len(batch)          // of messages per attempt
	for len(batch) > 0 {
		first := &batch[0]
		n := 1 // a message with an error is handled alone
		for n < min(limit, len(batch)) && first.Err == nil && batch[n].Err == nil {
			n++
		}

		stopWatching := in.watchStall("stored")
		// A publish that has begun must finish, or its messages would be repeated.
		counts, err := in.tryStore(context.WithoutCancel(ctx), batch[:n])
		stopWatching()

		arrivedValid := first.Err == nil || refused == first
		switch {
		case err == nil:
			in.retry = 0
			in.status.count(counts)
			in.status.unblock(in.queue)
			if err := in.receiver.Accept(batch[:n]); err != nil {
				return err
			}
			batch = batch[n:]
		case errors.Is(err, core.ErrNoQueue) && first.Err == nil:
			return err
		case n > 1:
			limit = 1 // find the message that fails
		case first.Err == nil && permanent(err):
			first.Err = err // the next attempt rejects it
			refused = first
		case in.Topic != "" && !in.parking && arrivedValid:
			in.parking = true // even if it is bridge.DLQ that is full
			first.Err = nil
			limit = len(batch)
		default:
			_ = in.receiver.Grant(0) // a failure ends the context
			in.status.block(in.queue, fmt.Errorf("store a message: %w", err))
			if !in.retry.wait(ctx) {
				return context.Cause(ctx)
			}
		}
	}
	return nil
}

// tryStore publishes or parks a batch of messages without errors, or skips or rejects a single message that has one.
func (in *inbox) tryStore(ctx context.Context, batch []driver.Incoming) (Counts, error) {
	first := &batch[0]
	switch {
	case first.Err == nil && in.parking:
		skipped, err := in.setAside(ctx, batch, in.park)
		return Counts{Skipped: skipped}, err
	case first.Err == nil:
		return in.publish(ctx, batch)
	case errors.Is(first.Err, errSkipped):
		return Counts{Skipped: 1}, nil
	default:
		return in.reject(ctx, *first)
	}
}

// permanent reports whether the core has refused a message for what it is.
func permanent(err error) bool {
	return errmatch.Any(err, core.ErrRejected, core.ErrTooLarge, core.ErrInvalidArgument,
		core.ErrInvalidTopic, core.ErrForbidden,
		core.ErrMissingGroup, core.ErrMissingDedupID)
}

// publish publishes messages to their queue or topics.
func (in *inbox) publish(ctx context.Context, batch []driver.Incoming) (_ Counts, err error) {
	if in.queue != "" {
		messages := make([]core.Message, len(batch))
		for i := range batch {
			messages[i] = batch[i].Message
		}
		_, err = in.client.Publish(ctx, in.queue, messages, nil)
		return Counts{Forwarded: int64(len(batch))}, err
	}
	skipped, err := in.session.agreements.publish(ctx, in.link, batch)
	return Counts{Forwarded: int64(len(batch) - skipped), Skipped: int64(skipped)}, err
}
