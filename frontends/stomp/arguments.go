package stomp

import (
	"maps"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
)

// maxDeliveries is the default and maximum number of deliveries before a message is dead-lettered. RabbitMQ allows
// unlimited deliveries, but here a queue with a dead-letter queue must have a limit.
const maxDeliveries = 1000

// queueArguments holds RabbitMQ's queue arguments, such as x-dead-letter-exchange, parsed from a frame's headers. They
// are ignored if the queue already exists.
type queueArguments struct {
	retention     time.Duration // 0 if not set
	messages      int64
	bytes         int64
	rejects       bool // on overflow, reject new messages instead of dropping the oldest
	priorities    bool
	exchange      string // dead-letter exchange
	deadLettered  bool   // x-dead-letter-exchange is present
	deadLetterKey string
	deliveries    int
	autoDelete    bool
	bad           *fault // the error for the first invalid argument, or nil
}

// autoDelete is the attribute that marks a queue for deletion when its last consumer leaves.
const autoDelete = "stomp.auto-delete"

// isArgument reports whether a header is one of RabbitMQ's settings for a new queue.
func isArgument(name string) bool {
	switch name {
	case "x-message-ttl", "x-max-length", "x-max-length-bytes", "x-overflow", "x-max-priority", "x-expires", "x-queue-type",
		"x-dead-letter-exchange", "x-dead-letter-routing-key", "x-delivery-limit", "auto-delete":
		return true
	}
	return false
}

// with sets one argument and returns the updated arguments. If the receiver is nil, it allocates them first.
func (a *queueArguments) with(name, value string) *queueArguments {
	if a == nil {
		a = new(queueArguments)
	}
	a.set(name, value)
	return a
}

func (a *queueArguments) set(name, value string) {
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
		a.refuse(fail("Unsupported header", "'%s' is not supported: queues do not expire.", name))
	}
}

func (a *queueArguments) refuse(f *fault) {
	if a.bad == nil {
		a.bad = f
	}
}

func (a *queueArguments) number(name, value string) int64 {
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

// apply copies the settings that the client requested in headers to a new queue's configuration.
func (a *queueArguments) apply(client *core.Client, queue string, cfg *core.QueueConfig) error {
	switch {
	case a == nil:
		return nil
	case a.bad != nil:
		return a.bad
	case a.deadLettered && (a.exchange != "" || !validName(a.deadLetterKey) || client.ReservedQueue(a.deadLetterKey) || a.deadLetterKey == queue):
		return fail("Unsupported header", "'x-dead-letter-exchange' must be empty, and 'x-dead-letter-routing-key' must name another queue.")
	case a.priorities && cfg.Kind == core.KindFIFO:
		return fail("Unsupported header", "FIFO queues do not support priorities.")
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
