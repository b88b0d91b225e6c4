//go:build unix

package workers

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

const (
	// quietTime lets the last probes arrive, so that the clients are idle when an operation begins.
	quietTime = 2 * time.Second

	// reconnectTimeout exceeds every library's backoff after a brief outage. A client that has missed the end of its
	// connection takes longer, because it waits for an idle timeout of a minute.
	reconnectTimeout = 40 * time.Second

	probeInterval = 250 * time.Millisecond
)

// idleLibrary is a client library that reconnects by itself.
//
// Its program has the arguments LIBRARY ADDRESS QUEUE, and opens two connections. The consumer prints the body of each
// message from the queue or topic. The publisher sends each line of input to the queue or topic "replies". The program
// skips lines while its library is reconnecting, and ends at any other error. Some consumers also subscribe to a topic
// without traffic, which ties their connection to shard 0.
type idleLibrary struct {
	name     string
	listener string
	command  []string
}

func idleLibraries(t *testing.T) []idleLibrary {
	found := findInterpreters(t)
	ruby := harness.Program(t, "LEASEMQ_RUBY", "/usr/bin/ruby")
	harness.Program(t, "LEASEMQ_MOSQUITTO_SUB", "mosquitto_sub")
	protonPython := harness.Program(t, "LEASEMQ_PYTHON_AMQP", "/usr/bin/python3")
	harness.NeedModule(t, protonPython, "proton")

	script := testdata(t, "idle.py")
	node := []string{found.node, testdata(t, "idle.mjs")}
	java := javaCommand(t, "workers", "Idle.java")
	return []idleLibrary{
		{"ruby", "stomp", []string{ruby, testdata(t, "idle.rb")}},
		{"stomp.py", "stomp", []string{found.stompPython, script}},
		{"stompjs", "stomp_ws", node},
		{"proton", "amqp", []string{protonPython, script}},
		{"qpid", "amqp", java},
		{"activemq", "openwire", java},
		{"paho-python", "mqtt", []string{found.mqttPython, script}},
		{"paho-python-v5", "mqtt", []string{found.mqttPython, script}},
		{"paho-java", "mqtt", java},
		{"mqtt.js", "mqtt", node},
		{"mqtt.js-v5", "mqtt", node},
		{"libmosquitto-v5", "mqtt", []string{"bash", testdata(t, "idle.sh")}},
		{"boto3", "sqs", []string{found.botoPython, script}},
	}
}

// TestIdleClientsSurvivePlannedStops takes idle consumers and publishers through restarts and handovers. No program may
// end, and each must work again through its library's own reconnection. The pauses are only reported, beside those on
// ActiveMQ and Mosquitto.
func TestIdleClientsSurvivePlannedStops(t *testing.T) {
	tier.Slow(t)
	s := &idleSuite{libraries: idleLibraries(t)}
	binary := os.Getenv(harness.BrokerVariable)
	t.Run("standalone", func(t *testing.T) {
		b := startStandalone(t, binary)
		s.start(t, b.endpoint).survive("restart", b.restart)
	})
	t.Run("cluster", func(t *testing.T) {
		c := startCluster(t, binary)
		clients := s.start(t, c.endpoints()...)
		clients.survive("handover", c.handOver)
		clients.survive("restart primary", c.restartPrimary)
		clients.survive("restart standby", c.restartStandby)
	})
	t.Run("shards", func(t *testing.T) {
		shards := harness.StartShards(t, 2).Shards
		first := cluster{Shard: shards[0], t: t}
		second := cluster{Shard: shards[1], t: t}
		clients := s.start(t, endpoint{"shard 1", second.Primary().Listeners})
		clients.survive("handover of shard 0", first.handOver)
		clients.survive("restart primary of shard 0", first.restartPrimary)
		clients.survive("handover of shard 1", second.handOver)
	})
	for name, start := range map[string]func(*testing.T) *otherBroker{"activemq": startActiveMQ, "mosquitto": startMosquitto} {
		t.Run(name, func(t *testing.T) {
			b := start(t)
			s.start(t, b.endpoint).survive("restart", b.restart)
		})
	}
	t.Log("\n" + s.table())
}

// idleSuite holds the state that the deployments share.
type idleSuite struct {
	libraries []idleLibrary
	pauses    []pause
}

// pause is how long a client took to work again after the deployment was healthy.
type pause struct {
	library, operation, kind string
	consumer, publisher      time.Duration
}

// table returns the pauses of each library.
func (s *idleSuite) table() string {
	var text strings.Builder
	out := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprintln(out, "LIBRARY\tOPERATION\tFIRST NODE\tCONSUMER'S PAUSE\tPUBLISHER'S PAUSE")
	slices.SortStableFunc(s.pauses, func(a, b pause) int { return strings.Compare(a.library, b.library) })
	for _, p := range s.pauses {
		fmt.Fprintf(out, "%s\t%s\t%s\t%.1f s\t%.1f s\n", p.library, p.operation, p.kind, p.consumer.Seconds(), p.publisher.Seconds())
	}
	_ = out.Flush() // a strings.Builder does not fail
	return text.String()
}

// idleClients are the programs that are connected to one deployment.
type idleClients struct {
	t       *testing.T
	suite   *idleSuite
	clients []*idleClient
	round   int // the number in the latest probes
}

// start connects a program of each library to each endpoint, and waits until they work.
func (s *idleSuite) start(t *testing.T, endpoints ...endpoint) *idleClients {
	g := &idleClients{t: t, suite: s}
	p := new(programs)
	collect(t, p, endpoints[0])
	for _, e := range endpoints {
		for _, library := range s.libraries {
			address := e.addresses[library.listener]
			if address == "" {
				continue
			}
			c := &idleClient{idleLibrary: library, endpoint: e, queue: fmt.Sprint("idle", len(g.clients))}
			p.recorders.Store(c.queue, c)
			c.input = p.start(t, slices.Concat(library.command, []string{library.name, address, c.queue})...)
			g.clients = append(g.clients, c)
		}
	}
	g.probe("start", hangTimeout)
	return g
}

// survive carries out an operation while the clients are idle, and records their pauses.
func (g *idleClients) survive(operation string, do func()) {
	time.Sleep(quietTime)
	do()
	healthy := time.Now()
	g.probe(operation, reconnectTimeout)
	for _, c := range g.clients {
		received, published := c.arrivals()
		g.suite.pauses = append(g.suite.pauses, pause{
			library: c.name, operation: operation, kind: c.endpoint.kind,
			consumer: received.Sub(healthy), publisher: published.Sub(healthy),
		})
	}
}

// probe sends messages to each consumer and through each publisher, until one of each has arrived. It repeats them,
// because a client misses some while it is disconnected. A client that fails takes no further part.
func (g *idleClients) probe(operation string, timeout time.Duration) {
	g.round++
	for _, c := range g.clients {
		c.expect(g.round)
	}
	waiting := slices.Clone(g.clients)
	for deadline := time.Now().Add(timeout); len(waiting) > 0 && time.Now().Before(deadline); {
		var sending sync.WaitGroup
		for _, c := range waiting {
			sending.Go(func() { c.probe(g.t, g.round) })
		}
		sending.Wait()
		time.Sleep(probeInterval)
		waiting = slices.DeleteFunc(waiting, func(c *idleClient) bool {
			received, published := c.arrivals()
			return !received.IsZero() && !published.IsZero()
		})
	}
	for _, c := range waiting {
		received, published := c.arrivals()
		g.t.Errorf("%s, on the %s: %s does not work after %v: receives %t, publishes %t",
			operation, c.endpoint.kind, c.name, timeout, !received.IsZero(), !published.IsZero())
	}
	g.clients = slices.DeleteFunc(g.clients, func(c *idleClient) bool { return slices.Contains(waiting, c) })
}

// idleClient controls the program of one library, and records when its probes arrive.
type idleClient struct {
	idleLibrary
	endpoint endpoint
	queue    string // also identifies the client in events
	input    io.Writer

	mu                  sync.Mutex
	round               string
	received, published time.Time // zero until a probe of this round has arrived
}

// expect starts a round of probes.
func (c *idleClient) expect(round int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.round = strconv.Itoa(round)
	c.received = time.Time{}
	c.published = time.Time{}
}

// probe sends a message in each direction in which none has arrived yet.
func (c *idleClient) probe(t *testing.T, round int) {
	received, published := c.arrivals()
	if published.IsZero() {
		_, _ = fmt.Fprintln(c.input, c.queue, round) // programs.start reports a program that has exited
	}
	if received.IsZero() {
		// The program prints the body, which is therefore an event.
		sendBodies(t, c.endpoint, c.listener, c.queue, []string{fmt.Sprint(c.queue, " job ", round)})
	}
}

// record notes the event "job ROUND" of the program, or "reply ROUND" from a collector.
func (c *idleClient) record(event string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case event == "job "+c.round && c.received.IsZero():
		c.received = time.Now()
	case event == "reply "+c.round && c.published.IsZero():
		c.published = time.Now()
	}
}

func (c *idleClient) arrivals() (received, published time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.received, c.published
}
