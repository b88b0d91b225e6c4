package crossprotocol

import (
	"bytes"
	"io"
	"net"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/internal/testing/mqtttest"
	"github.com/leasemq/broker/internal/testing/tier"
)

const (
	backlogJobs = 1000
	endOfJob    = "<end of job>"
)

// atMostOnceSubscribers subscribe to a queue without acknowledgements. They read no message from the connection.
var atMostOnceSubscribers = map[string]func(conn net.Conn, queue string) error{
	"stomp": func(conn net.Conn, queue string) error {
		c, err := harness.ConnectSTOMP(conn)
		if err != nil {
			return err
		}
		return c.Write(harness.EncodeSTOMP("SUBSCRIBE", "", "id", "1", "destination", "/queue/"+queue))
	},
	"mqtt": func(conn net.Conn, queue string) error {
		packets, err := mqtttest.Encode("CONNECT clean id="+queue+"; SUBSCRIBE 1 $queue/"+queue, new(byte(4)))
		if err != nil {
			return err
		}
		_, err = conn.Write(packets)
		return err
	},
	"amqp": func(conn net.Conn, queue string) error {
		c, err := amqptest.Connect(conn, amqptest.Options{})
		if err != nil {
			return err
		}
		presettled := amqptest.Receiver(queue)
		presettled.SenderMode = wire.Some(wire.ModeSettled)
		link, err := c.Attach(presettled)
		if err != nil {
			return err
		}
		return c.Flow(link.Handle, backlogJobs, false)
	},
}

// sendBacklog fills a queue with jobs of 4 KiB.
func sendBacklog(t *testing.T, n *harness.Node, queue string) {
	job := strings.Repeat("x", 4096-len(endOfJob)) + endOfJob
	producer := harness.DialSTOMP(t, n.STOMP)
	send := harness.EncodeSTOMP("SEND", job, "destination", "/queue/"+queue)
	if err := producer.Write(bytes.Repeat(send, backlogJobs-1)); err != nil {
		t.Fatal(err)
	}
	producer.Must(t, "SEND", job, "destination", "/queue/"+queue)
}

// awaitSteadyLength returns the number of messages in a queue once it is below backlogJobs and has stopped changing.
func awaitSteadyLength(t *testing.T, n *harness.Node, queue string) (length int) {
	sqs := harness.DialSQS(t, n)
	url := sqs.CreateQueue(t, queue, nil)
	unchanged := 0
	err := harness.Eventually(time.Minute, func() (bool, error) {
		attributes := sqs.Attributes(t, url)
		ready, _ := strconv.Atoi(attributes["ApproximateNumberOfMessages"])
		leased, _ := strconv.Atoi(attributes["ApproximateNumberOfMessagesNotVisible"])
		if ready+leased != length {
			length = ready + leased
			unchanged = 0
		}
		unchanged++
		return length < backlogJobs && unchanged > 10, nil
	})
	if err != nil {
		t.Fatalf("queue %s still has %d messages: %v", queue, length, err)
	}
	return length
}

func TestHandoverLosesFewMessagesOfSlowAtMostOnceConsumers(t *testing.T) {
	tier.Integration(t)
	const maxLost = 8 // a stop of ActiveMQ loses about 40
	shard := harness.StartShards(t, 1).Shards[0]
	primary := shard.Primary()
	standby := shard.Standby()
	consumers := map[string]net.Conn{}
	for protocol, subscribe := range atMostOnceSubscribers {
		for role, node := range map[string]*harness.Member{"primary": primary, "standby": standby} {
			queue := protocol + "-on-" + role
			sendBacklog(t, primary.Node, queue)
			conn, err := net.Dial("tcp", node.Addr(protocol))
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			if err := subscribe(conn, queue); err != nil {
				t.Fatal(err)
			}
			consumers[queue] = conn
			awaitSteadyLength(t, primary.Node, queue)
		}
	}
	harness.CLI(t, primary.Node, "cluster", "handover")
	shard.AwaitHealthy()
	for queue, conn := range consumers {
		_ = conn.SetDeadline(time.Now().Add(time.Minute))
		_, _ = conn.Write([]byte("\n")) // like a worker's result, this makes the broker's kernel reset the connection
		input, _ := io.ReadAll(conn)
		lost := backlogJobs - bytes.Count(input, []byte(endOfJob)) - awaitSteadyLength(t, standby.Node, queue)
		t.Logf("%s lost %d messages", queue, lost)
		if lost < 0 || lost > maxLost {
			t.Errorf("%s lost %d messages, want 0 to %d", queue, lost, maxLost)
		}
	}
}

func TestSlowAutoAckConsumerGetsResponsesAndAllItsQueues(t *testing.T) {
	tier.Integration(t)
	n := harness.StartNode(t, "--memory")
	c := harness.DialSTOMP(t, n.STOMP)
	if err := c.Conn.(*net.TCPConn).SetReadBuffer(64 << 10); err != nil {
		t.Fatal(err)
	}
	modes := map[string]string{"first": "client-individual", "second": "auto", "third": "auto"}
	for queue := range modes {
		sendBacklog(t, n, queue)
	}
	// The broker paces a connection only from its first ack:auto subscription on. Waiting for receipts would read at full
	// speed, so all subscriptions go in one write.
	var subscribes []byte
	for _, queue := range []string{"second", "first", "third"} {
		frame := harness.EncodeSTOMP("SUBSCRIBE", "", "id", queue, "destination", "/queue/"+queue, "ack", modes[queue])
		subscribes = append(subscribes, frame...)
	}
	if err := c.Write(subscribes); err != nil {
		t.Fatal(err)
	}
	received := map[string]int{}
	for range backlogJobs {
		received[c.Next(t).Headers["subscription"]]++
		time.Sleep(time.Millisecond) // the job
	}
	if len(received) != len(modes) {
		t.Errorf("the subscriptions got %v, want some messages for each", received)
	}
	// Reading makes room for more messages, so the worker continues only once its result has been stored.
	if err := c.Write(harness.EncodeSTOMP("SEND", "result", "destination", "/queue/results", "receipt", "stored")); err != nil {
		t.Fatal(err)
	}
	observer := harness.DialSTOMP(t, n.STOMP)
	observer.Subscribe(t, "results", "auto")
	observer.Next(t)
	for {
		f, err := c.Read()
		if err != nil {
			t.Fatal(err)
		}
		if f.Command == "RECEIPT" {
			break
		}
		c.Buffered = append(c.Buffered, f)
	}
	if ahead := len(c.Buffered); ahead > 100 {
		t.Errorf("%d messages preceded the receipt, want only those that the client had room for", ahead)
	}
	for range (len(modes) - 1) * backlogJobs {
		c.Next(t)
	}
}

func TestOrderlyCloseDeliversALargeAutoAckMessage(t *testing.T) {
	tier.Integration(t)
	shard := harness.StartShards(t, 1).Shards[0]
	primary := shard.Primary()
	body := strings.Repeat("x", 2<<20)
	consumers := map[string]*harness.STOMPClient{}
	for i, node := range []*harness.Member{primary, shard.Standby(), shard.Standby(), shard.Standby()} {
		queue := node.Name + "-" + strconv.Itoa(i)
		harness.DialSTOMP(t, primary.STOMP).Must(t, "SEND", body, "destination", "/queue/"+queue)
		c := harness.DialSTOMP(t, node.STOMP)
		c.Subscribe(t, queue, "auto")
		err := harness.Eventually(time.Minute, func() (bool, error) {
			return awaitSteadyLength(t, primary.Node, queue) == 0, nil
		})
		if err != nil {
			t.Fatalf("%s: the message was not deleted: %v", queue, err)
		}
		if err := c.Write(harness.EncodeSTOMP("DISCONNECT", "", "receipt", "done")); err != nil {
			t.Fatal(err)
		}
		consumers[queue] = c
	}
	time.Sleep(3 * time.Second) // the clients are busy for longer than a closing socket lingers
	for queue, c := range consumers {
		if err := c.Write([]byte("\n")); err != nil { // a heart-beat
			t.Fatal(err)
		}
		if got := c.Next(t); got.Body != body {
			t.Errorf("%s: got %d bytes, want %d", queue, len(got.Body), len(body))
		}
	}
}
