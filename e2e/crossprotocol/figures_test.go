package crossprotocol

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/Azure/go-amqp"
	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/internal/testing/tier"
)

// These tests run known workloads, and compare the figures of the commands and of the admin API with the truth.

// awaitRows repeats a command until it prints the rows one after another. Columns are separated by one space, and "*"
// stands for a word that varies, such as an address or an age.
func awaitRows(t *testing.T, n *harness.Node, command string, rows ...string) {
	t.Helper()
	pattern := strings.NewReplacer(`\*`, `\S+`, " ", " +", "\n", ` *\n`).Replace(regexp.QuoteMeta(strings.Join(rows, "\n") + "\n"))
	awaitCLI(t, n, "(?m)^"+pattern, strings.Fields(command)...)
}

func meteredREST(t *testing.T, n *harness.Node, queue string) meteredClient {
	call := func(action, request string) []byte {
		return post(t, "http://"+n.Admin+"/api/v1/queues/"+queue+"/"+action, "application/json", []byte(request))
	}
	return meteredClient{
		send: func(body string) error {
			harness.CLI(t, n, "pub", queue, body)
			return nil
		},
		next: func() func(bool) error {
			var got struct{ Messages []struct{ Receipt string } }
			check(t, json.Unmarshal(call("receive", `{"wait": "20s"}`), &got))
			return func(acknowledge bool) error {
				action := "reject"
				if acknowledge {
					action = "delete"
				}
				call("settle", fmt.Sprintf(`{"settlements": [{"receipt": %q, "action": %q}]}`, got.Messages[0].Receipt, action))
				return nil
			}
		},
	}
}

func TestFiguresOfAWorker(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	for protocol, connect := range map[string]func(*testing.T, *harness.Node, string) meteredClient{
		"sqs": meteredSQS, "stomp": meteredSTOMP, "mqtt": meteredMQTT, "openwire": meteredOpenWire, "amqp": meteredAMQP, "rest": meteredREST,
	} {
		t.Run(protocol, func(t *testing.T) {
			n := harness.StartNode(t, harness.WithAllProtocols("--memory")...)
			harness.CLI(t, n, "queue", "create", "dead")
			harness.CLI(t, n, "queue", "create", "q", "--visibility-timeout", "1h", "--dead-letter-queue", "dead", "--dead-letter-max-receives", "1")
			awaitRows(t, n, "queue ls", "q standard 0 0 0 0 0 - 0 0 0")

			// Of five messages, two are acknowledged, one is rejected, one is held and one is delayed.
			c := connect(t, n, "q")
			for _, acknowledge := range []bool{true, true, false} {
				check(t, c.send("hello"))
				check(t, c.next()(acknowledge))
			}
			check(t, c.send("hello"))
			c.next()
			harness.CLI(t, n, "pub", "q", "later", "--delay", "10m")

			consumers, unacked, lastAck := "1", "1", "* ago"
			if protocol == "sqs" || protocol == "rest" {
				unacked, lastAck = "-", "-"
				awaitRows(t, n, "queue consumers q", "* client at * 1 *")
			}
			if protocol == "rest" {
				consumers = "polling"
			}
			awaitRows(t, n, "queue ls", "dead standard 1 1 0 0 * * 0 * 0", "q standard 2 0 1 1 * * "+consumers+" * *")
			awaitRows(t, n, "queue show q", "messages 2 (0 ready, 1 in flight, 1 delayed)", "consumers "+consumers)
			awaitRows(t, n, "queue show q", "published 5", "delivered 4 (0 redelivered)", "removed 2 acknowledged, 1 dead-lettered, 0 expired")
			awaitRows(t, n, "status", "queues 2, and 0 internal", "messages 3 (1 in dead-letter queues)")
			if protocol == "rest" {
				return // its connections are not listed
			}
			awaitCLI(t, n, `connections +1 `, "status")
			awaitRows(t, n, "connection ls", "* "+protocol+" - * * 1 "+unacked+" * * - 4 * 4 *")
			awaitCLI(t, n, `(?m) 1 +`+unacked+` .* `+strings.ReplaceAll(lastAck, "*", `\S+`)+`$`, "queue", "consumers", "q")
			id := harness.CLI(t, n, "connection", "ls", "-o", "name")
			awaitRows(t, n, "connection show "+id, "received 4 *, 0 refused", "delivered 4 *, 2 acknowledged, 1 rejected")
		})
	}
}

func TestFiguresOfBusySQSWorkers(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	data := t.TempDir()
	n := harness.StartNode(t, "--data", data)
	producer := harness.DialSQS(t, n)
	producer.CreateQueue(t, "q", map[string]string{"VisibilityTimeout": "3600"})
	var batch []harness.SQSSend
	for i := range 10 {
		batch = append(batch, harness.SQSSend{Id: fmt.Sprint(i), MessageBody: "hello"})
	}
	check(t, producer.Call("SendMessageBatch", map[string]any{"QueueUrl": "q", "Entries": batch}, new(any)))
	startWorkers := func(count int) (handles []string) {
		for range count {
			got, err := harness.DialSQS(t, n).Receive("q", 1, 20)
			check(t, err)
			handles = append(handles, got[0].ReceiptHandle)
		}
		return handles
	}

	handles := startWorkers(3)
	const worker, holder = "* sqs - - * 1 - * - -", "sqs client at * 1 *"
	awaitRows(t, n, "queue ls", "q standard 10 7 3 0 50 * 3 * 0")
	awaitRows(t, n, "queue consumers q", worker, worker, worker, "", "POLLING CLIENT WITH MESSAGES * *", holder, holder, holder, "")
	for _, handle := range handles {
		check(t, producer.Delete("q", handle))
	}
	awaitRows(t, n, "queue consumers q", worker, worker, worker, "", "The latest poll was * ago, by sqs client at *")

	startWorkers(7)
	awaitRows(t, n, "queue consumers q", holder, "clients not listed - -")
	harness.DialSTOMP(t, n.STOMP).Subscribe(t, "q", "client")
	awaitRows(t, n, "queue show q", "consumers 11")

	n.Stop()
	n = harness.StartNode(t, "--data", data)
	awaitRows(t, n, "status", "messages 7 (0 in dead-letter queues)")
	// The store does not say whether a worker holds a message or has released it with a delay.
	awaitRows(t, n, "queue ls", "q standard 7 0 7 0 35 * 0 0 0")
	awaitRows(t, n, "queue show q", "traffic since the last restart or failover:", "published 0")
}

func TestFiguresOfReturnsMovesAndTransactions(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	n := harness.StartNode(t, harness.WithAllProtocols("--memory")...)
	harness.CLI(t, n, "queue", "create", "q")
	stomp, jms := harness.DialSTOMP(t, n.STOMP), dialJMS(t, n)
	for i, end := range []wire.TransactionOperation{wire.TxRollback, wire.TxCommitOnePhase} {
		m := jms.Text(openwiretest.Queue("q"), "hello")
		m.TransactionID = wire.TransactionID{ConnectionID: jms.Producer.ConnectionID, Value: int64(i + 1)}
		jms.must(jms.Request(&wire.TransactionInfo{TransactionID: m.TransactionID, Operation: wire.TxBegin}))
		jms.must(jms.Request(m))
		jms.must(jms.Request(&wire.TransactionInfo{TransactionID: m.TransactionID, Operation: end}))
	}
	stomp.Subscribe(t, "q", "client-individual", "prefetch-count", "5")
	stomp.Must(t, "NACK", "", "id", stomp.Next(t).Headers["ack"])
	again := stomp.Next(t)
	awaitRows(t, n, "queue consumers q", "* stomp - - * 1 1 * 5 never")
	stomp.Must(t, "BEGIN", "", "transaction", "t")
	stomp.Must(t, "ACK", "", "id", again.Headers["ack"], "transaction", "t")
	stomp.Must(t, "SEND", "hello", "destination", "/queue/next", "transaction", "t")
	stomp.Must(t, "COMMIT", "", "transaction", "t")
	awaitRows(t, n, "queue show q", "published 1", "delivered 2 (1 redelivered)", "removed 1 acknowledged, 0 dead-lettered, 0 expired")

	harness.CLI(t, n, "queue", "set", "q", "--redelivery-delay", "10m")
	harness.CLI(t, n, "queue", "move", "next", "q")
	stomp.Must(t, "NACK", "", "id", stomp.Next(t).Headers["ack"])
	awaitRows(t, n, "queue show next", "published 1", "delivered 0 (0 redelivered)", "removed 0 acknowledged, 0 dead-lettered, 0 expired")
	awaitRows(t, n, "queue ls", "next standard 0 0 0 0 0 - 0 * 0 -", "q standard 1 0 1 0 * * 1 * * 1 in flight waiting for a retry")

	durable := harness.DialSTOMP(t, n.STOMP, "client-id", "app")
	durable.Must(t, "SUBSCRIBE", "", "id", "1", "destination", "/topic/t", "ack", "client", "durable-subscription-name", "s")
	harness.CLI(t, n, "queue", "set", "dsub/app/s", "--redelivery-delay", "10m")
	harness.CLI(t, n, "topic", "pub", "t", "hello")
	durable.Must(t, "NACK", "", "id", durable.Next(t).Headers["ack"])
	awaitRows(t, n, "session ls", "dsub/app/s * - connected 1 0 - t")
}

func TestAutomaticAcknowledgementsAreNotShownAsNever(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	n := harness.StartNode(t, harness.WithAllProtocols("--memory")...)
	harness.CLI(t, n, "queue", "create", "mqtt")
	harness.DialSTOMP(t, n.STOMP).Subscribe(t, "stomp", "auto")
	harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "c"}).Subscribe(t, "$queue/mqtt", 0)
	conn, err := amqp.Dial(t.Context(), "amqp://"+n.AMQP, &amqp.ConnOptions{SASLType: amqp.SASLTypeAnonymous()})
	check(t, err)
	defer conn.Close()
	session, err := conn.NewSession(t.Context(), nil)
	check(t, err)
	_, err = session.NewReceiver(t.Context(), "amqp", &amqp.ReceiverOptions{Credit: 5, RequestedSenderSettleMode: new(amqp.SenderSettleModeSettled)})
	check(t, err)
	for _, protocol := range []string{"stomp", "mqtt", "amqp"} {
		harness.CLI(t, n, "pub", protocol, "hello")
		awaitRows(t, n, "queue show "+protocol, "delivered 1 (0 redelivered)", "removed 1 acknowledged, 0 dead-lettered, 0 expired")
		awaitRows(t, n, "queue consumers "+protocol, "* "+protocol+" - * * 1 0 * * -")
	}
}

func TestFiguresOfMQTTSessions(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	data := t.TempDir()
	n := harness.StartNode(t, "--data", data)
	for qos := range byte(3) { // these subscribers acknowledge nothing
		c := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: fmt.Sprint("qos", qos), Expiry: 3600, ReceiveMax: 2})
		c.Subscribe(t, "t", qos)
		c.Subscribe(t, "other", qos)
	}
	publisher := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "sensor"})
	for range 3 {
		publishWithQoS(t, publisher, "t", 2)
	}
	awaitRows(t, n, "connection ls --sort client-id",
		"* mqtt - qos0 * 2 0 * * - 0 0.0 3 *", "* mqtt - qos1 * 2 2 * * - 0 0.0 2 *", "* mqtt - qos2 * 2 2 * * - 0 0.0 2 *",
		"* mqtt - sensor * 0 0 * * - 3 * 0 0.0")
	id := harness.CLI(t, n, "connection", "ls", "--client-id", "qos1", "-o", "name")
	awaitRows(t, n, "connection show "+id, "topic other, t (2 unacknowledged), prefetch 2 (at limit), last acknowledgement never")
	awaitRows(t, n, "session ls",
		"mqtt/qos0 mqtt - connected 0 0 - other t", "mqtt/qos1 mqtt - connected 3 2 - other t", "mqtt/qos2 mqtt - connected 3 2 - other t")
	awaitRows(t, n, "queue ls mqtt/", "mqtt/qos1 standard 3 1 2 0 * * 1 * 0", "mqtt/qos2 standard 3 1 2 0 * * 1 * 0")

	n.Stop()
	n = harness.StartNode(t, "--data", data)
	awaitRows(t, n, "status", "messages 6 (0 in dead-letter queues)", "connections 0")
	awaitRows(t, n, "session ls", "mqtt/qos1 mqtt - offline 3 0 * other t", "mqtt/qos2 mqtt - offline 3 0 * other t")
	awaitRows(t, n, "queue ls mqtt/", "mqtt/qos1 standard 3 3 0 0 * * 0 0 0", "mqtt/qos2 standard 3 3 0 0 * * 0 0 0")
}

func publishWithQoS(t *testing.T, c *harness.MQTTClient, topic string, qos byte) {
	id := c.NextPacketID()
	check(t, c.Write(harness.Publication{Topic: topic, Body: "hello", QoS: qos, ID: id}.Packet()))
	if qos == 2 {
		_, err := c.Await(packets.PUBREC)
		check(t, err)
		check(t, c.Write(harness.MQTTAck(packets.PUBREL, id)))
	}
	if qos > 0 {
		_, err := c.Await(map[byte]byte{1: packets.PUBACK, 2: packets.PUBCOMP}[qos])
		check(t, err)
	}
}

func TestHistoryCountsAPublishOnceAndEachCopy(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	n := harness.StartNode(t, harness.WithAllProtocols("--memory")...)
	sns := harness.DialSQS(t, n).SNS()
	check(t, sns.CreateTopic("none"))
	check(t, sns.CreateTopic("five"))
	for i := range 5 {
		harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: fmt.Sprint(i)}).Subscribe(t, "five", 0)
		harness.CLI(t, n, "queue", "create", fmt.Sprint("q", i))
		_, err := sns.Subscribe("five", fmt.Sprint("q", i))
		check(t, err)
	}
	awaitRows(t, n, "sns ls", "five 5 *", "none 0 *")
	mqtt := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "sensor"})
	peers := []peer{newSTOMPPeer(t, n, "unused"), newOpenWirePeer(t, n, "unused"), newAMQPPeer(t, n, "unused")}
	for _, topic := range []string{"none", "five"} { // eight messages each
		for qos := range byte(3) {
			publishWithQoS(t, mqtt, topic, qos)
		}
		for _, p := range peers {
			p.send(place{topic: topic}, []part{body("TextMessage", "hello")})
		}
		harness.CLI(t, n, "topic", "pub", topic, "hello")
		_, err := sns.Publish(topic, "hello")
		check(t, err)
	}
	if _, err := sns.Publish("five", ""); err == nil {
		t.Error("an empty message was accepted")
	}

	const want = "16 accepted, 40 enqueued, 35 delivered, 35 acknowledged"
	var got string
	err := harness.Eventually(time.Minute, func() (bool, error) {
		_, page, err := harness.Get(t, "http://"+n.Admin+"/api/v1/history")
		check(t, err)
		var history adminapi.History[adminapi.NodeSample]
		check(t, json.Unmarshal(page, &history))
		var accepted, enqueued, delivered, acknowledged float64
		for _, s := range history.Samples {
			accepted += s.Accepted
			enqueued += s.Published
			delivered += s.Delivered
			acknowledged += s.Acknowledged
		}
		seconds := 40 / enqueued // the exact period of a sample is not reported
		got = fmt.Sprintf("%.0f accepted, %.0f enqueued, %.0f delivered, %.0f acknowledged",
			accepted*seconds, enqueued*seconds, delivered*seconds, acknowledged*seconds)
		return got == want, nil
	})
	if err != nil {
		t.Errorf("the history adds up to %s, want %s", got, want)
	}
}
