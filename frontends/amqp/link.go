package amqp

import (
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/destination"
)

// linkBytes estimates the memory of a link, not counting its address.
const linkBytes = 1024

// link is an AMQP link (part 2, section 2.6). It has a producer or a consumer, unless the broker has refused it or
// its source is the management node.
type link struct {
	session   *session
	handle    uint32
	address   string           // as the client named it
	name      destination.Name // of the address
	dynamic   bool             // the link has created the temporary destination with that name
	producer  *producer
	consumer  *consumer
	repliesTo *destination.Temporary // set if a bridge sends replies on the link

	// Guarded by the connection's lock.
	deliveryCount, credit uint32
	// detached means that the broker has sent its detach frame. It ignores the link's frames until the client responds.
	detached bool
}

// attach handles an attach frame.
func (s *session) attach(theirs *wire.Attach) error {
	c := s.conn
	switch {
	case s.links[theirs.Handle] != nil:
		return fail(wire.HandleInUse, "channel %d already has a link with the handle %d", s.channel, theirs.Handle)
	case c.links >= 2*maxLinks: // a refused link keeps its handle until the client detaches
		return fail(wire.ResourceLimitExceeded, "a connection can have at most %d links", maxLinks)
	}
	l := &link{session: s, handle: theirs.Handle}
	s.links[l.handle] = l
	c.links++
	ours := wire.Attach{
		Name:         theirs.Name,
		Handle:       l.handle,
		Receiver:     !theirs.Receiver,
		SenderMode:   theirs.SenderMode,
		ReceiverMode: wire.Some(0),
		Source:       theirs.Source,
		Target:       theirs.Target,
	}
	node := &ours.Target
	if theirs.Receiver {
		node = &ours.Source
		ours.InitialDeliveryCount = wire.Some(0)
	}
	var err error
	switch {
	case c.links > maxLinks:
		err = fail(wire.ResourceLimitExceeded, "a connection can have at most %d links", maxLinks)
	case theirs.Unsettled.Elements(wire.CodeMap).Left > 0:
		err = unsupported("resuming links")
	case theirs.Receiver:
		err = l.attachConsumer(theirs, &ours)
	default:
		err = l.attachProducer(theirs, &ours)
	}
	if err != nil && !l.dynamic { // removeLinks needs the name of a dynamic link
		// A refused link needs only its handle, and the address can be large.
		l.address = ""
		l.name = destination.Name{}
	}
	c.Account.Add(linkBytes + len(l.address))
	c.Lock()
	switch {
	case unknownOutcome(err):
		c.abandonLocked()
	case err != nil:
		*node = wire.Terminus{}
		c.writeLocked(s.channel, &ours)
		l.detachLocked(err)
	default:
		c.writeLocked(s.channel, &ours)
		if l.producer != nil {
			l.producer.grantLocked()
			if l.repliesTo != nil {
				c.replyLinks[l] = true
			}
		} else if l.consumer != nil {
			c.consumers[l.consumer] = struct{}{}
			l.consumer.firstDelivery = s.nextDelivery
			l.consumer.source.StartLocked()
		}
	}
	c.Unlock()
	return nil
}

// resolve sets the link's address and name from its node, which is the source or the target, and returns the address's
// options. For a dynamic node, it creates a temporary destination and sets the node's address.
func (l *link) resolve(node *wire.Terminus) (options string, err error) {
	c := l.session.conn
	topic := slices.Contains(node.Capabilities, "topic") || slices.Contains(node.Capabilities, "temporary-topic")
	if !node.Dynamic {
		l.address = node.Address
		l.name, options, err = convert.ParseAddress(node.Address, topic)
		return options, err
	}
	c.serial++
	l.name = destination.Name{
		Kind: destination.TempQueue,
		Text: c.destinations.ID() + ":" + strconv.FormatUint(c.serial, 10),
	}
	if topic {
		l.name.Kind = destination.TempTopic
	}
	err = c.destinations.CreateTemporary(l.name)
	l.address = convert.Address(l.name)
	l.dynamic = err == nil
	// Whatever lifetime the client asked for, the node ends with this link.
	deleteOnClose, start := wire.BeginCompound(wire.AppendDescriptor(nil, wire.TypeDeleteOnClose), wire.CodeList)
	node.Address = l.address
	node.NodeProperties = wire.Map(wire.Symbol("lifetime-policy"), wire.EndCompound(deleteOnClose, start, 0))
	return "", err
}

// detachLocked closes the broker's side of a link, unless it is closed already.
func (l *link) detachLocked(reason error) {
	if s := l.session; !l.detached {
		l.detached = true
		s.conn.writeLocked(s.channel, &wire.Detach{Handle: l.handle, Closed: true, Error: s.conn.errorOf(reason)})
	}
}

// detach handles a detach frame. Closing the link of a durable subscription deletes the subscription.
func (s *session) detach(d *wire.Detach) error {
	c := s.conn
	l, err := s.link(d.Handle)
	if err != nil {
		return err
	}
	err = c.removeLinks(l)
	c.Lock()
	responds := !l.detached
	l.detached = true
	c.Unlock()
	if !responds {
		return nil
	}
	// A client that reports an error has not chosen to unsubscribe.
	if k := l.consumer; k != nil && d.Closed && d.Error.Condition == "" && err == nil {
		err = k.subscription.Delete()
	}
	c.Lock()
	defer c.Unlock()
	if unknownOutcome(err) {
		c.abandonLocked()
	} else {
		c.writeLocked(s.channel, &wire.Detach{Handle: l.handle, Closed: d.Closed, Error: c.errorOf(err)})
	}
	return nil
}

// removeLinks ends links in an orderly way, and returns once all their effects are durable. It writes no detach frames.
func (c *conn) removeLinks(links ...*link) (err error) {
	// Stop all consumers before requeuing anything, so that none of them takes those messages.
	c.Lock()
	for _, l := range links {
		delete(c.replyLinks, l)
		if k := l.consumer; k != nil {
			k.source.StopLocked()
		}
	}
	for _, l := range links {
		c.WaitLocked(func() bool { return l.consumer == nil || l.consumer.done })
	}
	c.Unlock()

	// Drop incomplete messages, and roll back the transactions that these links have declared.
	coordinators := map[*producer]bool{}
	for _, l := range links {
		if p := l.producer; p != nil {
			p.discardMessage()
			if p.coordinator {
				coordinators[p] = true
			}
		}
	}
	if len(coordinators) > 0 {
		c.rollbackAll(coordinators)
	}
	c.awaitCommits()

	for _, l := range links {
		if k := l.consumer; k != nil {
			err = errors.Join(err, k.close())
		}
		delete(l.session.links, l.handle)
		c.links--
		c.Account.Add(-linkBytes - len(l.address))
	}

	for _, l := range links {
		if l.dynamic {
			err = errors.Join(err, c.deleteTemporary(l.name))
		}
	}
	c.awaitCommits()
	return err
}

// deleteTemporary deletes a temporary destination, and detaches its consumers.
func (c *conn) deleteTemporary(n destination.Name) error {
	c.Lock()
	var consumers []*consumer
	for k := range c.consumers {
		if k.name == n {
			k.failLocked(fail(wire.ResourceDeleted, "the link that created %s has ended", k.address))
			consumers = append(consumers, k)
		}
	}
	c.WaitLocked(func() bool { return !slices.ContainsFunc(consumers, func(k *consumer) bool { return !k.done }) })
	c.Unlock()
	if err := c.destinations.DeleteTemporary(n); err != nil {
		return fmt.Errorf("delete %s: %w", n.Text, err)
	}
	return nil
}
