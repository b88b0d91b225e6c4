package limits

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/plugins/passwd"
)

func TestSlowConsumersAreNotEvicted(t *testing.T) {
	tier.Integration(t)
	for name, f := range map[string]firmware{
		"mqtt":              {listener: "mqtt"},
		"qos0":              {listener: "mqtt", qos0: true},
		"retained":          {listener: "mqtt", retained: true},
		"persistent":        {listener: "mqtt", persistent: true},
		"own_users":         {listener: "mqtt", ownUsers: true},
		"relayed":           {listener: "mqtt", setup: withCluster},
		"websocket":         {listener: "mqtt_ws"},
		"stomp":             {listener: "stomp"},
		"openwire":          {listener: "openwire"},
		"amqp":              {listener: "amqp"},
		"retained_stomp":    {listener: "stomp", retained: true},
		"retained_amqp":     {listener: "amqp", retained: true},
		"retained_openwire": {listener: "openwire", retained: true},
		"retained_durable":  {listener: "openwire", retained: true, durable: true},
		"sqs":               {listener: "sqs"},
	} {
		f.memory, f.devices, f.bytesPerSecond = 256, 80, 4<<20
		t.Run("firmware/"+name, f.run)
	}
	for _, name := range []string{"stomp", "openwire", "amqp"} {
		t.Run("workers/"+name, workers{listener: name, memory: 128, count: 120, acks: 3}.run)
	}
}

func TestSlowConsumersAtFullSize(t *testing.T) {
	tier.Slow(t)
	for _, name := range []string{"mqtt", "openwire", "amqp"} {
		t.Run("firmware/"+name, firmware{listener: name, memory: 1024, devices: 400, bytesPerSecond: 40 << 10}.run)
	}
	for _, name := range []string{"stomp", "openwire", "amqp"} {
		retained := firmware{listener: name, retained: true, memory: 1024, devices: 400, bytesPerSecond: 40 << 10}
		t.Run("firmware/retained_"+name, retained.run)
		t.Run("workers/"+name, workers{listener: name, memory: 256, count: 280, acks: 60}.run)
	}
	t.Run("firmware/retained_durable", firmware{
		listener: "openwire", retained: true, durable: true, memory: 1024, devices: 400, bytesPerSecond: 40 << 10,
	}.run)
}

// slowLink is a connection that reads at a limited rate once that is set, after an initial delay.
type slowLink struct {
	net.Conn
	bytesPerSecond atomic.Int64
	next           time.Time
}

func (l *slowLink) Read(p []byte) (int, error) {
	n, err := l.Conn.Read(p)
	if rate := l.bytesPerSecond.Load(); rate > 0 && n > 1<<10 {
		if l.next.IsZero() {
			l.next = time.Now().Add(1500 * time.Millisecond)
		}
		l.next = l.next.Add(time.Duration(n) * time.Second / time.Duration(rate))
		time.Sleep(time.Until(l.next))
	}
	return n, err
}

// limitKernelBuffers sets socket options that keep the kernel from buffering much.
func limitKernelBuffers(_, _ string, raw syscall.RawConn) error {
	var err error
	controlErr := raw.Control(func(fd uintptr) {
		err = errors.Join(syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF, 32<<10),
			syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG, 1448))
	})
	return errors.Join(controlErr, err)
}

func newSlowLink(t *testing.T, addr string) *slowLink {
	dialer := net.Dialer{Control: limitKernelBuffers}
	conn, err := dialer.Dial("tcp", addr)
	must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return &slowLink{Conn: conn}
}

// dialSlowLink logs in as the writer, unless s names a user.
func dialSlowLink(t *testing.T, n *harness.Node, listener string, s session) (client, *slowLink) {
	link := newSlowLink(t, n.Listeners[listener])
	timeout := func() time.Duration { return 4 * hangTimeout }
	c, _, err := newActor(n.Listeners, writer).login(listenerNamed(listener), link, s, timeout, 0)
	must(t, err)
	return c, link
}

// consumeWithoutEviction runs consume for all clients at once.
func consumeWithoutEviction(t *testing.T, b *target, clients []client, consume func(client)) {
	var all sync.WaitGroup
	var report sync.Once
	for _, c := range clients {
		all.Go(func() {
			consume(c)
			if err := c.sync(); err != nil {
				report.Do(func() { t.Errorf("a consumer failed: %v", err) })
			}
		})
	}
	all.Wait()
	metrics, err := b.metrics()
	must(t, err)
	if evictions, full := metrics["memory_evictions_total"], metrics["memory_full"]; evictions+full > 0 {
		t.Errorf("%v evictions, and broker_memory_full is %v", evictions, full)
	}
	usage, _ := harness.ProcessMemory(b.PID())
	t.Logf("peak RSS %d MiB", usage.Peak>>20)
}

// firmware sends a message of 1 MiB to more slow devices than the client budget has room for.
type firmware struct {
	listener                             string
	memory, devices, bytesPerSecond      int
	qos0, retained, persistent, ownUsers bool
	durable                              bool // only with retained
	setup                                setup
}

func (f firmware) run(t *testing.T) {
	t.Parallel()
	in, sessions := install(t), make([]session, f.devices)
	if f.ownUsers {
		for i := range sessions {
			sessions[i] = in.addReader(t, fmt.Sprint("device-", i))
		}
	}
	b := in.start(t, brokerOptions{memory: f.memory, setup: f.setup})
	nodes := []*harness.Node{b.Node}
	if f.setup == withCluster {
		b.others[0].AwaitListeners(filepath.Join(b.dir, "b.json"))
		nodes = append(nodes, b.others[0])
	}
	m := message{to: destination{topicKind, "a/firmware"}, body: strings.Repeat("x", 1<<20), retain: f.retained}
	copies := 1
	if f.listener == "sqs" {
		m.to, copies = destination{queueKind, "a-q"}, f.devices
	}
	var devices []client
	for i, s := range sessions {
		s.persistent = f.persistent
		if f.durable {
			s.id = fmt.Sprint("device-", i)
		}
		c, link := dialSlowLink(t, nodes[i%len(nodes)], f.listener, s)
		if !f.retained {
			c.subscribe(subscription{from: m.to, id: "s"})
		}
		must(t, c.sync())
		link.bytesPerSecond.Store(int64(f.bytesPerSecond))
		devices = append(devices, c)
	}
	publisher, _ := dialSlowLink(t, b.Node, f.listener, session{})
	if f.qos0 {
		c := publisher.(*mqttClient)
		c.write(harness.Publication{Topic: m.to.name, Body: m.body}.Packet())
		c.ping()
	} else {
		for range copies {
			publisher.send(m)
		}
	}
	must(t, publisher.sync())
	consumeWithoutEviction(t, b, devices, func(c client) {
		if f.retained {
			c.subscribe(subscription{from: m.to, id: "s", durable: f.durable})
		}
		if sqs, ok := c.(*sqsClient); ok { // receive would take the other devices' messages too
			var out struct{ Messages []harness.SQSMessage }
			sqs.call("ReceiveMessage", map[string]any{"QueueUrl": sqsURL(m.to.name), "WaitTimeSeconds": 20}, &out)
			sqs.received = out.Messages
		}
		c.receive("xxx", acknowledge)
		if mqtt, ok := c.(*mqttClient); ok && f.retained {
			time.Sleep(time.Second) // the device's copy stays in memory until the acknowledgement is sent
			mqtt.ping()
		}
	})
}

// ping makes the next sync send the packets that have no response.
func (c *mqttClient) ping() {
	c.write(packets.NewControlPacket(packets.PINGREQ))
	c.pending++
}

// addReader adds a user who may read the writer's topics.
func (in installation) addReader(t *testing.T, name string) session {
	password, line, err := passwd.Generate(name)
	must(t, err)
	for file, text := range map[string]string{"users": line, "acl": "user " + name + "\ntopic read a/#"} {
		path := filepath.Join(string(in), file)
		old, err := os.ReadFile(path)
		must(t, err)
		must(t, os.WriteFile(path, fmt.Appendln(old, text), 0o600))
	}
	return session{user: name, password: password}
}

// workers have a prefetch of 1,000 each, which together exceeds the client budget. They acknowledge one message a second.
type workers struct {
	listener            string
	memory, count, acks int
}

func (w workers) run(t *testing.T) {
	t.Parallel()
	b := install(t).start(t, brokerOptions{memory: w.memory})
	sendJobs(t, b, w.count*1100)
	clients := make([]client, w.count)
	for i := range clients {
		clients[i], _ = dialSlowLink(t, b.Node, w.listener, session{})
	}
	consumeWithoutEviction(t, b, clients, func(c client) {
		c.subscribe(subscription{from: destination{queueKind, "a-q"}, id: "s"})
		for range w.acks {
			c.receive("", acknowledge)
			if c.sync() != nil { // also reads all messages that were sent so far
				return
			}
			time.Sleep(time.Second)
		}
	})
}

func sendJobs(t *testing.T, b *target, count int) {
	c, _ := dialSlowLink(t, b.Node, "stomp", session{})
	for i := range count {
		c.send(message{to: destination{queueKind, "a-q"}, body: strings.Repeat("x", 20)})
		if i%1000 == 0 {
			must(t, c.sync())
		}
	}
	must(t, c.sync())
}

// The consumers fill the budget evenly, before any of them has its whole batch.
func TestBatchesFinishUnderBackPressure(t *testing.T) {
	tier.Integration(t)
	const batch = 1000
	b := install(t).start(t, brokerOptions{memory: 128})
	clients := make([]client, 120)
	for i := range clients {
		clients[i], _ = dialSlowLink(t, b.Node, "stomp", session{})
		clients[i].(*stompClient).write("SUBSCRIBE", "", "id", "s", "destination", "/queue/a-q", "ack", "client")
		must(t, clients[i].sync())
	}
	var consumers sync.WaitGroup
	defer consumers.Wait()
	consumers.Go(func() {
		consumeWithoutEviction(t, b, clients, func(consumer client) {
			c := consumer.(*stompClient)
			for len(c.received) < batch && c.err == nil {
				c.read()
			}
			if c.err == nil {
				c.write("ACK", "", "id", c.received[batch-1].Headers["ack"])
				c.write("DISCONNECT", "")
			}
		})
	})
	sendJobs(t, b, len(clients)*batch)
}
