package amqp

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/push"
)

// sectionOverhead estimates how much larger an encoded message is than its stored body and attributes.
const sectionOverhead = 192

// consumer is a link on which the client receives or browses. It implements [push.Sink].
type consumer struct {
	*link
	conn         *conn
	subscription *destination.Subscription
	source       *push.Consumer
	serial       uint64 // unique within the connection
	leased       bool   // false for a browser
	presettled   bool   // the client has asked for settled transfers
	maxBytes     uint64 // the client's limit on the size of a message; 0 for none
	limit        int    // the queue's or the address's limit on unsettled messages; 0 for none
	counts       countLimit
	close        func() error

	// Used only by the Sink methods.
	batchTime int64 // in Unix milliseconds
	retries   destination.Retries
	encoder   convert.Encoder
	encoded   []byte // the messages of the current batch
	messages  []encodedMessage
	next      partialMessage
	tag       [4]byte

	// Guarded by the connection's lock.
	firstDelivery int64 // the session's next delivery when the link was attached
	acceptedEnd   int64 // one more than the highest delivery that the client has accepted, or 0
	prefetch      int   // the most credit that the client has granted at once, up to limit
	unacked       int   // leased deliveries that have no outcome
	settling      int   // deliveries whose outcome is not durable yet
	activeAt      int64 // time of the latest outcome, or of the delivery that ended an idle period
	acceptsInTx   bool  // the client has accepted a delivery in a transaction
	drain         bool  // the client waits for the link's credit to be used up
	// requeuing counts the requeues that the core has not applied yet. Delivery waits for them, because a later message
	// would otherwise overtake those messages.
	requeuing int
	failure   error // why the broker has stopped the consumer
	done      bool  // the source has finished
}

type encodedMessage struct {
	end  int          // offset in consumer.encoded
	tail convert.Tail // follows that offset
	header
}

// attachConsumer subscribes to the source of a link on which the client receives.
func (l *link) attachConsumer(theirs, ours *wire.Attach) (err error) {
	c := l.session.conn
	node := &ours.Source
	if node.Address == managementAddress {
		l.address = managementAddress
		return nil // no request is accepted, so the link never gets a response
	}
	var from destination.Source
	var o destination.JMSConsumer
	var subscription *destination.Subscription
	if owner, ok := theirs.Properties.Lookup(convert.OwnerProperty).Bytes(); ok {
		subscription, err = l.subscribeStandIn(node, string(owner))
	} else if node.Type == 0 { // the client asks for its durable subscription
		from, o, err = c.destinations.DurableSource(theirs.Name)
		l.address = convert.Address(destination.Name{Kind: destination.Topic, Text: from.Label})
		*node = wire.Terminus{
			Type: wire.TypeSource, Address: l.address, Durable: 2, ExpiryPolicy: "never", DistributionMode: "copy",
			Filter: encodeFilters(o), Capabilities: []string{"topic"},
		}
	} else if o, err = l.subscribeOptions(theirs, node); err == nil {
		from, err = c.destinations.Source(l.name)
	}
	k := &consumer{
		link:         l,
		conn:         c,
		subscription: subscription,
		leased:       !o.Browse,
		presettled:   theirs.SenderMode == wire.Some(wire.ModeSettled),
		maxBytes:     theirs.MaxMessageSize,
	}
	if err == nil && subscription == nil {
		if o.Browse {
			c.awaitCommits() // show the browser the connection's earlier sends
		}
		o.Unacknowledged = k.presettled
		k.subscription, err = c.destinations.SubscribeJMS(from, o)
	}
	if err == nil {
		k.subscription.Options.DeletesOnWrite = k.presettled
		if k.source, err = k.subscription.Consume(k); err != nil {
			_ = k.subscription.Close() // the first error is the one to report
		}
	}
	if err != nil {
		return fmt.Errorf("receive from %.200q: %w", cmp.Or(node.Address, theirs.Name), err)
	}
	c.serial++
	k.serial = c.serial
	k.limit = k.source.Prefetch()
	k.close = sync.OnceValue(k.release)
	l.consumer = k
	if o.Prefetch > 0 {
		k.limit = min(o.Prefetch, cmp.Or(k.limit, math.MaxInt))
	}
	k.chooseGroupDelivery(o.Prefetch > 0)
	return nil
}

// chooseGroupDelivery decides how much of a FIFO group the link gets. Its credit is no guide, because most libraries grant
// hundreds by default.
func (k *consumer) chooseGroupDelivery(statesPrefetch bool) {
	k.conn.Lock()
	defer k.conn.Unlock()
	switch {
	case k.presettled, !k.leased, k.conn.bridge:
	case statesPrefetch:
		k.source.DeliverGroupsLocked(core.GroupsPrefetched)
	case k.source.FIFOConfig() != nil:
		k.source.TrySinglyLocked()
	}
}

// subscribeOptions resolves the link's source, and returns the options that the client has asked for.
func (l *link) subscribeOptions(theirs *wire.Attach, node *wire.Terminus) (o destination.JMSConsumer, err error) {
	if slices.Contains(node.Capabilities, "shared") {
		return o, unsupported("shared subscriptions; use a virtual topic")
	}
	if node.Address == "" && !node.Dynamic {
		return o, fail(wire.InvalidField, "the source of a receiving link needs an address")
	}
	options, err := l.resolve(node)
	if err == nil {
		o, err = destination.ParseConsumerOptions(options)
	}
	if err != nil {
		return o, err
	}
	for _, name := range []string{"rabbitmq:priority", "priority"} {
		if n, ok := theirs.Properties.Lookup(name).Int(); ok {
			o.Priority = int(min(max(n, math.MinInt32), math.MaxInt32))
		}
	}
	topic := l.name.Kind == destination.Topic || l.name.Kind == destination.TempTopic
	if node.DistributionMode == "copy" && !topic {
		o.Browse = true
	}
	if topic && node.Durable > 0 {
		if o.Durable = theirs.Name; o.Durable == "" {
			return o, fail(wire.InvalidField, "the link of a durable subscription needs a name")
		}
	}
	err = parseFilters(node.Filter, &o)
	return o, err
}

// encodeFilters returns the filters of a consumer under the keys that ActiveMQ uses, or nil if it has none.
func encodeFilters(o destination.JMSConsumer) wire.Value {
	var entries []wire.Value
	if o.NoLocal {
		filter, start := wire.BeginCompound(wire.AppendDescriptor(nil, wire.TypeNoLocalFilter), wire.CodeList)
		entries = append(entries, wire.Symbol("apache.org:no-local-filter:list"), wire.EndCompound(filter, start, 0))
	}
	if o.Selector != "" {
		filter := wire.AppendBytes(wire.AppendDescriptor(nil, wire.TypeSelectorFilter), wire.CodeString, o.Selector)
		entries = append(entries, wire.Symbol("apache.org:selector-filter:string"), filter)
	}
	if entries == nil {
		return nil
	}
	return wire.Map(entries...)
}

// parseFilters applies a source's filters. It recognizes them by their descriptors, because their keys differ between
// clients. Ignoring a filter would give the client messages that it does not want.
func parseFilters(filters wire.Value, o *destination.JMSConsumer) (err error) {
	e := filters.Elements(wire.CodeMap)
	for e.Left > 0 && err == nil {
		key := e.Next()
		filter := e.Next()
		d, v := filter.Described()
		switch text, isText := v.Bytes(); {
		case filter.IsNull():
		case d == wire.TypeNoLocalFilter:
			o.NoLocal = true
		case d != wire.TypeSelectorFilter || o.Selector != "":
			err = unsupported(fmt.Sprintf("the filter %.100q; use one JMS selector", key.Content()))
		case !isText && !v.IsNull():
			err = fail(wire.InvalidField, "a selector must be a string")
		case len(bytes.TrimSpace(text)) > 0:
			o.Selector = string(text)
		}
	}
	return cmp.Or(err, e.Err)
}

// prepareFlow does the part of handling a flow frame that must not hold the connection's lock.
func (k *consumer) prepareFlow(f *wire.Flow) {
	if f.Drain {
		k.conn.awaitCommits() // let the consumer find the connection's earlier sends and requeues
	}
	// Only the reader modifies k.prefetch.
	if n := min(int(min(f.Credit.N, core.MaxInFlight)), cmp.Or(k.limit, math.MaxInt)); n > k.prefetch {
		k.source.SetPrefetch(n)
		k.conn.Lock()
		defer k.conn.Unlock()
		k.prefetch = n
	}
}

// flowLocked applies the link's part of a flow frame.
func (k *consumer) flowLocked(f *wire.Flow) {
	if f.Credit.Set {
		k.credit = wire.Remaining(f.Credit.N, f.DeliveryCount.N, k.deliveryCount)
	}
	k.drain = f.Drain
	if f.Drain && k.unacked > 0 && !k.acceptsInTx { // after a rollback, Qpid JMS drains the link only to stop it
		k.source.WantsMoreLocked()
	}
	k.resumeDrainLocked()
	k.source.WakeLocked()
}

// resumeDrainLocked completes a drain if it can, and otherwise has the consumer look at its queue again.
func (k *consumer) resumeDrainLocked() {
	k.checkDrainLocked()
	if k.drain {
		k.source.PollLocked()
	}
}

// creditLocked returns how many more messages the link accepts, whatever the session's window.
func (k *consumer) creditLocked() int {
	credit := int(min(k.credit, math.MaxInt32))
	if k.conn.bridge {
		credit = min(credit, k.prefetch-k.unacked-k.settling)
	}
	if k.limit > 0 && !k.presettled {
		return min(credit, k.limit-k.unacked)
	}
	return credit
}

// checkDrainLocked completes a drain if the link can take no more messages.
func (k *consumer) checkDrainLocked() {
	if k.creditLocked() <= 0 {
		k.IdleLocked()
	}
}

// IdleLocked is called when the queue has no more messages. It completes a drain by using up the link's credit.
func (k *consumer) IdleLocked() {
	if m := k.session.partial; k.drain && (m == nil || m.delivery.consumer != k) {
		k.drain = false
		k.deliveryCount = k.deliveryCount + k.credit
		k.credit = 0
		k.session.writeFlowLocked(k.link, true)
	}
}

// CreditLocked returns how many more messages the consumer accepts. The write buffer bounds their size.
func (k *consumer) CreditLocked() (messages int, bytes int64) {
	if k.requeuing == 0 {
		messages = min(k.creditLocked(), int(min(k.session.window, push.MaxBatch)))
	}
	return messages, math.MaxInt64
}

// BeforeDeliver encodes a batch.
func (k *consumer) BeforeDeliver(batch []core.Delivery) {
	s := k.conn.server
	size := 0
	for i := range batch {
		size += batch[i].SizeBytes() - len(batch[i].Body) + push.CopiedBytes(batch[i].Body) + sectionOverhead
	}
	k.freeBatch() // AfterDeliver is not called for a consumer that has stopped
	k.batchTime = s.broker.Now()
	k.encoded = s.buffers.Get(max(size, minPooledBytes))
	if k.conn.qpidJMS {
		k.retries.Refresh(k.subscription, batch)
		k.subscription.MarkNewGroups(batch)
	}
	for i := range batch {
		k.encode(&batch[i])
	}
	k.conn.Account.Add(cap(k.encoded))
}

// encode adds a message to the current batch.
func (k *consumer) encode(d *core.Delivery) {
	h := header{count: convert.DeliveryCount(d)}
	k.messages = append(k.messages, encodedMessage{})
	m := &k.messages[len(k.messages)-1]
	k.encoder.SplitNext(&m.tail)
	switch trust := k.conn.Trust; {
	case trust != message.Foreign:
		k.encoded, h.expiresAt = k.encoder.AppendForBridge(k.encoded, d, k.batchTime, trust)
	case k.conn.qpidJMS:
		view := convert.JMSView{Count: h.count}
		// The client's own limit applies to a replay, so that it can give up on the message.
		if d.State.Failures > 0 || !k.conn.replays.Load() {
			view.DelayMS, view.Retry = k.retries.Delay(d)
		}
		if view.Retry {
			view.Count = k.counts.apply(h.count)
		}
		h = header{count: view.Count, retry: view.Retry, replayable: view.Count == h.count && destination.Replayable(d)}
		k.encoded, h.expiresAt = k.encoder.AppendForJMS(k.encoded, d, k.batchTime, view)
	default:
		k.encoded, h.expiresAt = k.encoder.Append(k.encoded, d, k.batchTime)
	}
	m.end = len(k.encoded)
	m.header = h
}

// minPooledBytes is the size of the smallest buffer that a bufpool.Pool reuses.
const minPooledBytes = 4 << 10

func (k *consumer) freeBatch() {
	k.conn.Account.Add(-cap(k.encoded))
	k.conn.server.buffers.Put(k.encoded)
	k.encoded = nil
	clear(k.messages)
	k.messages = k.messages[:0]
}

// DeliverLocked writes the messages for which the link's credit and the session's window still have room. If the window
// closes in the middle of a message, the session keeps the rest.
func (k *consumer) DeliverLocked(batch []core.Delivery) (taken int) {
	c := k.conn
	s := k.session
	for start := 0; taken < len(batch) && s.window > 0 && k.creditLocked() > 0 && k.requeuing == 0; taken++ {
		m := k.messages[taken]
		rest := payload{head: k.encoded[start:m.end], Tail: m.tail}
		if size := rest.len(); k.maxBytes > 0 && uint64(size) > k.maxBytes {
			k.failLocked(fail(wire.MessageSizeExceeded,
				"the next message has %d bytes, but the link's max-message-size is %d", size, k.maxBytes))
			break
		}
		d := delivery{id: s.nextDelivery, consumer: k, receipt: batch[taken].Receipt, header: m.header}
		s.nextDelivery = s.nextDelivery + 1
		k.deliveryCount = k.deliveryCount + 1
		k.credit = k.credit - 1
		if !k.presettled {
			s.unsettled = append(s.unsettled, d)
			k.trackLocked(k.batchTime)
		}
		binary.BigEndian.PutUint32(k.tag[:], uint32(d.id))
		k.next = partialMessage{delivery: d, rest: rest, transfer: wire.Transfer{
			Handle: k.handle, ID: wire.Some(uint32(d.id)), Tag: k.tag[:], Format: wire.Some(0), Settled: k.presettled,
		}}
		start = m.end
		if !s.writeFramesLocked(&k.next) {
			s.keepPartialLocked(k.next)
		}
	}
	k.next.rest = payload{}
	if k.leased {
		c.Traffic().Add(traffic.Delivered, taken)
	}
	k.checkDrainLocked()
	return taken
}

// AfterDeliver releases the message groups that the batch has closed.
func (k *consumer) AfterDeliver(taken []core.Delivery) {
	k.freeBatch()
	k.subscription.CloseEndedGroups(taken)
}

// failLocked stops the consumer, which then detaches its link.
func (k *consumer) failLocked(reason error) {
	k.failure = cmp.Or(k.failure, reason)
	k.source.StopLocked()
}

// Done is called when the consumer stops delivering messages. If the client did not ask for that, Done detaches the link.
// If reconnecting may help, it closes the whole connection instead.
func (k *consumer) Done(err error) {
	c := k.conn
	k.freeBatch()
	c.Lock()
	err = cmp.Or(k.failure, err)
	c.Unlock()
	retry := destination.Unavailable(err) || push.ShardLost(err)
	if err != nil && !retry {
		_ = k.close() // the client may never respond to the detach frame
	}
	c.Lock()
	defer c.Unlock()
	switch {
	case retry:
		c.Activity().SetCause(err)
		c.abandonLocked()
	case errors.Is(err, core.ErrNoQueue):
		k.detachLocked(fail(wire.ResourceDeleted, "the queue of %.200q was deleted", k.address))
	case err != nil:
		k.detachLocked(fmt.Errorf("receive from %.200q: %w", k.address, err))
	}
	k.done = true
	c.NotifyLocked()
}

// release requeues the messages of a stopped consumer, except those that await a transaction's commit, and closes its
// subscription. Call it through k.close.
func (k *consumer) release() error {
	c := k.conn
	s := k.session
	var returned []outcome
	c.Lock()
	delete(c.consumers, k)
	for i, d := range s.takeUnsettledLocked(k) {
		k.untrackLocked()
		returned = append(returned, outcome{delivery: d, action: k.returnActionLocked(d, i == 0)})
	}
	if m := s.partial; m != nil && m.delivery.consumer == k {
		s.dropPartialLocked()
		if k.presettled {
			returned = append(returned, outcome{delivery: m.delivery, action: core.SettleUnseen})
		}
	}
	c.Unlock()
	c.settle(returned, nil)
	return k.subscription.Close()
}

// returnActionLocked says how to requeue a delivery that is unsettled when its link ends in an orderly way.
//
// As in ActiveMQ, a detach does not count the delivery, whatever the source's default outcome. Clients release the messages
// that they have only prefetched too late or never.
//
// An abandoned session counts it as a lost connection does, unless the client was making progress. Such a client has probably
// finished its work. If it has failed on the oldest message instead, the next link starts with that one, and counts the failure.
func (k *consumer) returnActionLocked(d delivery, oldest bool) core.SettleAction {
	progressed := k.acceptedEnd > 0 && k.acceptedEnd <= d.id
	switch {
	case d.rolledBack:
		return core.SettleReject
	case !k.session.abandoned:
		return core.SettleUnseen
	case oldest && !progressed:
		return core.SettleReject
	case !oldest && progressed && d.count > 0: // it is marked as redelivered, and JMS clients refuse high counts
		return core.SettleUnseen
	}
	return core.SettleRelease
}
