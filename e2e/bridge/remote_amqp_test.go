package bridge

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/Azure/go-amqp"

	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/servers"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/bridge"
)

// quickJVM makes a short-lived JVM use less CPU time.
const quickJVM = "-XX:TieredStopAtLevel=1"

func TestRemoteActiveMQ(t *testing.T) {
	conformanceOnly(t)
	amqpRemote{addr: startActiveMQ(t, "")["amqp"], subscription: "topic://events.a"}.run(t)
}

func TestRemoteArtemis(t *testing.T) {
	conformanceOnly(t)
	server, err := servers.Artemis(t.Context(), t.TempDir(), installed(t, "artemis"), "--require-login", "--no-autotune",
		"--java-options", quickJVM+" -Dbrokerconfig.addressSettings.missing.autoCreateQueues=false -Dbrokerconfig.addressSettings.missing.autoCreateAddresses=false")
	keepServer(t, server, err)
	sendNative(t, server.Addresses["stomp"])
	amqpRemote{addr: server.Addresses["amqp"], subscription: "events.a"}.run(t)
	t.Run("JMS message types", func(t *testing.T) { testJMSTypesAtArtemis(t, server.Addresses["amqp"]) })
}

func TestRemoteRabbitMQ(t *testing.T) {
	conformanceOnly(t)
	const maxMessageBytes = 500_000
	server, err := servers.RabbitMQ(t.Context(), t.TempDir(), installed(t, "rabbitmq/bin/rabbitmq-server"), 1,
		"+S 1 +sbwt none +sbwtdcpu none +sbwtdio none -rabbit max_message_size", strconv.Itoa(maxMessageBytes))
	keepServer(t, server, err)
	r := amqpRemote{addr: server.Addresses["amqp"], prefix: "/queues/", rabbitMQ: true}
	sendNative(t, server.Addresses["stomp"])
	r.run(t)

	t.Run("full queue", func(t *testing.T) {
		const limit, n = 5, 20
		r.declare(t, "full", map[string]any{"x-max-length": limit, "x-overflow": "reject-publish"})
		local := r.bridge(t, r.addr, "out", "full", "")
		local.send("full", numbered(0, n))
		awaitLinkError(t, local, bridge.StateBlocked, "rejected")
		must(t, coversNumbers(amqpBodies(r.dial(t).receiver("/queues/full", "queue").take(n)), n, 0))
		awaitLinkCounts(t, local, bridge.Counts{Forwarded: n})
	})
	t.Run("oversized message", func(t *testing.T) {
		r.declare(t, "large", nil)
		local := r.bridge(t, r.addr, "out", "large", "")
		local.send("large", []adminapi.NewMessage{{Body: strings.Repeat("x", maxMessageBytes+1)}})
		local.send("large", numbered(0, 1))
		local.awaitMessages("large", 0)
		awaitLinkCounts(t, local, bridge.Counts{Forwarded: 1, Poison: 1})
		local.awaitMessages("bridge.DLQ", 1)
		must(t, coversNumbers(amqpBodies(r.dial(t).drain("/queues/large")), 1, 0))
	})
	t.Run("topics", func(t *testing.T) {
		subscriber := dialGuest(t, server.Addresses["stomp"])
		subscriber.Must(t, "SUBSCRIBE", "", "destination", "/topic/events.a", "id", "1")
		local := bridgeTo(t, "amqp://"+r.addr, "guest", "", `{name: l, direction: out, topic: "events/#", address: "/exchanges/amq.topic/{name}"}`)
		local.awaitLinks(bridge.StateIdle)
		local.publish("events/unrouted", numbered(1, 2))
		local.publish("events/a", numbered(0, 1))
		if got := subscriber.Next(t); got.Body != "0" {
			t.Errorf("got %+v, want the body 0", got)
		}
		awaitLinkCounts(t, local, bridge.Counts{Forwarded: 1, Skipped: 2})
	})
	t.Run("topics without an exchange", func(t *testing.T) {
		local := bridgeTo(t, "amqp://"+r.addr, "guest", "", `{name: a, direction: out, topic: a}, {name: b, direction: out, topic: a, address: "/exchanges/missing/{name}"}`)
		local.awaitLinks(bridge.StateIdle)
		local.publish("a", numbered(0, 1))
		awaitLinkError(t, local, bridge.StateBlocked, "the remote")
		local.awaitMessages("bridge.far.a", 1)
		local.awaitMessages("bridge.far.b", 1)
	})
	t.Run("unknown virtual host", func(t *testing.T) {
		awaitLinkError(t, r.bridge(t, r.addr+"/elsewhere", "out", "jobs", ""), bridge.StateDisconnected, "virtual host")
	})
}

// amqpRemote is another broker that serves AMQP to the user "guest".
type amqpRemote struct {
	addr         string
	prefix       string // of a queue's address
	subscription string // the address of the topic events/a, except at RabbitMQ
	rabbitMQ     bool
}

// run runs the tests that all brokers have in common.
func (r amqpRemote) run(t *testing.T) {
	t.Run("out with cuts", r.testOut)
	t.Run("in with cuts", r.testIn)
	t.Run("large message", r.testLargeMessage)
	t.Run("message from another protocol", func(t *testing.T) {
		local := r.bridge(t, r.addr, "in", "native", "")
		local.awaitMessages("native", 1)
		if m := local.peek("native")[0]; m.Body != "héllo" || attributeValue(m, "color") != "red" {
			t.Errorf("got %+v, want a text with the attribute color", m)
		}
	})
	t.Run("own consumer first", r.testOwnConsumerFirst)
	t.Run("demand comes and goes", r.testChangingDemand)
	t.Run("selector", r.testSelector)
	t.Run("missing queue", r.testMissingQueue)
	t.Run("wrong password", func(t *testing.T) {
		local := bridgeTo(t, "amqp://"+r.addr, "wrong", "jobs: {}", "{name: l, direction: out, queue: jobs}")
		local.send("jobs", numbered(0, 1))
		awaitLinkError(t, local, bridge.StateDisconnected, "refused the login|unauthorized-access")
		local.awaitMessages("jobs", 1)
	})
	if !r.rabbitMQ {
		t.Run("topics", r.testTopics)
	}
}

func (r amqpRemote) testOut(t *testing.T) {
	r.declare(t, "out", map[string]any{"x-queue-type": "quorum"})
	local := r.bridge(t, startCutter(t, r.addr), "out", "out", "")
	messages := numbered(0, remoteMessages)
	messages[0].Attributes = []adminapi.Attribute{{Name: "color", Type: "String", Value: "red"}}
	local.send("out", messages)
	local.awaitMessages("out", 0)
	got := r.dial(t).drain(r.prefix + "out")
	t.Logf("%d repeats", len(got)-remoteMessages)
	must(t, coversNumbers(amqpBodies(got), remoteMessages, remoteCuts*remoteWindow))
	if p := got[slices.Index(amqpBodies(got), "0")].ApplicationProperties; p["color"] != "red" || p[message.PathAttribute] != nil {
		t.Errorf("got the properties %v, want color and no path", p)
	}
}

func (r amqpRemote) testIn(t *testing.T) {
	r.declare(t, "in", nil)
	client := r.dial(t)
	client.send(r.prefix+"in", amqpNumbers(0, remoteMessages))
	local := r.bridge(t, startCutter(t, r.addr), "in", "in", "")
	awaitNumbers(t, local, "in", remoteMessages, remoteCuts*remoteWindow)
	if m := local.peek("in")[0]; attributeValue(m, "n") != m.Body || attributeValue(m, message.PathAttribute) != "" {
		t.Errorf("got %+v, want the attribute n and no path", m)
	}
	local.awaitLinks(bridge.StateIdle)
	local.node.Stop()
	if left := client.drain(r.prefix + "in"); len(left) > 0 {
		t.Errorf("the remote still has the messages %q", amqpBodies(left))
	}
}

// testLargeMessage sends a message that needs several frames to the remote and back.
func (r amqpRemote) testLargeMessage(t *testing.T) {
	r.declare(t, "there", nil)
	local := bridgeTo(t, "amqp://"+r.addr, "guest", "there: {}, back: {}", fmt.Sprintf(
		"{name: a, direction: out, queue: there, address: %s}, {name: b, direction: in, queue: back, address: %[1]s}", r.prefix+"there"))
	body := harness.RandomText(harness.NewRand(t), 400_000)
	local.send("there", []adminapi.NewMessage{{Body: body}})
	local.awaitMessages("back", 1)
	if got := local.peek("back")[0].Body; got != body {
		t.Errorf("got a different body of %d bytes", len(got))
	}
}

func (r amqpRemote) testOwnConsumerFirst(t *testing.T) {
	const n = 20
	r.declare(t, "shared", nil)
	local, client := r.bridge(t, r.addr, "in", "shared", "on_demand: true"), r.dial(t)
	consumer := amqpRemote{addr: local.addrs["amqp"]}.dial(t).receiver("shared", "queue")
	client.send(r.prefix+"shared", amqpNumbers(n, 1))
	consumer.take(1) // the bridge is attached

	own := client.receiver(r.prefix+"shared", "queue")
	for i := range n {
		client.send(r.prefix+"shared", amqpNumbers(i, 1))
	}
	if stats := local.stats("shared"); stats.Enqueued != 1 {
		t.Fatalf("the bridge took %d messages from the remote's own consumer", stats.Enqueued-1)
	}
	must(t, coversNumbers(amqpBodies(own.take(n)), n, 0))
}

// testChangingDemand checks that the remote counts no failed deliveries when the link detaches.
func (r amqpRemote) testChangingDemand(t *testing.T) {
	const n, rounds, perRound = 200, 4, 15
	const untilDetached = 3 * time.Second                            // demand lasts a second, and the link stays for another
	r.declare(t, "demand", map[string]any{"x-queue-type": "quorum"}) // only this type counts deliveries
	client := r.dial(t)
	client.send(r.prefix+"demand", amqpNumbers(0, n))
	local := r.bridge(t, r.addr, "in", "demand", "on_demand: true, window: 10")
	local.awaitLinks(bridge.StateIdle)
	if local.stats("demand").Enqueued != 0 {
		t.Fatal("messages moved without a consumer")
	}
	var bodies []string
	consumer := harness.DialSQS(t, local.node)
	for round := range rounds {
		bodies = append(bodies, sqsBodies(sqsTake(t, consumer, "demand", perRound))...)
		t.Logf("round %d: %d messages have moved", round, local.stats("demand").Enqueued)
		time.Sleep(untilDetached)
	}
	bodies = append(bodies, peekBodies(local, "demand")...)
	local.node.Stop()
	left := client.drain(r.prefix + "demand")
	for _, m := range left {
		if m.Header != nil && m.Header.DeliveryCount > 0 {
			t.Errorf("message %s has %d failed deliveries", m.GetData(), m.Header.DeliveryCount)
		}
	}
	must(t, coversNumbers(append(bodies, amqpBodies(left)...), n, 0))
	if len(left) == 0 {
		t.Error("the bridge took all messages, although the consumer did not want them")
	}
}

func (r amqpRemote) testSelector(t *testing.T) {
	const n, selected = 10, 4
	r.declare(t, "mixed", nil)
	client := r.dial(t)
	client.send(r.prefix+"mixed", amqpNumbers(0, n))
	local := r.bridge(t, r.addr, "in", "mixed", fmt.Sprintf(`selector: "n < %d"`, selected))
	want := n - selected
	if r.rabbitMQ { // it has selectors only for streams
		awaitLinkError(t, local, bridge.StateBlocked, "selector")
		want = n
	} else {
		awaitNumbers(t, local, "mixed", selected, 0)
	}
	local.node.Stop()
	if left := client.drain(r.prefix + "mixed"); len(left) != want {
		t.Errorf("the remote has the messages %q, want %d", amqpBodies(left), want)
	}
}

func (r amqpRemote) testMissingQueue(t *testing.T) {
	local := bridgeTo(t, "amqp://"+r.addr, "guest", "a: {}, b: {}", fmt.Sprintf(
		"{name: a, direction: out, queue: a, address: %s}, {name: b, direction: in, queue: b, address: %[1]s}", r.prefix+"missing"))
	local.send("a", numbered(0, 1))
	awaitLinkError(t, local, bridge.StateBlocked, "not-found|unauthorized-access")
	local.awaitMessages("a", 1)
}

func (r amqpRemote) testTopics(t *testing.T) {
	const n = 10
	client := r.dial(t)
	subscribers := []amqpConsumer{client.receiver(r.subscription, "topic"), client.receiver(r.subscription, "topic")}
	local := bridgeTo(t, "amqp://"+r.addr, "guest", "", `{name: l, direction: out, topic: "events/#"}`)
	local.awaitLinks(bridge.StateIdle)
	local.publish("events/unrouted", numbered(n, 1))
	local.publish("events/a", numbered(0, n))
	for _, s := range subscribers {
		must(t, coversNumbers(amqpBodies(s.take(n)), n, 0))
	}
	awaitLinkCounts(t, local, bridge.Counts{Forwarded: n + 1})
}

// bridge starts a site with one queue link to the given address.
func (r amqpRemote) bridge(t *testing.T, addr, direction, queue, settings string) *site {
	t.Helper()
	if r.prefix != "" {
		settings = fmt.Sprintf(`address: "%s{name}", %s`, r.prefix, settings)
	}
	return bridgeTo(t, "amqp://"+addr, "guest", queue+": {}", fmt.Sprintf("{name: l, direction: %s, queue: %s, %s}", direction, queue, settings))
}

func dialGuest(t *testing.T, addr string) *harness.STOMPClient {
	return harness.DialSTOMP(t, addr, "host", "/", "login", "guest", "passcode", "guest")
}

// sendNative sends over STOMP what ActiveMQ.java sends over JMS.
func sendNative(t *testing.T, addr string) {
	dialGuest(t, addr).Must(t, "SEND", "héllo", "destination", "/queue/native", "color", "red")
}

// declare creates a queue with the given arguments, unless the remote creates queues on first use.
func (r amqpRemote) declare(t *testing.T, queue string, arguments map[string]any) {
	if !r.rabbitMQ {
		return
	}
	// RabbitMQ ends the session if it has no credit for the response. go-amqp grants credit in the background and has no
	// way to wait for that, so the request can arrive first.
	response, err := r.putQueue(t, queue, arguments)
	for tries := 0; err != nil && strings.Contains(err.Error(), "insufficient credit") && tries < 20; tries++ {
		t.Logf("declaring %s again: %v", queue, err)
		response, err = r.putQueue(t, queue, arguments)
	}
	must(t, err)
	if status := *response.Properties.Subject; status != "201" && status != "200" { // 200 if an earlier try created it
		t.Fatalf("got the status %s: %v", status, response.Value)
	}
}

// putQueue sends RabbitMQ a request to create a queue, and returns the response.
func (r amqpRemote) putQueue(t *testing.T, queue string, arguments map[string]any) (*amqp.Message, error) {
	const node = "/management"
	s, paired := r.dial(t), map[string]any{"paired": true}
	requests, err := s.NewSender(s.ctx, node, &amqp.SenderOptions{
		Name: node, Properties: paired, SourceAddress: node, SettlementMode: amqp.SenderSettleModeSettled.Ptr(), RequestedReceiverSettleMode: amqp.ReceiverSettleModeFirst.Ptr(),
	})
	must(t, err)
	responses, err := s.NewReceiver(s.ctx, node, &amqp.ReceiverOptions{
		Name: node, Properties: paired, TargetAddress: node, RequestedSenderSettleMode: amqp.SenderSettleModeSettled.Ptr(), SettlementMode: amqp.ReceiverSettleModeFirst.Ptr(),
	})
	must(t, err)
	s.roundTrip() // usually long enough for the credit to be sent
	err = requests.Send(s.ctx, &amqp.Message{
		Properties: &amqp.MessageProperties{MessageID: queue, Subject: new("PUT"), To: new(r.prefix + queue), ReplyTo: new("$me")},
		Value:      map[string]any{"durable": true, "arguments": arguments},
	}, nil)
	if err != nil {
		return nil, err
	}
	return responses.Receive(s.ctx, nil)
}

// amqpSession is a go-amqp session whose methods fail the test on error.
type amqpSession struct {
	*amqp.Session
	t   *testing.T
	ctx context.Context
}

func (r amqpRemote) dial(t *testing.T) amqpSession {
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	t.Cleanup(cancel)
	conn, err := amqp.Dial(ctx, "amqp://guest:guest@"+r.addr, nil)
	must(t, err)
	t.Cleanup(func() { conn.Close() })
	session, err := conn.NewSession(ctx, nil)
	must(t, err)
	return amqpSession{session, t, ctx}
}

// roundTrip waits for a response from the remote.
func (s amqpSession) roundTrip() {
	sender, err := s.NewSender(s.ctx, "", nil)
	must(s.t, err)
	must(s.t, sender.Close(s.ctx))
}

// send sends messages to a queue, and waits until the remote has accepted them.
func (s amqpSession) send(address string, messages []*amqp.Message) {
	s.t.Helper()
	sender, err := s.NewSender(s.ctx, address, &amqp.SenderOptions{TargetCapabilities: []string{"queue"}})
	must(s.t, err)
	receipts := make([]amqp.SendReceipt, len(messages))
	for i, m := range messages {
		receipts[i], err = sender.SendWithReceipt(s.ctx, m, nil)
		must(s.t, err)
	}
	for _, receipt := range receipts {
		state, err := receipt.Wait(s.ctx)
		if _, ok := state.(*amqp.StateAccepted); !ok {
			s.t.Fatalf("got the outcome %+v, error %v", state, err)
		}
	}
	must(s.t, sender.Close(s.ctx))
}

// amqpConsumer is a receiver with plenty of credit.
type amqpConsumer struct {
	amqpSession
	link *amqp.Receiver
}

func (s amqpSession) receiver(address, capability string) amqpConsumer {
	s.t.Helper()
	link, err := s.NewReceiver(s.ctx, address, &amqp.ReceiverOptions{Credit: 500, SourceCapabilities: []string{capability}})
	must(s.t, err)
	s.roundTrip() // gives the credit time to arrive
	return amqpConsumer{s, link}
}

// take receives and accepts n messages.
func (c amqpConsumer) take(n int) (messages []*amqp.Message) {
	c.t.Helper()
	for range n {
		m, err := c.link.Receive(c.ctx, nil)
		if err != nil {
			c.t.Fatalf("got %d of %d messages: %v", len(messages), n, err)
		}
		must(c.t, c.link.AcceptMessage(c.ctx, m))
		messages = append(messages, m)
	}
	return messages
}

// drain returns all messages of a queue. It finds the end by sending one more.
func (s amqpSession) drain(address string) (messages []*amqp.Message) {
	s.t.Helper()
	s.send(address, amqpNumbers(-1, 1))
	for c := s.receiver(address, "queue"); ; {
		m := c.take(1)[0]
		if string(m.GetData()) == "-1" {
			return messages
		}
		messages = append(messages, m)
	}
}

// amqpNumbers returns n durable messages with the numbers from first on as their bodies, and in their property "n".
func amqpNumbers(first, n int) (messages []*amqp.Message) {
	for i := first; i < first+n; i++ {
		messages = append(messages, &amqp.Message{
			Header: &amqp.MessageHeader{Durable: true, Priority: 4}, Data: [][]byte{[]byte(strconv.Itoa(i))}, ApplicationProperties: map[string]any{"n": int32(i)},
		})
	}
	return messages
}

func amqpBodies(messages []*amqp.Message) (bodies []string) {
	for _, m := range messages {
		text, _ := m.Value.(string)
		bodies = append(bodies, text+string(m.GetData()))
	}
	return bodies
}
