// Package combinations tests that delivery features work together, with every protocol as sender and as receiver.
//
// Each scenario (scenario_test.go) sends and consumes messages through the real frontends, in one process and with fake
// time. A reference model (model_test.go) checks every delivery. The broker must either behave as the model says, or
// refuse the combination with a reason. The refusals are listed in docs/reference/combinations.md, which -update regenerates.
//
// SNS and triggers need a broker process; see services_test.go.
//
// To test a new protocol, write a driver and add it to the function drivers.
package combinations

import (
	"fmt"
	"strings"
	"time"

	"github.com/leasemq/broker/configs"
)

// features is a set of the constants below.
type features uint32

const (
	fifo features = 1 << iota
	priority
	groups
	selectors
	exclusive
	consumerPriority
	prefetch0
	prefetch1
	delay
	queueDelay
	expiry
	retention
	redelivery
	deadLetters
	transactions
	sizeLimits
	temporary
	durable
	partitions
	history
	deliveryRate
	schedules
	// otherShard means that the queue is on shard 0, and that some clients connect to shard 1. It is paired only with
	// the features that need shard 0.
	otherShard
)

var featureNames = []string{
	"FIFO", "priority", "groups", "selectors", "exclusive consumers", "consumer priority", "prefetch 0", "prefetch 1",
	"message delay", "queue delay", "time to live", "retention", "redelivery", "dead letters", "transactions", "size limits",
	"temporary queues", "durable subscriptions", "partitions", "history", "delivery rate", "schedules", "other shards",
}

// has reports whether f includes all of the given features.
func (f features) has(all features) bool { return f&all == all }

func (f features) String() string {
	var names []string
	for i, name := range featureNames {
		if f.has(1 << i) {
			names = append(names, name)
		}
	}
	return strings.Join(names, " + ")
}

// The values of the features' settings.
const (
	messageDelay    = 3 * time.Second
	defaultDelay    = 2 * time.Second
	timeToLive      = 5 * time.Second
	retentionPeriod = 7 * time.Second
	redeliveryDelay = time.Second // doubles after each failure
	maxReceives     = 6           // enough to make a poison message
	maxMessages     = 8
	maxMessageSize  = 1024
	ratePerSecond   = 4
	scheduleDelay   = 2500 * time.Millisecond // ends while a scenario waits, so that no send competes with the run
	schedulePeriod  = 5 * time.Minute         // longer than a scenario takes before it waits for the second runs
	scheduleRepeats = 100
)

// destination returns a destination of the kind that the features need.
func (f features) destination(name string) destination {
	d := destination{name: name, temporary: f.has(temporary)}
	if f.has(durable) {
		d.topic = name
	}
	if f.has(fifo) {
		d.name += ".fifo"
	}
	return d
}

// policy returns the queue settings of the features, as an operator would configure them.
func (f features) policy(to destination) configs.Policy {
	p := configs.Policy{Match: to.name, ApplyTo: []string{"queues"}}
	switch {
	case f.has(temporary):
		p.Match, p.ApplyTo = ">", []string{"temporary"}
	case f.has(durable):
		p.Match, p.ApplyTo = to.topic, []string{"durable"}
	}
	if f.has(fifo) && !f.has(durable) { // a subscription's name makes it FIFO
		p.FIFO, p.ContentDedup, p.DedupScope = new(true), new(true), "group"
	}
	if f.has(priority) {
		p.Priority = new(true)
	}
	if f.has(queueDelay) {
		p.Delay = new(defaultDelay)
	}
	if f.has(retention) {
		p.Retention = new(retentionPeriod)
	}
	if f.has(redelivery) {
		p.Redelivery = configs.Redelivery{Delay: new(redeliveryDelay), Multiplier: new(2.0), AfterTimeout: new(true)}
	}
	if f.has(deadLetters) {
		p.DeadLetter = configs.DeadLetter{Queue: "dead-" + to.name, MaxReceives: new(maxReceives), Expired: new(true)}
	}
	if f.has(sizeLimits) {
		p.MaxMessages, p.MaxMessageSize, p.Overflow = new(int64(maxMessages)), new(int64(maxMessageSize)), "reject"
	}
	if f.has(partitions) {
		p.Shards = &configs.ShardSet{All: true}
	} else {
		f.addShardZeroSettings(&p.Queue)
	}
	return p
}

// ownSettings returns the settings of the queue itself. A policy would skip those that need shard 0, instead of failing.
func (f features) ownSettings(to destination) configs.Queue {
	q := configs.Queue{PublishTopic: to.topic}
	if f.has(partitions) && f&(history|deliveryRate) != 0 {
		q.Shards = &configs.ShardSet{All: true}
		f.addShardZeroSettings(&q)
	}
	return q
}

func (f features) addShardZeroSettings(q *configs.Queue) {
	if f.has(history) {
		q.History = new(time.Hour)
	}
	if f.has(deliveryRate) {
		q.DeliveryRate = new(fmt.Sprint(ratePerSecond, "/s"))
	}
}

func (f features) sharded() bool { return f.has(partitions) || f.has(otherShard) }

// message is what a sender sends.
type message struct {
	id           string
	group, color string // color is the property that selectors test
	priority     int    // 0 to send none
	delay, ttl   time.Duration
	oversized    bool
	repeats      bool // after its delay, scheduleRepeats times with schedulePeriod
	failures     int  // how often consumers reject the message before they accept it
	request      bool // create the connection's temporary queue, and name it as the reply address
}

// body returns the ID, with padding if the message is oversized.
func (m message) body() string {
	if m.oversized {
		return m.id + strings.Repeat(".", maxMessageSize)
	}
	return m.id
}

// message returns a scenario's message number i. The patterns have different lengths, so the features mix.
func (f features) message(i int) message {
	m := message{id: fmt.Sprint("m", i), oversized: f.has(sizeLimits) && i == 3}
	if f.has(groups) || f.has(fifo) {
		if m.group = []string{"a", "a", "b", "", "a", "b", "c"}[i%7]; m.group == "" && f.has(fifo) {
			m.group = "d"
		}
	}
	if f.has(selectors) {
		m.color = []string{"red", "red", "red", "blue"}[i%4]
	}
	if f.has(priority) {
		m.priority = []int{4, 7, 1, 4, 9}[i%5]
	}
	if f.has(delay) && i%3 == 1 {
		m.delay = messageDelay
	}
	if f.has(schedules) && (i%5 == 1 || i%5 == 2) {
		m.repeats = true
		m.delay = scheduleDelay
	}
	if f.has(expiry) && i%2 == 1 {
		m.ttl = timeToLive
	}
	if f.has(deadLetters) && (i == 0 || i == 10) {
		m.failures = maxReceives
	} else if (f.has(redelivery) || f.has(deadLetters)) && i%6 == 2 {
		m.failures = 2
	}
	return m
}

// options are what a consumer asks for.
type options struct {
	color     string // selects the messages of this color
	exclusive bool
	priority  int
	prefetch  int
}

func (o options) selector() string {
	if o.color == "" {
		return ""
	}
	return "color = '" + o.color + "'"
}

// consumers returns the options of a scenario's consumers, in the order in which they subscribe.
func (f features) consumers() []options {
	all := []options{{prefetch: 3}, {prefetch: 3}, {prefetch: 3}}
	for i := range all {
		o := &all[i]
		if f.has(selectors) {
			o.color = []string{"blue", "red", "red"}[i]
		}
		if f.has(consumerPriority) {
			o.priority = []int{0, 1, 5}[i]
		}
		o.exclusive = f.has(exclusive) && i > 0
		if f.has(prefetch0) {
			o.prefetch = 0
		}
		if f.has(prefetch1) && (!f.has(prefetch0) || i == 2) {
			o.prefetch = 1
		}
	}
	if f.has(durable) {
		return all[1:2] // a subscription has one consumer at a time
	}
	return all
}
