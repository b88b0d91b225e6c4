package limits

import (
	"bufio"
	"bytes"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/testing/tier"
)

// startTwoShards returns the primaries of a shard that stores no queue, and of the shard that stores all of them.
func startTwoShards(t *testing.T) (entry, store *target) {
	config := install(t).configure(t, t.TempDir(), brokerOptions{})
	args := []string{"--config", config, "--memory-limit", "256MiB"}
	for _, l := range listeners() {
		if l.tls {
			args = append(args, listenFlag(l), "127.0.0.1:0")
		}
	}
	c := harness.StartShardsWith(t, 2, func(m *harness.Member) { m.Token = abusePassword }, args...)
	primary := func(shard int) *target {
		return &target{Node: c.Shards[shard].Primary().Node, admin: &http.Client{Timeout: hangTimeout}}
	}
	return primary(1), primary(0)
}

// sendLarge sends messages of the given size. In a FIFO queue, each has its own group.
func sendLarge(t *testing.T, b *target, queue string, count, size int) {
	c, _ := dialSlowLink(t, b.Node, "stomp", session{})
	for i := range count {
		var id string
		if strings.HasSuffix(queue, ".fifo") {
			id = fmt.Sprint(i)
		}
		c.send(message{to: destination{queueKind, queue}, body: strings.Repeat("x", size), group: id, dedupID: id})
		must(t, c.sync())
	}
}

func TestSlowRemoteSQSConsumersAreNotEvicted(t *testing.T) {
	tier.Integration(t)
	t.Run("leased", remoteReceives{queue: "a-q"}.run)
	t.Run("unleased", remoteReceives{queue: "a-q", unleased: true}.run)
	t.Run("attempt_id", remoteReceives{queue: "a-q.fifo", fifo: true}.run)
	t.Run("replay", remoteReceives{queue: "a-q.fifo", fifo: true, replay: true}.run)
}

// remoteReceives are slow SQS consumers that each take a large message from another shard.
type remoteReceives struct {
	queue          string
	unleased, fifo bool
	replay         bool // all consumers repeat one earlier attempt
}

func (r remoteReceives) run(t *testing.T) {
	t.Parallel()
	entry, store := startTwoShards(t)
	if r.fifo {
		c, _ := dialSlowLink(t, store.Node, "sqs", session{user: manager, password: abusePassword})
		c.(*sqsClient).call("CreateQueue", map[string]any{
			"QueueName": r.queue, "Attributes": map[string]string{"FifoQueue": "true"},
		}, nil)
		must(t, c.sync())
	}
	clients := make([]client, 80)
	sendLarge(t, store, r.queue, len(clients), 1<<20)
	attemptID := rand.Text
	if r.replay {
		attemptID = func() string { return "repeated" }
		c, _ := dialSlowLink(t, store.Node, "sqs", session{})
		in := map[string]any{"QueueUrl": sqsURL(r.queue), "ReceiveRequestAttemptId": attemptID()}
		c.(*sqsClient).call("ReceiveMessage", in, nil)
		must(t, c.sync())
	}
	for i := range clients {
		c, link := dialSlowLink(t, entry.Node, "sqs", session{})
		link.bytesPerSecond.Store(4 << 20)
		clients[i] = c
	}
	consumeWithoutEviction(t, entry, clients, func(consumer client) {
		c := consumer.(*sqsClient)
		var out struct{ Messages []harness.SQSMessage }
		const wait = 20 * time.Second
		in := map[string]any{
			"QueueUrl": sqsURL(r.queue), "WaitTimeSeconds": wait.Seconds(), "AttributeNames": []string{"All"},
		}
		if r.unleased {
			in["VisibilityTimeout"] = 0
		}
		// The broker has memory for only some of the responses at once. On a slow machine, a long poll can
		// expire while it waits for the other consumers to read theirs.
		for range 3 {
			if r.fifo {
				in["ReceiveRequestAttemptId"] = attemptID()
			}
			began := time.Now()
			c.call("ReceiveMessage", in, &out)
			expired := c.err == nil && len(out.Messages) == 0 && time.Since(began) >= wait
			if !expired {
				break
			}
			t.Log("a long poll expired")
		}
		if c.err != nil {
			return
		}
		if len(out.Messages) != 1 {
			t.Errorf("got %d messages, want one", len(out.Messages))
		} else if count := out.Messages[0].Attributes["ApproximateReceiveCount"]; count != "1" && !r.unleased {
			t.Errorf("the receive count is %s, want 1", count)
		}
	})
}

// The prefetches together exceed the client budget of the shard that holds the leases.
func TestRemoteWorkersAreNotEvicted(t *testing.T) {
	tier.Integration(t)
	const batch = 1000
	entry, store := startTwoShards(t)
	clients := make([]client, 280)
	sendJobs(t, store, len(clients)*batch)
	for i := range clients {
		clients[i], _ = dialSlowLink(t, entry.Node, "stomp", session{})
	}
	holdUntil := time.Now().Add(5 * time.Second)
	consumeWithoutEviction(t, store, clients, func(consumer client) {
		c := consumer.(*stompClient)
		c.write("SUBSCRIBE", "", "id", "s", "destination", "/queue/a-q", "ack", "client")
		_ = c.sync() // sets c.err
		for len(c.received) < batch && c.err == nil {
			c.read()
		}
		if c.err == nil {
			time.Sleep(time.Until(holdUntil))
			c.write("ACK", "", "id", c.received[batch-1].Headers["ack"])
			c.write("DISCONNECT", "")
		}
	})
}

// restConsumer receives over the REST API. Of the methods of client, it has only sync.
type restConsumer struct {
	client
	link *slowLink
	err  error
}

func (c *restConsumer) sync() error { return c.err }

func (c *restConsumer) receiveOne() error {
	req, err := http.NewRequest(http.MethodPost, "http://localhost/api/v1/queues/a-q/receive", strings.NewReader(`{"wait":"20s"}`))
	if err != nil {
		return err
	}
	req.Header.Set("Authorization", "Bearer "+abusePassword)
	req.Header.Set("Content-Type", "application/json")
	if err := req.Write(c.link); err != nil {
		return err
	}
	res, err := http.ReadResponse(bufio.NewReader(c.link), req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		return err
	}
	var list adminapi.MessageList
	if json.Unmarshal(body, &list) != nil || len(list.Messages) != 1 {
		return fmt.Errorf("%s: %.200s", res.Status, bytes.TrimSpace(body))
	}
	return nil
}

func TestSlowRESTConsumersAreNotEvicted(t *testing.T) {
	tier.Integration(t)
	b := install(t).start(t, brokerOptions{memory: 256})
	sendLarge(t, b, "a-q", 40, 1<<20)
	receiveOverREST(t, b, 40, 4<<20)
}

// The messages were stored while the broker had more memory.
func TestRESTConsumersOfOversizedMessagesAreNotEvicted(t *testing.T) {
	tier.Integration(t)
	in := install(t)
	b := in.start(t, brokerOptions{memory: 4096, maxMessageSize: "40MiB"})
	sendLarge(t, b, "a-q", 2, 33<<20)
	b.Kill()
	receiveOverREST(t, in.startIn(t, b.dir, brokerOptions{memory: 256}), 2, 64<<20)
}

// receiveOverREST has slow consumers take one message each.
func receiveOverREST(t *testing.T, b *target, consumers int, bytesPerSecond int64) {
	clients := make([]client, consumers)
	for i := range clients {
		link := newSlowLink(t, b.Admin)
		link.bytesPerSecond.Store(bytesPerSecond)
		clients[i] = &restConsumer{link: link}
	}
	consumeWithoutEviction(t, b, clients, func(consumer client) {
		c := consumer.(*restConsumer)
		c.err = c.receiveOne()
	})
}
