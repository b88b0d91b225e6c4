//go:build unix

package workers

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
)

const (
	sessionExpiry   = 3600 // seconds; longer than the test
	mosquittoWindow = 20   // unacknowledged messages in each direction, by default
	reconnectDelay  = 100 * time.Millisecond
)

// sendBacklog creates the worker's queues or session, and gives each consumer an equal part of the jobs.
func sendBacklog(t *testing.T, w *worker) {
	switch w.listener {
	case "mqtt":
		session := harness.DialMQTT(t, w.endpoint.addresses["mqtt"], harness.MQTTSession{ID: w.name, Expiry: sessionExpiry})
		for _, topic := range w.queues() {
			session.Subscribe(t, topic, 1)
		}
		must(t, session.Write(packets.NewControlPacket(packets.DISCONNECT)))
		_, _ = session.Read() // waits until the broker has closed the connection
	case "sqs":
		client, err := harness.TryDialSQS(t, w.endpoint.addresses["sqs"])
		must(t, err)
		for _, queue := range w.queues() {
			client.CreateQueue(t, queue, nil)
		}
	}
	sendJobs(t, w, 0, w.jobs/w.consumers)
}

// sendFinalJobs sends one more job to each consumer. When it arrives, the rest of the backlog has been delivered.
func sendFinalJobs(t *testing.T, w *worker) {
	sendJobs(t, w, w.jobs, 1)
}

// sendJobs sends count jobs to each of the worker's consumers, numbered from first, and waits until they are stored.
func sendJobs(t *testing.T, w *worker, first, count int) {
	for i, queue := range w.queues() {
		var bodies []string
		for j := range count {
			bodies = append(bodies, fmt.Sprintf("%-*s", w.bytes, fmt.Sprint(w.name, " ", first+i*count+j, " ")))
		}
		sendBodies(t, w.endpoint, w.listener, queue, bodies)
	}
}

// sendBodies sends messages to a consumer that uses the listener, and waits until they are stored.
func sendBodies(t *testing.T, e endpoint, listener, queue string, bodies []string) {
	if listener == "mqtt" {
		publish(t, e, queue, bodies)
	} else {
		send(t, e, queue, bodies)
	}
}

func send(t *testing.T, e endpoint, queue string, bodies []string) {
	client := harness.DialSTOMP(t, e.addresses["stomp"])
	defer client.Conn.Close()
	headers := []string{"destination", "/queue/" + queue, "persistent", "true"}
	last := len(bodies) - 1
	for _, body := range bodies[:last] {
		must(t, client.Write(harness.EncodeSTOMP("SEND", body, headers...)))
	}
	client.Must(t, "SEND", bodies[last], headers...)
}

func publish(t *testing.T, e endpoint, topic string, bodies []string) {
	client := harness.DialMQTT(t, e.addresses["mqtt"], harness.MQTTSession{ID: topic, CleanStart: true})
	defer client.Conn.Close()
	for batch := range slices.Chunk(bodies, mosquittoWindow) {
		for _, body := range batch {
			must(t, client.Write(harness.Publication{Topic: topic, Body: body, QoS: 1, ID: client.NextPacketID()}.Packet()))
		}
		for range batch {
			_, err := client.Await(packets.PUBACK)
			must(t, err)
		}
	}
}

// collector passes a deployment's replies and dead letters to the workers that they belong to.
type collector struct {
	programs   *programs
	ackMode    string        // for STOMP
	subscribed chan struct{} // gets a value after each subscription, if there is capacity
}

// collect starts collectors for the endpoint's protocols, and waits until they have subscribed. They end with the test.
func collect(t *testing.T, p *programs, e endpoint) {
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	ackMode := "client-individual"
	if e.kind == activeMQ {
		ackMode = "auto" // ActiveMQ cannot parse a STOMP ACK for a message from Qpid JMS
	}
	readers := map[string]func(collector, net.Conn) error{"stomp": collector.readSTOMP, "mqtt": collector.readMQTT}
	for listener, read := range readers {
		if e.addresses[listener] == "" {
			continue
		}
		c := collector{programs: p, ackMode: ackMode, subscribed: make(chan struct{}, 1)}
		running.Go(func() { c.run(t.Context(), e.addresses[listener], read) })
		select {
		case <-c.subscribed:
		case <-time.After(harness.StartTimeout):
			t.Fatalf("cannot subscribe to the replies over %s", listener)
		}
	}
}

// run calls read with one connection after another, until ctx is done.
func (c collector) run(ctx context.Context, address string, read func(collector, net.Conn) error) {
	for ctx.Err() == nil {
		if conn, err := new(net.Dialer).DialContext(ctx, "tcp", address); err == nil {
			release := context.AfterFunc(ctx, func() { _ = conn.Close() })
			_ = read(c, conn) // operations end connections
			release()
			_ = conn.Close()
		}
		time.Sleep(reconnectDelay)
	}
}

func (c collector) announce() {
	select {
	case c.subscribed <- struct{}{}:
	default:
	}
}

func (c collector) record(event, body string) {
	if words := strings.Fields(body); len(words) == 2 {
		c.programs.record(words[0], event+" "+words[1])
	}
}

func (c collector) readSTOMP(conn net.Conn) error {
	client, err := harness.ConnectSTOMP(conn)
	if err != nil {
		return err
	}
	for event, queue := range map[string]string{"reply": "replies", "dead": "ActiveMQ.DLQ"} {
		if err := client.Do("SUBSCRIBE", "", "id", event, "destination", "/queue/"+queue, "ack", c.ackMode); err != nil {
			return err
		}
	}
	c.announce()
	for {
		var m harness.STOMPFrame
		if len(client.Buffered) > 0 {
			m, client.Buffered = client.Buffered[0], client.Buffered[1:]
		} else if m, err = client.Read(); err != nil {
			return err
		}
		c.record(m.Headers["subscription"], m.Body)
		if c.ackMode == "auto" {
			continue
		}
		if err := client.Write(harness.EncodeSTOMP("ACK", "", "id", m.Headers["ack"])); err != nil {
			return err
		}
	}
}

func (c collector) readMQTT(conn net.Conn) error {
	// With a smaller Receive Maximum, Mosquitto would drop replies of workers that hurry.
	session := harness.MQTTSession{ID: "collector", Expiry: sessionExpiry, NoKeepAlive: true, ReceiveMax: 2000}
	client, err := harness.ConnectMQTT(conn, session)
	if err != nil {
		return err
	}
	if !client.SessionPresent {
		if err := client.TrySubscribe("replies", 1); err != nil {
			return err
		}
	}
	c.announce()
	for {
		packet, err := client.Read()
		if err != nil {
			return err
		}
		if m, ok := packet.Content.(*packets.Publish); ok {
			c.record("reply", string(m.Payload))
			if err := client.Write(harness.MQTTAck(packets.PUBACK, m.PacketID)); err != nil {
				return err
			}
		}
	}
}
