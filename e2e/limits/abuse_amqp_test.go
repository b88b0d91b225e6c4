package limits

import (
	"cmp"
	"io"
	"math"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/amqp/wire"
)

// amqpClient sends through the anonymous relay, so that the number of its destinations is not limited by that of its links.
type amqpClient struct {
	firstError
	conn               *amqptest.Client
	pending            int    // responses that have not arrived
	handles            uint32 // the latest
	relay, coordinator uint32 // 0 until first used
	receiver           uint32 // the latest
	temporaries        map[destination]uint32
	addresses          map[uint32]string // of the temporary destinations, by the handle that created them
	transaction        int
	declared           []byte // ID of the latest transaction
	partial            *amqptest.Delivery
	received           []*amqptest.Delivery
	ignoresRefusals    bool // of links
}

func loginAMQP(conn net.Conn, s session) (client, error) {
	c, err := amqptest.Connect(conn, amqptest.Options{
		SASL: amqptest.Plain(s.user, s.password), Open: wire.Open{ContainerID: s.id, Desired: []string{"sole-connection-for-container"}},
	})
	return &amqpClient{conn: c, temporaries: map[destination]uint32{}, addresses: map[uint32]string{}}, err
}

func (c *amqpClient) write(f wire.Frame) {
	c.try(func() error { return c.conn.WriteBytes(new(wire.Encoder).Append(nil, f)) })
}

// request writes a frame to which the broker responds.
func (c *amqpClient) request(body wire.Body) {
	c.pending++
	c.write(wire.Frame{Body: body})
}

func (c *amqpClient) read() {
	var f wire.Frame
	if f, c.err = c.conn.Next(hangTimeout, func(wire.Frame) bool { return true }); c.err != nil {
		return
	}
	var failure wire.Error
	switch body := f.Body.(type) {
	case *wire.Transfer:
		d := cmp.Or(c.partial, &amqptest.Delivery{ID: body.ID.N})
		d.Payload, c.partial = append(d.Payload, f.Payload...), d
		if !body.More {
			c.received, c.partial = append(c.received, d), nil
		}
	case *wire.Attach:
		if body.Target.Dynamic {
			c.addresses[body.Handle] = body.Target.Address
		}
		if body.Source.Type != 0 || body.Target.Type != 0 { // otherwise, a detach frame follows
			c.pending--
		}
	case *wire.Detach:
		c.pending--
		if !c.ignoresRefusals {
			failure = body.Error
		}
	case *wire.Disposition:
		if body.State.Outcome == wire.TypeDeclared {
			c.declared = body.State.Transaction
		}
		c.pending -= int(body.Last.Or(body.First)-body.First) + 1
		failure = body.State.Error
	case *wire.Begin:
		c.pending--
	case *wire.Flow:
		if !body.Handle.Set { // an echo
			c.pending--
		}
	case *wire.Close:
		c.err, failure = io.EOF, body.Error
	}
	if failure.Condition != "" {
		c.err = &failure
	}
}

func (c *amqpClient) attach(a wire.Attach) (handle uint32) {
	c.handles++
	a.Handle, a.Name = c.handles, cmp.Or(a.Name, strconv.Itoa(int(c.handles)))
	c.request(&a)
	return a.Handle
}

func (c *amqpClient) transfer(link uint32, tx, message []byte) {
	c.pending++
	c.try(func() error {
		_, err := c.conn.Transfer(wire.Transfer{Handle: link, State: wire.State{Transaction: tx}}, message)
		return err
	})
}

func (c *amqpClient) coordinate(request wire.Descriptor, fields ...wire.Value) {
	if c.coordinator == 0 {
		c.coordinator = c.attach(amqptest.Coordinator())
	}
	c.transfer(c.coordinator, nil, amqptest.Described(wire.TypeValue, amqptest.Described(request, amqptest.List(fields...))))
}

func (c *amqpClient) create(d destination) {
	if d.kind != queueKind && c.temporaries[d] == 0 {
		a := amqptest.Sender("")
		a.Target.Dynamic = true
		if d.kind == tempTopicKind {
			a.Target.Capabilities = []string{"temporary-topic"}
		}
		c.temporaries[d] = c.attach(a)
	}
}

// address converts d. It creates a temporary destination on first use.
func (c *amqpClient) address(d destination) string {
	switch d.kind {
	case queueKind:
		return d.name
	case topicKind:
		return "topic://" + dotted(d.name)
	case replyKind:
		return "temp-topic://ID:gone:1"
	}
	for c.create(d); c.addresses[c.temporaries[d]] == "" && c.err == nil; {
		c.read()
	}
	return c.addresses[c.temporaries[d]]
}

func (c *amqpClient) send(m message) {
	const to, groupID = 2, 10 // positions in the properties section
	fields := make([]wire.Value, groupID+1)
	fields[to] = amqptest.String(c.address(m.to))
	if m.group != "" {
		fields[groupID] = amqptest.String(m.group)
	}
	var properties []wire.Value
	for _, text := range slices.Concat(m.headers, nonEmpty("_AMQ_DUPL_ID", m.dedupID)) {
		properties = append(properties, amqptest.String(text))
	}
	if m.delay > 0 {
		properties = append(properties, amqptest.String("AMQ_SCHEDULED_DELAY"), wire.AppendNumber(nil, wire.CodeLong, uint64(m.delay.Milliseconds())))
	}
	if m.retain {
		properties = append(properties, amqptest.String("ActiveMQ.Retain"), wire.AppendBool(nil, true))
	}
	var tx []byte
	if m.transaction != 0 {
		if m.transaction != c.transaction {
			c.transaction = m.transaction
			c.coordinate(wire.TypeDeclare)
			_ = c.sync()
		}
		tx = c.declared
	}
	if c.relay == 0 {
		c.relay = c.attach(amqptest.Sender(""))
	}
	c.transfer(c.relay, tx, amqptest.Text(m.body,
		amqptest.Described(wire.TypeProperties, amqptest.List(fields...)), amqptest.Described(wire.TypeApplicationProperties, wire.Map(properties...))))
	if m.commit {
		c.coordinate(wire.TypeDischarge, wire.AppendBytes(nil, wire.CodeBinary, tx))
	}
}

func openWindow() wire.Window { return wire.Window{Incoming: math.MaxInt32, Outgoing: math.MaxInt32} }

func (c *amqpClient) subscribe(s subscription) {
	a := amqptest.Receiver(c.address(s.from))
	a.Source.Filter = wire.Map(wire.Symbol("selector"), amqptest.Described(wire.TypeSelectorFilter, amqptest.String(s.selector)))
	if s.durable {
		a.Name, a.Source.Durable = s.id, 2
	}
	if s.browse {
		a.Source.DistributionMode = "copy"
	}
	c.receiver = c.attach(a)
	c.write(wire.Frame{Body: &wire.Flow{Window: openWindow(), Handle: wire.Some(c.receiver), Credit: wire.Some(1000)}})
}

// unsubscribe requires s to be the latest subscription.
func (c *amqpClient) unsubscribe(subscription) {
	c.request(&wire.Detach{Handle: c.receiver, Closed: true})
}

func (c *amqpClient) receive(prefix string, how settlement) {
	for c.err == nil {
		if len(c.received) == 0 {
			c.read()
			continue
		}
		d := c.received[0]
		c.received = c.received[1:]
		switch how {
		case acknowledge:
			c.request(&wire.Disposition{Receiver: true, First: d.ID, State: wire.State{Outcome: wire.TypeAccepted}})
		case reject:
			c.request(&wire.Disposition{Receiver: true, First: d.ID, State: wire.State{Outcome: wire.TypeRejected}})
		}
		if strings.HasPrefix(d.Body(), prefix) {
			return
		}
	}
}

func (c *amqpClient) sync() error {
	for c.pending > 0 && c.err == nil {
		c.read()
	}
	return c.err
}

// amqpAttacks use requests that only AMQP has. None of them needs a permission.
func amqpAttacks(body string) []attack {
	many := func(do func(c *amqpClient, t turn)) step {
		return step{perConn: 9900, batch: 100, do: func(c client, t turn) { do(c.(*amqpClient), t) }}
	}
	// unfinished starts a message on a new link, and sends the given number of frames of it.
	unfinished := func(frames, size int) func(*amqpClient, turn) {
		return func(c *amqpClient, t turn) {
			first := &wire.Transfer{Handle: c.attach(amqptest.Sender("")), ID: wire.Some(uint32(t.nth)), Tag: []byte{0}, More: true}
			for range frames {
				c.write(wire.Frame{Body: first, Payload: []byte(body[:size])})
			}
			c.request(&wire.Flow{Window: openWindow(), Echo: true})
		}
	}
	large := many(unfinished(16, 60_000))
	large.perConn, large.batch = 8, 1
	refused := func(length int) step {
		return many(func(c *amqpClient, t turn) {
			c.ignoresRefusals = true
			c.attach(amqptest.Sender(t.id(length) + "?unknown"))
		})
	}
	all := []attack{
		{name: "sessions", steps: []step{many(func(c *amqpClient, t turn) {
			c.pending++
			c.write(wire.Frame{Channel: uint16(1 + t.nth), Body: &wire.Begin{Window: openWindow()}})
		})}},
		{name: "links", steps: []step{many(func(c *amqpClient, _ turn) { c.attach(amqptest.Sender("")) })}},
		{name: "links with long addresses", steps: []step{many(func(c *amqpClient, t turn) {
			c.ignoresRefusals = true
			c.attach(amqptest.Sender(t.queue("q").name + "?" + strings.Repeat("&", 10_000)))
		})}},
		{name: "refused links", steps: []step{refused(10_000), refused(0)}},
		{name: "empty transactions", steps: []step{many(func(c *amqpClient, _ turn) { c.coordinate(wire.TypeDeclare) })}},
		{name: "large unfinished messages", steps: []step{large}},
		{name: "small unfinished messages", steps: []step{many(unfinished(1, 1))}},
	}
	for i := range all {
		all[i].on, all[i].users = only("amqp"), []string{nobody, writer}
	}
	return all
}
