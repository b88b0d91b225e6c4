package amqp

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/internal/bufpool"
	"github.com/leasemq/broker/internal/bulk"
)

const (
	// producerCredit is how many messages a client may send on a link before the broker has stored them.
	producerCredit = 1000
	// maxUnfinishedMessages limits the memory for a connection's partly received messages, in messages of the largest size.
	maxUnfinishedMessages = 4
	// maxTagBytes is the size limit of a delivery tag (part 2, section 2.8.7).
	maxTagBytes = 32
	// managementAddress is the node to which RabbitMQ's own clients must attach before they do anything else.
	managementAddress = "/management"
)

// producer is a link on which the client sends.
type producer struct {
	*link
	conn *conn
	// The target is the transaction coordinator, the anonymous relay, or the link's address.
	coordinator, relay bool
	targets            []destination.Target // nil if they must be looked up for each message
	rejects            bool                 // the client's source supports the rejected outcome
	ordered            bool                 // see convert.OrderedCapability

	// Used only by the reader.
	receiving    bool // more frames of the current message follow
	current      incoming
	buffer       []byte       // the current message, if it has several frames
	unfinishedIn *transaction // counts the current message as unfinished; may be nil

	// Guarded by the connection's lock.
	pending uint32 // messages that await their result
	refused bool   // an ordered link has refused a message for now
}

// incoming describes a delivery from the client.
type incoming struct {
	id      uint32
	settled bool
	several bool   // it has more than one frame
	tx      []byte // ID of the transaction, or nil
	tag     []byte // kept only by the anonymous relay
	err     error  // why the message is discarded
}

// attachProducer authorizes a link on which the client sends, and creates its queue if necessary.
func (l *link) attachProducer(theirs, ours *wire.Attach) error {
	c := l.session.conn
	node := &ours.Target
	p := &producer{link: l, conn: c, coordinator: node.Type == wire.TypeCoordinator}
	// Many clients list no outcomes, but understand all of them.
	p.rejects = len(theirs.Source.Outcomes) == 0 || slices.Contains(theirs.Source.Outcomes, "amqp:rejected:list")
	l.deliveryCount = theirs.InitialDeliveryCount.N
	ours.MaxMessageSize = uint64(c.maxMessageBytes())
	switch {
	case node.Type == 0:
		return fail(wire.InvalidField, "a sending link needs a target")
	case p.coordinator:
		node.Capabilities = []string{"amqp:local-transactions", "amqp:multi-txns-per-ssn", "amqp:multi-ssns-per-txn"}
	case node.Address == "" && !node.Dynamic:
		p.relay = true
		if err := c.reportDemand(theirs, ours); err != nil {
			return err
		}
	case node.Address == managementAddress:
		l.address = managementAddress
	default:
		options, err := l.resolve(node)
		if err != nil {
			return err
		}
		targets, err := c.targets(l.name, options)
		for i := 0; i < len(targets) && err == nil; i++ {
			err = c.destinations.PrepareTarget(targets[i])
		}
		if err == nil && c.bridge && l.name.Replyable() {
			err = l.attachReplies(ours)
		}
		if err != nil {
			return fmt.Errorf("send to %.200q: %w", l.address, err)
		}
		if len(targets) == 1 && !targets[0].Temporary {
			p.targets = targets
			queue := targets[0].Queue
			p.ordered = queue != "" && slices.Contains(theirs.Desired, convert.OrderedCapability) &&
				c.Client.RefusesAtOnce(queue)
		}
		if p.ordered {
			ours.Offered = append(ours.Offered, convert.OrderedCapability)
		}
	}
	l.producer = p
	return nil
}

// targets returns the queues and topics of an address.
func (c *conn) targets(n destination.Name, options string) ([]destination.Target, error) {
	if n.IsStatistics() {
		return nil, unsupported("statistics destinations over AMQP; use the admin API")
	}
	// A JMS application may use one destination to send and to receive.
	if _, err := destination.ParseConsumerOptions(options); err != nil {
		return nil, err
	}
	return c.destinations.Targets(n)
}

// maxMessageBytes returns the size limit of an encoded message.
func (c *conn) maxMessageBytes() int { return c.Client.MaxBodyBytes() + core.MaxAttributeBytes }

// grantLocked tops up the link's credit once the client has used half of it.
func (p *producer) grantLocked() {
	if p.credit+p.pending <= producerCredit/2 && !p.detached {
		p.credit = producerCredit - p.pending
		p.session.writeFlowLocked(p.link, false)
	}
}

// transfer handles a transfer frame.
func (s *session) transfer(t *wire.Transfer, payload []byte) error {
	l, err := s.link(t.Handle)
	if err != nil {
		return err
	}
	p := l.producer
	c := s.conn
	c.Lock()
	s.nextIncoming++
	if p != nil {
		p.admitTransferLocked(t)
	}
	detached := l.detached
	c.Unlock()

	switch {
	case detached:
		// The client may commit before it learns that the link is gone.
		if tx, err := c.findTx(t.State.Transaction); err == nil {
			tx.Fail(fail(wire.IllegalState, "a message was sent on a detached link"))
		}
		return nil
	case p == nil:
		return fail(wire.IllegalState, "the client sent a transfer on a link on which it receives")
	case !p.receiving && !t.ID.Set:
		return fail(wire.InvalidField, "the first transfer of a delivery needs a delivery-id")
	case !p.receiving:
		p.current = incoming{id: t.ID.N, several: t.More}
		if p.relay && len(t.Tag) <= maxTagBytes {
			p.current.tag = bytes.Clone(t.Tag)
		}
	}
	if t.Format.N != 0 || t.Resume {
		p.current.err = unsupported("resumed deliveries or message formats other than 0")
	}
	return p.receive(t, payload)
}

// admitTransferLocked takes one credit for a transfer that starts a delivery. It detaches the link if there is no credit,
// or if the previous delivery is incomplete.
func (p *producer) admitTransferLocked(t *wire.Transfer) {
	if p.receiving {
		if t.ID.Or(p.current.id) != p.current.id {
			p.detachLocked(fail(wire.InvalidField, "delivery %d starts before delivery %d of the same link is complete",
				t.ID.N, p.current.id))
		}
		return
	}
	if p.credit == 0 {
		p.detachLocked(fail(wire.TransferLimitExceeded, "the link has no credit"))
	}
	if !p.detached {
		p.credit--
		p.deliveryCount++
		p.pending++
	}
}

// receive adds a frame to the current message, and handles the message if it is complete.
func (p *producer) receive(t *wire.Transfer, payload []byte) error {
	in := &p.current
	in.settled = in.settled || t.Settled
	if t.State.Transaction != nil {
		// A longer ID is unknown anyway.
		in.tx = bytes.Clone(t.State.Transaction[:min(len(t.State.Transaction), 2*txIDBytes)])
	}
	if p.receiving = t.More && !t.Aborted; p.receiving && p.unfinishedIn == nil && in.tx != nil {
		if p.unfinishedIn, _ = p.conn.findTx(in.tx); p.unfinishedIn != nil {
			p.unfinishedIn.unfinished++
		}
	} else if !p.receiving && p.unfinishedIn != nil {
		p.unfinishedIn.unfinished--
		p.unfinishedIn = nil
	}
	if in.several && !t.Aborted {
		if err := p.append(payload); err != nil {
			return err
		}
		payload = p.buffer
	}
	if p.receiving && (in.err == nil || !in.settled) { // the failure of a settled delivery detaches the link at once
		return nil
	}
	defer p.discardMessage()
	switch c := p.conn; {
	case t.Aborted:
		c.beginCommit(0)
		p.finish(incoming{settled: true}, 0, wire.State{}, nil)
	case p.coordinator:
		p.coordinate(*in, payload)
	default:
		p.send(*in, payload)
	}
	return nil
}

// append buffers a part of the current message. If the message is too large, it is discarded up to its end and then rejected.
func (p *producer) append(part []byte) error {
	c := p.conn
	size := len(p.buffer) + len(part)
	if limit := c.maxMessageBytes(); size > limit {
		p.current.err = cmp.Or(p.current.err, fmt.Errorf(
			"%w: the limits are %d bytes for the body (max_message_size) and %d for the other sections",
			core.ErrTooLarge, c.Client.MaxBodyBytes(), core.MaxAttributeBytes))
	} else if size > cap(p.buffer) && p.current.err == nil {
		grown := bufpool.Size(min(max(size, 2*cap(p.buffer)), limit))
		if cap(p.buffer) >= bufpool.HugeBytes {
			grown = limit
		}
		total := c.unfinished - cap(p.buffer) + grown
		if total > maxUnfinishedMessages*limit {
			p.current.err = fail(wire.ResourceLimitExceeded, "the connection's unfinished messages exceed %d bytes",
				maxUnfinishedMessages*limit)
		} else if err := c.ResizeReadBuffer(c.readerBytes + total); err != nil {
			return err
		} else {
			old := p.buffer
			p.buffer = bulk.Append(c.server.buffers.Get(grown), old)
			c.unfinished = total
			c.server.buffers.Put(old)
		}
	}
	if p.current.err != nil {
		p.discardMessage()
	} else {
		p.buffer = append(p.buffer, part...)
	}
	return nil
}

// discardMessage frees the buffer of the current message.
func (p *producer) discardMessage() {
	if c := p.conn; p.buffer != nil {
		c.unfinished -= cap(p.buffer)
		c.server.buffers.Put(p.buffer)
		p.buffer = nil
		_ = c.ResizeReadBuffer(c.readerBytes + c.unfinished) // shrinking never fails
	}
}

// send publishes a message, or adds it to its transaction.
func (p *producer) send(in incoming, payload []byte) {
	c := p.conn
	var o destination.Outgoing
	var tx *transaction
	err := in.err
	if in.tx != nil {
		var missing error
		tx, missing = c.findTx(in.tx)
		err = cmp.Or(missing, err)
		// Do not let the immediate response overtake those to the link's earlier messages outside the transaction.
		c.Wait(func() bool { return p.pending == 1 })
	}
	if err == nil && p.ordered {
		err = p.checkOrder()
	}
	if err == nil {
		err = p.convert(&o, payload, tx != nil)
	}
	size := o.TotalBytes(len(payload))
	c.beginCommit(size)
	c.Traffic().Add(traffic.Received, 1)
	done := func(_ bool, err error) {
		if err != nil {
			c.Traffic().Add(traffic.Refused, 1)
		}
		p.finish(in, size, wire.State{Outcome: wire.TypeAccepted}, err)
	}
	switch {
	case tx != nil:
		if err == nil {
			err = tx.Send(o, size, len(payload))
		}
		tx.Fail(err) // clients do not wait for the outcome of a send before they commit
		done(false, err)
	case err != nil:
		done(false, err)
	default:
		o.Confirmed = !in.settled
		c.destinations.Publish(&o, done)
	}
}

// checkOrder returns an error if the current message would overtake one that the link has refused.
func (p *producer) checkOrder() error {
	c := p.conn
	if !c.Client.RefusesAtOnce(p.targets[0].Queue) { // the queue has spread to another shard
		c.Wait(func() bool { return p.pending == 1 })
	}
	c.Lock()
	defer c.Unlock()
	if p.refused {
		return fail(wire.PreconditionFailed, "an earlier message of the link was refused")
	}
	return nil
}

// convert fills in the message to publish. The message points into payload, unless inTx is set.
func (p *producer) convert(o *destination.Outgoing, payload []byte, inTx bool) (err error) {
	c := p.conn
	if p.address == managementAddress {
		return p.session.refuseManagement()
	}
	o.Targets = p.targets
	s := &c.sections
	defer func() { *s = convert.Sections{} }()
	if err := s.Parse(payload); err != nil {
		return err
	}

	to := p.name
	options := ""
	if p.relay {
		if to, options, err = s.To(); err != nil {
			return err
		}
	}
	if o.Targets == nil {
		if o.Targets, err = c.targets(to, options); err != nil {
			return err
		}
	}

	// The core authorizes every publish. Authorize now as well if the message is costly to convert or will be buffered.
	if inTx || len(payload) > budget.SmallBytes {
		for _, target := range o.Targets {
			if err := c.destinations.AuthorizeSend(target); err != nil {
				return err
			}
		}
	}
	if inTx { // the transaction outlives the read buffer
		if err := s.Parse(bulk.Clone(payload)); err != nil {
			return err
		}
	}

	label := c.label(s)
	if label == message.CarriedLabel {
		return c.unpack(o, to, s.Carried())
	}

	settings := convert.Options{MaxBodyBytes: c.Client.MaxBodyBytes(), Now: c.Client.SenderTime(), Repeat: &o.Repeat}
	claimed := s.UserID()
	if len(claimed) > 0 && string(claimed) != c.sender {
		return fail(wire.UnauthorizedAccess, "the message's user-id %.100q is not the name of the connection's user",
			claimed)
	}
	if len(claimed) > 0 || c.server.host.Protocols.PopulateUserID {
		settings.UserID = c.Client.Principal().Name
	}
	if o.Message, err = s.ToCore(settings); err != nil {
		return err
	}
	if c.Trust != message.Foreign {
		if err := completeForwarded(&o.Message, s, label); err != nil {
			return err
		}
	}
	o.Persistent = s.Durable()
	return c.destinations.Prepare(o, to, func() string {
		return cmp.Or(string(s.Key()), string(s.MessageID()), o.Message.ID.String())
	})
}

// refuseManagement returns the error for a management request. It also detaches the link on which the client waits for the
// response, because the client would otherwise wait forever.
func (s *session) refuseManagement() error {
	err := unsupported("management requests; queues are created on first use, or through the admin API")
	s.conn.Lock()
	defer s.conn.Unlock()
	for _, l := range s.links {
		if l.address == managementAddress && l.producer == nil {
			l.detachLocked(err)
		}
	}
	return err
}

// finish undoes beginCommit and reports the result of a delivery, which is the given state unless err is set. If the
// delivery cannot be rejected, for example because the client has settled it, its failure detaches the link.
func (p *producer) finish(in incoming, size int, state wire.State, err error) {
	c := p.conn
	c.Lock()
	defer c.Unlock()
	c.endCommitLocked(size)
	p.pending--
	if err != nil && in.tag != nil {
		err = relayError{err, in.tag}
	}
	switch {
	case unknownOutcome(err):
		c.abandonLocked()
	case err != nil && (in.settled || !p.rejects):
		p.detachLocked(err)
	case in.settled:
		// Merging pays only for small messages.
	case err == nil && state.Outcome == wire.TypeAccepted && in.tx == nil && !in.several:
		p.session.acceptLocked(in.id)
	default:
		if err != nil {
			state = wire.State{Outcome: wire.TypeRejected, Error: c.errorOf(err)}
			if p.ordered && !convert.Permanent(state.Error.Condition) {
				p.refused = true
			}
		}
		if in.tx != nil {
			state.Transaction = in.tx
		}
		c.writeLocked(p.session.channel, &wire.Disposition{Receiver: true, First: in.id, Settled: true, State: state})
	}
	p.grantLocked()
}

// acceptedRange describes the latest disposition that accepted deliveries.
type acceptedRange struct {
	session    *session
	frame      wire.Disposition
	start, end int64 // the frame's position in the output
}

// acceptLocked accepts a delivery. If the last frame in the write buffer accepts the preceding one, it extends that frame.
func (s *session) acceptLocked(id uint32) {
	c := s.conn
	r := &s.conn.accepted
	b := c.BufferLocked()
	size := int(r.end - r.start)
	consecutive := r.session == s && r.frame.Last.Or(r.frame.First)+1 == id && id != 0
	if consecutive && r.end == c.outputEndLocked() && len(b) >= size && !c.StoppedLocked() {
		b = b[:len(b)-size]
		r.frame.Last = wire.Some(id)
	} else {
		*r = acceptedRange{session: s, start: c.outputEndLocked()}
		r.frame = wire.Disposition{
			Receiver: true,
			First:    id,
			Settled:  true,
			State:    wire.State{Outcome: wire.TypeAccepted},
		}
		size = 0
	}
	c.WriteLocked(c.encoder.Append(b, wire.Frame{Channel: s.channel, Body: &r.frame}))
	r.end = c.outputEndLocked()
	c.Requests.Responded(r.end - r.start - int64(size))
}
