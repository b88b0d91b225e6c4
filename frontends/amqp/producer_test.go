package amqp_test

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/amqp/wire"
)

func TestRefusedLinkLeavesConnectionUsable(t *testing.T) {
	f := start(t)
	f.acl.Store(policy(t, "queue all q*\ntopic readwrite t"))
	c, resumed := f.connect(), amqptest.Sender("q")
	resumed.Unsettled = wire.Map(amqptest.String("tag"), wire.AppendNull(nil))
	for i, tc := range []struct {
		link      wire.Attach
		condition string
	}{
		{wire.Attach{}, wire.InvalidField},
		{amqptest.Receiver(""), wire.InvalidField},
		{amqptest.Sender("secret"), wire.UnauthorizedAccess},
		{amqptest.Receiver("secret"), wire.UnauthorizedAccess},
		{amqptest.Receiver("topic://secret"), wire.UnauthorizedAccess},
		{amqptest.Sender("/exchanges/amq.direct/q"), wire.NotImplemented},
		{amqptest.Sender("/queues/%zz"), wire.InvalidField},
		{amqptest.Receiver("q?consumer.unknown=true"), wire.NotImplemented},
		{amqptest.Receiver("q?consumer.priority=high"), wire.InvalidField},
		{amqptest.Sender("temp-queue://ID:gone:1"), wire.NotFound},
		{filtered("q", wire.TypeSelectorFilter, amqptest.String("a = = 1")), wire.InvalidField},
		{filtered("q", wire.TypeSelectorFilter, amqptest.List()), wire.InvalidField},
		{filtered("q", 0x468c00000001, amqptest.String("key")), wire.NotImplemented},
		{source("topic://t", func(s *wire.Terminus) { s.Capabilities = []string{"shared"} }), wire.NotImplemented},
		{resumed, wire.NotImplemented},
	} {
		_, err := c.Attach(tc.link)
		t.Log("case", i)
		wantCondition(t, err, tc.condition)
	}
	c.send("q", "a")
}

func policy(t testing.TB, rules string) *access.Policy {
	t.Helper()
	p, err := access.Parse(strings.NewReader(rules))
	check(t, err)
	return p
}

func TestRejectedMessages(t *testing.T) {
	f := start(t, smallBodies)
	f.declare("full", func(c *settings.QueueConfig) { c.MaxMessages = 1 })
	c, user := f.connect(), wire.AppendBytes(nil, wire.CodeBinary, "root")
	c.send("full", "a")
	for i, tc := range []struct {
		address   string
		payload   []byte
		condition string
	}{
		{"full", amqptest.Text("b"), wire.ResourceLimitExceeded},
		{"q", []byte{0xff}, wire.DecodeError},
		{"q", make([]byte, 60_000), wire.DecodeError}, // nested descriptors
		{"q", amqptest.Text(strings.Repeat("x", 1025)), wire.MessageSizeExceeded},
		{"q", amqptest.Text(strings.Repeat("x", 2*core.MaxAttributeBytes)), wire.MessageSizeExceeded},
		{"q", amqptest.Text("", properties(fieldUser, user)), wire.UnauthorizedAccess},
		{"q", amqptest.Text("", properties(fieldUser, amqptest.Described(1, user))), wire.DecodeError},
		{"q", amqptest.Text("", annotation("x-opt-delivery-cron", amqptest.String("0 0 30 2 *"))), wire.InvalidField},
		{"q.fifo", amqptest.Text("no group"), wire.InvalidField},
		{"", amqptest.Text("no address"), wire.InvalidField},
		{"/management", amqptest.Text(""), wire.NotImplemented},
	} {
		t.Log("case", i)
		link := c.attach(amqptest.Sender(tc.address))
		state, err := c.Send(link, nil, tc.payload)
		wantCondition(t, err, tc.condition)
		if state.Outcome != wire.TypeRejected {
			t.Fatalf("the state is %+v, want a rejection", state)
		}
		_, err = c.Transfer(wire.Transfer{Handle: link, Settled: true}, tc.payload)
		check(t, err)
		c.wantDetach(link, tc.condition)
	}
	f.wantMessages("q", 0, 0)
	c.attach(amqptest.Receiver("/management"))
	if _, err := f.core.Stats(t.Context(), "/management"); err == nil {
		t.Error("the management node has a queue")
	}
}

func TestAnonymousRelayAuthorizesEachMessage(t *testing.T) {
	f := start(t)
	f.acl.Store(policy(t, "queue all q*\ntopic readwrite q"))
	c := f.connect()
	relay, topic := c.attach(amqptest.Sender("")), c.attach(amqptest.Receiver("/topic/q"))
	to := properties(fieldTo, amqptest.String("q"))
	c.sendOn(relay, nil, amqptest.Text("queue", to))
	c.sendOn(relay, nil, amqptest.Text("topic", annotation("x-opt-jms-dest", wire.AppendNumber(nil, wire.CodeByte, 1)), to))
	_, err := c.Send(relay, nil, amqptest.Text("denied", properties(fieldTo, amqptest.String("secret"))))
	wantCondition(t, err, wire.UnauthorizedAccess)
	c.drain(topic, "topic")
	c.drain(c.attach(amqptest.Receiver("/queues/q")), "queue")
}

func TestPipelinedSendsAreAcceptedOnceAndRenewCredit(t *testing.T) {
	const messages = 900
	f := start(t)
	c := f.connect()
	link := c.attach(amqptest.Sender("q"))
	var b []byte
	for id := range uint32(messages) {
		b = new(wire.Encoder).Append(b, wire.Frame{Body: &wire.Transfer{Handle: link, ID: wire.Some(id)}, Payload: amqptest.Text("m")})
	}
	check(t, c.WriteBytes(b))
	frames := 0
	for next := uint32(0); next < messages; frames++ {
		d := await[*wire.Disposition](c)
		if d.First != next || d.State.Outcome != wire.TypeAccepted || !d.Settled {
			t.Fatalf("got %+v, want the deliveries from %d accepted", d, next)
		}
		next = d.Last.Or(d.First) + 1
	}
	f.wantMessages("q", messages, 0)
	if frames == messages {
		t.Error("no dispositions were merged")
	}
	_, err := amqptest.Await(c.Client, func(f *wire.Flow) bool { return f.DeliveryCount.N+f.Credit.N >= 1500 })
	check(t, err)
}

func TestInterleavedAndAbortedTransfers(t *testing.T) {
	c := start(t).connect()
	x, y := c.attach(amqptest.Sender("q")), c.attach(amqptest.Sender("q"))
	first, second := amqptest.Text("first"), amqptest.Text("second")
	c.part(wire.Transfer{Handle: x, ID: wire.Some(0), More: true}, first)
	c.part(wire.Transfer{Handle: y, ID: wire.Some(1), More: true}, first[:5])
	c.part(wire.Transfer{Handle: x, Aborted: true}, nil)
	c.part(wire.Transfer{Handle: x, ID: wire.Some(2), More: true}, second[:7])
	c.part(wire.Transfer{Handle: y}, first[5:])
	c.part(wire.Transfer{Handle: x}, second[7:])
	c.drain(c.attach(amqptest.Receiver("q")), "first", "second")
}

func TestFIFOQueueDeduplicatesByMessageID(t *testing.T) {
	f := start(t)
	c := f.connect()
	link := c.attach(amqptest.Sender("q.fifo"))
	for _, id := range []string{"1", "2", "1"} {
		c.sendOn(link, nil, amqptest.Text("same", properties(fieldID, amqptest.String(id)), property("_AMQ_GROUP_ID", amqptest.String("g"))))
	}
	f.wantMessages("q.fifo", 2, 0)
}

func TestScheduleRunsUntilItIsRemoved(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	engine := f.newEngine()
	f.serve(engine)
	c := f.connect()
	wantSchedules := func(want int) {
		t.Helper()
		if all, err := engine.Client(core.Principal{Broker: true, Operator: true}).Schedules(t.Context()); len(all) != want {
			t.Fatalf("there are %d schedules (%v), want %d", len(all), err, want)
		}
	}
	text := func(section wire.Descriptor, pairs ...string) []byte {
		var entries []wire.Value
		for i, s := range pairs {
			if i%2 == 0 && section == wire.TypeMessageAnnotations {
				entries = append(entries, wire.Symbol(s))
			} else {
				entries = append(entries, amqptest.String(s))
			}
		}
		return amqptest.Text("m", amqptest.Described(section, wire.Map(entries...)))
	}
	link := c.attach(amqptest.Sender("q"))
	coordinator := c.attach(amqptest.Coordinator())
	for _, fail := range []bool{true, false} {
		tx := c.declare(coordinator)
		c.sendOn(link, tx, text(wire.TypeMessageAnnotations, "x-opt-delivery-period", "5", "x-opt-delivery-repeat", "-1"))
		wantSchedules(0)
		check(t, c.Discharge(coordinator, tx, fail))
	}
	c.sendOn(link, nil, text(wire.TypeMessageAnnotations, "x-opt-delivery-cron", "0 0 1 1 *"))
	wantSchedules(2)

	runs := c.expect(c.consume("q", 12), strings.Fields(strings.Repeat("m ", 12))...)
	job := string(runs[11].Section(wire.TypeApplicationProperties).Lookup("scheduledJobId").Content())
	if due := runs[11].Section(wire.TypeApplicationProperties).Lookup("scheduledDueTime"); len(due.Content()) != 8 {
		t.Errorf("got the due time %v, want a long", due)
	}
	management := c.attach(amqptest.Sender("topic://ActiveMQ.Scheduler.Management"))
	c.sendOn(management, nil, text(wire.TypeApplicationProperties, "AMQ_SCHEDULER_ACTION", "REMOVE", "scheduledJobId", job))
	wantSchedules(1)
	c.sendOn(management, c.declare(coordinator), text(wire.TypeApplicationProperties, "AMQ_SCHEDULER_ACTION", "REMOVEALL"))
	wantSchedules(0)
}
