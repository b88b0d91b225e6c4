package bridge

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/servers"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/bridge"
)

const activeMQGuide = "migrate/activemq.md"

// The names of the sample messages in Clients.java, separated by commas.
const (
	flatSamples   = "text,empty text,null text,bytes,text as bytes,empty bytes,map,empty map,stream,empty stream,object,null object,no body"
	nestedSamples = "nested map,nested properties"
	// ActiveMQ receives these over AMQP, but cannot send them.
	oneWaySamples = "stream with bytes,map with nested bytes"
)

func samples(lists ...string) []string { return strings.Split(strings.Join(lists, ","), ",") }

// TestMigrationFromActiveMQ follows "Switch traffic" in the guide, with the same client library at both ends.
func TestMigrationFromActiveMQ(t *testing.T) {
	conformanceOnly(t)
	page, err := os.ReadFile("../../docs/" + activeMQGuide)
	must(t, err)
	connector := regexp.MustCompile(`<transportConnector .*uri="amqp://[^?"]*(.*)"`).FindSubmatch(page)
	if connector == nil {
		t.Fatal("the guide shows no AMQP connector")
	}
	old, c := startActiveMQ(t, string(connector[1])), startJMSClients(t)
	config := guideConfig(t, activeMQGuide, "Switch traffic",
		"activemq.example.org:5672", old["bridge"], "/run/secrets/activemq", passwordFile(t, "guest"))
	stompAt := func(destination string, subscribe map[string]string) func(*ledger) application {
		subscribe["activemq.prefetchSize"] = strconv.Itoa(migrationPrefetch)
		return stompClients{
			targets: []string{destination}, source: destination, replyTo: []string{"/queue/replies", "/topic/replies.eu"}, subscribe: subscribe,
		}.application
	}
	for protocol, apps := range map[string]struct{ orders, prices func(*ledger) application }{
		"openwire": {
			c.application("tcp://", "orders.openwire", samples(flatSamples, nestedSamples)),
			c.application("tcp://", "topic://prices.openwire", samples(flatSamples, nestedSamples, oneWaySamples)),
		},
		"amqp": {
			c.application("amqp://", "orders.amqp", samples(flatSamples, "stream with bytes")),
			c.application("amqp://", "topic://prices.amqp", samples(flatSamples, "stream with bytes")),
		},
		"stomp": {
			stompAt("/queue/orders.stomp", map[string]string{}),
			stompAt("/topic/prices.stomp", map[string]string{"activemq.subscriptionName": "s"}),
		},
	} {
		t.Run(protocol, func(t *testing.T) {
			migrateActiveMQ(t, protocol, old[protocol], config, apps.orders, apps.prices)
			c.expectOnly(t, "tcp://"+old["openwire"], "orders."+protocol, nil)
		})
	}
	t.Run("mqtt", func(t *testing.T) {
		l := newLedger(t)
		m := startTopicMigration(mqttApplication(l, "prices/mqtt"), l, old["mqtt"])
		s := newSite(t).start("%s", config)
		s.awaitLinks(bridge.StateIdle)
		m.finish(s.addrs["mqtt"])
	})
	t.Run("virtual topic", func(t *testing.T) { migrateVirtualTopic(t, c, old["openwire"], config) })
	t.Run("scheduled topic message", func(t *testing.T) { migrateScheduledMessage(t, old["stomp"], config) })
	t.Run("dead letters", func(t *testing.T) { migrateDeadLetter(t, old["stomp"], config) })
	t.Run("poison", func(t *testing.T) {
		s := newSite(t).start("%s", config)
		s.awaitLinks(bridge.StateIdle)
		binary := adminapi.Attribute{Name: "signature", Type: "Binary", ValueBase64: []byte{0, 255}}
		s.publish("prices/signed", []adminapi.NewMessage{{Body: "whole", Attributes: []adminapi.Attribute{binary}}, {Body: "next"}})
		awaitLinkCounts(t, s, bridge.Counts{}, bridge.Counts{Forwarded: 1, Poison: 1})
		s.awaitMessages("bridge.DLQ", 1)
		m := s.peek("bridge.DLQ")[0]
		kept := slices.ContainsFunc(m.Attributes, func(a adminapi.Attribute) bool { return reflect.DeepEqual(a, binary) })
		if m.Body != "whole" || !kept || !strings.Contains(attributeValue(m, message.HeaderFailureCause), `binary property "signature"`) {
			t.Errorf("got the dead letter %+v, want the whole message and the reason", m)
		}
	})
}

// migrateActiveMQ moves the applications of the queue orders.PROTOCOL and of a topic.
func migrateActiveMQ(t *testing.T, protocol, old, config string, newOrders, newPrices func(*ledger) application) {
	s, orders, prices := newSite(t), newLedger(t), newLedger(t)
	app, current := newOrders(orders), s.addrs[protocol]

	// The applications run on ActiveMQ, and the queue has a backlog.
	stopOldProducer := app.produce(oldProducer, old)
	topic := startTopicMigration(newPrices(prices), prices, old)
	orders.awaitTraffic(oldProducer)
	stopOldConsumer := app.consume(oldConsumer, old)

	// Step 1.
	queues := "queues: {orders." + protocol + ": {}}\n"
	s.start("%s", queues+config)
	s.awaitLinks(bridge.StateIdle, bridge.StateForwarding)
	orders.awaitTraffic(oldProducer, oldConsumer)

	// Step 2.
	stopOldConsumer()
	orders.awaitTraffic(oldProducer)
	stopConsumer := app.consume(newConsumer, current)
	orders.awaitTraffic(oldProducer, newConsumer)
	stopProducer := app.produce(newProducer, current)
	orders.awaitTraffic(oldProducer, newProducer)
	stopOldProducer()

	// Steps 3 and 4.
	topic.finish(current)

	// Step 5.
	stopProducer()
	orders.verify(0)
	for _, l := range s.awaitLinks(bridge.StateIdle) {
		if l.Poison != 0 || l.Forwarded < stepMessages {
			t.Errorf("got the link %+v, want traffic and no poison messages", l)
		}
	}
	stopConsumer()
	s.node.Stop()
	s.start("%s", queues)
	must(t, s.call("DELETE /api/v1/queues/bridge.activemq.prices", nil, nil))
}

// migrateVirtualTopic moves a virtual topic as its consumer queue, without a topic link.
func migrateVirtualTopic(t *testing.T, c *jmsClients, old, config string) {
	const topic, queue = "topic://VirtualTopic.o", "Consumer.A.VirtualTopic.o"
	s, l := newSite(t), newLedger(t)
	publisher := c.application("tcp://", topic, samples(flatSamples))(l)
	stopOldConsumer := c.consume(l, oldConsumer, "tcp://"+old, queue)
	stopOldProducer := publisher.produce(oldProducer, old)
	l.awaitTraffic(oldProducer, oldConsumer)

	s.start("queues: {%s: {}}\n%s", queue, strings.Replace(config, "orders.>", "Consumer.>", 1))
	stopOldConsumer()
	stopConsumer := c.consume(l, newConsumer, "tcp://"+s.addrs["openwire"], queue)
	l.awaitTraffic(oldProducer, newConsumer)
	stopProducer := publisher.produce(newProducer, s.addrs["openwire"])
	l.awaitTraffic(oldProducer, newProducer, newConsumer)
	stopOldProducer()
	l.awaitTraffic(newProducer, newConsumer)
	stopProducer()

	l.verify(0)
	s.awaitMessages(queue, 0)
	stopConsumer()
	s.node.Stop()
	c.expectOnly(t, "tcp://"+old, queue, nil)
}

func dialAsGuest(t *testing.T, address string) *harness.STOMPClient {
	return harness.DialSTOMP(t, address, "login", "guest", "passcode", "guest", "client-id", t.Name())
}

// expectBodies checks a client's next messages, in any order. The bodies must be sorted.
func expectBodies(t *testing.T, c *harness.STOMPClient, want ...string) {
	t.Helper()
	var got []string
	for range want {
		got = append(got, c.Next(t).Body)
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Fatalf("got %q, want %q", got, want)
	}
}

// migrateScheduledMessage keeps the old subscriber, which alone gets a topic message that was scheduled at ActiveMQ.
func migrateScheduledMessage(t *testing.T, old, config string) {
	const topic = "/topic/prices.scheduled"
	subscription := []string{"id", "s", "destination", topic, "activemq.subscriptionName", "s"}
	s := newSite(t).start("%s", config)
	s.awaitLinks(bridge.StateIdle)
	before, after := dialAsGuest(t, old), dialAsGuest(t, s.addrs["stomp"])
	before.Must(t, "SUBSCRIBE", "", subscription...)
	before.Must(t, "SEND", "scheduled", "destination", topic, "persistent", "true", "AMQ_SCHEDULED_DELAY", "2000")
	after.Must(t, "SUBSCRIBE", "", subscription...)
	after.Must(t, "SEND", "both", "destination", topic)
	expectBodies(t, before, "both", "scheduled")
	before.Must(t, "DISCONNECT", "")
	after.Must(t, "SEND", "end", "destination", topic)
	expectBodies(t, after, "both", "end")
}

// migrateDeadLetter retries a dead letter at ActiveMQ, so that it crosses over its queue's link.
func migrateDeadLetter(t *testing.T, old, config string) {
	const queue = "orders.failed"
	before := dialAsGuest(t, old)
	before.Must(t, "SEND", "failed", "destination", "/queue/"+queue, "persistent", "true")
	before.Subscribe(t, queue, "client-individual")
	before.Must(t, "NACK", "", "id", before.Next(t).Headers["ack"])
	before.Must(t, "UNSUBSCRIBE", "", "id", queue)

	s := newSite(t).start("queues: {%s: {}}\n%s", queue, config)
	after := dialAsGuest(t, s.addrs["stomp"])
	after.Subscribe(t, queue, "auto")
	before.Must(t, "SEND", "next", "destination", "/queue/"+queue)
	expectBodies(t, after, "next")
	before.Must(t, "SEND", "", "destination", "/queue/retry")
	expectBodies(t, after, "failed")
}

// TestActiveMQKeepsWhatItCannotSend checks the limit of draining that the guide lists.
func TestActiveMQKeepsWhatItCannotSend(t *testing.T) {
	conformanceOnly(t)
	addrs, c := startActiveMQ(t, ""), startJMSClients(t)
	address, old := addrs["amqp"], "tcp://"+addrs["openwire"]
	kept := samples(oneWaySamples)
	c.send(old, "q", append(samples(oneWaySamples), samples(flatSamples, nestedSamples)...))
	s := bridgeTo(t, "amqp://"+address, "guest", "", "{name: l, direction: in, queue: q}")
	s.awaitMessages("q", len(samples(flatSamples, nestedSamples)))
	s.awaitLinks(bridge.StateIdle)
	s.node.Stop()
	c.expectOnly(t, old, "q", kept)
}

// testJMSTypesAtArtemis exchanges messages with the OpenWire clients of Artemis, which listens at the address.
func testJMSTypesAtArtemis(t *testing.T, address string) {
	c, flat, nested := startJMSClients(t), samples(flatSamples, "stream with bytes"), samples(nestedSamples)
	s := bridgeTo(t, "amqp://"+address, "guest", "", "{name: l, direction: out, queue: types}")
	url := "tcp://" + s.addrs["openwire"]
	c.send(url, "types", append(flat, nested...))
	awaitLinkCounts(t, s, bridge.Counts{Forwarded: int64(len(flat)), Poison: int64(len(nested))})
	c.expectOnly(t, "tcp://"+address, "types", flat)
	s.awaitMessages("bridge.DLQ", len(nested))
}

// startActiveMQ starts ActiveMQ, and returns the addresses of its connectors by protocol. The connector "bridge" is a second
// one for AMQP, whose URL ends with the given options.
func startActiveMQ(t *testing.T, options string) map[string]string {
	free := clustertest.FreeAddresses(t, 5)
	addrs := map[string]string{"openwire": free[0], "stomp": free[1], "mqtt": free[2], "amqp": free[3], "bridge": free[4]}
	urls := fmt.Sprintf("tcp://%s stomp://%s mqtt://%s amqp://%s amqp://%s%s", free[0], free[1], free[2], free[3], free[4], options)
	cmd := exec.Command("java", quickJVM, "-Dscheduler=true", "-cp", installed(t, "jars/activemq6/*"), "testdata/ActiveMQ.java", urls, t.TempDir())
	server, err := servers.Start(cmd)
	must(t, err)
	t.Cleanup(server.Kill)
	server.Addresses = addrs
	for connector := range addrs {
		must(t, server.AwaitListener(t.Context(), connector))
	}
	return addrs
}

// jmsClients controls Clients.java.
type jmsClients struct {
	t *testing.T

	commandMu sync.Mutex // held until the response arrives
	commands  io.Writer
	responses chan string

	consumers sync.Map // from the client ID to a jmsListener
}

type jmsListener struct {
	name   string
	ledger *ledger
}

func startJMSClients(t *testing.T) *jmsClients {
	cmd := exec.Command("java", quickJVM, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", installed(t, "jars/qpid2/*"), "testdata/Clients.java")
	cmd.Stderr = t.Output()
	commands, err := cmd.StdinPipe()
	must(t, err)
	output, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	c := &jmsClients{t: t, commands: commands, responses: make(chan string, 1)}
	var reading sync.WaitGroup
	reading.Go(func() { c.read(output) })
	t.Cleanup(func() {
		_ = cmd.Process.Kill() // it may have ended already
		reading.Wait()
		_ = cmd.Wait() // reports the kill
	})
	return c
}

func (c *jmsClients) read(output io.Reader) {
	defer close(c.responses)
	for lines := bufio.NewScanner(output); lines.Scan(); {
		switch fields := strings.Split(lines.Text(), "\t"); fields[0] {
		case "received":
			n, _ := strconv.Atoi(fields[2]) // a message without a number also differs from its sample
			consumer, _ := c.consumers.Load(fields[1])
			consumer.(jmsListener).ledger.record(consumer.(jmsListener).name, n, fields[3], fields[4])
		case "done", "failed":
			c.responses <- lines.Text()
		}
	}
}

func (c *jmsClients) command(fields ...string) error {
	c.commandMu.Lock()
	defer c.commandMu.Unlock()
	if _, err := fmt.Fprintln(c.commands, strings.Join(fields, "\t")); err != nil {
		return err
	}
	select {
	case response := <-c.responses:
		if response != "done" {
			return fmt.Errorf("%q: the response is %q", fields, response)
		}
		return nil
	case <-time.After(waitTimeout):
		return errors.New("the Java clients do not respond")
	}
}

// application returns clients that send the samples in turn. The scheme of their URLs selects the client library.
func (c *jmsClients) application(scheme, destination string, samples []string) func(*ledger) application {
	return func(l *ledger) application {
		return application{
			produce: func(name, address string) func() {
				return l.produce(name, func(n int) error {
					return c.command("send", scheme+address, destination, samples[n%len(samples)], strconv.Itoa(n))
				})
			},
			consume: func(name, address string) func() { return c.consume(l, name, scheme+address, destination) },
		}
	}
}

// consume starts a consumer, which is durable if the destination is a topic.
func (c *jmsClients) consume(l *ledger, name, url, destination string) (stop func()) {
	id := name + " of " + strings.TrimPrefix(destination, "topic://")
	c.consumers.Store(id, jmsListener{name, l})
	must(l.t, c.command("consume", url, destination, id))
	return func() { must(l.t, c.command("close", id)) }
}

// send sends each sample once, with its index as its number.
func (c *jmsClients) send(url, destination string, samples []string) {
	for n, sample := range samples {
		must(c.t, c.command("send", url, destination, sample, strconv.Itoa(n)))
	}
}

// expectOnly checks that a queue holds exactly what send has sent. It finds the end by sending one more message.
func (c *jmsClients) expectOnly(t *testing.T, url, queue string, samples []string) {
	const consumer, end = "last consumer", math.MaxInt32
	l := newLedger(t)
	must(t, c.command("send", url, queue, "text", strconv.Itoa(end)))
	stop := c.consume(l, consumer, url, queue)
	l.awaitArrival(consumer, end)
	stop()
	var want []int
	for n := range samples {
		want = append(want, n)
	}
	if got := l.verify(0); !slices.Equal(got, append(want, end)) {
		t.Errorf("%s has the messages %v, want %v and the end", queue, got, want)
	}
}
