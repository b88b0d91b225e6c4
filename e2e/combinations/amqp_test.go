package combinations

import (
	"cmp"
	"io"
	"math"
	"net"
	"strconv"
	"sync"
	"time"

	"github.com/leasemq/broker/frontends/amqp"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/frontendtest"
)

func amqpDriver() *driver {
	return &driver{
		name:          "AMQP",
		plugin:        func() frontendtest.Plugin { return amqp.New() },
		connect:       connectAMQP,
		traits:        traits{ordered: true, pulls: true, strict: true, rollbackRequeues: true, leavesUncounted: true},
		cannotReceive: map[features]string{temporary | durable: "only on a topic does a durable source ask for a subscription"},
	}
}

// amqpClient presents itself as Qpid JMS, and sends through the anonymous relay. It grants a link one more credit for each
// message that it settles.
type amqpClient struct {
	*amqptest.Client
	responses          responses
	handles            uint32
	relay, coordinator uint32
	receivers          []*amqpReceiver
	deliver            sync.Map // a function that takes the deliveries of each handle
	transaction        []byte

	// Set by the reader before it passes on a response.
	declared  []byte
	temporary string
}

type amqpReceiver struct{ handle, prefetch, settled uint32 }

func connectAMQP(conn net.Conn, clientID string) (client, error) {
	properties := wire.Map(wire.Symbol("product"), amqptest.String("QpidJMS"))
	inner, err := amqptest.Connect(conn, amqptest.Options{Open: wire.Open{ContainerID: clientID, Properties: properties}})
	if err != nil {
		return nil, err
	}
	c := &amqpClient{Client: inner, responses: newResponses()}
	go func() { c.responses <- c.read() }()
	if c.relay, err = c.attach(amqptest.Sender("")); err == nil {
		c.coordinator, err = c.attach(amqptest.Coordinator())
	}
	return c, err
}

func amqpRefusal(e wire.Error) error {
	if e.Condition == "" {
		return nil
	}
	return &refusal{reason: e.Description}
}

func (c *amqpClient) read() error {
	for {
		f, err := c.Next(time.Hour, func(wire.Frame) bool { return true })
		if err != nil {
			return err
		}
		switch body := f.Body.(type) {
		case *wire.Attach:
			if body.Target.Dynamic {
				c.temporary = body.Target.Address
			}
			if body.Source.Type != 0 || body.Target.Type != 0 { // otherwise, a detach frame follows
				c.responses <- nil
			}
		case *wire.Detach:
			c.responses <- amqpRefusal(body.Error)
		case *wire.Disposition:
			if body.State.Outcome == wire.TypeDeclared {
				c.declared = body.State.Transaction
			}
			c.responses <- amqpRefusal(body.State.Error)
		case *wire.Close:
			c.responses <- amqpRefusal(body.Error)
			return io.EOF
		case *wire.Transfer:
			deliver, _ := c.deliver.Load(body.Handle)
			deliver.(func(*amqptest.Delivery))(&amqptest.Delivery{ID: body.ID.N, Payload: f.Payload})
		}
	}
}

func (c *amqpClient) attach(a wire.Attach) (handle uint32, err error) {
	c.handles++
	a.Handle, a.Name = c.handles, cmp.Or(a.Name, strconv.Itoa(int(c.handles)))
	return a.Handle, c.responses.await(c.Write(&a))
}

func (c *amqpClient) transfer(link uint32, tx, message []byte) error {
	_, err := c.Transfer(wire.Transfer{Handle: link, State: wire.State{Transaction: tx}}, message)
	return c.responses.await(err)
}

func amqpAddress(d destination) string {
	if d.topic != "" {
		return "topic://" + d.topic
	}
	return d.name
}

func (c *amqpClient) send(to destination, m message) error {
	header := []wire.Value{wire.AppendBool(nil, true), wire.AppendNumber(nil, wire.CodeUbyte, uint64(cmp.Or(m.priority, 4))), nil}
	if m.ttl > 0 {
		header[2] = wire.AppendNumber(nil, wire.CodeUint, uint64(m.ttl.Milliseconds()))
	}
	var annotations []wire.Value
	if m.delay > 0 {
		annotations = append(annotations, wire.Symbol("x-opt-delivery-delay"), wire.AppendNumber(nil, wire.CodeLong, uint64(m.delay.Milliseconds())))
	}
	if m.repeats {
		annotations = append(annotations,
			wire.Symbol("x-opt-delivery-period"), wire.AppendNumber(nil, wire.CodeLong, uint64(schedulePeriod.Milliseconds())),
			wire.Symbol("x-opt-delivery-repeat"), wire.AppendNumber(nil, wire.CodeLong, scheduleRepeats))
	}
	fields := make([]wire.Value, amqpGroupID+1)
	fields[amqpTo] = amqptest.String(cmp.Or[any](to.address, amqpAddress(to)).(string))
	if m.group != "" {
		fields[amqpGroupID] = amqptest.String(m.group)
	}
	if m.request {
		creator := amqptest.Sender("")
		creator.Target.Dynamic = true
		if _, err := c.attach(creator); err != nil {
			return err
		}
		fields[amqpReplyTo] = amqptest.String(c.temporary)
	}
	encoded := amqptest.Described(wire.TypeHeader, amqptest.List(header...))
	encoded = append(encoded, amqptest.Described(wire.TypeMessageAnnotations, wire.Map(annotations...))...)
	encoded = append(encoded, amqptest.Described(wire.TypeProperties, amqptest.List(fields...))...)
	encoded = append(encoded, amqptest.Described(wire.TypeApplicationProperties, wire.Map(amqptest.String("color"), amqptest.String(m.color)))...)
	return c.transfer(c.relay, c.transaction, append(encoded, amqptest.Described(wire.TypeValue, amqptest.String(m.body()))...))
}

// Positions in a message's properties section.
const amqpTo, amqpReplyTo, amqpGroupID = 2, 4, 10

func (c *amqpClient) subscribe(from destination, o options, deliver func(delivery)) error {
	address := amqpAddress(from)
	if from.temporary {
		address = c.temporary
	}
	a := amqptest.Receiver(address + "?consumer.exclusive=" + strconv.FormatBool(o.exclusive) + "&consumer.priority=" + strconv.Itoa(o.priority))
	a.Source.Filter = wire.Map(wire.Symbol("selector"), amqptest.Described(wire.TypeSelectorFilter, amqptest.String(o.selector())))
	if from.topic != "" {
		a.Name, a.Source.Durable = from.name, 2
	}
	r := &amqpReceiver{handle: c.handles + 1, prefetch: uint32(o.prefetch)}
	c.receivers = append(c.receivers, r)
	c.deliver.Store(r.handle, func(d *amqptest.Delivery) {
		deliver(delivery{
			id: d.Body(), count: d.Count() + 1, replyTo: string(d.Field(wire.TypeProperties, amqpReplyTo).Content()),
			settle: func(ack bool) error { return c.settle(r, d, ack) },
		})
	})
	if _, err := c.attach(a); err != nil {
		return err
	}
	return c.grant(r, r.prefetch)
}

// grant lets the link hold the given number of unsettled messages.
func (c *amqpClient) grant(r *amqpReceiver, credit uint32) error {
	return c.Write(&wire.Flow{
		NextIncomingID: wire.Some(0), Window: wire.Window{Incoming: math.MaxInt32, Outgoing: math.MaxInt32},
		Handle: wire.Some(r.handle), DeliveryCount: wire.Some(r.settled), Credit: wire.Some(credit),
	})
}

func (c *amqpClient) settle(r *amqpReceiver, d *amqptest.Delivery, ack bool) error {
	state := wire.State{Outcome: wire.TypeAccepted, Transaction: c.transaction}
	if !ack {
		state = wire.State{Outcome: wire.TypeModified, Failed: true}
	}
	r.settled++
	return cmp.Or(c.Write(&wire.Disposition{Receiver: true, First: d.ID, Settled: true, State: state}), c.grant(r, r.prefetch))
}

func (c *amqpClient) request(i int) error { return c.grant(c.receivers[min(i, len(c.receivers)-1)], 1) }

func (c *amqpClient) coordinate(request wire.Descriptor, fields ...wire.Value) error {
	return c.transfer(c.coordinator, nil, amqptest.Described(wire.TypeValue, amqptest.Described(request, amqptest.List(fields...))))
}

func (c *amqpClient) begin() error {
	err := c.coordinate(wire.TypeDeclare)
	c.transaction = c.declared
	return err
}

func (c *amqpClient) end(commit bool) error {
	id := wire.AppendBytes(nil, wire.CodeBinary, c.transaction)
	c.transaction = nil
	return c.coordinate(wire.TypeDischarge, id, wire.AppendBool(nil, !commit))
}

func (c *amqpClient) close() error {
	return cmp.Or(c.responses.await(c.Write(&wire.Close{})), c.Close())
}
