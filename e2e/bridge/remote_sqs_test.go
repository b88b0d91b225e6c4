package bridge

import (
	"fmt"
	"slices"
	"strconv"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/servers"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/bridge"
)

const sqsBatch = 10

// elasticMQ is the address of an ElasticMQ server.
type elasticMQ string

func TestRemoteElasticMQ(t *testing.T) {
	conformanceOnly(t)
	t.Setenv("JAVA_TOOL_OPTIONS", quickJVM)
	server, err := servers.ElasticMQ(t.Context(), installed(t, "jars/elasticmq"))
	keepServer(t, server, err)
	r := elasticMQ(server.Addresses["sqs"])
	t.Run("out with cuts", r.testOut)
	t.Run("in with cuts", r.testIn)
	t.Run("FIFO", r.testFIFO)
	t.Run("attributes", r.testAttributes)
	t.Run("poison messages", r.testPoison)
	t.Run("full local queue", r.testFullQueue)
	t.Run("missing queue", func(t *testing.T) {
		local := r.bridge(t, string(r), "out", "missing")
		local.send("missing", numbered(0, 1))
		awaitLinkError(t, local, bridge.StateBlocked, "GetQueueUrl")
		client, url := r.create(t, "missing", nil)
		must(t, coversNumbers(sqsBodies(sqsTake(t, client, url, 1)), 1, 0))
	})
}

func (r elasticMQ) testOut(t *testing.T) {
	client, url := r.create(t, "out", nil)
	local := r.bridge(t, startCutter(t, string(r)), "out", "out")
	local.send("out", numbered(0, remoteMessages))
	local.awaitMessages("out", 0)
	must(t, coversNumbers(sqsBodies(sqsTake(t, client, url, sqsCount(t, client, url))), remoteMessages, remoteCuts*remoteWindow))
}

func (r elasticMQ) testIn(t *testing.T) {
	client, url := r.create(t, "in", map[string]string{"VisibilityTimeout": "10"})
	sqsSendNumbers(t, client, url, remoteMessages)
	local := r.bridge(t, startCutter(t, string(r)), "in", "in")
	awaitSQSEmpty(t, client, url)
	awaitNumbers(t, local, "in", remoteMessages, remoteCuts*remoteWindow)
}

// testFIFO sends messages to the remote and back, while connections are cut.
func (r elasticMQ) testFIFO(t *testing.T) {
	const n, groups = 300, 5
	client, url := r.create(t, "there.fifo", map[string]string{"FifoQueue": "true", "VisibilityTimeout": "5"})
	local := bridgeTo(t, remoteURL("sqs", startCutter(t, string(r))), "guest", "there.fifo: {fifo: true}, back.fifo: {fifo: true}",
		"{name: a, direction: out, queue: there.fifo}, {name: b, direction: in, queue: back.fifo, address: there.fifo}")
	messages := numbered(0, n)
	for i := range messages {
		messages[i].Group, messages[i].DedupID = strconv.Itoa(i%groups), messages[i].Body
	}
	local.send("there.fifo", messages)
	local.awaitMessages("there.fifo", 0)
	awaitSQSEmpty(t, client, url)
	must(t, coversNumbers(peekBodies(local, "back.fifo"), n, 0))
	seen := map[string]int{}
	for _, m := range local.peek("back.fifo") {
		group, _ := strconv.Atoi(m.Group)
		if want := strconv.Itoa(group + groups*seen[m.Group]); m.Body != want {
			t.Fatalf("got message %s in group %q, want %s", m.Body, m.Group, want)
		}
		seen[m.Group]++
	}
}

// testAttributes sends a message to the remote and back.
func (r elasticMQ) testAttributes(t *testing.T) {
	r.create(t, "there", nil)
	local := bridgeTo(t, remoteURL("sqs", string(r)), "guest", "there: {}, back: {}",
		"{name: a, direction: out, queue: there}, {name: b, direction: in, queue: back, address: there}")
	sent := harness.SQSSend{QueueUrl: "there", MessageBody: "<é & \"😀\">\n", MessageAttributes: map[string]harness.SQSAttribute{
		"text": {DataType: "String.custom", StringValue: "é"}, "number": {DataType: "Number", StringValue: "1.5"}, "bytes": {DataType: "Binary", BinaryValue: []byte{0, 255}},
	}}
	client := harness.DialSQS(t, local.node)
	_, err := client.Send(sent)
	must(t, err)
	if got := sqsTake(t, client, "back", 1)[0]; got.Body != sent.MessageBody || fmt.Sprint(got.MessageAttributes) != fmt.Sprint(sent.MessageAttributes) {
		t.Errorf("got %+v, want %+v", got, sent)
	}
}

func (r elasticMQ) testPoison(t *testing.T) {
	var many []adminapi.Attribute
	for i := range 11 {
		many = append(many, adminapi.Attribute{Name: fmt.Sprint("a", i), Type: "String", Value: "v"})
	}
	poison := []adminapi.NewMessage{{Body: "eleven attributes", Attributes: many}}
	encoded := []adminapi.NewMessage{{BodyBase64: []byte{255}}, {Body: "\x01"}, {}} // SQS accepts none of these as text
	client, url := r.create(t, "poison", nil)
	local := r.bridge(t, string(r), "out", "poison")
	local.send("poison", slices.Concat(numbered(0, 1), poison, encoded, []adminapi.NewMessage{{Body: "1", Attributes: many[:10]}}))
	local.awaitMessages("poison", 0)
	awaitLinkCounts(t, local, bridge.Counts{Forwarded: 5, Poison: 1})
	local.awaitMessages("bridge.DLQ", 1)
	got := sqsBodies(sqsTake(t, client, url, 5))
	for _, want := range []string{"0", "1", "/w==", "AQ=="} {
		if !slices.Contains(got, want) {
			t.Errorf("the remote has %q, which lacks %q", got, want)
		}
	}
}

func (r elasticMQ) testFullQueue(t *testing.T) {
	const n, limit = 60, 20
	client, url := r.create(t, "full", map[string]string{"VisibilityTimeout": "600"})
	sqsSendNumbers(t, client, url, n)
	local := bridgeTo(t, remoteURL("sqs", string(r)), "guest", fmt.Sprintf("full: {max_messages: %d}", limit), "{name: l, direction: in, queue: full, window: 10}")
	awaitLinkError(t, local, bridge.StateBlocked, "full")
	if ready, _ := strconv.Atoi(client.Attributes(t, url)["ApproximateNumberOfMessages"]); ready < n-limit-10 {
		t.Errorf("the remote has only %d visible messages, so the bridge took more than a window", ready)
	}
	must(t, coversNumbers(sqsBodies(sqsTake(t, harness.DialSQS(t, local.node), "full", n)), n, 0))
	awaitSQSEmpty(t, client, url)
}

// bridge starts a site with one link to the given address.
func (elasticMQ) bridge(t *testing.T, addr, direction, queue string) *site {
	t.Helper()
	return bridgeTo(t, remoteURL("sqs", addr), "guest", queue+": {}", fmt.Sprintf("{name: l, direction: %s, queue: %s}", direction, queue))
}

// create creates a queue, and returns a client and the queue's URL.
func (r elasticMQ) create(t *testing.T, name string, attributes map[string]string) (*harness.SQSClient, string) {
	t.Helper()
	client, err := harness.TryDialSQS(t, string(r))
	must(t, err)
	return client, client.CreateQueue(t, name, attributes)
}

func sqsSendNumbers(t *testing.T, c *harness.SQSClient, url string, n int) {
	t.Helper()
	for batch := range slices.Chunk(numbered(0, n), sqsBatch) {
		var entries []harness.SQSSend
		for _, m := range batch {
			entries = append(entries, harness.SQSSend{Id: m.Body, MessageBody: m.Body})
		}
		must(t, c.Call("SendMessageBatch", map[string]any{"QueueUrl": url, "Entries": entries}, nil))
	}
}

// sqsTake receives and deletes n messages.
func sqsTake(t *testing.T, c *harness.SQSClient, url string, n int) (all []harness.SQSMessage) {
	t.Helper()
	await(t, fmt.Sprintf("%d messages from %s", n, url), func() error {
		for len(all) < n {
			batch, err := c.Receive(url, min(n-len(all), sqsBatch), 1)
			must(t, err)
			if len(batch) == 0 {
				return fmt.Errorf("got %d", len(all))
			}
			var entries []map[string]string
			for i, m := range batch {
				entries = append(entries, map[string]string{"Id": strconv.Itoa(i), "ReceiptHandle": m.ReceiptHandle})
			}
			must(t, c.Call("DeleteMessageBatch", map[string]any{"QueueUrl": url, "Entries": entries}, nil))
			all = append(all, batch...)
		}
		return nil
	})
	return all
}

// sqsCount returns the number of a queue's messages, including those in flight.
func sqsCount(t *testing.T, c *harness.SQSClient, url string) (total int) {
	t.Helper()
	attributes := c.Attributes(t, url)
	for _, name := range []string{"ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"} {
		n, err := strconv.Atoi(attributes[name])
		must(t, err)
		total += n
	}
	return total
}

func awaitSQSEmpty(t *testing.T, c *harness.SQSClient, url string) {
	t.Helper()
	await(t, url+" to be empty", func() error {
		if n := sqsCount(t, c, url); n > 0 {
			return fmt.Errorf("it has %d messages", n)
		}
		return nil
	})
}

func sqsBodies(messages []harness.SQSMessage) (bodies []string) {
	for _, m := range messages {
		bodies = append(bodies, m.Body)
	}
	return bodies
}
