package combinations

import (
	"cmp"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/openwire"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

func openWireDriver() *driver {
	return &driver{
		name:    "OpenWire",
		plugin:  func() frontendtest.Plugin { return openwire.New() },
		connect: connectOpenWire,
		traits:  traits{ordered: true, pulls: true, strict: true, keepsCredit: true, noTemporaryRetries: true},
	}
}

// openWireClient behaves like a JMS client with maximumRedeliveries=0: it reports a message as poison when it fails.
type openWireClient struct {
	*openwiretest.Client
	responses   responses
	consumers   []wire.ConsumerID
	deliver     sync.Map // the deliver function for each consumer ID
	transaction wire.TransactionID
}

func connectOpenWire(conn net.Conn, clientID string) (client, error) {
	inner, err := openwiretest.Connect(conn, wire.ConnectionInfo{ClientID: clientID})
	if err != nil {
		return nil, err
	}
	c := &openWireClient{Client: inner, responses: newResponses()}
	go func() { c.responses <- c.read() }()
	return c, nil
}

func (c *openWireClient) read() error {
	for {
		cmd, err := c.Read(time.Time{})
		if err != nil {
			return err
		}
		switch cmd := cmd.(type) {
		case *wire.Response:
			c.responses <- nil
		case *wire.ExceptionResponse:
			c.responses <- &refusal{reason: cmd.Exception.Message}
		case *wire.MessageDispatch:
			if cmd.Message == nil {
				return errors.New("a pull without a timeout ended without a message")
			}
			body, _ := wire.DecodeText(cmd.Message.Content) // the model rejects a wrong body
			deliver, _ := c.deliver.Load(cmd.ConsumerID)
			deliver.(func(delivery))(delivery{
				id: string(body), count: int(cmd.RedeliveryCounter) + 1, replyTo: cmd.Message.ReplyTo,
				settle: func(ack bool) error { return c.settle(cmd, ack) },
			})
		}
	}
}

func (c *openWireClient) do(cmd wire.Command) error {
	cmd.Head().ResponseRequired = true
	return c.responses.await(c.Write(cmd))
}

func (c *openWireClient) settle(d *wire.MessageDispatch, ack bool) error {
	if !ack {
		poison := openwiretest.NewAck(d, wire.AckPoison)
		poison.PoisonCause = wire.Exception{Class: "java.lang.Throwable", Message: "Delivery[1] exceeds redelivery policy limit"}
		return c.do(poison)
	}
	cmd := openwiretest.NewAck(d, wire.AckIndividual)
	cmd.TransactionID = c.transaction
	return c.do(cmd)
}

func (c *openWireClient) temporary() wire.Destination {
	return wire.Destination{Kind: wire.TempQueue, Name: string(c.Producer.ConnectionID) + ":1"}
}

func openWireName(d destination) wire.Destination {
	if d.topic != "" {
		return openwiretest.Topic(d.topic)
	}
	return openwiretest.Queue(d.name)
}

func (c *openWireClient) send(to destination, m message) (err error) {
	cmd := c.Text(cmp.Or[any](to.address, openWireName(to)).(wire.Destination), m.body())
	cmd.GroupID, cmd.Priority, cmd.TransactionID = m.group, int8(cmp.Or(m.priority, 4)), c.transaction
	properties := wire.Map{{Name: "color", Value: m.color}}
	if m.delay > 0 {
		properties = append(properties, wire.Property{Name: "AMQ_SCHEDULED_DELAY", Value: m.delay.Milliseconds()})
	}
	if m.repeats {
		properties = append(properties,
			wire.Property{Name: "AMQ_SCHEDULED_PERIOD", Value: schedulePeriod.Milliseconds()},
			wire.Property{Name: "AMQ_SCHEDULED_REPEAT", Value: int32(scheduleRepeats)})
	}
	if m.ttl > 0 {
		cmd.Expiration = cmd.Timestamp + m.ttl.Milliseconds()
	}
	if cmd.Properties, err = wire.AppendMap(nil, properties); err == nil && m.request {
		cmd.ReplyTo = c.temporary()
		err = c.do(&wire.DestinationInfo{ConnectionID: c.Producer.ConnectionID, Destination: cmd.ReplyTo, Operation: wire.DestinationAdd})
	}
	if err != nil {
		return err
	}
	return c.do(cmd)
}

func (c *openWireClient) subscribe(from destination, o options, deliver func(delivery)) error {
	info := &wire.ConsumerInfo{
		ConsumerID:  wire.ConsumerID{ConnectionID: c.Producer.ConnectionID, SessionID: 1, Value: int64(len(c.consumers) + 1)},
		Destination: openWireName(from), Selector: o.selector(),
		PrefetchSize: int32(o.prefetch), Exclusive: o.exclusive, Priority: int8(o.priority),
	}
	if from.temporary {
		info.Destination = c.temporary()
	}
	if from.topic != "" {
		info.SubscriptionName = from.name
	}
	c.consumers = append(c.consumers, info.ConsumerID)
	c.deliver.Store(info.ConsumerID, deliver)
	return c.do(info)
}

func (c *openWireClient) request(i int) error {
	return c.Write(&wire.MessagePull{ConsumerID: c.consumers[min(i, len(c.consumers)-1)]})
}

func (c *openWireClient) begin() error {
	c.transaction = wire.TransactionID{ConnectionID: c.Producer.ConnectionID, Value: 1}
	return c.do(&wire.TransactionInfo{TransactionID: c.transaction, Operation: wire.TxBegin})
}

func (c *openWireClient) end(commit bool) error {
	cmd := &wire.TransactionInfo{TransactionID: c.transaction, Operation: wire.TxRollback}
	c.transaction = (wire.TransactionID{})
	if commit {
		cmd.Operation = wire.TxCommitOnePhase
	}
	return c.do(cmd)
}

func (c *openWireClient) close() error {
	const allSeen = -2
	err := c.do(&wire.RemoveInfo{ObjectID: c.Producer.ConnectionID, LastDeliveredSequenceID: allSeen})
	return cmp.Or(err, c.Write(&wire.ShutdownInfo{}), c.Close())
}
