package push

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/internal/wait"
	"github.com/leasemq/broker/plugins"
)

// MaxBatch is the maximum number of messages offered to a [Sink] at once.
const MaxBatch = 64

const (
	// assumedMessageSize is the write buffer space reserved for a message whose size is unknown until the
	// message is read from disk.
	assumedMessageSize = HighWater / 16
	// deadPeerPause is how long a consumer sleeps after finding that its client has disconnected. The pause gives the
	// connection's reader goroutine time to detect the disconnect and end the connection.
	deadPeerPause = 10 * time.Millisecond
)

// A Sink receives messages from a [Consumer] and encodes them for the client. Each protocol implements it.
//   - Its methods are never called concurrently.
//   - Methods whose names end in Locked run under the connection's lock and must not call the core.
//   - A method must not keep the batch after it returns.
type Sink interface {
	// CreditLocked returns how many more messages and body bytes the client accepts. If either is zero or
	// negative, the consumer blocks until it is woken. One message may exceed the byte credit.
	CreditLocked() (messages int, bytes int64)
	// BeforeDeliver may modify a batch before it is offered to DeliverLocked.
	BeforeDeliver(batch []core.Delivery)
	// DeliverLocked writes messages from the start of the batch and returns how many it accepted. If any messages are
	// left over, the consumer pauses until it is woken.
	DeliverLocked(batch []core.Delivery) (taken int)
	// AfterDeliver is called after every DeliverLocked, with the accepted messages.
	AfterDeliver(taken []core.Delivery)
	// IdleLocked signals that the queue has no more messages for this consumer for now, or that browsing has reached
	// the end.
	IdleLocked()
	// Done is called once, when the consumer ends. The error is nil if the consumer or its connection was stopped.
	Done(error)
}

// ConsumeOptions configures a [Consumer].
type ConsumeOptions struct {
	Selector *selector.Selector // see [core.ReceiveOptions]
	// Sticky, if set, selects send order and sticky message groups: once this consumer has received a message of a group,
	// the queue sends the group's later messages to it too. The caller is responsible for calling Sticky.Close.
	Sticky *core.StickyConsumer

	// Ranked, Exclusive, InOrder and Priority have the same meaning as in [core.AttachOptions]. A ranked consumer keeps its
	// place among the queue's consumers until [Consumer.Unrank] is called.
	Priority                   int
	Ranked, Exclusive, InOrder bool
	// Shared means that other connections may also consume from the queue. To leave messages available to them:
	//   - The consumer checks before each receive that its client is still connected.
	//   - It requeues the messages that the Sink does not accept, instead of keeping them for later.
	Shared bool
	// Reserve keeps the consumers of a connection from overfilling their shared write buffer. Without it, several
	// consumers can see the same free space at once and fill the buffer far beyond HighWater.
	//
	// With Reserve, a consumer claims buffer space for each message before leasing the message. This costs one lock
	// acquisition per message.
	Reserve bool
	// AtMostOnce means that the Sink expects no acknowledgement. It must delete the accepted messages for which
	// [core.Delivery.Deleted] is false. Do not combine it with Shared or DiscardDenied.
	AtMostOnce bool
	// DeletesOnWrite means that the Sink deletes messages without waiting for the client, so those that are on their way
	// when the connection ends are lost. If the queue is durable, the connection then delivers only what the client has
	// room to receive.
	DeletesOnWrite bool
	// Browse makes the consumer read through the queue once, like a JMS queue browser. The messages are not leased, so
	// other consumers can still receive them. Browse requires Options.Broker. Do not combine it with Shared.
	Browse bool
	// DiscardDenied makes the consumer delete messages whose topic the client may not read. Use it for a topic
	// subscription that belongs to a single user.
	DiscardDenied bool

	// Authorize is an optional extra permission check that ends the consumer by returning an error. It is called,
	// without the connection's lock, whenever the ACL may have changed.
	//
	// Authorize does not replace the built-in check that the client may read the queue. However, the built-in check is
	// skipped for a queue whose name is reserved by a plugin.
	Authorize func() error
	// Superseded, if set, is called for each message in delivery order, possibly more than once, without the connection's
	// lock. If it returns true, the consumer deletes the message instead of delivering it.
	Superseded func(*core.Delivery) bool
	// GroupFilter is set for a topic subscription that several users share, and holds the subscription's topic filter.
	// The consumer then receives only messages whose topic its client may read. The other messages stay in the queue
	// for other clients. Do not combine GroupFilter with Selector or Sticky.
	GroupFilter string
	// Serialize is an optional mutex that several consumers can share. A consumer holds it from its call to
	// Sink.BeforeDeliver until Sink.DeliverLocked returns. The other consumers therefore cannot write a message between
	// those two calls.
	Serialize *sync.Mutex
}

type consumerState uint8

const (
	consumerIdle     consumerState = iota // not started, or waiting for messages that it may receive
	consumerBlocked                       // out of credit, buffer space or memory
	consumerRunning                       // a goroutine is running the consumer, or the consumer has finished
	consumerSignaled                      // running, and must check the queue again before going idle
)

// A Consumer delivers messages from one queue to a [Sink].
//
// It leases messages only while the Sink has credit and the write buffer has space. A client that stops reading
// therefore ties up only a few messages.
type Consumer struct {
	conn       *Conn
	client     *core.Client // conn.Client, which changes if the client logs in again
	queue      string
	sink       Sink
	attachment *core.Attachment
	options    ConsumeOptions
	ackedAt    atomic.Int64 // see Acknowledged
	queueBytes int32        // charged for keeping the queue loaded
	polled     atomic.Bool  // PollLocked was called, so the watch may still be waiting on the queue

	// Guarded by the connection's lock.
	state   consumerState
	started bool
	stopped bool
	// sinkFull is set when the Sink accepts only part of a batch. It pauses the consumer until WakeLocked clears it.
	sinkFull    bool
	needsMemory bool       // the consumer has waited for memory for its next message, and has not delivered it yet
	denied      error      // set when the client has lost access
	reserved    int64      // bytes of write buffer space reserved for this consumer's next batch
	aside       *asideList // nil unless the Sink has set messages aside
	groups      groupFlow

	// Used only by the goroutine that runs the consumer.
	watch *core.Watch
	// grant holds the method value k.admit. Creating that value once avoids an allocation in each call to Receive.
	grant      func(bytes int64) bool
	held       []core.Delivery // messages that are leased but that the Sink has not accepted yet
	cursor     *browseCursor
	nextGroups core.GroupDelivery // for the next receive; a copy of groups.delivery

	// readable is used only with the GroupFilter option. It selects the messages whose topic the client may read.
	readable      *selector.Selector
	readableUntil <-chan struct{} // closed when permissions change and k.readable must be rebuilt
	memory        batchMemory
}

// ParseSelector calls parse, which is [selector.Parse] or [selector.ParseStrict]. For a long selector, it first waits
// for the user's turn. Call it without holding the connection's lock.
func (c *Conn) ParseSelector(parse func(string) (*selector.Selector, error), text string) (*selector.Selector, error) {
	if len(text) > selector.CheapBytes {
		defer c.Account.TakeTurn(c.ctx)()
	}
	return parse(text)
}

// Consume creates a consumer, which delivers nothing until [Consumer.StartLocked] is called. Call Consume after
// BeginSession and before WaitConsumers, without holding the connection's lock.
//
// Only a consumer with the Ranked option can fail here. Any other consumer learns from its first receive that the queue
// is unavailable.
func (c *Conn) Consume(queue string, o ConsumeOptions, sink Sink) (*Consumer, error) {
	attachment, err := c.Client.Attach(queue, core.AttachOptions{
		Ranked: o.Ranked, Exclusive: o.Exclusive, Priority: o.Priority, InOrder: o.InOrder,
		Unacknowledged: o.DeletesOnWrite && !o.Browse,
	})
	if err != nil && o.Ranked {
		return nil, err
	}
	k := &Consumer{conn: c, client: c.Client, queue: queue, sink: sink, options: o, attachment: attachment}
	k.watch = core.NewWatch(func() {
		c.Lock()
		defer c.Unlock()
		k.scheduleLocked()
	})
	k.grant = k.admit
	k.memory = batchMemory{conn: c, inMemory: attachment.InMemory()}
	if o.Browse {
		k.cursor = &browseCursor{pageSize: 1}
	}
	c.Lock()
	if len(c.consumers) > 0 { // connBytes covers the first queue
		k.queueBytes = int32(attachment.MemoryBytes())
	}
	c.Account.Add(k.memoryBytes())
	c.consumers = append(c.consumers, k)
	canLose := o.DeletesOnWrite && !o.Browse && !attachment.InMemory()
	if canLose && c.out.pacer == nil {
		c.out.pacer = new(pacer)
		c.paceLocked()
	}
	c.Unlock()
	k.reauthorize() // the ACL may have changed since the caller checked it
	return k, nil
}

// Unrank removes a stopped consumer from its queue's ranking, so that its Priority or Exclusive option no longer blocks
// other consumers. It reports whether this was the queue's last consumer with the Ranked option. Call it once, without
// the connection's lock.
//
// When a connection ends, release Conn.Owner before calling Unrank. That requeues the unacknowledged messages first, so
// the next consumer receives them in order.
func (k *Consumer) Unrank() (last bool) { return k.options.Ranked && k.attachment.Close() }

// WakeLocked wakes all of the connection's consumers.
func (c *Conn) WakeLocked() {
	for _, k := range c.consumers {
		k.WakeLocked()
	}
}

// ConsumerLocked returns the connection's first consumer of a queue, or nil.
func (c *Conn) ConsumerLocked(queue string) *Consumer {
	if i := slices.IndexFunc(c.consumers, func(k *Consumer) bool { return k.queue == queue }); i >= 0 {
		return c.consumers[i]
	}
	return nil
}

// WaitConsumers stops all consumers and waits for them to finish. To end a connection:
//  1. Call StopLocked.
//  2. Call WaitConsumers.
//  3. Release c.Owner. This requeues the messages that were leased but not delivered.
func (c *Conn) WaitConsumers() {
	c.Lock()
	defer c.Unlock()
	for _, k := range c.consumers {
		k.StopLocked()
	}
	c.WaitLocked(func() bool { return len(c.consumers) == 0 })
}

// Prefetch returns the queue's limit on unacknowledged messages per subscriber, or 0 if there is no limit. Enforcing
// the limit is up to the Sink. For a queue that allows no prefetching, the limit is 1.
func (k *Consumer) Prefetch() int {
	if n := k.attachment.Prefetch(); n != settings.NoPrefetch {
		return n
	}
	return 1
}

// NoPrefetch reports whether the queue wants a client that can ask for each message to do so.
func (k *Consumer) NoPrefetch() bool { return k.attachment.Prefetch() == settings.NoPrefetch }

// SetPrefetch tells the core which prefetch limit the Sink enforces; see [core.Attachment.SetPrefetch].
func (k *Consumer) SetPrefetch(messages int) { k.attachment.SetPrefetch(messages) }

// Acknowledged records that the client has just acknowledged one of the consumer's messages. A rejection does not count.
func (k *Consumer) Acknowledged() { k.ackedAt.Store(k.conn.server.options.Broker.Now()) }

// DescribeLocked fills in the fields of s that say whether the consumer is taking messages. The caller has set s.Unacked.
// The consumer may be nil.
func (k *Consumer) DescribeLocked(s *plugins.Subscription) {
	if k == nil || !k.started || k.stopped || k.options.Browse {
		return
	}
	messages, bytes := k.sink.CreditLocked()
	s.AckedAt = k.ackedAt.Load()
	s.AtLimit = messages <= 0 || bytes <= 0
	waitsForOwnOutput := k.needsMemory && k.conn.behindLocked()
	holdsUnread := s.Unacked > 0 && k.conn.windowClosed()
	s.Stalled = !s.AtLimit && (k.conn.out.free() <= 0 || waitsForOwnOutput || holdsUnread)
	s.NeedsMemory = k.needsMemory && !s.AtLimit && !s.Stalled
}

// StartLocked begins delivery. Call it at most once.
func (k *Consumer) StartLocked() {
	k.started = true
	k.scheduleLocked()
}

// WakeLocked resumes a blocked consumer. Call it whenever the Sink's credit may have grown.
func (k *Consumer) WakeLocked() {
	k.sinkFull = false
	if k.state == consumerBlocked {
		k.scheduleLocked()
	}
}

// PollLocked makes a started consumer check its queue again, even if it is idle. If the Sink has credit and the queue is
// empty, the Sink gets another call to IdleLocked.
func (k *Consumer) PollLocked() {
	k.sinkFull = false
	k.polled.Store(true)
	k.scheduleLocked()
}

// StopLocked ends delivery without blocking. The Sink gets no more calls to DeliverLocked, and its Done method is
// called later. Messages that were already delivered remain leased.
func (k *Consumer) StopLocked() {
	k.stopped = true
	k.scheduleLocked()
}

// StoppedLocked reports whether the consumer or its connection has been stopped.
func (k *Consumer) StoppedLocked() bool { return k.stopped || k.conn.out.closed }

// IdleLocked reports whether the consumer has found its queue empty, and no message has arrived since.
func (k *Consumer) IdleLocked() bool { return k.state == consumerIdle }

// AwaitEarlier calls [core.Attachment.AwaitEarlier] for the consumer's queue. Call it without the connection's lock.
func (k *Consumer) AwaitEarlier() { k.attachment.AwaitEarlier() }

// Release returns undelivered messages to their positions in the queue, without counting their deliveries.
func (k *Consumer) Release(deliveries []core.Delivery) {
	if len(deliveries) == 0 || k.options.Browse {
		return
	}
	batch := make([]core.Settlement, len(deliveries))
	for i := range deliveries {
		batch[i] = core.Settlement{Receipt: deliveries[i].Receipt, Action: core.SettleUnseen}
	}
	k.conn.Settle(k.queue, batch)
}

// scheduleLocked has a worker run the consumer. If one already does, it makes that worker check the queue once more.
func (k *Consumer) scheduleLocked() {
	if k.state >= consumerRunning {
		k.state = consumerSignaled
		return
	}
	k.state = consumerRunning
	k.conn.server.workers.submit(k, k.conn.workerBucket)
}

// errStopped ends the delivery loop of a stopped consumer.
var errStopped = errors.New("consumer stopped")

// run is the consumer's task in the worker pool.
func (k *Consumer) run() {
	pool := &k.conn.server.deliveries
	scratch := borrow[core.Delivery](pool)
	defer pool.Put(scratch)
	if err := k.deliverAll(scratch); err != nil {
		k.finish(err)
	}
}

// deliverAll delivers until the consumer becomes idle or blocked. An error ends the consumer.
func (k *Consumer) deliverAll(scratch *[]core.Delivery) (err error) {
	c := k.conn
	defer c.recoverPanic(&err)
	for {
		watch := k.watch
		if k.polled.Swap(false) {
			// A poll starts with a receive that has no watch. With one, it could wait for another consumer's turn, and the
			// client would be told that the queue is empty.
			k.watch.Cancel()
			watch = nil
		}
		messages, bytes, err := k.capacity(false /* block */)
		if messages == 0 && err == nil {
			// This consumer cannot take messages now, so let other consumers have them.
			//
			// Then check the capacity a second time, and block only if there is still none. The connection is not
			// locked here, so more credit or buffer space may have become available since the first check.
			k.watch.Cancel()
			k.memory.release(c.Account)
			k.attachment.Pause()
			messages, bytes, err = k.capacity(true /* block */)
		}
		empty := false
		switch {
		case messages == 0:
			return err
		case len(k.held) > 0:
			k.offer(k.held)
		case k.memory.refused: // the next message got no memory
			if k.blockForMemory() {
				return nil
			}
		case k.memory.wanted > 0: // the pause after that refusal is over
			k.memory.reserveWanted(c.Account)
		case k.options.Browse:
			empty, err = k.browse(messages)
		case k.options.Shared && !frontends.PeerAlive(c.Socket):
			k.watch.Cancel()
			k.attachment.Pause()
			wait.For(c.ctx.Done(), deadPeerPause)
		default:
			*scratch, err = c.Client.Receive(c.ctx, k.queue, core.ReceiveOptions{
				Max: messages, MaxBytes: bytes, Owner: c.Owner, Watch: watch, Grant: k.grant, LimitLeases: true,
				Selector: k.currentSelector(), Consumer: k.options.Sticky, Attachment: k.attachment,
				MoreCredit: messages == MaxBatch, AtMostOnce: k.options.AtMostOnce, Groups: k.nextGroups,
			}, (*scratch)[:0])
			empty = err == nil && len(*scratch) == 0 && watch != nil
			k.offer(k.releaseRefused(*scratch))
			k.memory.release(c.Account)
			clear(*scratch) // let the garbage collector free the message bodies
		}
		switch {
		case err == nil:
		case errors.Is(err, context.Canceled): // the consumer has been stopped, so k.capacity ends the loop
		case errors.Is(err, core.ErrLeaseNotGranted):
			k.memory.refuse(0) // wait for memory for a lease, not for a message
		case !errors.Is(err, core.ErrNotGranted): // ErrNotGranted only means that k.admit had no room
			return err
		}
		if empty && k.goIdle() {
			return nil
		}
	}
}

// capacity returns how many messages and bytes the consumer may receive now.
//
// If there is no capacity and the block argument is true, the consumer is also marked as blocked. The caller must then
// stop using the consumer, because another goroutine may resume it at any time.
func (k *Consumer) capacity(block bool) (messages int, bytes int64, err error) {
	c := k.conn
	c.Lock()
	defer c.Unlock()
	if k.stopped || c.ctx.Err() != nil {
		return 0, 0, errStopped
	}
	if k.denied != nil {
		return 0, 0, k.denied
	}
	k.state = consumerRunning // clears consumerSignaled, because the queue is about to be checked
	if k.aside != nil {
		k.takeRecalledLocked()
	}
	k.nextGroups = k.groups.delivery
	messages, bytes = k.sink.CreditLocked()
	if messages > 0 && bytes > 0 && !k.sinkFull && c.out.free() > 0 {
		return min(messages, MaxBatch), min(bytes, c.out.maxBatchBytes()), nil
	}
	if block {
		k.state = consumerBlocked
	}
	return 0, 0, nil
}

// goIdle marks the consumer idle after it has found the queue empty. If the consumer was woken in the meantime, there
// may be new work. goIdle then changes nothing and returns false.
func (k *Consumer) goIdle() bool {
	k.conn.Lock()
	defer k.conn.Unlock()
	if k.state == consumerSignaled {
		return false
	}
	k.sink.IdleLocked()
	if k.recallingLocked() { // the Sink wants the messages that it set aside
		return false
	}
	k.state = consumerIdle
	k.needsMemory = false
	return true
}

// reserveBuffer claims write buffer space for a message that is about to be leased. The first message of a batch
// may exceed the free space.
func (k *Consumer) reserveBuffer(bytes int64) bool {
	if bytes == 0 {
		bytes = assumedMessageSize
	}
	c := k.conn
	c.Lock()
	defer c.Unlock()
	free := c.out.free()
	exceedsFree := k.reserved > 0 && bytes > free
	if k.stopped || free <= 0 || exceedsFree {
		return false
	}
	k.reserved += bytes
	c.out.reserved += bytes
	return true
}

// offer passes a batch to the Sink, which may accept only some of the messages. If the Shared option is set, the rest
// are requeued. Otherwise they are kept for the next attempt.
func (k *Consumer) offer(batch []core.Delivery) {
	if k.options.DiscardDenied {
		batch = k.discardDenied(batch)
		k.held = nil // batch may be k.held, which was just filtered in place
	}
	if k.options.Superseded != nil {
		batch = k.discardSuperseded(batch)
		k.held = nil
	}
	if len(batch) == 0 && k.reserved == 0 { // otherwise deliver must at least end the reservation
		return
	}
	taken, offered := k.deliver(batch)
	switch {
	case offered && k.options.Shared:
		k.Release(batch[taken:])
	case len(k.held) > taken:
		k.held = k.held[taken:] // the batch is k.held, so the rest needs no copy
	default:
		k.held = append([]core.Delivery(nil), batch[taken:]...)
	}
	if k.options.Browse {
		k.cursor.chargeHeld(k.conn.Account, k.held)
	}
	if offered {
		k.sink.AfterDeliver(batch[:taken])
	}
}

// discardSuperseded deletes the messages that the Superseded option selects, and returns the others.
func (k *Consumer) discardSuperseded(batch []core.Delivery) []core.Delivery {
	return slices.DeleteFunc(batch, func(d core.Delivery) bool {
		superseded := k.options.Superseded(&d)
		if superseded && !d.Deleted() {
			k.conn.Settle(k.queue, []core.Settlement{{Receipt: d.Receipt, Action: core.SettleDelete}})
		}
		return superseded
	})
}

// deliver lets the Sink write a batch to the connection's buffer, and returns how many messages it took. If it leaves
// some, the consumer pauses until it is woken.
//
// The batch is not offered if it is empty, if the consumer has stopped, or if the Sink has recalled older messages that
// it had set aside, which must go first. Either way, the batch's reservation in the write buffer ends.
func (k *Consumer) deliver(batch []core.Delivery) (taken int, offered bool) {
	if mu := k.options.Serialize; mu != nil {
		mu.Lock()
		defer mu.Unlock()
	}
	if len(batch) > 0 {
		k.sink.BeforeDeliver(batch)
	}
	c := k.conn
	c.Lock()
	defer c.Unlock()
	offered = len(batch) > 0 && !k.StoppedLocked() && !k.recallingLocked()
	if offered {
		k.needsMemory = false
		k.yieldLocked()
		taken = k.sink.DeliverLocked(batch)
		if taken > 0 {
			k.groupsDeliveredLocked()
		}
		core.ReportDeliveries(k.client.Activity, k.queue, batch[:taken])
		// A Sink that has stopped early to recall messages is not full: it wants those next.
		k.sinkFull = taken < len(batch) && !k.recallingLocked()
	}
	k.releaseBufferLocked()
	return taken, offered
}

// releaseBufferLocked undoes reserveBuffer, and wakes the connection's consumers if the reservation has blocked them.
func (k *Consumer) releaseBufferLocked() {
	c := k.conn
	wasFull := c.out.free() <= 0
	c.out.reserved -= k.reserved
	k.reserved = 0
	if wasFull && c.out.free() > 0 {
		c.WakeLocked()
	}
}

// finish cleans up a consumer that has stopped or failed.
func (k *Consumer) finish(err error) {
	c := k.conn
	k.watch.Cancel()
	c.Lock()
	stopped := k.stopped
	aside := k.dropAsideLocked()
	k.groups.timer.Stop()
	k.groups = groupFlow{}
	c.Unlock()
	k.held = k.dropDeleted(k.held)
	k.Release(k.dropDeleted(aside)) // otherwise they would count as delivered
	// Requeue the messages that were leased but never sent.
	//
	// Skip this if the connection is ending. Requeuing the unsent messages now would let them overtake older messages
	// that were sent but not acknowledged. Releasing the connection's core.Owner will requeue all of these messages
	// together.
	if c.ctx.Err() == nil {
		k.Release(k.held)
	}
	k.attachment.Pause()
	if !k.options.Ranked { // a ranked consumer keeps its place until Unrank, so that its messages are requeued first
		k.attachment.Close()
	}
	k.held = nil
	k.memory.retry.Stop()
	k.memory.release(c.Account)
	c.Account.Add(-k.memoryBytes() - k.cursor.memoryBytes())
	// The Sink gets every error but a normal stop. Only unexpected ones are logged here.
	switch {
	case err == errStopped, stopped && errors.Is(err, core.ErrNoQueue):
		err = nil
	case err == ErrPanic, errors.Is(err, core.ErrNoQueue), errors.Is(err, core.ErrForbidden),
		errors.Is(err, core.ErrOverLimit):
	case ShardLost(err), errors.Is(err, core.ErrCrossShard), errors.Is(err, core.ErrQuota):
	default:
		c.server.LogError("receive failed", err)
	}
	k.sink.Done(err)
	c.Lock()
	defer c.Unlock()
	c.consumers = slices.DeleteFunc(c.consumers, func(other *Consumer) bool { return other == k })
	c.changed.Broadcast()
}

// dropDeleted removes the unsent messages that cannot return to their queue, and counts them as discarded.
func (k *Consumer) dropDeleted(unsent []core.Delivery) []core.Delivery {
	return slices.DeleteFunc(unsent, func(d core.Delivery) bool {
		lost := k.options.AtMostOnce && d.Deleted()
		if lost {
			k.client.Discards().AddInQueue(discard.SubscriptionEnded, k.queue, 1)
		}
		return lost
	})
}

// WarnAckTimeout counts and logs that the connection is being closed because a consumer of the queue has exceeded its
// acknowledgement timeout. The warning is rate-limited. The caller may hold the connection's lock.
func (c *Conn) WarnAckTimeout(queue string, timeout time.Duration) {
	c.Traffic().Add(traffic.AckTimeouts, 1)
	c.server.ackTimeouts.Warn(c.Socket.RemoteAddr(),
		"user", c.Client.Principal().Name, "queue", queue, "timeout", timeout)
}
