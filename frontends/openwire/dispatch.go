package openwire

import (
	"fmt"
	"math"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/openwire/jms"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/internal/errmatch"
)

// typicalHeaderBytes estimates the size of a MessageDispatch without the message's body.
const typicalHeaderBytes = 512

// CreditLocked returns how many more messages the consumer accepts.
//
// There is no limit in bytes. In several modes, a client acknowledges nothing until it has consumed half of its
// prefetch count, so a consumer of large messages would stall. The write buffer bounds the broker's memory instead.
func (k *consumer) CreditLocked() (messages int, bytes int64) {
	switch {
	case k.browsed, k.rejecting > 0, k.conn.topology.moving():
	case k.pull != nil:
		messages = 1
	default:
		messages = k.prefetch - k.unacked.prefetched()
	}
	return messages, math.MaxInt64
}

// BeforeDeliver records the delivery time. If the batch has a redelivery, it also looks up the queue's current settings.
func (k *consumer) BeforeDeliver(batch []core.Delivery) {
	k.batchTime = k.conn.server.broker.Now()
	k.retries.Refresh(k.subscription, batch)
	k.subscription.MarkNewGroups(batch)
}

// DeliverLocked writes a MessageDispatch for every delivery. It refuses the batch if the pull that asked for it has timed
// out, because the client might never pull again and no other consumer could receive the message.
// It also refuses the batch if the client is being rebalanced.
func (k *consumer) DeliverLocked(batch []core.Delivery) int {
	awaitsPull := k.prefetch == 0 && k.pull == nil
	if awaitsPull || k.conn.topology.moving() {
		return 0
	}
	c := k.conn
	s := k.conn.server
	size := 0
	for i := range batch {
		size += push.CopiedBytes(batch[i].Body) + typicalHeaderBytes
	}
	if len(k.unacked.all) == 0 {
		k.activeAt = k.batchTime
	}
	b := c.GrowLocked(size)
	sent := 0
	sequence := s.sequence.Add(int64(len(batch))) - int64(len(batch))
	var m wire.Message
	dispatch := wire.MessageDispatch{ConsumerID: k.id, Destination: k.destination, Message: &m}
	for i := range batch {
		d := &batch[i]
		sequence++
		k.fill(&m, d)
		if d.DeadLetter.Source != "" {
			c.nameSource(&m, d.DeadLetter.Source)
		}
		m.MessageID.BrokerSequenceID = sequence
		dispatch.RedeliveryCounter = m.RedeliveryCounter
		if m.ReplyTo.IsTemporary() {
			b = c.appendAdvisoryForLocked(b, m.ReplyTo)
		}
		var err error
		start := c.OffsetLocked(b)
		if b, err = c.appendDispatchLocked(b, &dispatch); err != nil {
			k.unsendable = append(k.unsendable, core.Settlement{
				Receipt:  d.Receipt,
				Action:   core.SettlePoison,
				Fallback: destination.DeadLetterQueue,
				Cause:    err.Error(),
			})
			continue
		}
		sent++
		dispatched := delivery{
			sequence: sequence,
			key:      s.keyOf(m.MessageID),
			receipt:  d.Receipt,
			priority: min(d.Priority, core.MaxPriority),
		}
		k.unacked.add(dispatched)
		if k.nonDurable() {
			k.keepLocked(dispatched, c.OffsetLocked(b)-start)
		}
	}
	c.WriteLocked(b)
	if sent > 0 {
		k.endPullLocked()
	}
	if !k.subscription.Options.Browse {
		c.Traffic().Add(traffic.Delivered, sent)
	}
	return len(batch)
}

// appendDispatchLocked adds a dispatch to the output, without copying a large body.
func (c *conn) appendDispatchLocked(b []byte, d *wire.MessageDispatch) ([]byte, error) {
	if len(d.Message.Content) < push.LargeBody {
		return wire.Append(b, d, c.version)
	}
	b, offset, err := wire.AppendWithoutContent(b, d, c.version)
	if err == nil {
		c.InsertBodyLocked(offset, d.Message.Content)
	}
	return b, err
}

// nameSource sets a dead letter's original destination to the queue that it came from, if JMS has a name for that queue.
// That includes a virtual topic's queue, because sending the message to the topic again would reach all its queues.
func (c *conn) nameSource(m *wire.Message, queue string) {
	if name, ok := strings.CutPrefix(queue, destination.NamedTemporaryPrefix); ok {
		m.OriginalDestination = wire.Destination{Kind: wire.TempQueue, Name: name}
	} else if !c.Client.ReservedQueue(queue) {
		m.OriginalDestination = wire.Destination{Kind: wire.Queue, Name: queue}
	}
}

// fill sets m to the message that the consumer receives for d.
func (k *consumer) fill(m *wire.Message, d *core.Delivery) {
	m.Destination = k.destination
	if filter := k.subscription.Filter; filter != "" && len(d.Topic) > 0 && !k.destination.IsTemporary() {
		// A subscription with wildcards or several topics must show the topic that the message was sent to.
		if string(d.Topic) != filter || strings.Contains(k.destination.Name, ",") {
			if name := destination.TopicName(string(d.Topic)).Text; wire.Fits(name) {
				m.Destination = wire.Destination{Kind: wire.Topic, Name: name}
			}
		}
	}
	delay, retry := k.retries.Delay(d)
	if !retry {
		jms.FromCore(d, m)
		return
	}
	// Without this property, a transacted client refuses a message whose delivery count exceeds the client's own limit,
	// and the application never sees the broker's retries.
	jms.FromCore(d, m, wire.Property{Name: destination.RedeliveryDelayProperty, Value: delay})
}

// AfterDeliver settles the messages that the broker cannot keep. It also releases the groups that the batch has closed.
func (k *consumer) AfterDeliver(batch []core.Delivery) {
	options := &k.subscription.Options
	settled := k.unsendable
	k.unsendable = nil
	k.subscription.CloseEndedGroups(batch)
	if options.Browse {
		return
	}
	if !k.leased {
		k.conn.Lock()
		settled = k.trimKeptLocked(settled)
		k.conn.Unlock()
	}
	if len(settled) > 0 {
		k.conn.Settle(k.subscription.Queue, settled)
	}
}

// IdleLocked is called when the queue has no more messages. It ends a browse, or a pull that must not wait.
func (k *consumer) IdleLocked() {
	k.browsed = k.subscription.Options.Browse
	immediatePull := k.pull != nil && k.pull.noWait
	if k.browsed || immediatePull {
		k.writeEndLocked()
	}
}

// Done is called when the consumer stops delivering messages. If an error stopped it, the application must not keep
// waiting, so Done has the client close the consumer. If reconnecting may help or the user has lost access, Done closes
// the whole connection instead.
func (k *consumer) Done(err error) {
	c := k.conn
	c.Lock()
	defer c.Unlock()
	k.done = true
	c.NotifyLocked()
	if err == nil {
		return
	}
	err = fmt.Errorf("consume from %.300s: %w", k.destination, err)
	if errmatch.Any(err, core.ErrNoQueue, core.ErrOverLimit, core.ErrCrossShard) {
		c.respondLocked(wire.Header{}, err)
		c.writeLocked(&wire.ConsumerControl{ConsumerID: k.id, Destination: k.destination, Close: true})
		return
	}
	c.clean = true
	c.endLocked(err)
}
