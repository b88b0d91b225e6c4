package bridge

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"testing"

	paho "github.com/eclipse/paho.mqtt.golang"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/servers"
	"github.com/leasemq/broker/frontends/bridge"
)

// startMosquitto returns the address of a new Mosquitto server.
func startMosquitto(t *testing.T, settings ...string) string {
	server, err := servers.Mosquitto(t.Context(), t.TempDir(), servers.DebianMosquitto, settings...)
	keepServer(t, server, err)
	return server.Addresses["mqtt"]
}

// startMosquittoBridge starts a broker with the configuration of the guide's section "Switch without downtime".
func startMosquittoBridge(t *testing.T, old string) *site {
	config := guideConfig(t, "migrate/mosquitto.md", "Switch without downtime",
		"mosquitto.example.org:1883", old, "/run/secrets/mosquitto", passwordFile(t, "secret"))
	s := newSite(t).start("%s", config)
	s.awaitLinks(bridge.StateIdle, bridge.StateForwarding)
	return s
}

func connectPaho(t *testing.T, addr string, o *paho.ClientOptions) paho.Client {
	t.Helper()
	client := paho.NewClient(o.AddBroker("tcp://" + addr).SetAutoReconnect(false).SetConnectTimeout(waitTimeout))
	must(t, pahoResult(client.Connect()))
	t.Cleanup(func() { client.Disconnect(0) })
	return client
}

func pahoResult(token paho.Token) error {
	if !token.WaitTimeout(waitTimeout) {
		return os.ErrDeadlineExceeded
	}
	return token.Error()
}

// binaryPayload returns the payload of message n.
func binaryPayload(n int) string { return fmt.Sprintf("%d \x00\xff", n) }

// pahoProduce publishes a ledger's messages until stop is called.
func pahoProduce(t *testing.T, l *ledger, name, addr, topic string) (stop func()) {
	client := connectPaho(t, addr, paho.NewClientOptions())
	return l.produce(name, func(n int) error { return pahoResult(client.Publish(topic, 1, false, binaryPayload(n))) })
}

// movingSubscriber is a Paho client with a persistent session.
type movingSubscriber struct {
	t          *testing.T
	ledger     *ledger
	id, filter string
	client     paho.Client
}

// start connects and subscribes. The ledger knows the client as ID@place.
func (s *movingSubscriber) start(place, addr string) {
	s.t.Helper()
	o := paho.NewClientOptions().SetClientID(s.id).SetCleanSession(false).SetDefaultPublishHandler(func(_ paho.Client, m paho.Message) {
		var n int
		_, _ = fmt.Sscan(string(m.Payload()), &n) // the comparison reports a failure
		s.ledger.record(s.id+"@"+place, n, string(m.Payload()), binaryPayload(n))
	})
	s.client = connectPaho(s.t, addr, o)
	must(s.t, pahoResult(s.client.Subscribe(s.filter, 1, nil)))
}

func (s *movingSubscriber) stop() { s.client.Disconnect(uint(waitTimeout.Milliseconds())) }

// mosquittoSub runs the guide's command, which subscribes and exits.
func mosquittoSub(t *testing.T, addr, id, filter string, flags ...string) {
	t.Helper()
	host, port, _ := net.SplitHostPort(addr)
	args := append([]string{"-h", host, "-p", port, "-i", id, "-t", filter, "-E"}, flags...)
	if out, err := exec.CommandContext(t.Context(), harness.Program(t, "LEASEMQ_MOSQUITTO_SUB", "mosquitto_sub"), args...).CombinedOutput(); err != nil {
		t.Fatalf("mosquitto_sub: %v: %s", err, out)
	}
}

// awaitCaughtUp waits until the messages that have been confirmed so far have arrived. It returns their number.
func (l *ledger) awaitCaughtUp() int {
	l.t.Helper()
	l.mu.Lock()
	confirmed := l.confirmed
	l.mu.Unlock()
	await(l.t, "the subscribers to catch up", func() error {
		l.mu.Lock()
		defer l.mu.Unlock()
		arrived := map[int]bool{}
		for _, n := range l.arrivals {
			arrived[n] = true
		}
		for _, n := range confirmed {
			if !arrived[n] {
				return fmt.Errorf("message %d is missing", n)
			}
		}
		return nil
	})
	return len(confirmed)
}

func TestMigrationFromMosquitto(t *testing.T) {
	conformanceOnly(t)
	old := startMosquitto(t, "max_queued_messages 1000000") // step 1
	// Each kind of subscriber has its own topic, with a producer at each broker.
	type workload struct {
		topic       string
		sleeps      bool
		subscribers []*movingSubscriber
		ledger      *ledger
		stops       []func()
		repeats     int
	}
	workloads := []*workload{
		{topic: "readings/7", subscribers: []*movingSubscriber{{id: "logger", filter: "readings/#"}}},
		{topic: "jobs", subscribers: []*movingSubscriber{{id: "worker1", filter: "$share/workers/jobs"}, {id: "worker2", filter: "$share/workers/jobs"}}},
		{topic: "commands/7", sleeps: true, subscribers: []*movingSubscriber{{id: "valve", filter: "commands/7"}}},
	}
	each := func(w *workload, f func(*movingSubscriber)) {
		for _, s := range w.subscribers {
			f(s)
		}
	}
	for _, w := range workloads {
		w.ledger = newLedger(t)
		each(w, func(s *movingSubscriber) {
			s.t, s.ledger = t, w.ledger
			s.start("old", old)
			if w.sleeps {
				s.stop()
			}
		})
		w.stops = append(w.stops, pahoProduce(t, w.ledger, "old", old, w.topic))
		w.ledger.awaitTraffic("old")
	}
	mqttClient(t, old).MustPublish(t, harness.Publication{Topic: "config/7", Body: "42", Retain: true})
	// This device will move without DISCONNECT.
	will := &harness.Publication{Topic: "status/lamp", Body: "Offline", QoS: 1, Retain: true}
	online := harness.Publication{Topic: will.Topic, Body: "Online", Retain: true}
	abandoned := harness.DialMQTT(t, old, harness.MQTTSession{ID: "lamp", CleanStart: true, Will: will})
	abandoned.MustPublish(t, online)

	local := startMosquittoBridge(t, old) // step 2
	current := local.addrs["mqtt"]
	awaitRetained(t, current, "#", map[string]string{"config/7": "42", "status/lamp": "Online"})
	for _, w := range workloads {
		w.stops = append(w.stops, pahoProduce(t, w.ledger, "new", current, w.topic))
		w.ledger.awaitTraffic("old", "new")
		before := w.ledger.issuedSoFar()
		each(w, func(s *movingSubscriber) { mosquittoSub(t, current, s.id, s.filter, "-c", "-q", "1") }) // step 3
		w.ledger.awaitTraffic("old", "new")
		if w.sleeps { // step 4
			each(w, func(s *movingSubscriber) { s.start("old", old) })
		}
		w.ledger.awaitCaughtUp()
		each(w, func(s *movingSubscriber) { // step 5
			s.stop()
			mosquittoSub(t, old, s.id, s.filter)
		})
		w.repeats = w.ledger.issuedSoFar() - before + remoteWindow // some were on their way when the session was created
		w.ledger.awaitTraffic("old", "new")
		each(w, func(s *movingSubscriber) { s.start("new", current) })
		each(w, func(s *movingSubscriber) { w.ledger.awaitTraffic(s.id + "@new") })
	}
	mosquittoSub(t, old, "lamp", will.Topic)
	awaitRetained(t, old, will.Topic, map[string]string{will.Topic: "Offline"})
	awaitRetained(t, current, will.Topic, map[string]string{will.Topic: "Offline"})
	harness.DialMQTT(t, current, harness.MQTTSession{ID: "lamp", CleanStart: true, Will: will}).MustPublish(t, online)
	for _, addr := range []string{old, current} {
		awaitRetained(t, addr, will.Topic, map[string]string{will.Topic: "Online"})
	}
	for _, w := range workloads {
		for _, stop := range w.stops {
			stop()
		}
	}
	for _, w := range workloads {
		w.ledger.verify(w.repeats)
	}

	local.awaitMessages("bridge.mosquitto.out", 0) // step 6
	links, err := local.links()
	must(t, err)
	if links[0].Gaps+links[0].Poison+links[1].Gaps+links[1].Poison > 0 {
		t.Errorf("links = %+v", links)
	}
	local.node.Stop()
	local.start("{}")
	remove := exec.CommandContext(t.Context(), os.Getenv(harness.BrokerVariable), "queue", "rm", "bridge.mosquitto.out", "--yes", "--admin", "http://"+local.addr)
	if out, err := remove.CombinedOutput(); err != nil {
		t.Errorf("broker queue rm: %v: %s", err, out)
	}
}

// nodeREDFlow answers each message on "motion" with one on "light", and passes on its properties, as Node-RED does by default.
const nodeREDFlow = `[
	{"id": "flow", "type": "tab"},
	{"id": "b", "type": "mqtt-broker", "broker": "127.0.0.1", "port": %q, "protocolVersion": "5", "cleansession": true},
	{"id": "in", "type": "mqtt in", "z": "flow", "x": 1, "y": 1, "broker": "b", "topic": "motion", "qos": "1", "wires": [["out"]]},
	{"id": "out", "type": "mqtt out", "z": "flow", "x": 2, "y": 1, "broker": "b", "topic": "light", "qos": "1", "wires": []}
]`

func TestNodeREDAnswersAcrossTheBridge(t *testing.T) {
	conformanceOnly(t)
	script := os.Getenv("LEASEMQ_NODE_RED")
	if script == "" {
		t.Skip("requires LEASEMQ_NODE_RED; run .ci/bridge")
	}
	for _, place := range []string{"LeaseMQ", "Mosquitto"} {
		t.Run("at "+place, func(t *testing.T) {
			requester := startMosquitto(t)
			responder := startMosquittoBridge(t, requester).addrs["mqtt"]
			if place == "Mosquitto" {
				requester, responder = responder, requester
			}
			startNodeRED(t, script, responder)
			var ready atomic.Bool
			const n = 10
			responses := make(chan string, 2*n)
			client := connectPaho(t, requester, paho.NewClientOptions())
			must(t, pahoResult(client.Subscribe("light", 1, func(_ paho.Client, m paho.Message) {
				if body := string(m.Payload()); body == "ready?" {
					ready.Store(true)
				} else {
					responses <- body
				}
			})))
			await(t, "Node-RED to respond", func() error {
				must(t, pahoResult(client.Publish("motion", 1, false, "ready?")))
				if !ready.Load() {
					return os.ErrDeadlineExceeded
				}
				return nil
			})
			for i := range n {
				must(t, pahoResult(client.Publish("motion", 1, false, strconv.Itoa(i))))
			}
			var bodies []string
			await(t, "the responses", func() error {
				for len(responses) > 0 {
					bodies = append(bodies, <-responses)
				}
				return coversNumbers(bodies, n, 0)
			})
		})
	}
}

func startNodeRED(t *testing.T, script, addr string) {
	_, port, _ := net.SplitHostPort(addr)
	dir := t.TempDir()
	flow, settings := filepath.Join(dir, "flows.json"), filepath.Join(dir, "settings.js")
	must(t, os.WriteFile(flow, fmt.Appendf(nil, nodeREDFlow, port), 0o600))
	must(t, os.WriteFile(settings, []byte("module.exports = {httpAdminRoot: false, httpNodeRoot: false}"), 0o600))
	node := exec.CommandContext(t.Context(), harness.Program(t, "LEASEMQ_NODE", "node"), script, "--no-telemetry", "--userDir", dir, "--settings", settings, flow)
	node.Stdout, node.Stderr = t.Output(), t.Output()
	must(t, node.Start())
	t.Cleanup(func() { _ = node.Wait() }) // the context has killed it
}
