package limits

import (
	"crypto/rand"
	"encoding/base64"
	"fmt"
	mathrand "math/rand/v2"
	"net"
	"strconv"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/amqp/wire"
)

// A backlog describes the messages that a memoryCase starts with.
type backlog struct {
	count, size int
	groups      int      // 0 for messages without a group
	sqs         bool     // send over SQS instead of STOMP
	headers     []string // of each STOMP send
}

const indexDigits = 8

// body returns the body of message i: its index, and random bytes that depend on it. For SQS, they are encoded as text.
func (b backlog) body(i int) string {
	index := fmt.Sprintf("%0*d", indexDigits, i)
	var seed [32]byte
	copy(seed[:], index)
	random := make([]byte, b.size)
	_, _ = mathrand.NewChaCha8(seed).Read(random) // never fails
	if b.sqs {
		random = base64.StdEncoding.AppendEncode(nil, random)
	}
	return index + string(random[indexDigits:b.size])
}

// verify fails the test unless body is that of a message of the backlog that has not been seen yet.
func (r *memoryRun) verify(body string) {
	r.t.Helper()
	i, err := strconv.Atoi(body[:min(len(body), indexDigits)])
	if err != nil || body != r.backlog.body(i) {
		r.t.Fatalf("received a body of %d bytes that was never sent: %.20q", len(body), body)
	}
	if r.seen[i] {
		r.t.Fatalf("received message %d twice", i)
	}
	r.seen[i] = true
}

func (r *memoryRun) login(login func(net.Conn, session) (client, error), addr, user string) client {
	r.t.Helper()
	conn, err := net.DialTimeout("tcp", addr, hangTimeout)
	must(r.t, err)
	r.t.Cleanup(func() { _ = conn.Close() })
	c, err := login(conn, session{user: user, password: abusePassword, id: rand.Text()})
	must(r.t, err)
	return c
}

func (r *memoryRun) stomp(user string) *stompClient {
	r.t.Helper()
	return r.login(loginSTOMP, r.node.STOMP, user).(*stompClient)
}

func (r *memoryRun) sendBacklog() {
	b, stomp, sqs := r.backlog, r.stomp(writer), r.login(loginSQS, r.node.SQS, writer).(*sqsClient)
	sqs.to = backlogQueue
	for i := range b.count {
		group := ""
		if b.groups > 0 {
			group = fmt.Sprint("g", i%b.groups)
		}
		if !b.sqs {
			stomp.send(message{to: destination{name: backlogQueue}, body: b.body(i), group: group, headers: b.headers})
			must(r.t, stomp.sync())
			continue
		}
		sqs.unsent = append(sqs.unsent, harness.SQSSend{Id: strconv.Itoa(i), MessageBody: b.body(i), MessageGroupId: group})
		if len(sqs.unsent) == 10 || i == b.count-1 {
			must(r.t, sqs.sync())
		}
	}
	r.endPhase("send")
}

func (r *memoryRun) sendExpiring(user, queue string) {
	r.stomp(user).conn.Must(r.t, "SEND", "x", "destination", "/queue/"+queue, "expiration", "1000")
}

// prefetchAll receives the whole backlog over AMQP without settling it, and returns a disposition that covers it.
func (r *memoryRun) prefetchAll() (*amqpClient, *wire.Disposition) {
	c, all := r.login(loginAMQP, r.node.AMQP, writer).(*amqpClient), &wire.Disposition{Receiver: true}
	c.subscribe(subscription{from: destination{name: backlogQueue}})
	for len(r.seen) < r.backlog.count {
		c.read()
		if c.err != nil {
			r.t.Fatalf("after %d messages: %v", len(r.seen), c.err)
		}
		for _, d := range c.received {
			if len(r.seen) == 0 {
				all.First = d.ID
			}
			all.Last = wire.Some(d.ID)
			r.verify(d.Body())
		}
		c.received = nil
	}
	clear(r.seen)
	r.endPhase("prefetch")
	return c, all
}

// settleRange sends a disposition. The next sync waits until the broker has confirmed each delivery in its range.
func (c *amqpClient) settleRange(d *wire.Disposition) {
	c.pending += int(d.Last.N - d.First)
	c.request(d)
}

// drain consumes a queue, which must hold exactly those messages of the backlog that have not been seen yet.
func (r *memoryRun) drain(queue string) {
	r.awaitMessages(queue, r.backlog.count-len(r.seen))
	c := r.stomp(writer)
	c.subscribe(subscription{from: destination{name: queue}, id: queue})
	for len(r.seen) < r.backlog.count || c.pending > 0 {
		c.read()
		if c.err != nil {
			r.t.Fatalf("after %d messages from %s: %v", len(r.seen), queue, c.err)
		}
		for _, m := range c.received {
			r.verify(m.Body)
			c.write("ACK", "", "id", m.Headers["ack"])
		}
		c.received = nil
	}
}

// secondUser logs in, and returns a function that passes one message through the given queue.
func (r *memoryRun) secondUser(queue string) (roundTrip func() error) {
	c, d := r.stomp(victim), destination{name: queue}
	c.subscribe(subscription{from: d, id: queue})
	return func() error {
		body := rand.Text()
		c.send(message{to: d, body: body})
		c.receive(body, acknowledge)
		if err := c.sync(); err != nil {
			return fmt.Errorf("the second user's queue stopped working: %w", err)
		}
		return nil
	}
}
