package openwire

import (
	"fmt"
	"math"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/frontends/push"
)

// lastSeenUnknown is the value of RemoveInfo.LastDeliveredSequenceID if the application may have seen any message.
const lastSeenUnknown = -2

// consumer is a JMS consumer or queue browser. It implements [push.Sink].
type consumer struct {
	conn         *conn
	id           wire.ConsumerID
	destination  wire.Destination
	subscription *destination.Subscription
	source       *push.Consumer
	// leased is false for a browser and for a non-durable topic subscriber. Their messages can never be redelivered by
	// the broker, so the unacked list only tracks their prefetch capacity. See also keptList.
	leased        bool
	transacted    bool // the client has acknowledged a message in a transaction; used only by the reader
	optimizedAcks bool // the client uses optimizeAcknowledge

	// Used only by the Sink methods.
	batchTime  int64             // when delivery of the current batch began, in Unix milliseconds
	unsendable []core.Settlement // messages of the current batch that could not be encoded
	retries    destination.Retries

	// Guarded by the connection's lock.
	prefetch int // 0 means that the client pulls each message
	unacked  unackedList
	kept     keptList
	activeAt int64 // time of the latest acknowledgement, or of the dispatch that ended an idle period
	pull     *pull // the client's unanswered request for one message, or nil
	browsed  bool  // the browser has reached the end of the queue
	closed   bool  // the client has closed the consumer
	done     bool  // the source has finished
	// rejecting counts the poison acknowledgements that the core has not applied yet. Delivery waits for them, because a
	// later message would otherwise overtake a message that is about to be requeued.
	rejecting int
}

// addConsumer handles ConsumerInfo.
func (c *conn) addConsumer(info *wire.ConsumerInfo) error {
	id := localID{info.ConsumerID.SessionID, info.ConsumerID.Value}
	switch {
	case info.ConsumerID.ConnectionID != c.id:
		return throw(classIllegalState, "the consumer belongs to another connection")
	case c.consumers[id] != nil || c.advisories[id] != nil:
		return nil // the failover transport can send a command twice
	case info.NetworkSubscription:
		return unsupported(networkConnectors)
	}
	name, err := nameOf(info.Destination)
	if err != nil {
		return err
	}
	if kinds := advisedKinds(name); kinds != nil {
		return c.addAdvisoryConsumer(info, kinds)
	}
	if info.Browser {
		c.awaitCommits() // show the browser the connection's earlier sends
	}
	prefetch := clampPrefetch(info.PrefetchSize)
	k := &consumer{
		conn: c, id: info.ConsumerID, destination: info.Destination, optimizedAcks: info.OptimizedAcknowledge,
		unacked: unackedList{account: c.Account},
	}
	if err := k.subscribe(name, info); err != nil {
		return fmt.Errorf("consume from %.300s: %w", info.Destination, err)
	}
	c.Account.Add(k.memoryBytes())
	k.prefetch = k.limitPrefetch(prefetch)
	c.Lock()
	c.consumers[id] = k
	k.chooseGroupDeliveryLocked(prefetch)
	k.source.StartLocked()
	c.Unlock()
	return nil
}

// subscribe opens the consumer's subscription and source.
func (k *consumer) subscribe(name destination.Name, info *wire.ConsumerInfo) error {
	from, err := k.conn.destinations.Source(name)
	if err != nil {
		return err
	}
	k.subscription, err = k.conn.destinations.SubscribeJMS(from, destination.JMSConsumer{
		ID:           k.id.String(),
		Selector:     info.Selector,
		Prefetch:     int(info.PrefetchSize),
		PendingLimit: int(info.MaximumPendingMessageLimit),
		Durable:      info.SubscriptionName,
		NoLocal:      info.NoLocal,
		Browse:       info.Browser,
		Exclusive:    info.Exclusive,
		Priority:     int(info.Priority),
	})
	if err != nil {
		return err
	}
	k.leased = !info.Browser && !k.nonDurable()
	if k.nonDurable() {
		var buffer settings.QueueConfig
		buffer, err = k.subscription.QueueConfig()
		k.kept = newKeptList(&buffer)
	}
	if err == nil {
		k.source, err = k.subscription.Consume(k)
	}
	if err != nil {
		_ = k.subscription.Close() // the first error is the one to report
	}
	return err
}

func (k *consumer) nonDurable() bool {
	return k.subscription.Type == destination.NonDurableSubscription
}

func (k *consumer) memoryBytes() int { return 1024 + len(k.destination.Name) + len(k.id.ConnectionID) }

func clampPrefetch(n int32) int { return min(max(int(n), 0), core.MaxInFlight) }

// limitPrefetch lowers the client's default prefetch to the queue's prefetch setting. It reports the result to the core,
// and also to the client if the client asked for more.
//
// As in ActiveMQ, a value that the client has chosen wins. The client may need it to fill a batch, or for a
// MessageListener, which never pulls.
func (k *consumer) limitPrefetch(prefetch int) int {
	if limit := k.source.Prefetch(); limit > 0 && limit < prefetch && k.isDefaultPrefetch(prefetch) {
		if k.source.NoPrefetch() && !k.subscription.Options.Browse {
			limit = 0
		}
		prefetch = limit
		k.conn.Lock()
		k.conn.writeLocked(&wire.ConsumerControl{ConsumerID: k.id, Destination: k.destination, Prefetch: int32(limit)})
		k.conn.Unlock()
	}
	k.source.SetPrefetch(max(prefetch, 1))
	return prefetch
}

// isDefaultPrefetch reports whether n is the Java client's default for this type of consumer.
func (k *consumer) isDefaultPrefetch(n int) bool {
	switch k.subscription.Type {
	case destination.NonDurableSubscription:
		return n == math.MaxInt16
	case destination.DurableSubscription:
		return n == 100 || n == 1000 // the latter is its optimizeDurableTopicPrefetch
	}
	return n == 1000
}

// chooseGroupDeliveryLocked decides how much of a FIFO group the consumer gets, given the prefetch that it asked for.
//
// The client retries a failed message itself, ahead of those that it has prefetched. Prefetching therefore keeps the order,
// unless the client gives up and the queue delivers the message again.
func (k *consumer) chooseGroupDeliveryLocked(prefetch int) {
	cfg := k.source.FIFOConfig()
	switch {
	case cfg == nil || !k.leased:
	case cfg.Retries() && k.isDefaultPrefetch(prefetch) && !k.optimizedAcks:
		k.source.TrySinglyLocked()
		k.conn.getsSingly = true
	default:
		k.source.DeliverGroupsLocked(core.GroupsPrefetched)
	}
}

// setPrefetch handles ConsumerControl. A failover client restores its consumers with prefetch 0 and raises it later.
func (c *conn) setPrefetch(cmd *wire.ConsumerControl) {
	k := c.consumers[localID{cmd.ConsumerID.SessionID, cmd.ConsumerID.Value}]
	if k == nil {
		return
	}
	requested := clampPrefetch(cmd.Prefetch)
	prefetch := k.limitPrefetch(requested)
	c.Lock()
	defer c.Unlock()
	k.chooseGroupDeliveryLocked(requested)
	k.prefetch = prefetch
	if prefetch > 0 {
		k.endPullLocked()
	}
	k.source.WakeLocked()
}

// removeConsumer closes a consumer if it exists. For lastSeen, see requeue.
func (c *conn) removeConsumer(id localID, lastSeen int64) error {
	k := c.consumers[id]
	if k == nil {
		c.removeAdvisoryConsumer(id)
		return nil
	}
	c.Lock()
	delete(c.consumers, id)
	k.endPullLocked()
	k.source.StopLocked()
	c.WaitLocked(func() bool { return k.done })
	k.closed = true
	c.Unlock()
	k.requeue(lastSeen)
	k.deleteKept(nil)
	c.Account.Add(-k.memoryBytes())
	return k.subscription.Close()
}

// requeue returns a closed consumer's messages to their queue, except those that await a transaction's commit.
//
// A delivery counts only if the application is known to have seen the message. Clients give up on a message after a few
// deliveries, and short-lived consumers would otherwise make them dead-letter healthy messages that they only prefetched.
//
// The evidence is the consumer's acknowledgements, including those of a rollback, and lastSeen, the sequence of the last
// message that reached the application. When a session or connection closes, lastSeen is the highest of all its
// consumers, so it is evidence only for the consumer that holds that message.
func (k *consumer) requeue(lastSeen int64) {
	var batch []core.Settlement
	k.conn.Lock()
	if i, ok := k.unacked.search(lastSeen); ok {
		k.unacked.markSeen(&k.unacked.all[i])
	}
	// ActiveMQ marks all messages of a durable subscription up to lastSeen as redelivered, and an application that
	// acknowledges late may rely on that. Doing so only once keeps the count low. A transaction reports what it has seen.
	marksEarlier := k.subscription.Type == destination.DurableSubscription && !k.transacted
	k.unacked.removeIf(func(d *delivery) bool {
		if d.tx == nil && k.leased {
			marked := marksEarlier && d.sequence <= lastSeen && d.receipt.Receives == 1
			action := core.SettleUnseen
			if lastSeen == lastSeenUnknown || k.unacked.seen(d) || marked {
				action = core.SettleRelease
			}
			batch = append(batch, core.Settlement{Receipt: d.receipt, Action: action})
		}
		return d.tx == nil
	})
	k.conn.Unlock()
	if len(batch) > 0 {
		k.conn.Settle(k.subscription.Queue, batch)
	}
}

// noWaitTimeout ends a pull that must not wait, if the consumer has not even looked at the queue by then. That happens
// while the connection's write buffer is full.
const noWaitTimeout = 500 * time.Millisecond

// pull is a request for one message from a consumer whose prefetch is 0.
type pull struct {
	noWait bool        // end the request as soon as the queue is found empty
	timer  *push.Timer // nil if the request waits indefinitely
}

// pull handles MessagePull.
func (c *conn) pull(cmd *wire.MessagePull) {
	k := c.consumers[localID{cmd.ConsumerID.SessionID, cmd.ConsumerID.Value}]
	if k == nil {
		return
	}
	p := &pull{noWait: cmd.Timeout < 0}
	timeout := time.Duration(min(cmd.Timeout, settings.MaxDelay.Milliseconds())) * time.Millisecond
	if p.noWait {
		timeout = noWaitTimeout
		c.awaitCommits() // let the consumer find the connection's earlier sends
	}
	c.Lock()
	defer c.Unlock()
	if k.prefetch > 0 {
		return
	}
	k.endPullLocked()
	k.pull = p
	if timeout > 0 && !k.subscription.Options.Browse { // a browser would mistake a timeout for the end of the queue
		p.timer = push.AfterFunc(timeout, func() {
			c.Lock()
			defer c.Unlock()
			if k.pull == p {
				k.writeEndLocked()
			}
		})
	}
	if len(k.unacked.all) > 0 {
		k.source.WantsMoreLocked()
	}
	k.source.PollLocked()
}

// endPullLocked forgets the consumer's pull request, if any.
func (k *consumer) endPullLocked() {
	if k.pull != nil {
		k.pull.timer.Stop()
	}
	k.pull = nil
}

// writeEndLocked tells the client that a pull has found no message, or that a browser has reached the end.
func (k *consumer) writeEndLocked() {
	k.endPullLocked()
	k.conn.writeLocked(&wire.MessageDispatch{ConsumerID: k.id, Destination: k.destination})
}
