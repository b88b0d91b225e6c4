package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/slowdisk"
	"github.com/leasemq/broker/internal/testing/tier"
)

// startOnSlowDisk starts a standalone broker whose fsync calls the test can delay.
func startOnSlowDisk(t *testing.T, args ...string) (*harness.Node, *slowdisk.Disk) {
	t.Helper()
	disk, ports := new(slowdisk.Disk), filepath.Join(t.TempDir(), "ports.json")
	n := harness.SpawnWith(t, disk.Start, append([]string{
		os.Getenv(harness.BrokerVariable), "serve", "--data", t.TempDir(), "--ports-file", ports,
		"--listen", "127.0.0.1", "--frontends", "stomp,mqtt", "--admin-listen", ":0",
		"--stomp-listen", ":0", "--stomp-ws-listen", ":0", "--mqtt-listen", ":0", "--mqtt-ws-listen", ":0",
	}, args...))
	t.Cleanup(func() { disk.SetDelay(0) })
	n.AwaitListeners(ports)
	return n, disk
}

// blockProducer pipelines persistent messages to a queue. It checks that a hung disk leaves them unacknowledged.
func blockProducer(t *testing.T, c *harness.STOMPClient, queue string, count int) {
	t.Helper()
	for i := range count {
		body := strconv.Itoa(i) + strings.Repeat(" ", 200)
		must(t, c.Write(harness.EncodeSTOMP("SEND", body, "destination", "/queue/"+queue, "receipt", strconv.Itoa(i))))
	}
	requireSilence(t, c)
}

// blockOthers starts other operations that need the disk. One client sends more than a commit can hold.
func blockOthers(t *testing.T, n *harness.Node) (stop func()) {
	t.Helper()
	retained := harness.Publication{Topic: "retained", Body: "x", QoS: 1, ID: 1, Retain: true}
	must(t, harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "retainer", CleanStart: true}).Write(retained.Packet()))
	must(t, harness.DialSTOMP(t, n.STOMP).Write(harness.EncodeSTOMP("SEND", "x", "destination", "/queue/new")))
	flooder := harness.DialSTOMP(t, n.STOMP)
	frame := harness.EncodeSTOMP("SEND", strings.Repeat("x", 32<<10), "destination", "/queue/bulk")
	var clients sync.WaitGroup
	clients.Go(func() { _ = flooder.Write(slices.Repeat([][]byte{frame}, 512)...) })
	clients.Go(func() { _, _ = harness.TryDialMQTT(t, n.MQTT, harness.MQTTSession{ID: "persistent", Expiry: 60}) })
	return func() {
		_ = flooder.Conn.Close()
		clients.Wait()
	}
}

// requireSilence fails the test if the broker has sent anything on the connection.
func requireSilence(t *testing.T, c *harness.STOMPClient) {
	t.Helper()
	must(t, c.Conn.SetReadDeadline(time.Now().Add(200*time.Millisecond)))
	if n, err := c.Conn.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("read %d bytes with error %v while the disk hangs, want a timeout", n, err)
	}
	must(t, c.Conn.SetReadDeadline(time.Time{}))
}

// mqttLoop is a publisher and a subscriber of one topic, both with clean sessions.
type mqttLoop struct {
	publisher, subscriber *harness.MQTTClient
	topic                 string
	qos                   byte
}

func newMQTTLoop(t *testing.T, n *harness.Node, topic string, qos byte, s harness.MQTTSession) mqttLoop {
	t.Helper()
	dial := func(id string) *harness.MQTTClient {
		s.ID, s.CleanStart = id, true
		return harness.DialMQTT(t, n.MQTT, s)
	}
	l := mqttLoop{publisher: dial(topic + "-publisher"), subscriber: dial(topic + "-subscriber"), topic: topic, qos: qos}
	l.subscriber.Subscribe(t, topic, qos)
	return l
}

// pass sends one message, and waits for its delivery and any acknowledgement.
func (l mqttLoop) pass(t *testing.T, body string) {
	t.Helper()
	m := harness.Publication{Topic: l.topic, Body: body, QoS: l.qos}
	if l.qos == 0 {
		must(t, l.publisher.Write(m.Packet()))
	} else {
		l.publisher.MustPublish(t, m)
	}
	if got := l.subscriber.Next(t); string(got.Payload) != body {
		t.Fatalf("received %q on %s, want %q", got.Payload, l.topic, body)
	}
}

// requireNoResponse publishes a message, and fails the test if it is acknowledged or delivered.
func (l mqttLoop) requireNoResponse(t *testing.T) {
	t.Helper()
	m := harness.Publication{Topic: l.topic, Body: "late", QoS: l.qos, ID: l.publisher.NextPacketID()}
	_ = l.publisher.Write(m.Packet()) // the broker may have closed the connection
	for _, c := range []*harness.MQTTClient{l.publisher, l.subscriber} {
		if ready, _ := c.Ready(500 * time.Millisecond); !ready {
			continue
		}
		p, err := c.Read()
		if err != nil {
			continue
		}
		if ack, ok := p.Content.(*packets.Puback); !ok || ack.ReasonCode < packets.PubackUnspecifiedError {
			t.Errorf("the broker sent %v for a publish to %s", p, l.topic)
		}
	}
}

func TestUnstoredTrafficFlowsWhileTheDiskHangs(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	const (
		hang    = 10 * time.Second
		durable = 500
	)
	n, disk := startOnSlowDisk(t)
	producer, consumer := harness.DialSTOMP(t, n.STOMP), harness.DialSTOMP(t, n.STOMP)
	consumer.Subscribe(t, "durable", "auto")
	producer.Must(t, "SEND", "", "destination", "/queue/bulk") // creates the queue for blockOthers
	qos0 := newMQTTLoop(t, n, "qos0", 0, harness.MQTTSession{})
	qos1 := newMQTTLoop(t, n, "qos1", 1, harness.MQTTSession{})
	sender, listener := harness.DialSTOMP(t, n.STOMP), harness.DialSTOMP(t, n.STOMP)
	listener.Must(t, "SUBSCRIBE", "", "destination", "/topic/news", "id", "news", "ack", "client-individual")

	disk.SetDelay(slowdisk.Hung)
	blockProducer(t, producer, "durable", durable)
	stopOthers := blockOthers(t, n)
	defer stopOthers()
	rounds := 0
	for began := time.Now(); time.Since(began) < hang; rounds++ { // a step that waits for the disk times out
		body := strconv.Itoa(rounds)
		qos0.pass(t, body)
		qos1.pass(t, body)
		sender.Must(t, "SEND", body, "destination", "/topic/news", "persistent", "false")
		got := listener.Next(t)
		if got.Body != body {
			t.Fatalf("the STOMP topic delivered %q, want %q", got.Body, body)
		}
		listener.Must(t, "ACK", "", "id", got.Headers["ack"])
		if rounds%100 == 0 {
			fresh := newMQTTLoop(t, n, fmt.Sprint("fresh", rounds%300), 1, harness.MQTTSession{}) // reuses client IDs
			fresh.pass(t, body)
			must(t, fresh.publisher.Conn.Close())
		}
	}
	t.Logf("%d rounds while the disk hung", rounds)
	requireSilence(t, producer)
	requireSilence(t, consumer)

	disk.SetDelay(0)
	for i := range durable {
		want := strconv.Itoa(i)
		receipt, err := producer.Read()
		if err != nil || receipt.Headers["receipt-id"] != want {
			t.Fatalf("got %v and error %v, want receipt %s", receipt, err, want)
		}
		if got := strings.TrimSpace(consumer.Next(t).Body); got != want {
			t.Fatalf("the queue delivered %q, want %q", got, want)
		}
	}
	qos0.pass(t, "last")
	qos1.pass(t, "last")
}

func TestRevocationHoldsWhileTheDiskHangs(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	a := newAuthority(t, rootToken)
	n, disk := startOnSlowDisk(t, a.configFlag())
	a.nodes = func() []*harness.Node { return []*harness.Node{n} }
	ann := harness.MQTTSession{ID: "ann", CleanStart: true, User: "ann", Password: a.generate("user add --generate ann")}
	bob := harness.MQTTSession{User: "bob", Password: a.generate("user add --generate bob")}
	revoked, control := newMQTTLoop(t, n, "revoked", 1, ann), newMQTTLoop(t, n, "control", 1, bob)
	revoked.pass(t, "allowed")
	producer := harness.DialSTOMP(t, n.STOMP, "login", bob.User, "passcode", bob.Password)
	producer.Must(t, "SEND", "", "destination", "/queue/durable")

	a.run(n, "user disable ann --yes")
	disk.SetDelay(slowdisk.Hung)
	blockProducer(t, producer, "durable", 10)
	revoked.requireNoResponse(t)
	if _, err := harness.TryDialMQTT(t, n.MQTT, ann); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the login of a disabled user returned %v, want a refusal", err)
	}
	control.pass(t, "allowed")
	newMQTTLoop(t, n, "fresh", 1, bob).pass(t, "allowed")
}

func TestDeposedPrimaryIsSilentWhileItsDiskHangs(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	tc := startClusterAt(t, func(string) placement { return placement{disk: new(slowdisk.Disk)} })
	tc.awaitFullRedundancy()
	old, _ := tc.awaitPrimary("")
	qos0 := newMQTTLoop(t, old.process, "qos0", 0, harness.MQTTSession{})
	qos1 := newMQTTLoop(t, old.process, "qos1", 1, harness.MQTTSession{})
	qos0.pass(t, "served")
	qos1.pass(t, "served")

	old.disk.SetDelay(slowdisk.Hung)
	defer old.disk.SetDelay(0)
	producer := harness.DialSTOMP(t, old.process.STOMP)
	must(t, producer.Write(harness.EncodeSTOMP("SEND", "", "destination", "/queue/durable")))
	primary, _ := tc.awaitPrimary(old.name)
	qos0.requireNoResponse(t)
	qos1.requireNoResponse(t)
	newMQTTLoop(t, primary.process, "qos1", 1, harness.MQTTSession{}).pass(t, "served")
}
