package promise

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// choosers names the party who chose each kind of discard. A default of the broker does not count as a choice.
var choosers = map[discard.Reason]string{
	discard.Expired:           "the sender, with a time to live",
	discard.Overflow:          "the author of a limit, or a receiver that does not acknowledge; others are disconnected",
	discard.Rejected:          "the receiver",
	discard.MaxReceives:       "the user who limited the attempts without a dead-letter queue",
	discard.TooLarge:          "the user who gave the queue or subscriber a size limit",
	discard.NoQueue:           "the user who deleted the queue that a rule, subscription or reply address names",
	discard.Denied:            "the operator, with the ACL",
	discard.Refused:           "the sender, with a publish that its protocol cannot refuse",
	discard.Purged:            "the user who purged the queue",
	discard.QueueDeleted:      "the user who deleted the queue or gave it an expiry",
	discard.SubscriptionEnded: "the receiver, with a destination that ends with its connection",
	discard.Deleted:           "the operator",
	discard.Retention:         "the user who set a retention, or created the queue under the rules of SQS",
	discard.TooManyAttributes: "the subscriber, with raw delivery under the rules of SNS",
}

func TestSomeoneChoseEveryDiscard(t *testing.T) {
	for reason := range discard.NumReasons {
		if choosers[reason] == "" {
			t.Errorf("add the party who chooses the discard reason %q to choosers", reason)
		}
	}
}

// A row is one kind of destination on one protocol.
type row struct {
	name string
	kind kind
	open func(*testing.T) route
}

// kind is the guarantee of a destination.
type kind int

const (
	// stored keeps every message, in order, for a receiver that is slow or absent.
	stored kind = iota
	// unordered is like stored, but promises no order.
	unordered
	// subscription is in memory. It keeps the order, and ends its receiver's connection rather than skip a message.
	subscription
	// temporary is like subscription, but may refuse the sender instead.
	temporary
)

func rows() []row {
	const durable = "activemq.subscriptionName"
	return []row{
		{"queue/SQS", unordered, sqsQueue("q")},
		{"queue/STOMP", stored, stomp("/queue/q")},
		{"queue/MQTT", unordered, mqttQueue("q")},
		{"queue/OpenWire", stored, openWireQueue("q")},
		{"queue/AMQP", stored, amqp("q", 0)},

		{"FIFO queue/SQS", stored, sqsQueue("q.fifo")},
		{"FIFO queue/STOMP", stored, stomp("/queue/q.fifo")},
		{"FIFO queue/MQTT", stored, mqttQueue("q.fifo")},
		{"FIFO queue/OpenWire", stored, openWireQueue("q.fifo")},
		{"FIFO queue/AMQP", stored, amqp("q.fifo", 0)},

		{"durable subscription/STOMP", stored, stomp("/topic/t", durable, "s")},
		{"durable subscription/STOMP as in RabbitMQ", stored, stomp("/topic/t", "durable", "true", "auto-delete", "false")},
		{"durable subscription/OpenWire", stored, openWireTopic("s")},
		{"durable subscription/AMQP", stored, amqp("topic://t", 2)},

		{"non-durable subscription/STOMP", subscription, stomp("/topic/t")},
		{"non-durable subscription/OpenWire", subscription, openWireTopic("")},
		{"non-durable subscription/AMQP", subscription, amqp("topic://t", 0)},

		{"temporary queue/STOMP", temporary, stompTemporary},
		{"temporary queue/OpenWire", temporary, openWireTemporary},
		{"temporary queue/AMQP", temporary, amqpTemporary},

		{"session/persistent", stored, mqtt("t", persistent)},
		{"session/clean", subscription, mqtt("t", clean)},

		{"shared group/MQTT", unordered, mqtt("$share/g/t", persistent)},
		{"shared group/virtual topic", stored, virtualTopic},

		{"SNS subscription/queue", unordered, snsQueue("")},
		{"SNS subscription/FIFO queue", stored, snsQueue(".fifo")},
		{"SNS subscription/HTTP", unordered, snsEndpoint},

		{"bridge link/AMQP queue out", stored, bridge("amqp", "out", "queue")},
		{"bridge link/AMQP queue in", stored, bridge("amqp", "in", "queue")},
		{"bridge link/AMQP topic out", stored, bridge("amqp", "out", "topic")},
		{"bridge link/MQTT out", stored, bridge("mqtt", "out", "topic")},
		{"bridge link/MQTT in", stored, bridge("mqtt", "in", "topic")},
		{"bridge link/SQS out", unordered, bridge("sqs", "out", "queue")},
		{"bridge link/SQS in", unordered, bridge("sqs", "in", "queue")},
	}
}

// A route leads from a sender to a destination.
type route struct {
	nodes []*harness.Node
	// send waits for the confirmation. It is not called before the first call of attach.
	send func(body string) error
	// attach connects the receiver, which creates the destination or resumes it.
	attach func() receiver
}

// A receiver acknowledges each message that the application takes.
type receiver struct {
	next  func() (body string, err error)
	leave func()
}

// A load is a series of numbered messages.
type load struct{ count, bytes int }

var (
	lightLoad = load{40, 1000}
	// overflowingLoad exceeds the capacity of a destination in memory, even while its receiver takes messages.
	overflowingLoad = load{96, 2_000_000}
	// heavyLoad has the largest messages that every stored destination accepts.
	heavyLoad = load{96, 1_000_000}
	// hugeLoad exceeds 1 GiB.
	hugeLoad = load{72, 15 << 20}
)

func (l load) body(i int) string { return fmt.Sprintf("%06d", i) + strings.Repeat("x", l.bytes-6) }

// TestConfirmedMessagesArrive lets a sender outrun a receiver that acknowledges. Each confirmed message must then arrive,
// unless the sender was refused or the receiver was disconnected.
func TestConfirmedMessagesArrive(t *testing.T) {
	storedLoad := tier.Size(t, lightLoad, heavyLoad)
	for _, r := range rows() {
		if r.inMemory() {
			t.Run(r.name+"/slow", func(t *testing.T) { r.run(t, overflowingLoad, slow) })
			continue
		}
		t.Run(r.name+"/slow", func(t *testing.T) { r.run(t, lightLoad, slow) })
		t.Run(r.name+"/absent", func(t *testing.T) { r.run(t, storedLoad, absent) })
	}
}

func TestOfflineMQTTClientsGetAHugeBacklog(t *testing.T) {
	tier.Integration(t)
	for _, r := range rows() {
		if r.name == "session/persistent" || r.name == "shared group/MQTT" {
			t.Run(r.name, func(t *testing.T) { r.run(t, hugeLoad, absent) })
		}
	}
}

// pace is the behavior of the receiver while the sender works.
type pace int

const (
	absent pace = iota
	slow        // takes one message for every slowFactor that are sent
)

const (
	slowFactor  = 8
	maxSNSBytes = 256 << 10
)

func (r row) inMemory() bool { return r.kind == subscription || r.kind == temporary }

func (r row) run(t *testing.T, l load, p pace) {
	if strings.HasPrefix(r.name, "SNS") {
		l.bytes = min(l.bytes, maxSNSBytes)
	}
	route := r.open(t)
	got := &arrivals{t: t, load: l, from: route.attach(), ordered: r.kind != unordered}
	if p == absent {
		got.from.leave()
	}
	confirmed := 0
	for confirmed < l.count {
		if err := route.send(l.body(confirmed)); err != nil {
			if r.kind != temporary || timedOut(err) {
				t.Fatalf("send message %d: %v", confirmed, err)
			}
			t.Logf("the sender was refused after %d messages: %v", confirmed, err)
			break
		}
		confirmed++
		if p == slow {
			got.takeUntil(confirmed / slowFactor)
		}
	}
	if p == absent {
		got.from = route.attach()
	}
	r.checkDiscards(t, route) // first, so that a loss fails the test without a timeout
	got.takeUntil(confirmed)
	if got.ended != nil && (!r.inMemory() || timedOut(got.ended)) {
		t.Fatalf("%d of %d confirmed messages arrived: %v", len(got.numbers), confirmed, got.ended)
	}
	if got.ended != nil {
		t.Logf("the receiver was disconnected after %d of %d messages: %v", len(got.numbers), confirmed, got.ended)
	}
}

var discardCount = regexp.MustCompile(`(?m)^broker_messages_discarded_total\{.*reason="(\w+)".*\} ([1-9].*)$`)

// checkDiscards fails the test if a stored destination has discarded a message.
func (r row) checkDiscards(t *testing.T, route route) {
	if r.inMemory() {
		return
	}
	for _, n := range route.nodes {
		_, metrics, err := harness.Get(t, "http://"+n.Admin+"/metrics")
		must(t, err)
		for _, m := range discardCount.FindAllSubmatch(metrics, -1) {
			t.Fatalf("the broker discarded %s messages for the reason %q", m[2], m[1])
		}
	}
}

// arrivals checks the messages that a receiver gets. Duplicates are allowed.
type arrivals struct {
	t       *testing.T
	load    load
	from    receiver
	ordered bool
	numbers []int
	ended   error // why the receiver gets no more
}

// takeUntil receives until n different messages have arrived, or the receiver fails.
func (a *arrivals) takeUntil(n int) {
	for len(a.numbers) < n && a.ended == nil {
		var body string
		if body, a.ended = a.from.next(); a.ended != nil {
			return
		}
		i, err := strconv.Atoi(body[:min(len(body), 6)])
		switch {
		case err != nil || body != a.load.body(i):
			a.t.Fatalf("received a message that was not sent: %.20q, %d bytes", body, len(body))
		case slices.Contains(a.numbers, i):
		case a.ordered && i != len(a.numbers):
			a.t.Fatalf("received message %d instead of %d, without an error", i, len(a.numbers))
		default:
			a.numbers = append(a.numbers, i)
		}
	}
}
