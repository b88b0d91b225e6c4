package faults

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/Azure/go-amqp"
	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sns"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/eclipse/paho.golang/packets"
	paho "github.com/eclipse/paho.mqtt.golang"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/fault"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/bridge"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/plugins"
)

// A sender makes one attempt to send the body "m" so that it reaches the queue "q".
type sender struct {
	name          string
	topic         string // empty if it sends to the queue
	refused, lost string // parts of the errors; an empty one stands for a closed connection
	send          func(f *fixture) error
}

func senders() []sender {
	return []sender{
		{"SQS", "", "RequestThrottled", "status 500", func(f *fixture) error {
			_, err := f.sqs().Send(harness.SQSSend{QueueUrl: f.queueURL("q"), MessageBody: "m"})
			return err
		}},
		{"SNS", "sns/t", "Throttling", "status 500", func(f *fixture) error {
			_, err := f.subscribeSNS().Publish("t", "m")
			return err
		}},
		{"MQTT to a topic", "t", "ReasonCode:97", "", func(f *fixture) error {
			f.bind("t")
			return f.mqtt(harness.MQTTSession{}).Publish(harness.Publication{Topic: "t", Body: "m"})
		}},
		{"MQTT to a queue", "", "ReasonCode:97", "", func(f *fixture) error {
			return f.mqtt(harness.MQTTSession{}).Publish(harness.Publication{Topic: "$queue/q", Body: "m"})
		}},
		{"STOMP to a queue", "", "Quota exceeded", "Outcome unknown", func(f *fixture) error {
			return f.stomp().Do("SEND", "m", "destination", "/queue/q")
		}},
		{"STOMP to a topic", "t", "Quota exceeded", "Outcome unknown", func(f *fixture) error {
			f.bind("t")
			return f.stomp().Do("SEND", "m", "destination", "/topic/t")
		}},
		{"STOMP transaction", "", "Quota exceeded", "Outcome unknown", func(f *fixture) error {
			c := f.stomp()
			c.Must(f.t, "BEGIN", "", "transaction", "x")
			c.Must(f.t, "SEND", "m", "destination", "/queue/q", "transaction", "x")
			return c.Do("COMMIT", "", "transaction", "x")
		}},
		{"OpenWire", "", "ResourceAllocationException", "JMSException", func(f *fixture) error {
			return f.openWire(wire.ConnectionInfo{}).Send(openwiretest.Queue("q"), "m")
		}},
		{"OpenWire with failover", "", "ResourceAllocationException", "", func(f *fixture) error {
			return f.openWire(wire.ConnectionInfo{FaultTolerant: true}).Send(openwiretest.Queue("q"), "m")
		}},
		{"OpenWire transaction", "", "TransactionRolledBackException", "JMSException", func(f *fixture) error {
			c := f.openWire(wire.ConnectionInfo{})
			id := c.Producer.ConnectionID
			m := c.Text(openwiretest.Queue("q"), "m")
			m.TransactionID = wire.TransactionID{ConnectionID: id, Value: 1}
			f.must(c.Request(&wire.TransactionInfo{ConnectionID: id, TransactionID: m.TransactionID, Operation: wire.TxBegin}))
			f.must(c.Request(m))
			return c.Request(&wire.TransactionInfo{ConnectionID: id, TransactionID: m.TransactionID, Operation: wire.TxCommitOnePhase})
		}},
		{"AMQP", "", "amqp:resource-limit-exceeded", "", func(f *fixture) error { return f.sendAMQP(nil) }},
		{"AMQP transaction", "", "amqp:transaction:rollback", "", (*fixture).commitAMQP},
	}
}

func (f *fixture) sendAMQP(options *amqp.SenderOptions) error {
	link, err := f.amqp().NewSender(f.t.Context(), "q", options)
	f.must(err)
	return link.Send(f.t.Context(), amqp.NewMessage([]byte("m")), nil)
}

func (f *fixture) commitAMQP() error {
	conn, err := net.Dial("tcp", f.addr("amqp"))
	f.must(err)
	f.t.Cleanup(func() { _ = conn.Close() })
	c, err := amqptest.Connect(conn, amqptest.Options{})
	f.must(err)
	coordinator, err := c.Attach(amqptest.Coordinator())
	f.must(err)
	link, err := c.Attach(amqptest.Sender("q"))
	f.must(err)
	tx, err := c.Declare(coordinator.Handle)
	f.must(err)
	_, err = c.Send(link.Handle, tx, amqptest.Text("m"))
	f.must(err)
	return c.Discharge(coordinator.Handle, tx, false)
}

func TestSendFaultsOnEveryProtocol(t *testing.T) {
	t.Parallel()
	for _, s := range senders() {
		for kind, want := range map[fault.Kind]string{fault.Refuse: s.refused, fault.LoseResponse: s.lost} {
			t.Run(s.name+"/"+string(kind), func(t *testing.T) {
				t.Parallel()
				f := start(t)
				rule := fault.Rule{Kind: kind, Topic: s.topic, Count: 1}
				if s.topic == "" {
					rule.Queue = "q"
				}
				f.must(f.AddFault(rule))
				if err := s.send(f); err == nil || !strings.Contains(err.Error(), want) {
					t.Fatalf("got the error %v, want one with %q", err, want)
				}
				var stored []string
				if kind == fault.LoseResponse {
					stored = []string{"m"}
				}
				f.wantBodies("q", stored...)
				f.must(s.send(f))
				f.wantBodies("q", append(stored, "m")...)
				f.wantFired(1)
			})
		}
	}
}

func TestAWSSDKRetriesBothFaults(t *testing.T) {
	t.Parallel()
	f := start(t)
	f.subscribeSNS()
	for _, kind := range []fault.Kind{fault.Refuse, fault.LoseResponse} {
		f.must(f.AddFault(fault.Rule{Kind: kind, Queue: "q", Count: 1}))
		f.must(f.AddFault(fault.Rule{Kind: kind, Topic: "sns/t", Count: 1}))
	}
	cfg := aws.Config{
		BaseEndpoint: new("http://" + f.addr("sqs")),
		Region:       "us-east-1",
		Credentials:  credentials.NewStaticCredentialsProvider("x", "x", ""),
		Retryer:      func() aws.Retryer { return retry.AddWithMaxBackoffDelay(retry.NewStandard(), time.Millisecond) },
	}
	_, err := sqs.NewFromConfig(cfg).SendMessage(t.Context(), &sqs.SendMessageInput{
		QueueUrl: new(f.queueURL("q")), MessageBody: new("sqs"),
	})
	f.must(err)
	_, err = sns.NewFromConfig(cfg).Publish(t.Context(), &sns.PublishInput{
		TopicArn: new(harness.TopicARN + "t"), Message: new("sns"),
	})
	f.must(err)
	f.wantBodies("q", "sqs", "sqs", "sns", "sns")
	f.wantFired(4)
}

func TestMQTT3LosesResponsesButIsNeverRefused(t *testing.T) {
	t.Parallel()
	f := start(t)
	f.bind("t")
	f.addEverywhere(fault.Refuse)
	c := paho.NewClient(paho.NewClientOptions().AddBroker("tcp://" + f.addr("mqtt")).SetAutoReconnect(false))
	await := func(token paho.Token) error {
		if !token.WaitTimeout(timeout) {
			t.Fatal("the client got no result")
		}
		return token.Error()
	}
	f.must(await(c.Connect()))
	defer c.Disconnect(0)
	f.must(await(c.Publish("t", 1, false, "1")))
	f.addEverywhere(fault.LoseResponse)
	if await(c.Publish("t", 1, false, "2")) == nil {
		t.Error("the second publish was acknowledged")
	}
	f.wantBodies("q", "1", "2")
	f.wantFired(1)
}

func TestQoS2ResendIsStoredOnce(t *testing.T) {
	t.Parallel()
	f := start(t)
	f.bind("t")
	f.addEverywhere(fault.LoseResponse)
	session := harness.MQTTSession{ID: "app", Expiry: 60}
	m := harness.Publication{Topic: "t", Body: "m", QoS: 2, ID: 1}
	c := f.mqtt(session)
	f.must(c.Write(m.Packet()))
	if _, err := c.Await(packets.PUBREC); err == nil {
		t.Fatal("the publish was acknowledged")
	}
	f.addEverywhere(fault.Refuse)
	m.Duplicate = true
	c = f.mqtt(session)
	f.must(c.Write(m.Packet()))
	response, err := c.Await(packets.PUBREC)
	f.must(err)
	if code := response.Content.(*packets.Pubrec).ReasonCode; code >= 0x80 {
		t.Errorf("the resend got the reason code %#x", code)
	}
	f.wantBodies("q", "m")
	f.wantFired(1)
}

func TestFailoverResendIsStoredOnce(t *testing.T) {
	t.Parallel()
	f := start(t)
	f.addEverywhere(fault.LoseResponse)
	info := wire.ConnectionInfo{ConnectionID: "ID:app", ClientID: "app", FaultTolerant: true}
	c := f.openWire(info)
	m := c.Text(openwiretest.Queue("q"), "m")
	err := c.Request(m)
	if _, isException := errors.AsType[*openwiretest.Error](err); err == nil || isException {
		t.Fatalf("got %v, want a closed connection", err)
	}
	f.addEverywhere(fault.Refuse)
	f.must(f.openWire(info).Request(m))
	f.wantBodies("q", "m")
	f.wantFired(1)
}

func TestPipelinedSTOMPSendsDoNotOvertakeARefusedOne(t *testing.T) {
	t.Parallel()
	f := start(t)
	f.must(f.AddFault(fault.Rule{Kind: fault.Refuse, Queue: "q", Count: 1}))
	c := f.stomp()
	f.must(c.Write(
		harness.EncodeSTOMP("SEND", "1", "destination", "/queue/q", "receipt", "1"),
		harness.EncodeSTOMP("SEND", "2", "destination", "/queue/q", "receipt", "2"),
	))
	if got, err := c.Read(); err == nil {
		t.Fatalf("got %+v, want an ERROR", got)
	}
	retry := f.stomp()
	retry.Must(t, "SEND", "1", "destination", "/queue/q")
	retry.Must(t, "SEND", "2", "destination", "/queue/q")
	f.wantBodies("q", "1", "2")
	f.wantFired(1)
}

func TestTransactionWithAcknowledgementsKeepsItsResponse(t *testing.T) {
	t.Parallel()
	f := start(t)
	f.declare("in", settings.QueueConfig{})
	f.publish("in", "request")
	f.addEverywhere(fault.LoseResponse)
	c := f.stomp()
	c.Subscribe(t, "in", "client-individual")
	id := c.Next(t).Headers["ack"]
	c.Must(t, "BEGIN", "", "transaction", "x")
	c.Must(t, "ACK", "", "id", id, "transaction", "x")
	c.Must(t, "SEND", "m", "destination", "/queue/q", "transaction", "x")
	c.Must(t, "COMMIT", "", "transaction", "x")
	f.wantBodies("q", "m")
	f.wantFired(0)
}

func TestSendsThatCannotBeRetriedSufferNoFault(t *testing.T) {
	t.Parallel()
	for name, send := range map[string]func(f *fixture){
		"embedded client": func(f *fixture) { f.publish("q", "m") },
		"MQTT QoS 0": func(f *fixture) {
			f.must(f.mqtt(harness.MQTTSession{}).Write(harness.Publication{Topic: "t", Body: "m"}.Packet()))
		},
		"MQTT will": func(f *fixture) {
			c := f.mqtt(harness.MQTTSession{Will: &harness.Publication{Topic: "t", Body: "m", QoS: 1}})
			f.must(c.Conn.Close())
		},
		"STOMP without a receipt": func(f *fixture) {
			f.must(f.stomp().Write(harness.EncodeSTOMP("SEND", "m", "destination", "/queue/q")))
		},
		"STOMP commit without a receipt": func(f *fixture) {
			c := f.stomp()
			c.Must(f.t, "BEGIN", "", "transaction", "x")
			c.Must(f.t, "SEND", "m", "destination", "/queue/q", "transaction", "x")
			f.must(c.Write(harness.EncodeSTOMP("COMMIT", "", "transaction", "x")))
		},
		"asynchronous OpenWire": func(f *fixture) {
			c := f.openWire(wire.ConnectionInfo{})
			f.must(c.Write(c.Text(openwiretest.Queue("q"), "m")))
		},
		"pre-settled AMQP": func(f *fixture) {
			f.must(f.sendAMQP(&amqp.SenderOptions{SettlementMode: amqp.SenderSettleModeSettled.Ptr()}))
		},
		"schedule": func(f *fixture) {
			yearly := core.Schedule{Name: "s", Queue: "q", Cron: "0 0 1 1 *"}
			_, err := f.Client().PutSchedule(f.t.Context(), yearly, core.Message{Body: []byte("m")})
			f.must(err)
			now := time.Now().UTC()
			f.must(f.Advance(time.Date(now.Year()+1, 1, 1, 0, 1, 0, 0, time.UTC).Sub(now)))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := start(t)
			f.bind("t")
			f.addEverywhere(fault.Refuse)
			f.addEverywhere(fault.LoseResponse)
			send(f)
			f.awaitMessages("q", 1)
			f.wantFired(0)
		})
	}
}

func TestRetainedReplaysAndRepliesSufferNoFault(t *testing.T) {
	t.Parallel()
	f := start(t)
	device := f.mqtt(harness.MQTTSession{ID: "device", Expiry: 60})
	device.MustPublish(t, harness.Publication{Topic: "t", Body: "retained", Retain: true})
	requester := f.stomp()
	requester.Must(t, "SEND", "request", "destination", "/queue/q", "reply-to", "/temp-queue/r")
	f.addEverywhere(fault.Refuse)
	f.addEverywhere(fault.LoseResponse)

	device.Subscribe(t, "t", 1)
	if got := string(device.Next(t).Payload); got != "retained" {
		t.Errorf("the subscriber got %q", got)
	}
	responder := f.stomp()
	responder.Subscribe(t, "q", "auto")
	responder.Must(t, "SEND", "reply", "destination", responder.Next(t).Headers["reply-to"])
	if got := requester.Next(t).Body; got != "reply" {
		t.Errorf("the requester got %q", got)
	}
	f.wantFired(0)
}

func TestBridgesSufferNoFault(t *testing.T) {
	t.Parallel()
	for _, direction := range []string{"in", "out"} {
		t.Run(direction, func(t *testing.T) {
			t.Parallel()
			remote := start(t)
			local := start(t, broker.Configure(func(c *bridge.Config) {
				c.Site = "shop"
				c.Remotes = []bridge.Remote{{
					Name:  "office",
					URLs:  []string{"amqp://" + remote.addr("amqp")},
					Links: []bridge.Link{{Name: "orders", Direction: direction, Queue: "q"}},
				}}
			}))
			from, to := local, remote
			if direction == "in" {
				from, to = remote, local
			}
			for _, kind := range []fault.Kind{fault.Refuse, fault.LoseResponse, fault.Duplicate} {
				from.addEverywhere(kind)
				to.addEverywhere(kind)
			}
			from.publish("q", "m")
			from.awaitMessages("q", 0)
			to.wantBodies("q", "m")
			from.wantFired(0)
			to.wantFired(0)
		})
	}
}

// rerouter is an interceptor that sends every message to the queue "other".
type rerouter struct{}

func (*rerouter) Name() string            { return "rerouter" }
func (*rerouter) Config() any             { return nil }
func (*rerouter) Init(plugins.Host) error { return nil }

func (*rerouter) BeforePublish(_ context.Context, _ core.Principal, to *core.Target, _ *core.Message) error {
	*to = core.Target{Queue: "other"}
	return nil
}

func TestReroutedSendSuffersOneFault(t *testing.T) {
	t.Parallel()
	f := start(t, broker.WithPlugins(append(broker.Standard(), &rerouter{})...))
	f.declare("other", settings.QueueConfig{})
	f.addEverywhere(fault.LoseResponse)
	if f.stomp().Do("SEND", "m", "destination", "/queue/q") == nil {
		t.Error("the send got a receipt")
	}
	f.wantBodies("other", "m")
	f.wantFired(1)
}

// sendBatch sends one entry to a FIFO queue per body, whose first letter is its group. It returns the bodies that failed.
func (f *fixture) sendBatch(queue string, bodies ...string) (failed []string) {
	f.t.Helper()
	var entries []harness.SQSSend
	for _, body := range bodies {
		entries = append(entries, harness.SQSSend{
			Id: body, MessageBody: body, MessageGroupId: body[:1], MessageDeduplicationId: body,
		})
	}
	var out struct {
		Failed []struct {
			Id          string
			SenderFault bool
		}
	}
	f.must(f.sqs().Call("SendMessageBatch", map[string]any{"QueueUrl": f.queueURL(queue), "Entries": entries}, &out))
	for _, e := range out.Failed {
		if e.SenderFault {
			f.t.Errorf("the entry %s failed by its sender's fault", e.Id)
		}
		failed = append(failed, e.Id)
	}
	return failed
}

func TestSQSBatchEntriesFailSinglyAndKeepTheirOrder(t *testing.T) {
	t.Parallel()
	f := start(t)
	f.sqs().CreateQueue(t, "q.fifo", map[string]string{"FifoQueue": "true"})
	f.must(f.AddFault(fault.Rule{Kind: fault.Refuse, Queue: "q.fifo", Count: 1}))
	f.must(f.AddFault(fault.Rule{Kind: fault.LoseResponse, Queue: "q.fifo", Count: 1}))
	failed := f.sendBatch("q.fifo", "a1", "b1", "a2", "b2")
	if want := []string{"a1", "b1", "a2"}; !slices.Equal(failed, want) {
		t.Fatalf("the entries %q failed, want %q", failed, want)
	}
	f.wantBodies("q.fifo", "b1", "b2")
	if failed = f.sendBatch("q.fifo", failed...); len(failed) > 0 {
		t.Fatalf("the entries %q failed again", failed)
	}
	got := f.bodies("q.fifo")
	slices.SortStableFunc(got, func(a, b string) int { return strings.Compare(a[:1], b[:1]) })
	if want := []string{"a1", "a2", "b1", "b2"}; !slices.Equal(got, want) {
		t.Errorf("the groups have %q, want %q", got, want)
	}
	f.wantFired(2)
}

func TestInvalidBatchFailsAsAWhole(t *testing.T) {
	t.Parallel()
	f := start(t)
	c := f.sqs()
	url := c.CreateQueue(t, "q.fifo", map[string]string{"FifoQueue": "true", "ContentBasedDeduplication": "true"})
	f.addEverywhere(fault.LoseResponse)
	entries := []harness.SQSSend{
		{Id: "valid", MessageBody: "1", MessageGroupId: "g"},
		{Id: "delayed", MessageBody: "2", MessageGroupId: "g", DelaySeconds: 1},
	}
	if c.Call("SendMessageBatch", map[string]any{"QueueUrl": url, "Entries": entries}, &struct{}{}) == nil {
		t.Error("the batch was accepted")
	}
	f.wantBodies("q.fifo")
	f.wantFired(0)
}

func TestSNSBatchEntriesFailSingly(t *testing.T) {
	t.Parallel()
	f := start(t)
	c := f.subscribeSNS()
	f.must(f.AddFault(fault.Rule{Kind: fault.Refuse, Topic: "sns/t", Count: 1}))
	f.must(f.AddFault(fault.Rule{Kind: fault.LoseResponse, Topic: "sns/t", Count: 1}))
	params := []string{"TopicArn", harness.TopicARN + "t"}
	for i, body := range []string{"refused", "lost", "sent"} {
		member := fmt.Sprintf("PublishBatchRequestEntries.member.%d.", i+1)
		params = append(params, member+"Id", body, member+"Message", body)
	}
	out, err := c.Call("PublishBatch", params...)
	f.must(err)
	successful, failed, _ := strings.Cut(string(out), "<Failed>")
	if !strings.Contains(successful, "<Id>sent</Id>") || strings.Count(failed, "<SenderFault>false<") != 2 {
		t.Errorf("got %s, want one successful entry and two that can be retried", out)
	}
	f.wantBodies("q", "lost", "sent")
	f.wantFired(2)
}

func TestSameSeedGivesSameFaults(t *testing.T) {
	t.Parallel()
	run := func(seed uint64) (events []string) {
		f := start(t)
		for _, r := range fault.Mix(seed) {
			f.must(f.AddFault(r))
		}
		c := f.sqs()
		const n = 30
		for i := 0; i < n; {
			_, err := c.Send(harness.SQSSend{QueueUrl: f.queueURL("q"), MessageBody: strconv.Itoa(i)})
			if err != nil {
				events = append(events, "failed")
				continue
			}
			i++
		}
		events = append(events, f.drain("q")...)
		for i := range n {
			if !slices.Contains(events, strconv.Itoa(i)) {
				t.Errorf("seed %d lost the message %d", seed, i)
			}
		}
		return events
	}
	first := run(7)
	if again := run(7); !slices.Equal(first, again) {
		t.Errorf("one seed gave\n%q and\n%q", first, again)
	}
	if slices.Equal(first, run(8)) {
		t.Errorf("two seeds gave %q", first)
	}
}
