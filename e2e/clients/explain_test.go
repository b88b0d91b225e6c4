package clients

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// backlogs fills queues whose messages do not move for different reasons. The flags apply to each queue. The result is
// the ID of the message that blocks the group in "blocked.fifo".
func backlogs(t *testing.T, n *harness.Node, flags ...string) (blocker string) {
	sqs := harness.DialSQS(t, n)
	for queue, count := range map[string]int{"blocked.fifo": 100, "stuck": 12, "polled": 10, "unread": 1} {
		harness.CLI(t, n, append([]string{"queue", "create", queue, "--visibility-timeout", "1h"}, flags...)...)
		for first := 0; first < count; first += 10 {
			var batch []harness.SQSSend
			for i := first; i < min(first+10, count); i++ {
				m := harness.SQSSend{Id: strconv.Itoa(i), MessageBody: fmt.Sprint("order ", i)}
				if queue == "blocked.fifo" {
					m.MessageGroupId, m.MessageDeduplicationId = "customer-7", m.Id
				}
				batch = append(batch, m)
			}
			if err := sqs.Call("SendMessageBatch", map[string]any{"QueueUrl": queueURL(n, queue), "Entries": batch}, new(struct{})); err != nil {
				t.Fatal(err)
			}
		}
	}
	for range 2 {
		c := harness.DialSTOMP(t, n.STOMP)
		c.Subscribe(t, "stuck", "client-individual", "prefetch-count", "5")
		for range 5 {
			c.Next(t)
		}
	}
	all, err := sqs.Receive(queueURL(n, "polled"), 10, 0)
	if err != nil || len(all) != 10 {
		t.Fatalf("received %d messages and error %v, want 10 messages", len(all), err)
	}
	one, err := sqs.Receive(queueURL(n, "blocked.fifo"), 1, 0)
	if err != nil || len(one) != 1 {
		t.Fatalf("received %d messages and error %v, want one message", len(one), err)
	}
	return one[0].MessageId
}

func queueURL(n *harness.Node, queue string) string { return n.URL() + "/000000000000/" + queue }

// awaitOutput repeats "broker queue VERB QUEUE" until its output matches all patterns.
func awaitOutput(t *testing.T, n *harness.Node, verb, queue string, patterns ...string) {
	t.Helper()
	var out string
	err := harness.Eventually(time.Minute, func() (bool, error) {
		out = harness.CLI(t, n, "queue", verb, queue)
		return !slices.ContainsFunc(patterns, func(p string) bool { return !regexp.MustCompile(p).MatchString(out) }), nil
	})
	if err != nil {
		t.Fatalf("broker queue %s %s printed\n%s\nwant %q", verb, queue, out, patterns)
	}
}

// explainBacklogs checks what the command line says about the result of backlogs, and leaves "unread" paused.
func explainBacklogs(t *testing.T, n *harness.Node, blocker string) {
	const address = ` at 127\.0\.0\.1:\d+`
	awaitOutput(t, n, "explain", "unread", "1 message waiting, but no consumer")
	awaitOutput(t, n, "explain", "blocked.fifo",
		`Group "customer-7" has 99 messages waiting behind message `+blocker+", which is held by sqs client"+address+" since ",
		"broker queue rm-message blocked.fifo "+blocker)
	awaitOutput(t, n, "ls", "blocked", `100 +0 +1 .* 99 waiting for their group`)
	awaitOutput(t, n, "show", "blocked.fifo", `100 \(0 ready, 99 waiting for their group, 1 in flight`)
	awaitOutput(t, n, "peek", "blocked.fifo", `blocked .*customer-7, behind `+blocker)
	awaitOutput(t, n, "explain", "stuck", `(?s)(stomp connection \d+`+address+` is at its prefetch limit, with 5 messages.*broker connection close \d+.*){2}`)
	awaitOutput(t, n, "peek", "stuck", `in_flight .*held by stomp connection \d+`+address+` for \d`)
	awaitOutput(t, n, "consumers", "stuck", `5 \(at limit\) +never`)
	awaitOutput(t, n, "consumers", "polled", "sqs client"+address+" +10 ")

	harness.DialSTOMP(t, n.STOMP, "client-id", "till").Must(t, "SEND", "x", "destination", "/queue/stuck")
	awaitOutput(t, n, "explain", "stuck", `%  stomp connection \d+ \(client ID "till"\)`+address)

	awaitOutput(t, n, "pause", "unread")
	sqs := harness.DialSQS(t, n)
	attributes := map[string]string{"VisibilityTimeout": "60"}
	if err := sqs.Call("SetQueueAttributes", map[string]any{"QueueUrl": queueURL(n, "unread"), "Attributes": attributes}, nil); err != nil {
		t.Fatal(err)
	}
	sqs.CreateQueue(t, "unread", attributes)
	checkPaused(t, n)
}

func checkPaused(t *testing.T, n *harness.Node) {
	t.Helper()
	awaitOutput(t, n, "explain", "unread", "Delivery was paused", "1 message waiting", "broker queue resume unread")
	awaitOutput(t, n, "ls", "unread", "paused for")
	if got, err := harness.DialSQS(t, n).Receive(queueURL(n, "unread"), 1, 0); err != nil || len(got) > 0 {
		t.Fatalf("received %d messages and error %v from a paused queue", len(got), err)
	}
}

// checkResume resumes "unread" while a consumer waits.
func checkResume(t *testing.T, n *harness.Node) {
	c := harness.DialSTOMP(t, n.STOMP)
	c.Subscribe(t, "unread", "client-individual")
	awaitOutput(t, n, "resume", "unread")
	c.Must(t, "ACK", "", "id", c.Next(t).Headers["ack"])
	awaitOutput(t, n, "consumers", "unread", `\ds ago`)
	awaitOutput(t, n, "explain", "unread", "The queue is empty.")
}

func TestCommandLineExplainsBacklogs(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	data := t.TempDir()
	config := writeConsoleConfig(t, "queues: { unread: { visibility_timeout: 1h } }\n")
	n := harness.StartNode(t, "--data", data, "--config", config)
	explainBacklogs(t, n, backlogs(t, n))

	device := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "lamp", Expiry: 3600, ReceiveMax: 1})
	device.Subscribe(t, "lamps", 1)
	awaitOutput(t, n, "pause", "mqtt/lamp")
	harness.CLI(t, n, "topic", "pub", "lamps", "on")
	harness.CLI(t, n, "topic", "pub", "lamps", "off")
	awaitOutput(t, n, "show", "mqtt/lamp", `2 ready, 0 in flight`)
	awaitOutput(t, n, "resume", "mqtt/lamp")
	device.NextUnacked(t)
	awaitOutput(t, n, "explain", "mqtt/lamp", `mqtt connection \d+ \(client ID "lamp"\) .* is at its prefetch limit`, "broker connection show")

	n.Kill()
	n = harness.StartNode(t, "--data", data, "--config", writeConsoleConfig(t, "queues: { unread: { visibility_timeout: 2h } }\n"))
	awaitOutput(t, n, "explain", "blocked.fifo", "held by an unknown receiver")
	awaitOutput(t, n, "explain", "mqtt/lamp", `session of client "lamp", which is offline`)
	checkPaused(t, n)
	checkResume(t, n)
}

// The clients use a standby of shard 0, and the queues are on shard 1.
func TestCommandLineExplainsBacklogsAcrossShards(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	c := harness.StartShards(t, 2)
	n := c.Shards[0].Standby().Node
	explainBacklogs(t, n, backlogs(t, n, "--shards", "1"))
	awaitOutput(t, c.Shards[1].Standby().Node, "explain", "stuck", `stomp connection \d+ .* is at its prefetch limit`)

	lost := c.Shards[1].Primary()
	lost.Kill()
	c.Shards[1].Primary(lost)
	checkPaused(t, n)
	checkResume(t, n)
	c.Shards[1].Kill()
	awaitOutput(t, n, "explain", "stuck", "Shard 1 has a partition of this queue, but is unreachable")
}

func TestConsoleExplainsBacklogs(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	browse := consoleScript(t)
	n := harness.StartNode(t, "--memory")
	browse(n, "--backlogs", backlogs(t, n))
}

// repeat calls step at the given interval until the test ends.
func repeat(t *testing.T, interval time.Duration, step func() error) {
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() {
		for tick := time.Tick(interval); t.Context().Err() == nil; <-tick {
			if err := step(); err != nil && t.Context().Err() == nil {
				t.Error(err)
				return
			}
		}
	})
}

// failDeliveries starts a consumer that rejects everything in "rejected", and one that deletes nothing in "undeleted".
func failDeliveries(t *testing.T, n *harness.Node) {
	harness.CLI(t, n, "queue", "create", "undeleted", "--visibility-timeout", "1s")
	c, sqs := harness.DialSTOMP(t, n.STOMP, "client-id", "worker"), harness.DialSQS(t, n)
	for range 20 {
		c.Must(t, "SEND", "x", "destination", "/queue/rejected")
		c.Must(t, "SEND", "x", "destination", "/queue/undeleted")
	}
	c.Subscribe(t, "rejected", "client-individual", "prefetch-count", "1")
	repeat(t, 100*time.Millisecond, func() error {
		m, err := c.Read()
		if err != nil {
			return err
		}
		// The new message keeps the next read from waiting for a retry.
		return c.Write(harness.EncodeSTOMP("NACK", "", "id", m.Headers["ack"]), harness.EncodeSTOMP("SEND", "x", "destination", "/queue/rejected"))
	})
	repeat(t, 500*time.Millisecond, func() error {
		_, err := sqs.Receive(queueURL(n, "undeleted"), 10, 0)
		return err
	})
}

func TestCommandLineExplainsFailingDeliveries(t *testing.T) {
	t.Parallel()
	n := harness.StartNode(t, "--memory")
	failDeliveries(t, n)
	awaitOutput(t, n, "explain", "rejected", `^Deliveries keep failing: \d+ rejected .* 0 acknowledged .*client ID "worker"`)
	awaitOutput(t, n, "consumers", "rejected", "never")
	awaitOutput(t, n, "explain", "undeleted", `^Deliveries keep failing: \d+ timed out .*sqs client.*visibility timeout`)
	if out := harness.CLI(t, n, "status"); !regexp.MustCompile(`needs attention +undeleted: Deliveries keep failing`).MatchString(out) {
		t.Errorf("broker status does not list the queue:\n%s", out)
	}
}

func TestConsoleTracesAMessageFromMQTTToSQS(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	browse := consoleScript(t)
	n := harness.StartNode(t, "--memory")
	harness.CLI(t, n, "queue", "create", "readings")
	harness.CLI(t, n, "topic", "bind", "sensors/+", "readings")
	browse(n, "--trace", "mqtt://"+n.MQTT)
}

func TestConsoleFindsTheProducerThatFloodsAQueue(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	browse := consoleScript(t)
	n := harness.StartNode(t, "--memory")
	failDeliveries(t, n)
	harness.CLI(t, n, "queue", "create", "readings")
	for i := range 6 {
		c, interval := harness.DialSTOMP(t, n.STOMP, "client-id", fmt.Sprint("<b>sensor-", i)), 2*time.Second
		if i == 4 {
			interval = 20 * time.Millisecond
		}
		repeat(t, interval, func() error { return c.Do("SEND", "21.5", "destination", "/queue/readings") })
	}
	browse(n, "--flood")
}
