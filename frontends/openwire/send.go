package openwire

import (
	"bytes"
	"errors"
	"fmt"
	"math"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/openwire/jms"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/internal/bulk"
)

const (
	maxProducers  = 10_000 // per connection; counts only the producers that have a window
	producerBytes = 64     // estimated memory for such a producer
	// windowOverhead is the number of bytes that Java clients add to a message's size when they charge it to the window.
	windowOverhead = 1024
	// smallFrameBytes is the size up to which a message is cheap to convert and its destination is worth caching.
	smallFrameBytes = 2 << 10
)

// addProducer handles ProducerInfo. It checks the producer's destination so that mistakes surface early. Each message
// names its destination again and is authorized separately.
func (c *conn) addProducer(info *wire.ProducerInfo) error {
	// Do not check a temporary destination, because after a failover its owner may not have restored it yet.
	if d := info.Destination; d.IsTemporary() {
		c.Lock()
		before := c.BufferedLocked()
		c.WriteLocked(c.appendAdvisoryForLocked(c.BufferLocked(), d))
		c.Requests.Responded(c.BufferedLocked() - before)
		c.Unlock()
	} else if !d.IsZero() && !isStatistics(d) {
		targets, err := c.targets(d)
		if err != nil {
			return err
		}
		for _, t := range targets {
			if err := c.destinations.PrepareTarget(t); err != nil {
				return fmt.Errorf("%.300s: %w", d, err)
			}
		}
	}
	id := localID{info.ProducerID.SessionID, info.ProducerID.Value}
	switch _, exists := c.producers[id]; {
	case exists || info.WindowSize <= 0:
		return nil
	case len(c.producers) >= maxProducers:
		return throw(classResourceAllocation, "a connection can have at most %d producers with a window", maxProducers)
	case c.producers == nil:
		c.producers = make(map[localID]struct{})
	}
	c.producers[id] = struct{}{}
	c.Account.Add(producerBytes)
	return nil
}

func (c *conn) removeProducer(id localID) {
	if _, exists := c.producers[id]; exists {
		delete(c.producers, id)
		c.Account.Add(-producerBytes)
	}
}

// cachedTarget remembers the result of parsing a destination.
type cachedTarget struct {
	to      wire.Destination
	targets []destination.Target
}

// targets returns the queues and topics that d names. The caller must not modify the result.
func (c *conn) targets(d wire.Destination) ([]destination.Target, error) {
	if c.lastTarget.targets != nil && c.lastTarget.to == d {
		return c.lastTarget.targets, nil
	}
	name, err := nameOf(d)
	if err != nil {
		return nil, err
	}
	targets, err := c.destinations.Targets(name)
	if err == nil && len(targets) == 1 && !targets[0].Temporary && len(d.Name) <= smallFrameBytes {
		c.lastTarget = cachedTarget{d, targets}
	}
	return targets, err
}

// convert returns the message to publish for m. The result points into m's byte slices. The caller must release
// c.reserved when it no longer needs the result. If the reader has skipped the message, skipped is its error.
func (c *conn) convert(m *wire.Message, skipped error) (o destination.Outgoing, err error) {
	switch {
	case errors.Is(skipped, wire.ErrTooLarge):
		return o, fmt.Errorf(
			"%w: it has %d bytes; the limits are %d bytes for the body (max_message_size) and %d for the properties",
			core.ErrTooLarge, c.reader.FrameBytes(), c.Client.MaxBodyBytes(), core.MaxAttributeBytes)
	case skipped != nil:
		return o, skipped
	case m.Kind == wire.TypeBlobMessage:
		return o, unsupported("BlobMessage; send a BytesMessage")
	}
	if o.Targets, err = c.targets(m.Destination); err != nil {
		return o, err
	}
	// The core authorizes every publish. Authorize now as well if the message is costly to convert or will be buffered.
	inTx := !m.TransactionID.IsZero()
	if inTx || m.Compressed || c.reader.FrameBytes() > smallFrameBytes {
		for _, t := range o.Targets {
			if err := c.destinations.AuthorizeSend(t); err != nil {
				return o, err
			}
		}
	}
	if inTx { // the transaction outlives the read buffer
		m.Content = bulk.Clone(m.Content)
		m.Properties = bytes.Clone(m.Properties)
	}
	options := jms.Options{MaxBodyBytes: c.Client.MaxBodyBytes(), Now: c.Client.SenderTime(), Reserve: c.reserve}
	options.Repeat = &o.Repeat
	if m.Compressed {
		options.TakeTurn = func() func() { return c.Account.TakeTurn(c.Context()) }
	}
	if c.server.host.Protocols.PopulateUserID {
		options.UserID = c.Client.Principal().Name
	}
	o.Persistent = m.Persistent
	if o.Message, err = jms.ToCore(m, options); err != nil {
		return o, err
	}
	to, _ := nameOf(m.Destination) // c.targets has accepted it
	err = c.destinations.Prepare(&o, to, m.MessageID.String)
	return o, err
}

// reserveMemory charges the connection for memory that the current message needs; see [jms.Options].
func (c *conn) reserveMemory(bytes int) error {
	err := c.Account.Reserve(c.Context(), bytes)
	if err == nil {
		c.reserved += bytes
	}
	return err
}

// send handles a message: it publishes the message or adds it to a transaction. See convert for skipped.
func (c *conn) send(m *wire.Message, skipped error) {
	c.Traffic().Add(traffic.Received, 1)
	var windowAck *wire.ProducerAck
	if _, ok := c.producers[localID{m.ProducerID.SessionID, m.ProducerID.Value}]; ok && !m.ResponseRequired {
		windowAck = &wire.ProducerAck{
			ProducerID: m.ProducerID,
			Size:       int32(windowOverhead + len(m.Content) + len(m.Properties)),
		}
		if skipped != nil { // the exact size is unknown, and too low a size would shrink the window permanently
			windowAck.Size = int32(min(windowOverhead+c.reader.FrameBytes(), math.MaxInt32))
		}
	}
	if isStatistics(m.Destination) {
		c.respond(m.Header, c.replyStatistics(m))
		if windowAck != nil {
			c.Lock()
			defer c.Unlock()
			c.writeLocked(windowAck)
		}
		return
	}
	inTx := !m.TransactionID.IsZero()
	o, err := c.convert(m, skipped)
	defer func() {
		c.Account.Add(-c.reserved)
		c.reserved = 0
	}()
	h := m.Header
	to := m.Destination
	size := o.TotalBytes(max(c.reader.FrameBytes(), len(o.Message.Body)))
	c.beginCommit(size)
	done := func(_ bool, err error) {
		if err != nil {
			c.Traffic().Add(traffic.Refused, 1)
			err = fmt.Errorf("send to %.300s: %w", to, err)
		}
		c.Lock()
		defer c.Unlock()
		c.endCommitLocked(h, size, err)
		if windowAck != nil {
			c.writeLocked(windowAck)
		}
	}
	switch id := m.MessageID; {
	case inTx:
		done(false, c.sendInTx(m, o, size, err))
	case err != nil:
		done(false, err)
	default:
		// Keep no record for a non-persistent asynchronous send, which must stay cheap and which the client does not replay
		// for lack of a response.
		if c.faultTolerant && (m.Persistent || m.ResponseRequired) && id.ProducerID.ConnectionID != "" {
			o.Producer = id.ProducerID.String()
			o.Sequence = id.ProducerSequenceID
		}
		o.Confirmed = m.ResponseRequired
		c.destinations.Publish(&o, done)
	}
}
