package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/frontends/openwire/wire"
)

// openWireDriver speaks OpenWire with the broker's own codec. It sends the same commands as a JMS client that sends
// BytesMessages and receives them in an AUTO_ACKNOWLEDGE or a transacted session.
type openWireDriver struct {
	jmsOptions
	Topics      bool `json:"topics,omitempty"`
	Transaction int  `json:"transaction,omitempty"`
}

func openWireCommand(o *options) (*cobra.Command, driver) {
	d := &openWireDriver{jmsOptions: jmsOptions{o: o}}
	cmd := &cobra.Command{
		Use:   "openwire",
		Short: "Benchmark an OpenWire (JMS) server",
		Long: "Producers request a response for every persistent message or transaction. With --window 1, they wait for\n" +
			"it, as JMS clients do by default. Consumers acknowledge each message. The queues remain on the server afterward.",
	}
	d.addFlags(cmd, "127.0.0.1:61616")
	f := cmd.Flags()
	f.BoolVar(&d.Topics, "topics", false, "use topics with non-durable subscribers instead of queues")
	f.BoolVar(&o.Selectors, "selectors", false,
		"give each consumer a selector, so that every message matches exactly one consumer")
	f.IntVar(&d.Transaction, "transaction", 0, "send and consume in transactions of this many messages")
	for _, other := range []string{"topics", "selectors", "transaction"} {
		cmd.MarkFlagsMutuallyExclusive("reply", other)
	}
	return cmd, d
}

func (d *openWireDriver) configure() error {
	o := d.o
	o.Fanout = d.Topics && !o.Selectors
	o.Batch = max(d.Transaction, 1)
	o.unacknowledged = !d.Persistent && d.Transaction == 0
	switch {
	case d.Transaction < 0 || d.Transaction > int(max(d.Prefetch, 0)):
		return fmt.Errorf("invalid --transaction %d: use 0 to the value of --prefetch", d.Transaction)
	// In the next two cases, a consumer could be left with an incomplete transaction, which it would never commit.
	case d.Transaction > 0 && o.Consumers > o.Destinations:
		return errors.New("--transaction allows only one consumer per queue")
	case d.Transaction > 0 && o.Count > 0:
		return errors.New("--transaction cannot be used with --count")
	case o.Selectors && o.Consumers == 0:
		return errors.New("--selectors requires consumers")
	}
	return d.jmsOptions.configure()
}

// dial connects, logs in and opens a session. The connection ID is made from role and index.
func (d *openWireDriver) dial(ctx context.Context, role string, index int) (*openWireConn, error) {
	conn, err := dial(ctx, d.o)
	if err != nil {
		return nil, err
	}
	c := &openWireConn{
		stream: stream{conn: conn}, d: d, version: wire.MaxVersion,
		// Brokers discard a message whose ID they have seen, so the ID must differ between runs with the same --prefix.
		id:    wire.ConnectionID(fmt.Sprintf("ID:bench-%x-%s%d", time.Now().UnixMicro(), role, index)),
		queue: wire.Destination{Kind: wire.Queue, Name: d.o.destination(index)},
	}
	if d.Topics {
		c.queue.Kind = wire.Topic
	}
	c.reader = wire.NewReader(c, wire.Limits{FrameBytes: 2 * maxBodyBytes})
	offer := wire.Offer(3*d.o.HeartBeat, 0)
	if err := c.append(&c.replies, offer); err != nil {
		return nil, err
	}
	remote, err := readCommand[*wire.WireFormatInfo](c)
	if err != nil {
		return nil, fmt.Errorf("connect: %w", err)
	}
	format, err := wire.Negotiate(offer, remote)
	if err != nil {
		return nil, err
	}
	c.version = format.Version
	c.reader.SetVersion(c.version)
	login := &wire.ConnectionInfo{
		ConnectionID: c.id,
		ClientID:     string(c.id),
		UserName:     d.username,
		Password:     d.password,
	}
	if err := c.request(login); err != nil {
		return nil, fmt.Errorf("log in: %w", err)
	}
	session := &wire.SessionInfo{SessionID: wire.SessionID{ConnectionID: c.id, Value: 1}}
	if err := c.append(&c.replies, session); err != nil {
		return c, err
	}
	if err := c.append(&c.heartbeat, &wire.KeepAliveInfo{}); err != nil {
		return c, err
	}
	header := wire.Header{CommandID: disconnectCommandID, ResponseRequired: true}
	return c, c.append(&c.disconnectFrames, &wire.RemoveInfo{Header: header, ObjectID: c.id})
}

func (d *openWireDriver) connect(ctx context.Context, p *producer) (sender, error) {
	c, err := d.dial(ctx, "p", p.index)
	if err != nil {
		return nil, err
	}
	if err := c.createProducer(c.queue); err != nil {
		return nil, err
	}
	c.producer = p
	c.pending = make([]atomic.Int32, p.window)
	c.message.Persistent = d.Persistent
	for i := 0; d.o.Selectors && i < d.o.consumersPerDestination(); i++ {
		properties, err := wire.AppendMap(nil, wire.Map{
			{Name: "type", Value: "order"},
			{Name: "source", Value: "web"},
			{Name: "amount", Value: int32(250)},
			{Name: "region", Value: fmt.Sprint("r", i)},
		})
		if err != nil {
			return nil, err
		}
		c.properties = append(c.properties, properties)
	}
	if d.Reply {
		replies := wire.Destination{Kind: wire.TempQueue, Name: string(c.id) + ":1"}
		if err := c.request(&wire.DestinationInfo{ConnectionID: c.id, Destination: replies}); err != nil {
			return nil, fmt.Errorf("create reply queue: %w", err)
		}
		if err := c.createConsumer(replies, ""); err != nil {
			return nil, err
		}
		c.message.ReplyTo = replies
		c.consumer = &consumer{run: p.run, index: p.index}
	}
	c.start(ctx, p.run, c.handleNext)
	return c, nil
}

func (d *openWireDriver) subscribe(ctx context.Context, to *consumer) (func(), error) {
	c, err := d.dial(ctx, "s", to.index)
	if err != nil {
		return nil, err
	}
	if d.Reply {
		if err := c.createProducer(wire.Destination{}); err != nil {
			return nil, err
		}
	}
	selector := ""
	if d.o.Selectors {
		selector = fmt.Sprintf("region = 'r%d' AND amount > 100", to.index/d.o.Destinations)
	}
	if d.o.Subscribed {
		if err := c.createConsumer(c.queue, selector); err != nil {
			return nil, err
		}
	}
	c.consumer = to
	c.start(ctx, to.run, c.handleNext)
	return c.close, nil
}

const (
	// The command ID of a send has its slot in the low bits, and a counter that is never zero in the high bits.
	slotBits            = 16
	slotMask            = 1<<slotBits - 1
	disconnectCommandID = math.MaxInt32 // No send has this ID, because slots are less than maxWindow.
)

type openWireConn struct {
	stream
	d       *openWireDriver
	reader  *wire.Reader
	version int
	id      wire.ConnectionID
	queue   wire.Destination
	message wire.Message   // The message that a producer sent last.
	pending []atomic.Int32 // The command ID of the unacknowledged send in each slot, or zero.

	producer    *producer    // Nil on a consumer's connection.
	sends       int64        // Sends that requested a response.
	properties  [][]byte     // With --selectors, the encoded properties that match each consumer.
	transaction int64        // The number of the latest transaction.
	uncommitted []prefetched // The messages that a transacted consumer has received, oldest first.
	committing  bool         // A transacted consumer is waiting for the response to its commit.
}

type prefetched struct {
	id   wire.MessageID
	body []byte
}

func (c *openWireConn) append(buf *[]byte, cmd wire.Command) (err error) {
	*buf, err = wire.Append(*buf, cmd, c.version)
	return err
}

// readCommand reads the next command, which must be a T. It skips commands that need no reaction.
func readCommand[T wire.Command](c *openWireConn) (none T, _ error) {
	for {
		cmd, err := c.reader.Read()
		if err != nil {
			return none, err
		}
		switch cmd := cmd.(type) {
		case *wire.BrokerInfo, *wire.ConnectionControl, *wire.KeepAliveInfo:
			continue
		case *wire.ExceptionResponse:
			return none, fmt.Errorf("server rejected a command: %v", cmd.Exception)
		case *wire.ConnectionError:
			return none, fmt.Errorf("server reported an error: %v", cmd.Exception)
		case *wire.Response:
			if cmd.CorrelationID == disconnectCommandID {
				return none, io.EOF
			}
		}
		if want, ok := cmd.(T); ok {
			return want, nil
		}
		return none, fmt.Errorf("server sent %T, expected %T", cmd, none)
	}
}

// request sends a command of the handshake and waits for the response.
func (c *openWireConn) request(cmd wire.Command) error {
	cmd.Head().ResponseRequired = true
	if err := c.append(&c.replies, cmd); err != nil {
		return err
	}
	_, err := readCommand[*wire.Response](c)
	return err
}

// createProducer creates the connection's producer. If the destination is zero, each message must name its own.
func (c *openWireConn) createProducer(to wire.Destination) error {
	id := wire.ProducerID{ConnectionID: c.id, SessionID: 1, Value: 1}
	if err := c.request(&wire.ProducerInfo{ProducerID: id, Destination: to}); err != nil {
		return fmt.Errorf("create producer: %w", err)
	}
	c.message = wire.Message{
		Kind: wire.TypeBytesMessage, ProducerID: id, Destination: to,
		MessageID: wire.MessageID{ProducerID: id}, Priority: defaultJMSPriority,
	}
	return nil
}

func (c *openWireConn) consumerID() wire.ConsumerID {
	return wire.ConsumerID{ConnectionID: c.id, SessionID: 1, Value: 1}
}

func (c *openWireConn) createConsumer(from wire.Destination, selector string) error {
	err := c.request(&wire.ConsumerInfo{
		ConsumerID: c.consumerID(), Destination: from, Selector: selector,
		PrefetchSize: c.d.Prefetch, DispatchAsync: true,
	})
	if err != nil {
		return fmt.Errorf("create consumer: %w", err)
	}
	return nil
}

// send requests one response per batch: to the commit of a transaction, or to a persistent message. Like a JMS client,
// it requests none for a non-persistent message.
func (c *openWireConn) send(slot int, batch []message) (err error) {
	var header wire.Header
	if !c.d.o.unacknowledged {
		header.CommandID = int32(c.sends%math.MaxInt16+1)<<slotBits | int32(slot)
		header.ResponseRequired = true
		c.sends++
		c.pending[slot].Store(header.CommandID)
	}
	if c.d.Transaction > 0 {
		err = c.appendTransaction(&c.out, header, func(id wire.TransactionID) (err error) {
			c.message.TransactionID = id
			for i := 0; i < len(batch) && err == nil; i++ {
				err = c.appendMessage(&c.out, batch[i].body)
			}
			return err
		})
	} else {
		c.message.Header = header
		err = c.appendMessage(&c.out, batch[0].body)
	}
	if err != nil {
		return err
	}
	if err := c.flushIfFull(); err != nil || header.ResponseRequired {
		return err
	}
	return c.producer.ack(slot)
}

// appendMessage appends the producer's next message.
func (c *openWireConn) appendMessage(buf *[]byte, body []byte) error {
	m := &c.message
	if n := int64(len(c.properties)); n > 0 {
		m.Properties = c.properties[m.MessageID.ProducerSequenceID%n]
	}
	m.MessageID.ProducerSequenceID++
	m.Timestamp = time.Now().UnixMilli()
	m.Content = body
	err := c.append(buf, m)
	m.Content = nil
	return err
}

// appendTransaction appends the start of a transaction, the commands that work appends, and a commit with the given
// header.
func (c *openWireConn) appendTransaction(buf *[]byte, commit wire.Header, work func(wire.TransactionID) error) error {
	c.transaction++
	id := wire.TransactionID{ConnectionID: c.id, Value: c.transaction}
	info := &wire.TransactionInfo{ConnectionID: c.id, TransactionID: id, Operation: wire.TxBegin}
	if err := c.append(buf, info); err != nil {
		return err
	}
	if err := work(id); err != nil {
		return err
	}
	info.Header = commit
	info.Operation = wire.TxCommitOnePhase
	return c.append(buf, info)
}

func (c *openWireConn) handleNext() error {
	cmd, err := readCommand[wire.Command](c)
	if err != nil {
		return err
	}
	switch cmd := cmd.(type) {
	case *wire.Response:
		return c.handleResponse(cmd.CorrelationID)
	case *wire.MessageDispatch:
		if cmd.Message != nil && c.consumer != nil {
			return c.handleDispatch(cmd)
		}
	}
	return fmt.Errorf("server sent an unexpected %T", cmd)
}

func (c *openWireConn) handleResponse(id int32) error {
	if c.committing {
		for _, m := range c.uncommitted[:c.d.Transaction] {
			c.consumer.deliver(m.body)
		}
		c.uncommitted = c.uncommitted[c.d.Transaction:]
		c.committing = false
		return c.commitIfComplete()
	}
	// Artemis sometimes responds twice. Like the Java client, ignore a response that no command is waiting for.
	if slot := int(id & slotMask); id != 0 && slot < len(c.pending) && c.pending[slot].CompareAndSwap(id, 0) {
		return c.producer.ack(slot)
	}
	return nil
}

func (c *openWireConn) handleDispatch(d *wire.MessageDispatch) error {
	m := d.Message
	switch isResponder := c.d.Reply && c.producer == nil; {
	case c.d.Transaction > 0:
		c.uncommitted = append(c.uncommitted, prefetched{m.MessageID, bytes.Clone(m.Content)})
		return c.commitIfComplete()
	case isResponder:
		c.message.Destination = m.ReplyTo
		c.message.CorrelationID = m.MessageID.String()
		if err := c.appendMessage(&c.replies, m.Content); err != nil {
			return err
		}
	default:
		c.consumer.deliver(m.Content)
	}
	return c.append(&c.replies, &wire.MessageAck{
		Destination: d.Destination, ConsumerID: d.ConsumerID, AckType: wire.AckStandard,
		FirstMessageID: m.MessageID, LastMessageID: m.MessageID, MessageCount: 1,
	})
}

// commitIfComplete consumes the next transaction's messages if they have all arrived. Like a JMS session, a consumer
// has only one commit in flight.
func (c *openWireConn) commitIfComplete() error {
	n := c.d.Transaction
	if c.committing || len(c.uncommitted) < n {
		return nil
	}
	c.committing = true
	return c.appendTransaction(&c.replies, wire.Header{ResponseRequired: true}, func(id wire.TransactionID) error {
		return c.append(&c.replies, &wire.MessageAck{
			Destination: c.queue, ConsumerID: c.consumerID(), AckType: wire.AckStandard, TransactionID: id,
			FirstMessageID: c.uncommitted[0].id, LastMessageID: c.uncommitted[n-1].id, MessageCount: int32(n),
		})
	})
}
