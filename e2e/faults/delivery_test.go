package faults

import (
	"bufio"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/core/fault"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/frontends/trigger"
)

// drain receives and deletes messages through SQS, one at a time, until a short poll finds none. It returns their bodies.
func (f *fixture) drain(queue string) (bodies []string) {
	f.t.Helper()
	for c := f.sqs(); ; {
		got, err := c.Receive(f.queueURL(queue), 1, 0)
		f.must(err)
		if len(got) == 0 {
			return bodies
		}
		bodies = append(bodies, got[0].Body)
		f.must(c.Delete(f.queueURL(queue), got[0].ReceiptHandle))
	}
}

// deadLetterAtOnce returns the settings of a queue whose messages move to the queue "q" after one failure.
func deadLetterAtOnce() settings.QueueConfig {
	return settings.QueueConfig{Redelivery: settings.Redelivery{DeadLetterQueue: "q", MaxReceives: 1}}
}

func TestSQSDuplicateIsNoFailureAndHasOneHistoryEntry(t *testing.T) {
	t.Parallel()
	f := start(t)
	cfg := deadLetterAtOnce()
	cfg.History = timeout
	f.declare("work", cfg)
	f.addEverywhere(fault.Duplicate)
	f.publish("work", "m")
	c := f.sqs()
	var ids []string
	for range 2 {
		got, err := c.Receive(f.queueURL("work"), 1, 0)
		if err != nil || len(got) != 1 {
			t.Fatalf("got %v and the error %v, want a message", got, err)
		}
		ids = append(ids, got[0].MessageId)
		f.must(c.Delete(f.queueURL("work"), got[0].ReceiptHandle))
	}
	if ids[0] != ids[1] {
		t.Errorf("the deliveries have the IDs %q", ids)
	}
	f.wantBodies("work")
	f.wantBodies("q")
	f.wantFired(1)
	if f.log.count("kind=duplicate queue=work message_id="+ids[0]) != 1 {
		t.Error("the log does not name the message")
	}
	var history struct{ Messages []json.RawMessage }
	f.must(json.NewDecoder(f.get("/api/v1/queues/work/messages?history=true").Body).Decode(&history))
	if len(history.Messages) != 1 {
		t.Errorf("the history has %s, want one entry", history.Messages)
	}
}

// get starts a request to the admin API.
func (f *fixture) get(path string) *http.Response {
	f.t.Helper()
	request, err := http.NewRequestWithContext(f.t.Context(), http.MethodGet, "http://"+f.addr("admin")+path, nil)
	f.must(err)
	response, err := http.DefaultClient.Do(request)
	f.must(err)
	f.t.Cleanup(func() { _ = response.Body.Close() })
	if response.StatusCode != http.StatusOK {
		f.t.Fatalf("GET %s: %s", path, response.Status)
	}
	return response
}

func TestFIFOQueueIsNeitherDuplicatedNorShuffled(t *testing.T) {
	t.Parallel()
	f := start(t)
	f.sqs().CreateQueue(t, "q.fifo", map[string]string{"FifoQueue": "true"})
	f.addEverywhere(fault.Duplicate)
	f.must(f.AddFault(fault.Rule{Kind: fault.Shuffle, Queue: "*"}))
	want := []string{"a1", "a2", "a3"}
	f.sendBatch("q.fifo", want...)
	if got := f.drain("q.fifo"); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	f.wantFired(0)
}

func TestMQTTDuplicatesOnlyQoS1(t *testing.T) {
	t.Parallel()
	for qos := range byte(3) {
		t.Run(strconv.Itoa(int(qos)), func(t *testing.T) {
			t.Parallel()
			f := start(t)
			f.must(f.AddFault(fault.Rule{Kind: fault.Duplicate, Topic: "t"}))
			c := f.mqtt(harness.MQTTSession{})
			c.Subscribe(t, "t", qos)
			f.must(f.mqtt(harness.MQTTSession{}).Write(harness.Publication{Topic: "t", Body: "m", QoS: 2, ID: 1}.Packet()))
			m := c.Next(t)
			fired := 0
			switch qos {
			case 1:
				if again := c.Next(t); string(again.Payload) != "m" {
					t.Errorf("got %v, want the duplicate", again)
				}
				fired = 1
			case 2:
				f.must(c.Write(harness.MQTTAck(packets.PUBREC, m.PacketID)))
				_, err := c.Await(packets.PUBREL)
				f.must(err)
			}
			f.wantFired(fired)
		})
	}
}

func TestSTOMPAckWithoutReceiptIsDuplicated(t *testing.T) {
	t.Parallel()
	f := start(t)
	f.addEverywhere(fault.Duplicate)
	f.publish("q", "m")
	c := f.stomp()
	c.Subscribe(t, "q", "client-individual")
	var ids []string
	for range 2 {
		m := c.Next(t)
		ids = append(ids, m.Headers["message-id"])
		f.must(c.Write(harness.EncodeSTOMP("ACK", "", "id", m.Headers["ack"])))
	}
	if ids[0] != ids[1] {
		t.Errorf("the deliveries have the IDs %q", ids)
	}
	f.awaitMessages("q", 0)
	f.wantFired(1)
}

func TestFinalAcknowledgementsAreNotDuplicated(t *testing.T) {
	t.Parallel()
	receiveSTOMP := func(f *fixture) (*harness.STOMPClient, string) {
		c := f.stomp()
		c.Subscribe(f.t, "work", "client-individual")
		return c, c.Next(f.t).Headers["ack"]
	}
	ackWithoutReceipt := func(f *fixture) {
		c, id := receiveSTOMP(f)
		f.must(c.Write(harness.EncodeSTOMP("ACK", "", "id", id)))
	}
	expiring := deadLetterAtOnce()
	expiring.Redelivery.MaxReceives = 5
	expiring.ExpiredToDLQ = true
	for name, test := range map[string]struct {
		cfg     settings.QueueConfig
		consume func(f *fixture)
	}{
		"a disconnect would dead-letter it": {deadLetterAtOnce(), ackWithoutReceipt},
		"expiry would dead-letter it":       {expiring, ackWithoutReceipt},
		"STOMP ack:auto":                    {consume: func(f *fixture) { f.stomp().Subscribe(f.t, "work", "auto") }},
		"STOMP with a receipt": {consume: func(f *fixture) {
			c, id := receiveSTOMP(f)
			c.Must(f.t, "ACK", "", "id", id)
		}},
		"STOMP transaction": {consume: func(f *fixture) {
			c, id := receiveSTOMP(f)
			c.Must(f.t, "BEGIN", "", "transaction", "x")
			f.must(c.Write(harness.EncodeSTOMP("ACK", "", "id", id, "transaction", "x")))
			c.Must(f.t, "COMMIT", "", "transaction", "x")
		}},
		"OpenWire": {consume: func(f *fixture) {
			c := f.openWire(wire.ConnectionInfo{})
			_, err := c.Subscribe(wire.ConsumerInfo{Destination: openwiretest.Queue("work"), PrefetchSize: 1})
			f.must(err)
			d, err := c.Receive(timeout)
			f.must(err)
			f.must(c.Ack(d))
		}},
		"AMQP": {consume: func(f *fixture) {
			link, err := f.amqp().NewReceiver(f.t.Context(), "work", nil)
			f.must(err)
			m, err := link.Receive(f.t.Context(), nil)
			f.must(err)
			f.must(link.AcceptMessage(f.t.Context(), m))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := start(t)
			f.declare("work", test.cfg)
			f.addEverywhere(fault.Duplicate)
			f.publish("work", "m")
			test.consume(f)
			f.awaitMessages("work", 0)
			f.wantFired(0)
		})
	}
}

func TestWebhookIsDuplicated(t *testing.T) {
	t.Parallel()
	f := start(t, broker.Set("sns.allowed_endpoints", "127.0.0.1"))
	f.addEverywhere(fault.Duplicate)
	c := f.sqs().SNS()
	f.must(c.CreateTopic("t"))
	endpoint := harness.StartSNSEndpoint(t, nil)
	endpoint.Subscribe(t, c, "t")
	_, err := c.Publish("t", "m")
	f.must(err)
	first := endpoint.Next(t, "Notification")
	if again := endpoint.Next(t, "Notification"); again.MessageId != first.MessageId {
		t.Errorf("got the IDs %s and %s", first.MessageId, again.MessageId)
	}
	f.wantFired(1) // not for the confirmation
}

func TestTriggerIsDuplicated(t *testing.T) {
	t.Parallel()
	var requests atomic.Int32
	worker := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { requests.Add(1) }))
	defer worker.Close()
	f := start(t, broker.Configure(func(c *trigger.Config) {
		c.Triggers = []trigger.Trigger{{Queue: "q", URL: configs.SecretURL(worker.URL)}}
	}))
	f.addEverywhere(fault.Duplicate)
	f.publish("q", "m")
	f.awaitMessages("q", 0)
	if n := requests.Load(); n != 2 {
		t.Errorf("the worker got %d requests, want 2", n)
	}
	f.wantFired(1)
}

func TestShuffleIsBoundedAndHidesNothingFromShortPolls(t *testing.T) {
	t.Parallel()
	f := start(t)
	f.must(f.AddFault(fault.Rule{Kind: fault.Shuffle, Queue: "q"}))
	const n = 100
	for i := range n {
		f.publish("q", strconv.Itoa(i))
	}
	var order []int
	for _, body := range f.drain("q") {
		i, _ := strconv.Atoi(body)
		order = append(order, i)
	}
	if len(order) != n || slices.IsSorted(order) {
		t.Fatalf("got %v, want %d shuffled messages", order, n)
	}
	for position, i := range order {
		overtakers := slices.DeleteFunc(slices.Clone(order[:position]), func(other int) bool { return other < i })
		if len(overtakers) > 9 {
			t.Errorf("the messages %v overtook %d", overtakers, i)
		}
	}
}

func TestStreamingConsumersAreNotShuffled(t *testing.T) {
	t.Parallel()
	f := start(t)
	f.must(f.AddFault(fault.Rule{Kind: fault.Shuffle, Queue: "q"}))
	f.publish("q", "1", "2", "3")
	c := f.stomp()
	c.Subscribe(t, "q", "auto")
	if got := c.Next(t).Body + c.Next(t).Body + c.Next(t).Body; got != "123" {
		t.Errorf("got the order %s", got)
	}
	f.wantFired(0)
}

func TestQueueTraceShowsFaults(t *testing.T) {
	t.Parallel()
	f := start(t)
	want := []fault.Kind{fault.Refuse, fault.LoseResponse, fault.Shuffle, fault.Duplicate}
	for _, kind := range want {
		f.must(f.AddFault(fault.Rule{Kind: kind, Queue: "q", Count: 1}))
	}
	trace := bufio.NewScanner(f.get("/api/v1/connections/trace?queue=q&duration=1m").Body)
	c := f.sqs()
	for range 3 {
		_, _ = c.Send(harness.SQSSend{QueueUrl: f.queueURL("q"), MessageBody: "m"}) // the first two fail
	}
	f.drain("q")
	for len(want) > 0 && trace.Scan() {
		var line adminapi.TraceLine
		f.must(json.Unmarshal(trace.Bytes(), &line))
		e := line.Event
		if e == nil || e.Kind != activity.Fault {
			continue
		}
		stored := want[0] != fault.Refuse
		if e.Reason != string(want[0]) || e.Protocol != "sqs" || (e.MessageID != "") != stored {
			t.Errorf("got %+v, want the fault %s", e, want[0])
		}
		want = want[1:]
	}
	if len(want) > 0 {
		t.Errorf("the trace lacks %q", want)
	}
	f.wantFired(4)
}

func TestQueueTraceShowsTheSendFaultsOfItsTopic(t *testing.T) {
	t.Parallel()
	f := start(t)
	f.subscribeSNS()
	f.must(f.AddFault(fault.Rule{Kind: fault.LoseResponse, Topic: "sns/t"}))
	trace := bufio.NewScanner(f.get("/api/v1/connections/trace?queue=q&duration=1m").Body)
	res, err := http.PostForm("http://"+f.addr("sqs"), url.Values{
		"Action": {"Publish"}, "Message": {"m"}, "TopicArn": {"arn:aws:sns:us-east-1:000000000000:t"},
	})
	f.must(err)
	f.must(res.Body.Close())
	if errorLines := f.log.count("level=ERROR"); res.StatusCode != 500 || errorLines > 0 {
		t.Errorf("got the status %d and %d errors in the log, want 500 and none", res.StatusCode, errorLines)
	}
	for trace.Scan() {
		var line adminapi.TraceLine
		f.must(json.Unmarshal(trace.Bytes(), &line))
		if e := line.Event; e != nil && e.Kind == activity.Fault && e.Topic == "sns/t" {
			return
		}
	}
	t.Error("the trace lacks the fault")
}

func TestConnectionThatAFaultClosesCausesNoDeadLetter(t *testing.T) {
	t.Parallel()
	for protocol, exchange := range map[string][2]string{
		"stomp": {
			"CONNECT\naccept-version:1.2\n\n\x00SUBSCRIBE\nid:1\ndestination:/queue/in\nack:client\n\n\x00",
			"SEND\ndestination:/topic/t\nreceipt:r\n\nx\x00",
		},
		"mqtt": {
			"\x10\x0d\x00\x04MQTT\x04\x02\x00\x00\x00\x01w" + "\x82\x0e\x00\x01\x00\x09$queue/in\x01",
			"\x32\x06\x00\x01t\x00\x07x",
		},
	} {
		t.Run(protocol, func(t *testing.T) {
			f := start(t)
			f.declare("failed", settings.QueueConfig{})
			f.declare("in", settings.QueueConfig{Redelivery: settings.Redelivery{DeadLetterQueue: "failed", MaxReceives: 1}})
			f.publish("in", "the job")
			f.must(f.AddFault(fault.Rule{Kind: fault.LoseResponse, Topic: "t"}))
			for range 3 { // each connection gets the message again
				conn, err := net.Dial("tcp", f.addr(protocol))
				f.must(err)
				f.must(conn.SetDeadline(time.Now().Add(timeout)))
				_, err = io.WriteString(conn, exchange[0])
				f.must(err)
				r := bufio.NewReader(conn)
				for text := ""; !strings.HasSuffix(text, "the job"); {
					more, err := r.ReadString('b')
					f.must(err)
					text += more
				}
				_, err = io.WriteString(conn, exchange[1])
				f.must(err)
				_, _ = io.Copy(io.Discard, r) // until the broker closes the connection
				_ = conn.Close()
			}
			f.wantBodies("failed")
			f.wantFired(3)
		})
	}
}
