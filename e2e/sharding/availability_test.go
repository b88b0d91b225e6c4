package sharding

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// ledger maps the body of each message that a queue must still deliver to true.
type ledger map[string]bool

// send sends a few messages to a queue through a node, over both SQS and STOMP. Each send must succeed at once.
func (l ledger) send(t *testing.T, m *harness.Member, queue string) {
	t.Helper()
	sqs, stomp := harness.DialSQS(t, m.Node), harness.DialSTOMP(t, m.STOMP)
	for range 4 {
		body := fmt.Sprint("SQS through ", m.Name, " #", len(l))
		if _, err := sqs.Send(harness.SQSSend{QueueUrl: queueURL(queue), MessageBody: body}); err != nil {
			t.Fatalf("send to queue %s through %s: %v", queue, m.Name, err)
		}
		l[body] = true
		body = fmt.Sprint("STOMP through ", m.Name, " #", len(l))
		stomp.Must(t, "SEND", body, "destination", "/queue/"+queue)
		l[body] = true
	}
}

// received removes a message, which must not have been received before.
func (l ledger) received(t *testing.T, body string) {
	t.Helper()
	if !l[body] {
		t.Errorf("received %q, which was not sent or has been received before", body)
	}
	delete(l, body)
}

// drain receives and deletes all messages of a queue through a node. It returns the shards that they came from.
func (l ledger) drain(t *testing.T, m *harness.Member, queue string) []int {
	t.Helper()
	c, shards := harness.DialSQS(t, m.Node), map[int]bool{}
	await(t, "the messages of queue "+queue, func() error {
		for {
			messages, err := c.Receive(queueURL(queue), 10, 0)
			if len(messages) == 0 && len(l) > 0 {
				return fmt.Errorf("missing %q; last error: %v", slices.Sorted(maps.Keys(l)), err)
			}
			if len(messages) == 0 {
				return err
			}
			for _, got := range messages {
				l.received(t, got.Body)
				shards[shardOf(got)] = true
				must(t, c.Delete(queueURL(queue), got.ReceiptHandle))
			}
		}
	})
	return slices.Sorted(maps.Keys(shards))
}

// queueURL returns a URL that names a queue on any node.
func queueURL(name string) string { return "http://localhost/000000000000/" + name }

// shardOf returns the shard that holds a received message, or -1 if its receipt handle is malformed.
func shardOf(m harness.SQSMessage) int {
	shard, err := message.HandleShard(m.ReceiptHandle)
	if err != nil {
		return -1
	}
	return shard
}

func TestSendsSucceedWhileAShardIsDown(t *testing.T) {
	tier.Integration(t)
	c := harness.StartShards(t, 3)
	home := c.Shards[0]
	awaitReachable(t, home, 0, 1, 2)
	// Each pair has a partition on shard 1 or 0, which go down in turn. The remaining shard must send to another one.
	queues := map[string]ledger{}
	for name, shards := range map[string]string{"everywhere": "all", "pair12": "1,2", "pair02": "0,2"} {
		harness.CLI(t, home.Primary().Node, "queue", "create", name, "--shards", shards)
		queues[name] = ledger{}
	}
	sendThrough := func(shards ...int) {
		t.Helper()
		for _, shard := range shards {
			awaitReachable(t, c.Shards[shard], shards...)
			for name, l := range queues {
				l.send(t, c.Shards[shard].Standby(), name)
			}
		}
	}
	sendThrough(0, 1, 2)
	c.Shards[1].Kill()
	sendThrough(0, 2)
	c.Shards[1].Start()
	awaitReachable(t, c.Shards[1], 0, 1, 2)
	home.Kill()
	sendThrough(1, 2)
	home.Start()

	awaitReachable(t, home, 0, 1, 2)
	for name, want := range map[string][]int{"everywhere": {0, 1, 2}, "pair12": {1, 2}, "pair02": {0, 2}} {
		if got := queues[name].drain(t, home.Primary(), name); !slices.Equal(got, want) {
			t.Errorf("the messages of queue %s came from the shards %v, want %v", name, got, want)
		}
	}
}

// None of the clients in this test reconnects or retries, so any interruption fails the test.
func TestClusterGainsASecondShardWithoutDowntime(t *testing.T) {
	tier.Integration(t)
	c := harness.StartShards(t, 1, "--set", onAllShards)
	home := c.Shards[0].Primary()
	backlog, pushed, steady := ledger{}, ledger{}, ledger{}
	sqs := harness.DialSQS(t, home.Node)
	for _, name := range []string{"backlog", "pushed", "steady"} {
		sqs.CreateQueue(t, name, map[string]string{"VisibilityTimeout": "600"})
	}
	backlog.send(t, home, "backlog")
	held, err := sqs.Receive(queueURL("backlog"), 1, 20)
	if len(held) != 1 {
		t.Fatalf("received %v, error %v; want one message", held, err)
	}
	backlog.received(t, held[0].Body)
	subscriber := harness.DialSTOMP(t, home.STOMP)
	subscriber.Subscribe(t, "pushed", "client", "prefetch-count", "100")
	pushed.send(t, home, "pushed")
	stop := sendSteadily(t, home, "steady", steady)

	added := c.StartShard().Primary()
	harness.CLI(t, added.Node, "shard", "add", "1")
	awaitReachable(t, c.Shards[1], 0, 1)

	must(t, harness.DialSQS(t, added.Node).Delete(queueURL("backlog"), held[0].ReceiptHandle))
	backlog.send(t, added, "backlog")
	if got := backlog.drain(t, added, "backlog"); !slices.Equal(got, []int{0, 1}) {
		t.Errorf("the messages came from the shards %v, want both", got)
	}
	// One cumulative ACK covers messages that were delivered before and after the shard was added.
	pushed.send(t, added, "pushed")
	var last harness.STOMPFrame
	for len(pushed) > 0 {
		last = subscriber.Next(t)
		pushed.received(t, last.Body)
	}
	subscriber.Must(t, "ACK", "", "id", last.Headers["ack"])
	stop()
	steady.drain(t, added, "steady")
	for _, name := range []string{"backlog", "pushed", "steady"} {
		if a := sqs.Attributes(t, name); a["ApproximateNumberOfMessages"] != "0" || a["ApproximateNumberOfMessagesNotVisible"] != "0" {
			t.Errorf("queue %s has the attributes %v, want no messages", name, a)
		}
	}

	t.Run("a shard with a FIFO partition cannot be drained", func(t *testing.T) {
		fifo := sqs.CreateQueue(t, "orders.fifo", map[string]string{"FifoQueue": "true", "DeduplicationScope": "messageGroup"})
		if err := run(t.Context(), added, "shard", "drain", "1", "--no-wait"); err == nil || !strings.Contains(err.Error(), "orders.fifo") {
			t.Fatalf("the drain returned %v, want an error that names the FIFO queue", err)
		}
		backlog.send(t, added, "backlog")
		if got := backlog.drain(t, home, "backlog"); !slices.Equal(got, []int{1}) {
			t.Errorf("after the refusal, sends through shard 1 were stored on the shards %v", got)
		}
		must(t, sqs.Call("DeleteQueue", map[string]any{"QueueUrl": fifo}, nil))
		harness.CLI(t, home.Node, "shard", "drain", "1", "--timeout", waitTimeout.String())
	})
}

// sendSteadily sends to a queue over one connection until stop is called. The caller must not use l until then.
func sendSteadily(t *testing.T, m *harness.Member, queue string, l ledger) (stop func()) {
	t.Helper()
	c := harness.DialSQS(t, m.Node)
	var stopped atomic.Bool
	var sender sync.WaitGroup
	sender.Go(func() {
		for ; !stopped.Load(); time.Sleep(50 * time.Millisecond) {
			body := fmt.Sprint("steady #", len(l))
			if _, err := c.Send(harness.SQSSend{QueueUrl: queueURL(queue), MessageBody: body}); err != nil {
				t.Errorf("send %q: %v", body, err)
				return
			}
			l[body] = true
		}
	})
	stop = func() {
		stopped.Store(true)
		sender.Wait()
	}
	t.Cleanup(stop)
	return stop
}

func TestHandoverFailsNoRequestOfOtherShards(t *testing.T) {
	tier.Integration(t)
	c := harness.StartShards(t, 2)
	home, other := c.Shards[0], c.Shards[1]
	awaitReachable(t, home, 0, 1)
	harness.CLI(t, home.Primary().Node, "queue", "create", "remote", "--shards", "1")
	var stopped atomic.Bool
	var senders sync.WaitGroup
	defer senders.Wait()
	defer stopped.Store(true)
	for range 4 {
		sqs := harness.DialSQS(t, home.Primary().Node)
		senders.Go(func() {
			for !stopped.Load() {
				if _, err := sqs.Send(harness.SQSSend{QueueUrl: queueURL("remote"), MessageBody: "m"}); err != nil {
					t.Errorf("send: %v", err)
					return
				}
			}
		})
	}
	other.AwaitHealthy()
	old := other.Primary()
	harness.CLI(t, old.Node, "cluster", "handover")
	other.Primary(old)
	awaitReachable(t, home, 0, 1)
}
