package stomp

import (
	"maps"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
)

// maxDeliveries is how often a message is delivered before it is dead-lettered if a
// client does not say: RabbitMQ has no bound, and the core needs one.
const maxDeliveries = 1000

// arguments are what a frame says, in the words of RabbitMQ, of a queue that it may
// create. A queue that is there stays as it is.
type arguments struct {
	retention     time.Duration // 0: not said
	messages      int64
	bytes         int64
	rejects       bool // what is too much; else the oldest goes
	priorities    bool
	exchange      string // of dead letters
	deadLettered  bool   // exchange is said
	deadLetterKey string
	deliveries    int
	autoDelete    bool
	bad           *fault // why no queue can be as it was asked for
}

// autoDelete is the attribute of a queue that goes with the last of its consumers.
const autoDelete = "stomp.auto-delete"

// isArgument tells whether a header is one of a queue's.
func isArgument(name string) bool {
	switch name {
	case "x-message-ttl", "x-max-length", "x-max-length-bytes", "x-overflow", "x-max-priority", "x-expires", "x-queue-type",
		"x-dead-letter-exchange", "x-dead-letter-routing-key", "x-delivery-limit", "auto-delete":
		return true
	}
	return false
}

// with returns a, or new ones if it is nil, with a header that isArgument.
func (a *arguments) with(name, value string) *arguments {
	if a == nil {
		a = new(arguments)
	}
	a.set(name, value)
	return a
}

func (a *arguments) set(name, value string) {
	switch name {
	case "x-message-ttl":
		a.retention = max(milliseconds(a.number(name, value)), time.Millisecond)
	case "x-max-length":
		a.messages = a.number(name, value)
	case "x-max-length-bytes":
		a.bytes = a.number(name, value)
	case "x-overflow":
		a.rejects = value == "reject-publish"
		if !a.rejects && value != "drop-head" {
			a.refuse(invalidHeader(name, value, "drop-head or reject-publish"))
		}
	case "x-max-priority":
		a.priorities = a.number(name, value) > 0
	case "x-dead-letter-exchange":
		a.exchange, a.deadLettered = value, true
	case "x-dead-letter-routing-key":
		a.deadLetterKey = value
	case "x-delivery-limit":
		a.deliveries = int(min(a.number(name, value)+1, maxDeliveries))
	case "x-queue-type":
		if value != "classic" && value != "quorum" {
			a.refuse(invalidHeader(name, value, "classic or quorum"))
		}
	case "auto-delete":
		a.autoDelete = isTrue(value)
	case "x-expires":
		a.refuse(fail("Unsupported header", "'%s' is not supported: queues stay until they are deleted.", name))
	}
}

func (a *arguments) refuse(f *fault) {
	if a.bad == nil {
		a.bad = f
	}
}

func (a *arguments) number(name, value string) int64 {
	n, err := strconv.ParseInt(strings.TrimSpace(value), 10, 64)
	if err != nil || n < 0 {
		a.refuse(invalidHeader(name, value, "a number"))
		return 0
	}
	return min(n, 1<<53)
}

func setAttribute(cfg *core.QueueConfig, name, value string) {
	cfg.Attributes = maps.Clone(cfg.Attributes)
	if cfg.Attributes == nil {
		cfg.Attributes = make(map[string]string)
	}
	cfg.Attributes[name] = value
}

// apply changes the configuration of a new queue to what was asked for.
func (a *arguments) apply(queue string, cfg *core.QueueConfig) error {
	switch {
	case a == nil:
		return nil
	case a.bad != nil:
		return a.bad
	case a.deadLettered && (a.exchange != "" || !validName(a.deadLetterKey) || core.ReservedQueue(a.deadLetterKey) || a.deadLetterKey == queue):
		return fail("Unsupported header", "Dead letters go to another queue: 'x-dead-letter-exchange' must be empty, and 'x-dead-letter-routing-key' its name.")
	case a.priorities && cfg.Kind == core.KindFIFO:
		return fail("Unsupported header", "A FIFO queue has no priorities.")
	case a.priorities:
		cfg.Kind = core.KindPriority
	}
	if a.autoDelete {
		setAttribute(cfg, autoDelete, "true")
	}
	if a.retention > 0 {
		cfg.Retention = a.retention
	}
	if a.messages > 0 || a.bytes > 0 {
		cfg.MaxMessages, cfg.MaxBytes, cfg.Overflow = a.messages, a.bytes, core.OverflowDropOldest
		if a.rejects {
			cfg.Overflow = core.OverflowReject
		}
	}
	if a.deadLettered {
		cfg.Redelivery.DeadLetterQueue, cfg.Redelivery.MaxReceives, cfg.ExpiredToDLQ = a.deadLetterKey, maxDeliveries, true
		if a.deliveries > 0 {
			cfg.Redelivery.MaxReceives = a.deliveries
		}
	}
	return nil
}
