package destination_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	gostomp "github.com/go-stomp/stomp/v3"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/usertest"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

func withVirtualTopics(o *core.Options) {
	o.VirtualTopics = []match.VirtualTopic{match.DefaultVirtualTopic()}
}

// startWithSecrets starts two shards whose clients may write to the queues secret.*, but not read them.
func startWithSecrets(t *testing.T) *shards {
	policy, err := access.Parse(strings.NewReader("queue all open.*\nqueue all ActiveMQ.DLQ\nqueue write secret.*\ntopic readwrite open/#\ntopic read ActiveMQ/Advisory/#\n"))
	must(t, err)
	return newShards(t, 2, func(o *core.Options) { usertest.Of(o).Access = func() *access.Policy { return policy } })
}

// subject returns the next advisory that is not about a temporary destination.
func (c *jms) subject() (wire.Command, wire.Map) {
	c.t.Helper()
	d, err := c.Receive(openwiretest.Timeout)
	if d == nil {
		c.t.Fatalf("no advisory arrived: %v", err)
	}
	properties, err := wire.DecodeMap(d.Message.Properties)
	must(c.t, err)
	return d.Message.DataStructure, properties
}

func (s *shards) watch(topic string) *jms {
	c := s.jms(1, wire.ConnectionInfo{})
	c.consume(openwiretest.Topic("ActiveMQ.Advisory."+topic), "")
	return c
}

func TestAdvisoriesListReadableDestinationsAndConsumers(t *testing.T) {
	s := startWithSecrets(t)
	s.declare("secret.old", 0)
	s.declare("open.old", 0)
	_, _, err := s.Client(0).Declare(t.Context(), "secret.bound", core.Queue{}.Config, core.Binding{Filter: "secret/a"}, core.Binding{Filter: "open/bound"})
	must(t, err)
	client := s.jms(0, wire.ConnectionInfo{ClientID: "worker"})
	client.consume(openwiretest.Topic("open.news"), "")
	id, err := client.Subscribe(wire.ConsumerInfo{Destination: openwiretest.Queue("open.old"), Selector: "a = 1", PrefetchSize: 7})
	must(t, err)
	expect := func(c *jms, d wire.Destination, op wire.DestinationOperation) {
		t.Helper()
		subject, _ := c.subject()
		if got, _ := subject.(*wire.DestinationInfo); got == nil || got.Destination != d || got.Operation != op {
			t.Fatalf("got %+v, want operation %d on %v", subject, op, d)
		}
	}
	queues, topics, consumers := s.watch("Queue"), s.watch("Topic"), s.watch("Consumer.Queue.>")
	expect(queues, openwiretest.Queue("open.old"), wire.DestinationAdd)
	expect(topics, openwiretest.Topic("open.bound"), wire.DestinationAdd)
	expect(topics, openwiretest.Topic("open.news"), wire.DestinationAdd)
	s.runAdvisories() // publishes the earlier events too
	for range 2 {
		subject, properties := consumers.subject()
		if got, _ := subject.(*wire.ConsumerInfo); got == nil || got.ConsumerID != id || got.Selector != "a = 1" || got.PrefetchSize != 7 ||
			got.ClientID != "worker" || got.Destination.Name != "open.old" || properties.Get("consumerCount") != int32(1) {
			t.Fatalf("got %+v with %v, want the consumer", subject, properties)
		}
	}
	must(t, client.Request(&wire.RemoveInfo{ObjectID: id}))
	if subject, properties := consumers.subject(); subject.(*wire.RemoveInfo).ObjectID != id || properties.Get("consumerCount") != int32(0) {
		t.Errorf("got %+v with %v, want the consumer's removal", subject, properties)
	}
	expect(queues, openwiretest.Queue("open.old"), wire.DestinationAdd)
	s.declare("secret.new", 1)
	s.declare("open.new", 1)
	must(t, s.Client(0).Delete(t.Context(), "open.new"))
	expect(queues, openwiretest.Queue("open.new"), wire.DestinationAdd)
	expect(queues, openwiretest.Queue("open.new"), wire.DestinationRemove)
}

func TestAdvisoriesCarryConnectionsAndMessages(t *testing.T) {
	s := startWithSecrets(t)
	s.declare("open.work", 0)
	s.runAdvisories()
	dead, connections := s.watch("MessageDLQd.Queue.>"), s.watch("Connection")
	client := s.jms(0, wire.ConnectionInfo{ClientID: "worker", Password: "secret"})
	for found := false; !found; {
		subject, _ := connections.subject()
		got := subject.(*wire.ConnectionInfo)
		if found = got.ClientID == "worker"; found && (got.ConnectionID != client.Producer.ConnectionID || got.Password != "") {
			t.Errorf("got %+v, want the connection's ID and no password", got)
		}
	}
	work := openwiretest.Queue("open.work")
	m, tx := client.message(work, "body", "color:red"), wire.TransactionID{ConnectionID: client.Producer.ConnectionID, Value: 3}
	m.TransactionID, m.ReplyTo = tx, openwiretest.Queue("done")
	for _, cmd := range []wire.Command{&wire.TransactionInfo{TransactionID: tx}, m, &wire.TransactionInfo{TransactionID: tx, Operation: wire.TxCommitOnePhase}} {
		must(t, client.Request(cmd))
	}
	selector := fmt.Sprintf("JMSDestination = 'queue://open.work' AND JMSReplyTo = 'queue://done' AND JMSXProducerTXID = 'TX:%s:3'", tx.ConnectionID)
	_, err := client.Subscribe(wire.ConsumerInfo{Destination: work, PrefetchSize: 1, Selector: selector})
	must(t, err)
	d := client.expect("body")
	if d.Message.TransactionID != tx {
		t.Errorf("the message has the transaction %+v, want %+v", d.Message.TransactionID, tx)
	}
	ack := openwiretest.NewAck(d, wire.AckPoison)
	ack.PoisonCause = wire.Exception{Class: "java.lang.Throwable", Message: "gave up"}
	must(t, client.Request(ack))
	subject, properties := dead.subject()
	if got, _ := subject.(*wire.Message); got == nil || got.Destination != work || got.Content != nil || got.ReplyTo != m.ReplyTo ||
		got.MessageID.String() != m.MessageID.String() || properties.Get("orignalMessageId") != m.MessageID.String() {
		t.Errorf("got %+v with %v, want the message without its body", subject, properties)
	}
	_, err = client.Subscribe(wire.ConsumerInfo{Destination: openwiretest.Queue("ActiveMQ.DLQ"), PrefetchSize: 1, Browser: true, Selector: selector +
		" AND JMSExpiration = 0 AND NOT JMSRedelivered AND JMSXDeliveryCount > 0 AND JMSActiveMQBrokerInTime > 0" +
		" AND REGEX('^java.lang.Throwable: gave', dlqDeliveryFailureCause)"})
	must(t, err)
	client.expect("body")
}

func TestStatisticsCoverReadableDestinations(t *testing.T) {
	s := startWithSecrets(t)
	s.declare("open.a", 0, 1)
	s.declare("open.b", 0)
	s.declare("secret.a", 1)
	client, worker := s.jms(1, wire.ConnectionInfo{}), s.jms(0, wire.ConnectionInfo{ClientID: "worker"})
	for _, queue := range []string{"open.a", "open.a", "open.a", "secret.a"} {
		must(t, client.Send(openwiretest.Queue(queue), "m"))
	}
	worker.consume(openwiretest.Queue("open.b"), "")
	worker.consume(openwiretest.Topic("open.news"), "")
	replies := client.temporary(wire.TempQueue, "1")
	client.consume(replies, "")
	const prefix, end = "ActiveMQ.Statistics.", "ActiveMQ.Statistics.Destination.List.End.With.Null"
	for _, c := range []struct {
		to         wire.Destination
		keys, want string
	}{
		{openwiretest.Queue(prefix + "Destination.open.a"), "destinationName size enqueueCount", "queue://open.a 3 3"},
		{openwiretest.Queue(prefix + "Destination.>"), "destinationName size consumerCount", "queue://open.a 3 0,queue://open.b 0 1"},
		{openwiretest.Queue(prefix + "Destination.secret.a,open.missing"), "", ""},
		{openwiretest.Topic(prefix + "Destination.*.*"), "destinationName consumerCount", "topic://open.news 1"},
		{openwiretest.Queue(prefix + "Broker"), "size consumerCount", "3 1"},
		{openwiretest.Queue(prefix + "Subscription"), "destinationName clientId prefetchSize", "open.b worker 100,open.news worker 100"},
	} {
		must(t, client.Request(&wire.ProducerInfo{ProducerID: client.Producer, Destination: c.to}))
		for _, m := range []*wire.Message{client.message(c.to, ""), client.message(openwiretest.Queue(prefix+"Destination.none"), "", end+":true")} {
			m.ReplyTo, m.CorrelationID = replies, "request"
			must(t, client.Request(m))
		}
		var got []string
		for {
			d := client.next()
			if d == nil {
				continue
			}
			body, err := wire.DecodeMap(d.Message.Content)
			must(t, err)
			if d.Message.Kind != wire.TypeMapMessage || d.Message.CorrelationID != "request" {
				t.Fatalf("the reply is %+v", d.Message)
			}
			if len(body) == 0 {
				break
			}
			var values []string
			for key := range strings.FieldsSeq(c.keys) {
				values = append(values, fmt.Sprint(body.Get(key)))
			}
			got = append(got, strings.Join(values, " "))
		}
		slices.Sort(got)
		if strings.Join(got, ",") != c.want || c.want == "" && len(got) > 0 {
			t.Errorf("%v: got %q, want %s", c.to, got, c.want)
		}
	}
	wantText(t, client.Send(openwiretest.Queue(prefix+"Broker"), ""), "needs a reply destination")

	conn := s.stomp(1, "")
	sub := s.subscribe(conn, "/topic/open.replies")
	must(t, conn.Send("/queue/"+prefix+"Destination.open.a", "", nil, gostomp.SendOpt.Header("reply-to", "/topic/open.replies")))
	if body := string(s.receive(sub).Body); !strings.Contains(body, "<string>size</string>\n    <long>3</long>") {
		t.Errorf("the STOMP reply is %s", body)
	}
}

func TestBrowserShowsTheOrderOfDelivery(t *testing.T) {
	s := newShards(t, 1)
	for kind, want := range map[string]string{"standard": "0 1 2 3 5 6 7", "fifo": "0 1 2 3 5 6 7", "temp-queue": "0 1 2 3 5 6 7", "priority": "2 6 0 3 5 7 1"} {
		c := s.jms(0, wire.ConnectionInfo{})
		queue, _ := s.open(c, kind, kind)
		for i, headers := range []string{"a", "b priority:1", "c priority:9", "a", "a AMQ_SCHEDULED_DELAY:3600000", "a", "b priority:9", "c"} {
			if kind != "fifo" && kind != "temp-queue" || i != 4 {
				must(t, c.Request(c.message(queue, fmt.Sprint(i), strings.Fields("JMSXGroupID:"+headers)...)))
			}
		}
		_, err := c.Subscribe(wire.ConsumerInfo{Destination: queue, Browser: true, PrefetchSize: 100})
		must(t, err)
		for text := range strings.FieldsSeq(want) {
			c.expect(text)
		}
		if d, err := c.Receive(openwiretest.Timeout); d == nil || d.Message != nil {
			t.Errorf("%s: got %+v, %v; want the end of the queue", kind, d, err)
		}
	}
}
