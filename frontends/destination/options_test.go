package destination_test

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	gostomp "github.com/go-stomp/stomp/v3"
	"github.com/go-stomp/stomp/v3/frame"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

// message returns a text message with STOMP's headers, given as NAME:VALUE, in their JMS form.
func (c *jms) message(to wire.Destination, text string, headers ...string) *wire.Message {
	m := c.Text(to, text)
	var properties wire.Map
	for _, header := range headers {
		name, value, _ := strings.Cut(header, ":")
		switch n, _ := strconv.Atoi(value); name {
		case "expires":
			m.Expiration = int64(n)
		case "priority":
			m.Priority = int8(n)
		case "JMSXGroupID":
			m.GroupID = value
		default:
			properties = append(properties, wire.Property{Name: name, Value: value})
		}
	}
	m.Properties, _ = wire.AppendMap(nil, properties)
	return m
}

func stompName(d wire.Destination) string {
	return destination.Name{Kind: destination.Kind(d.Kind - wire.Queue), Text: d.Name}.ReplyTo()
}

func stompHeaders(headers []string) (options []func(*frame.Frame) error) {
	for _, header := range headers {
		name, value, _ := strings.Cut(header, ":")
		options = append(options, func(f *frame.Frame) error { f.Header.Add(name, value); return nil })
	}
	return options
}

// open creates a destination of the given kind. It returns the names for its producers and its consumers.
func (s *shards) open(owner *jms, kind, name string) (to, from wire.Destination) {
	to = openwiretest.Queue(name)
	switch kind {
	case "fifo":
		to.Name += ".fifo"
	case "priority":
		_, _, err := s.Client(0).Declare(s.t.Context(), name, settings.DefaultQueueConfig(settings.KindPriority))
		must(s.t, err)
	case "topic", "durable":
		to.Kind = wire.Topic
	case "topic-to-fifo":
		_, _, err := s.Client(0).Declare(s.t.Context(), name+".fifo", settings.DefaultQueueConfig(settings.KindFIFO), core.Binding{Filter: name})
		must(s.t, err)
		return openwiretest.Topic(name), openwiretest.Queue(name + ".fifo")
	case "virtual":
		return openwiretest.Topic("VirtualTopic." + name), openwiretest.Queue("Consumer.A.VirtualTopic." + name)
	case "temp-queue":
		to = owner.temporary(wire.TempQueue, name)
	case "temp-topic":
		to = owner.temporary(wire.TempTopic, name)
	}
	return to, to
}

func TestEveryHeaderTakesEffectOrIsRefused(t *testing.T) {
	s, n := newShards(t, 1, withVirtualTopics), 0
	const queues, topics, temporary = "standard fifo priority ", "topic durable virtual topic-to-fifo ", "temp-queue temp-topic"
	for _, c := range []struct {
		header, refused, reason string
		withheld                bool // the message must not arrive before the next one
		check                   func(*wire.Message) bool
	}{
		{header: "AMQ_SCHEDULED_DELAY:3600000", refused: "fifo temp-queue", reason: "delay", withheld: true},
		{header: "AMQ_SCHEDULED_PERIOD:3600000", refused: "fifo temp-queue", reason: "delay", withheld: true},
		{header: "AMQ_SCHEDULED_REPEAT:2"}, // as in ActiveMQ, it needs a delay or a period
		{header: "AMQ_SCHEDULED_REPEAT:-1"},
		{header: "AMQ_SCHEDULED_CRON:0 0 1 1 *", refused: temporary, reason: "cron", withheld: true},
		{header: "AMQ_SCHEDULER_ACTION:REMOVEALL", refused: queues + topics + temporary, reason: "Scheduler.Management"},
		{header: "_AMQ_LVQ_NAME:k", refused: queues + topics + temporary, reason: "last-value"},
		{header: "expires:1", withheld: true},
		{header: "priority:9", check: func(m *wire.Message) bool { return m.Priority == 9 }},
		{header: "JMSXGroupID:g", check: func(m *wire.Message) bool { return m.GroupID == "g" }},
		{header: "_AMQ_GROUP_ID:g", check: func(m *wire.Message) bool { return m.GroupID == "g" }},
		{header: "_AMQ_DUPL_ID:1", refused: "standard priority " + temporary, reason: "only FIFO"},
		{header: "ActiveMQ.Retain:true", refused: queues + temporary, reason: "only topics"},
	} {
		for kind := range strings.FieldsSeq(queues + topics + temporary) {
			for _, protocol := range []string{"stomp", "openwire"} {
				n++
				owner, name, cell := s.jms(0, wire.ConnectionInfo{}), fmt.Sprint("d", n), fmt.Sprint(c.header, " to ", kind, " over ", protocol)
				to, from := s.open(owner, kind, name)
				owner.consume(from, map[string]string{"durable": name}[kind])
				send := func(text string, headers ...string) error {
					if strings.Contains(kind, "fifo") && !strings.HasSuffix(strings.Join(headers, ""), "ID:g") {
						headers = append(headers, "JMSXGroupID:g")
					}
					if protocol == "openwire" || text == "end" {
						return owner.Request(owner.message(to, text, headers...))
					}
					conn := s.stomp(0, "")
					defer func() { _ = conn.MustDisconnect() }()
					return conn.Send(stompName(to), "", []byte(text), append(stompHeaders(headers), gostomp.SendOpt.Receipt)...)
				}
				err := send("first", c.header)
				if refused := slices.Contains(strings.Fields(c.refused), kind); refused != (err != nil) || refused && !strings.Contains(reasonOf(err), c.reason) {
					t.Errorf("%s: got the error %q; refused = %v", cell, reasonOf(err), refused)
				}
				if err == nil && c.header == "_AMQ_DUPL_ID:1" && strings.Contains(kind, "fifo") {
					must(t, send("duplicate", c.header))
				}
				must(t, send("end"))
				t.Log(cell)
				if err == nil && !c.withheld {
					d := owner.expect("first")
					must(t, owner.Ack(d))
					if c.check != nil && !c.check(d.Message) {
						t.Errorf("%s: received %+v", cell, d.Message)
					}
				}
				owner.expect("end")
				if err == nil && c.header == "ActiveMQ.Retain:true" {
					owner.consume(to, "")
					owner.expect("first")
				}
				_ = owner.Close()
			}
		}
	}
}

// reasonOf returns the text of an error, including the body of a STOMP ERROR frame.
func reasonOf(err error) string {
	switch e := err.(type) {
	case gostomp.Error:
		if e.Frame != nil {
			return string(e.Frame.Body)
		}
	case *gostomp.Error:
		return reasonOf(*e)
	}
	return fmt.Sprint(err)
}

func TestEveryConsumerOptionTakesEffectOrIsRefused(t *testing.T) {
	s, n := newShards(t, 1), 0
	for _, c := range []struct {
		name, refused string
		option        wire.ConsumerInfo
		want          string // what the consumer with the option receives of "own" and "other"; it subscribes second
	}{
		{"exclusive", "", wire.ConsumerInfo{Exclusive: true}, "own other"},
		{"priority", "", wire.ConsumerInfo{Priority: 5}, "own other"},
		{"selector", "", wire.ConsumerInfo{Selector: "from = 'other'", Priority: 5}, "other"},
		{"noLocal", "", wire.ConsumerInfo{NoLocal: true, Priority: 5}, "other"},
		{"durable", "standard priority temp-queue temp-topic", wire.ConsumerInfo{SubscriptionName: "s"}, "own other"},
	} {
		for kind := range strings.FieldsSeq("standard priority topic durable temp-queue temp-topic") {
			n++
			owner, other := s.jms(0, wire.ConnectionInfo{}), s.jms(0, wire.ConnectionInfo{})
			to, _ := s.open(owner, kind, fmt.Sprint("d", n))
			owner.consume(to, "") // the rival
			info := c.option
			info.Destination = to
			if kind == "durable" {
				info.SubscriptionName = "s"
			}
			info.PrefetchSize = 10
			id, err := owner.Subscribe(info)
			t.Log(c.name, "on", kind)
			if slices.Contains(strings.Fields(c.refused), kind) != (err != nil) {
				t.Errorf("%s on %s: got the error %v", c.name, kind, err)
			}
			if err != nil {
				continue
			}
			must(t, owner.Request(owner.message(to, "own", "from:own")))
			must(t, other.Request(other.message(to, "other", "from:other")))
			var got []string
			for !slices.Contains(got, "other") {
				if d := owner.next(); d != nil && d.ConsumerID == id {
					text, _ := wire.DecodeText(d.Message.Content)
					got = append(got, string(text))
				}
			}
			want := c.want
			if isQueue := to.Kind == wire.Queue || to.Kind == wire.TempQueue; isQueue && info.NoLocal {
				want = "own other" // the option gets only a warning
			}
			if strings.Join(got, " ") != want {
				t.Errorf("%s on %s: received %q, want %s", c.name, kind, got, want)
			}
		}
	}
	for headers, reason := range map[string]string{
		"/topic/a no-local:true durable:true":       "own messages",
		"/topic/a no-local:true x-queue-name:q":     "own messages",
		"/temp-topic/a durable:true":                "ends with its connection",
		"/temp-topic/a activemq.subscriptionName:s": "requires a topic",
		"/topic/a browser:true":                     "only for queues",
	} {
		fields := strings.Fields(headers)
		sub, err := s.stomp(0, "").Subscribe(fields[0], gostomp.AckAuto, stompHeaders(fields[1:])...)
		must(t, err)
		if !strings.Contains(reasonOf((<-sub.C).Err), reason) {
			t.Errorf("SUBSCRIBE %s was not refused with %q", headers, reason)
		}
	}
}

func TestChangedOptionReplacesDurableSubscription(t *testing.T) {
	s := newShards(t, 1)
	publisher := s.jms(0, wire.ConnectionInfo{})
	for i, c := range []struct {
		header string
		change func(*wire.ConsumerInfo)
		keeps  bool
	}{
		{"activemq.exclusive:true", func(k *wire.ConsumerInfo) { k.Exclusive = true }, true},
		{"activemq.priority:3", func(k *wire.ConsumerInfo) { k.Priority = 3 }, true},
		{"activemq.noLocal:true", func(k *wire.ConsumerInfo) { k.NoLocal = true }, false},
		{"selector:JMSPriority = 4", func(k *wire.ConsumerInfo) { k.Selector = "JMSPriority = 4" }, false},
		{"topic:.>", func(k *wire.ConsumerInfo) { k.Destination.Name += ".>" }, false},
	} {
		for _, protocol := range []string{"stomp", "openwire"} {
			name := fmt.Sprint(protocol, i)
			info := wire.ConsumerInfo{Destination: openwiretest.Topic(name), SubscriptionName: "s", PrefetchSize: 10}
			owner := s.jms(0, wire.ConnectionInfo{ClientID: name})
			id, err := owner.Subscribe(info)
			must(t, err)
			must(t, owner.Request(&wire.RemoveInfo{ObjectID: id}))
			must(t, publisher.Send(openwiretest.Topic(name), "old"))
			c.change(&info)
			want := map[bool]string{true: "old", false: "new"}[c.keeps]
			t.Log(protocol, c.header)
			if protocol == "openwire" {
				_, err = owner.Subscribe(info)
				must(t, err)
				must(t, publisher.Send(openwiretest.Topic(name), "new"))
				owner.expect(want)
				continue
			}
			_ = owner.Close()
			conn := s.stomp(0, name)
			sub, err := conn.Subscribe(stompName(info.Destination), gostomp.AckAuto, stompHeaders([]string{"activemq.subscriptionName:s", c.header})...)
			must(t, err)
			must(t, conn.Begin().AbortWithReceipt())
			must(t, publisher.Send(openwiretest.Topic(name), "new"))
			nextSTOMP(t, sub, want)

			// A second consumer must not replace the subscription under the first.
			sub, err = conn.Subscribe("/topic/elsewhere", gostomp.AckAuto, stompHeaders([]string{"activemq.subscriptionName:s"})...)
			must(t, err)
			if !strings.Contains(reasonOf((<-sub.C).Err), "has an active consumer") {
				t.Error("an active durable subscription was replaced")
			}
		}
	}
}

func TestOperatorsBindingDoesNotReplaceDurableSubscription(t *testing.T) {
	s := newShards(t, 1)
	owner, operator := s.jms(0, wire.ConnectionInfo{ClientID: "c"}), s.Shard(0).Engine.Client(core.Principal{Broker: true, OwnedPrefixes: []string{""}})
	info := wire.ConsumerInfo{Destination: openwiretest.Topic("t"), SubscriptionName: "s", PrefetchSize: 10}
	id, err := owner.Subscribe(info)
	must(t, err)
	must(t, owner.Request(&wire.RemoveInfo{ObjectID: id}))
	must(t, owner.Send(info.Destination, "old"))
	bindings, err := operator.Bindings(t.Context(), "", "", 1)
	must(t, err)
	must(t, operator.Bind(t.Context(), core.Binding{Queue: bindings[0].Queue, Filter: "other", Origin: core.OriginAdmin}))
	_, err = owner.Subscribe(info)
	must(t, err)
	must(t, owner.Send(info.Destination, "new"))
	owner.expect("old")
}
