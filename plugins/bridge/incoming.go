package bridge

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeebo/xxh3"
	"golang.org/x/sync/semaphore"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/dedup"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/plugins/bridge/internal/driver"
)

const (
	// incomingBytes estimates the memory of a driver.Incoming, not counting its Bytes.
	incomingBytes = 512
	// maxCauseBytes is how much of the cause a dead letter keeps.
	maxCauseBytes = 1 << 10
	// packedProperties names the attribute in which a dead letter keeps the properties that cannot be stored as they are.
	packedProperties = "bridge_properties"
)

// inbox holds the state of an incoming flow while it is attached.
type inbox struct {
	*flow
	receiver driver.Receiver
	fifo     bool
	parking  bool                // the parking queue may have messages, which later ones must not overtake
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
	in := &inbox{flow: f, room: semaphore.NewWeighted(maxWindowBytes), slots: semaphore.NewWeighted(int64(f.window())), arrived: make(chan struct{}, 1)}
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
		Deliver: func(m driver.Incoming) error { return in.add(ctx, m) },
		Working: func() { f.status.unblock(f.queue) },
		Skip:    in.skip,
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
	signal(in.arrived)
}

func weight(m *driver.Incoming) int64 { return int64(min(incomingBytes+m.Bytes, maxWindowBytes)) }

// add queues a message, once there is room for it.
func (in *inbox) add(ctx context.Context, m driver.Incoming) error {
	in.replay.note(&m)
	// After an error, the flow ends, so only the connection's account needs to stay exact.
	if err := cmp.Or(in.slots.Acquire(ctx, 1), in.room.Acquire(ctx, weight(&m))); err != nil {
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
	signal(in.arrived)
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
	if m.Err != nil {
		return
	}
	if in.Topic != "" {
		remote := m.Topic
		if m.Err = in.admit(m); m.Err != nil {
			return
		}
		if m.Outdated {
			m.Err = errSkipped
			if !in.replay.expected(remote, xxh3.Hash(m.Message.Body)) {
				m.Err = in.overrule(m)
			}
			return
		}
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
		out.Group, out.DedupID = cmp.Or(out.Group, in.Name), dedup.ScopedPrefix+hex.EncodeToString(key[:])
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
	for most := len(batch); len(batch) > 0; {
		n := 1
		for n < min(most, len(batch)) && batch[0].Err == nil && batch[n].Err == nil {
			n++
		}
		var counts Counts
		var err error
		stopWatching := in.watchStall()
		// A publish that has begun must finish, or its messages would be repeated.
		switch m, ctx := &batch[0], context.WithoutCancel(ctx); {
		case m.Err == nil && in.parking:
			err = in.park(ctx, batch[:n])
		case m.Err == nil:
			counts, err = in.publish(ctx, batch[:n])
		case errors.Is(m.Err, errSkipped):
			counts.Skipped = 1
		default:
			counts.Poison, err = 1, in.deadLetter(ctx, m)
			if in.Topic != "" && permanent(err) { // MQTT cannot leave the message at the remote and continue
				in.client.CountDiscarded(discard.TooLarge, in.qualifiedName(), 1)
				in.status.miss(fmt.Errorf("a message for the topic %.300q was dropped, because not even %s can store it: %w", m.Topic, deadLetterQueue, err))
				counts.Poison, err = 0, nil
			}
		}
		stopWatching()
		switch {
		case err == nil:
			in.retry = 0
			in.status.count(counts)
			in.status.unblock(in.queue)
			if err := in.receiver.Accept(batch[:n]); err != nil {
				return err
			}
			batch = batch[n:]
		case errors.Is(err, core.ErrNoQueue) && batch[0].Err == nil:
			return err
		case n > 1:
			most = 1
		case batch[0].Err == nil && permanent(err):
			batch[0].Err, refused = err, &batch[0]
		case in.Topic != "" && !in.parking && (batch[0].Err == nil || refused == &batch[0]):
			in.parking, batch[0].Err, most = true, nil, len(batch) // even if it is bridge.DLQ that is full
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

// watchStall reports the flow as blocked unless stop is called within stallTimeout.
func (in *inbox) watchStall() (stop func()) {
	reported := make(chan struct{})
	timer := time.AfterFunc(stallTimeout, func() {
		defer close(reported)
		in.status.block(in.queue, fmt.Errorf("this broker has not stored a message for %v", stallTimeout))
	})
	return func() {
		if !timer.Stop() {
			<-reported // the report must not follow that of the result
		}
	}
}

// permanent reports whether the core has refused a message for what it is.
func permanent(err error) bool {
	return errmatch.Any(err, core.ErrRejected, core.ErrTooLarge, core.ErrInvalidArgument, core.ErrInvalidTopic, core.ErrForbidden,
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

// deadLetter stores a poison message, from where an operator can redrive it to the link's queue or parking queue.
func (in *inbox) deadLetter(ctx context.Context, m *driver.Incoming) error {
	if err := in.declare(ctx, deadLetterQueue); err != nil {
		return err
	}
	cause, letter, source := in.cause(m.Err), m.Message, in.queue
	if in.Topic != "" {
		letter, source = topicMessage(m), in.parkingQueue()
		if err := in.declare(ctx, source); err != nil {
			return err
		}
		cause = fmt.Sprintf("%s (topic %.300q)", cause, m.Topic)
	}
	note := core.Attribute{Name: message.HeaderFailureCause, Type: "String", Value: []byte(strings.ToValidUTF8(cause[:min(len(cause), maxCauseBytes)], ""))}
	letter.Attributes = append([]core.Attribute{note}, letter.Attributes...)
	letter.Internal, letter.DedupID, letter.TTL, letter.ExpiresAt, letter.Delay = true, "", 0, 0, core.Immediately
	letter.Imported = &message.ImportedDeadLetter{DeadLetter: core.DeadLetter{Source: source, Reason: core.DeadLetterRejected, FirstAt: in.broker.Now()}}
	_, err := in.client.Publish(ctx, deadLetterQueue, []core.Message{letter}, nil)
	if permanent(err) { // the properties themselves are invalid
		letter = core.Message{Body: letter.Body, Attributes: []core.Attribute{note, packProperties(m)}, Internal: true, Imported: letter.Imported}
		_, err = in.client.Publish(ctx, deadLetterQueue, []core.Message{letter}, nil)
	}
	if permanent(err) {
		letter.Attributes = letter.Attributes[:1]
		if _, err = in.client.Publish(ctx, deadLetterQueue, []core.Message{letter}, nil); err == nil {
			in.status.miss(fmt.Errorf("a message in %s has lost its properties, which are too large to be stored", deadLetterQueue))
		}
	}
	if err == nil {
		in.status.deadLettered(fmt.Errorf("an incoming message was stored in %s: %w", deadLetterQueue, m.Err))
	}
	return err
}

// packProperties returns an attribute that describes all of a message but its body, in JSON.
func packProperties(m *driver.Incoming) core.Attribute {
	type property struct {
		Name  string `json:"name"`
		Type  string `json:"type,omitempty"`
		Value []byte `json:"value"`
	}
	properties := make([]property, len(m.Message.Attributes))
	for i, a := range m.Message.Attributes {
		properties[i] = property{a.Name, a.Type, a.Value}
	}
	value, _ := json.Marshal(map[string]any{ // plain data
		"topic": m.Topic, "group": m.Message.Group, "content_type": m.Message.ContentType, "properties": properties,
	})
	return core.Attribute{Name: packedProperties, Type: "String", Value: value}
}
