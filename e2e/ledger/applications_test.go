package ledger

import (
	"fmt"
	"math/rand/v2"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/core/settings"
)

// declarations is added to each configuration.
const declarations = `
queues:
  declared: {}
  scheduled: {}
  scheduled-beyond-retention: {retention: 3d}
  ttl: {}
  bound: {}
  door.fifo: {content_dedup: true}
  expiring: {retention: 3d, dead_letter: {queue: expired, max_receives: 3, expired: true}}
  expired: {retention: 3d}
  failing: {}
  team-full: {max_messages: 2}
policies:
  - {match: failing, dead_letter: {queue: "DLQ.{queue}", max_receives: 2}}
topics:
  bindings:
    - {filter: news, queue: bound}
    - {filter: door, queue: door.fifo}
`

const sqsRetention = 4 * day

// Days between the visits of a consumer.
const (
	regular   = 2
	overAWeek = 8
)

type consumer struct {
	*account
	client   client
	from     address
	interval int
	fails    bool // it rejects every message
}

// applications are the producers and consumers.
type applications struct {
	site      *site
	ledger    *ledger
	random    *rand.Rand
	day, sent int
	idPattern *regexp.Regexp

	rest                                restClient
	app, team                           awsClient
	stomp, openWire, amqp, mqtt3, mqtt5 client

	producers       []func()
	consumers       []*consumer // each dead-letter queue follows its sources
	teamDeadLetters *account
}

func newApplications(s *site, random *rand.Rand) *applications {
	a := &applications{
		site: s, ledger: &ledger{t: s.t}, random: random, idPattern: regexp.MustCompile(`day\d+-\d+`),
		rest: restClient{s}, app: awsClient{s, "app"}, team: awsClient{s, "team"}, stomp: stompClient{s}, openWire: openWireClient{s},
		amqp: amqpClient{s}, mqtt3: mqttClient{site: s, version: 4}, mqtt5: mqttClient{site: s, version: 5},
	}
	a.addQueues()
	a.addSubscriptions()
	a.addTimedMessages()
	a.addDeadLetters()
	a.addSNS()
	return a
}

func (a *applications) produce() {
	for _, produce := range a.producers {
		produce()
	}
}

// consume runs the consumers that visit today, or all of them.
func (a *applications) consume(all bool) {
	for _, c := range a.consumers {
		if all || a.day%c.interval == 0 {
			a.visit(c)
		}
	}
}

func (a *applications) visit(c *consumer) {
	c.client.consume(c.from, func(body string) bool {
		if !c.fails {
			a.ledger.processed(c.account, a.idPattern.FindString(body))
		}
		return !c.fails
	})
	a.ledger.emptied(c.account)
}

// send sends a message and returns it with its ID, which is new unless it is set.
func (a *applications) send(c client, to address, m message, accounts ...*account) message {
	if m.id == "" {
		a.sent++
		m.id = fmt.Sprintf("day%d-%d", a.day, a.sent)
	}
	c.send(to, m)
	a.ledger.acknowledged(m, accounts...)
	return m
}

// addProducer adds a producer that uses a random client for each message.
func (a *applications) addProducer(clients []client, to address, m message, accounts ...*account) {
	a.producers = append(a.producers, func() { a.send(clients[a.random.IntN(len(clients))], to, m, accounts...) })
}

func (a *applications) addConsumer(c client, queue string, interval int, retention time.Duration) *consumer {
	added := &consumer{account: &account{name: queue, retention: retention}, client: c, from: address{name: queue}, interval: interval}
	a.consumers = append(a.consumers, added)
	return added
}

// subscribe adds a consumer that connects at once, which creates its queue or subscription.
func (a *applications) subscribe(c client, from address, interval int) *account {
	added := a.addConsumer(c, from.name, interval, 0)
	added.from = from
	a.visit(added)
	return added.account
}

// addQueues creates a queue in each possible way. Every protocol sends to it.
func (a *applications) addQueues() {
	senders := []client{a.rest, a.app, a.stomp, a.openWire, a.amqp, a.mqtt3, a.mqtt5}
	add := func(c client, queue string, interval int, retention time.Duration) *account {
		added := a.addConsumer(c, queue, interval, retention)
		a.addProducer(senders, added.from, message{}, added.account)
		return added.account
	}
	add(a.app, "declared", overAWeek, 0)
	add(a.app, "imported", overAWeek, sqsRetention)
	a.site.cli.run(a.site, "queue", "create", "cli")
	add(a.stomp, "cli", overAWeek, 0)
	a.rest.post("queues", object{"name": "rest"}) // the console does the same
	add(a.rest, "rest", overAWeek, 0)
	a.rest.post("queues", object{"name": "priority", "settings": object{"priority": true}})
	add(mqttClient{site: a.site, version: 4, clean: true}, "priority", overAWeek, 0)
	_, _, err := a.site.primary().node.Client().Declare(a.site.t.Context(), "embedded", settings.QueueConfig{})
	check(a.site.t, err)
	add(a.mqtt5, "embedded", overAWeek, 0)

	a.app.createQueue("sqs", object{})
	add(a.app, "sqs", regular, sqsRetention)
	a.app.createQueue("sqs.fifo", object{"FifoQueue": "true", "MessageRetentionPeriod": "1209600"})
	fifo := a.addConsumer(a.app, "sqs.fifo", overAWeek, 14*day)
	a.addProducer([]client{a.app, a.mqtt5}, fifo.from, message{}, fifo.account)
	a.send(a.app, address{name: "sqs-send"}, message{}, add(a.app, "sqs-send", overAWeek, sqsRetention))

	for i, c := range []client{a.stomp, a.openWire, a.amqp} {
		protocol := []string{"stomp", "openwire", "amqp"}[i]
		bySend, bySubscribe := address{name: protocol + "-send"}, address{name: protocol + "-subscribe"}
		a.send(c, bySend, message{}, add(c, bySend.name, overAWeek, 0))
		a.addProducer(senders, bySubscribe, message{}, a.subscribe(c, bySubscribe, overAWeek))
	}
}

func (a *applications) addSubscriptions() {
	senders := []client{a.rest, a.stomp, a.openWire, a.amqp, a.mqtt3, a.mqtt5}
	a.addProducer(senders, address{topic: "news"}, message{},
		a.addConsumer(a.mqtt5, "bound", overAWeek, 0).account,
		a.subscribe(a.stomp, address{name: "stomp-durable", topic: "news"}, overAWeek),
		a.subscribe(a.openWire, address{name: "openwire-durable", topic: "news"}, overAWeek),
		a.subscribe(a.amqp, address{name: "amqp-durable", topic: "news"}, overAWeek),
		a.subscribe(a.mqtt3, address{name: "mqtt3-session", topic: "news"}, overAWeek),
		a.subscribe(a.mqtt5, address{name: "mqtt5-session", topic: "news"}, overAWeek),
		a.subscribe(a.mqtt5, address{name: "mqtt-share", topic: "$share/group/news"}, overAWeek),
	)
	a.addProducer([]client{a.stomp, a.openWire, a.amqp}, address{topic: "VirtualTopic.orders"}, message{},
		a.subscribe(a.openWire, address{name: "Consumer.a.VirtualTopic.orders"}, overAWeek))

	var selective []*account
	note := strings.Repeat("lorem ipsum ", 2500)
	for i := range 8 {
		note += fmt.Sprintf(" word%d.", i)
		from := address{name: fmt.Sprint("selector-", i), topic: "notes", selector: fmt.Sprintf("note NOT LIKE '%%lorem_dolor%%' AND note LIKE '%%w_rd%d%%'", i)}
		selective = append(selective, a.subscribe(a.stomp, from, regular))
	}
	a.addProducer([]client{a.stomp}, address{topic: "notes"}, message{header: note}, selective...)

	door := a.addConsumer(a.app, "door.fifo", overAWeek, 0).account
	a.producers = append(a.producers, func() {
		open := a.send(a.mqtt3, address{topic: "door"}, message{}, door)
		a.send(a.mqtt5, address{topic: "door"}, open, door) // the same payload is a new event
	})
}

func (a *applications) addTimedMessages() {
	scheduled := []*consumer{a.addConsumer(a.stomp, "scheduled", regular, 0), a.addConsumer(a.rest, "scheduled-beyond-retention", regular, 3*day)}
	a.producers = append(a.producers, func() {
		// While the wall clock is behind, an absolute delivery time makes a message late by as much.
		if a.day > lastScheduleDay || a.site.skews[0].Load() < 0 {
			return
		}
		for _, c := range []client{a.rest, a.stomp, a.openWire, a.amqp} {
			to := scheduled[a.random.IntN(len(scheduled))]
			a.send(c, to.from, message{delay: 5 * day}, to.account)
		}
	})
	ttl := a.addConsumer(a.amqp, "ttl", overAWeek, 0)
	a.addProducer([]client{a.rest, a.stomp}, ttl.from, message{ttl: 3 * day}, ttl.account)
}

func (a *applications) addDeadLetters() {
	a.app.createQueue("sqs-dead", object{"MessageRetentionPeriod": "1209600"})
	a.app.createQueue("sqs-failing", object{"RedrivePolicy": toJSON(object{"deadLetterTargetArn": queueARN("sqs-dead"), "maxReceiveCount": 2})})
	for _, c := range []struct {
		client         client
		source, target string
	}{{a.app, "sqs-failing", "sqs-dead"}, {a.rest, "failing", "DLQ.failing"}, {a.openWire, "poison", "ActiveMQ.DLQ"}} {
		source := a.addConsumer(c.client, c.source, regular, 0)
		source.fails, source.deadLetters = true, a.addConsumer(c.client, c.target, overAWeek, 0).account
		a.addProducer([]client{c.client}, source.from, message{}, source.account)
	}
	// These accounts have no retention, because an expired message must be readable as a dead letter.
	source := a.addConsumer(a.rest, "expiring", overAWeek, 0)
	source.deadLetters = a.addConsumer(a.rest, "expired", regular, 0).account
	a.addProducer([]client{a.rest}, source.from, message{}, source.account)
}

// addSNS subscribes 20 queues with body filters of 50 values, and one queue that is often full.
func (a *applications) addSNS() {
	topic := a.app.createTopic("orders")
	a.team.createQueue("team-dead", object{})
	a.teamDeadLetters = &account{name: "team-dead"}
	var accounts []*account
	add := func(queue string, attributes ...string) {
		added := a.addConsumer(a.team, queue, regular, 0).account
		added.deadLetters, accounts = a.teamDeadLetters, append(accounts, added)
		a.team.subscribe(topic, added, attributes...)
	}
	items := numbered("other", 180)
	for i, queue := range numbered("team-filter", 20) {
		values := numbered(fmt.Sprint("sku", i), 50)
		items = append(items, values[0])
		a.team.createQueue(queue, object{})
		add(queue, "FilterPolicyScope", "MessageBody", "FilterPolicy", toJSON(object{"items": values}))
	}
	if a.site.awsSecret != "" { // without an ACL, the subscriber may also write, so its full queue may refuse a publish
		add("team-full")
	}
	a.addConsumer(a.team, "team-dead", regular, 0).account = a.teamDeadLetters
	a.addProducer([]client{a.app}, topic, message{content: items}, accounts...)
}

func numbered(prefix string, n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint(prefix, "-", i))
	}
	return names
}

// fanOutLargeEnvelope publishes 250,000 bytes to 100 queues, and then deletes them to keep the rest of the month cheap.
func (a *applications) fanOutLargeEnvelope() {
	topic := a.app.createTopic("large")
	var accounts []*account
	for _, queue := range numbered("team-large", 100) {
		added := &account{name: queue, deadLetters: a.teamDeadLetters}
		a.team.createQueue(queue, object{})
		a.team.subscribe(topic, added)
		accounts = append(accounts, added)
	}
	a.send(a.app, topic, message{content: strings.Repeat("x", 250_000)}, accounts...)
	a.app.sns("DeleteTopic", url.Values{"TopicArn": {topic.topic}})
	for _, queue := range accounts {
		a.visit(&consumer{account: queue, client: a.team, from: address{name: queue.name}})
		a.team.sqs("DeleteQueue", object{"QueueUrl": queue.name})
	}
}

// runLongJobs makes JMS consumers work for hours before they acknowledge a message.
func (a *applications) runLongJobs() {
	jobs := &account{name: "jobs"}
	for _, c := range []client{a.openWire, a.amqp} {
		m := a.send(c, address{name: jobs.name}, message{}, jobs)
		var runs []string
		c.consume(address{name: jobs.name}, func(body string) bool {
			runs = append(runs, a.idPattern.FindString(body))
			if len(runs) == 1 {
				time.Sleep(2 * time.Hour)
			}
			return true
		})
		if !slices.Equal(runs, []string{m.id}) {
			a.site.t.Errorf("%T ran the jobs %q, want only %s", c, runs, m.id)
		}
		a.ledger.processed(jobs, m.id)
	}
}
