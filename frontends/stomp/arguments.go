package stomp

import (
	"cmp"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	dest "github.com/leasemq/broker/frontends/destination"
)

// maxDeliveries is the default and maximum number of deliveries before a message is dead-lettered. RabbitMQ allows
// unlimited deliveries, but LeaseMQ requires a limit on every queue that has a dead-letter queue.
const maxDeliveries = 1000

// reconnectGrace is how long an auto-delete queue is kept after a restart or failover, to give its consumers time to
// reconnect.
const reconnectGrace = 30 * time.Second

// maxExpires caps the x-expires header at the largest value of the idle_expiry setting.
const maxExpires = 3650 * 24 * time.Hour

// queueArguments holds RabbitMQ's queue arguments, such as x-dead-letter-exchange, parsed from a frame's headers. The
// arguments never change an existing queue.
type queueArguments struct {
	retention     time.Duration // 0 if not set
	messages      int64
	bytes         int64
	rejects       bool // on overflow, reject new messages instead of dropping the oldest
	dropsOldest   bool // the client sent x-overflow:drop-head, which drops the oldest message
	priorities    bool
	exchange      string // dead-letter exchange
	deadLettered  bool   // x-dead-letter-exchange is present
	deadLetterKey string
	deliveries    int
	autoDelete    bool
	expires       time.Duration // 0 if not set
	// orphanExpiry is how long an auto-delete queue is kept after a restart if no consumer reconnects. With 0, the
	// queue is kept indefinitely.
	orphanExpiry time.Duration
	explicit     []string // names of the queue settings that were given in headers
	bad          *fault   // the error for the first invalid argument, or nil
}

// isArgument reports whether a header is one of RabbitMQ's settings for a new queue.
func isArgument(name string) bool {
	switch name {
	case "x-message-ttl", "x-max-length", "x-max-length-bytes", "x-overflow", "x-max-priority", "x-expires",
		"x-queue-type",
		"x-dead-letter-exchange", "x-dead-letter-routing-key", "x-delivery-limit", "auto-delete", "x-max-age":
		return true
	}
	return false
}

// settingOf returns the queue setting that corresponds to a header, such as "retention" for x-message-ttl. The caller
// marks that setting as explicit, so that policies cannot override it. The result is "" if the header makes no setting
// explicit.
func settingOf(header string) string {
	return map[string]string{
		"x-message-ttl":             "retention",
		"x-max-length":              "max_messages",
		"x-max-length-bytes":        "max_size",
		"x-overflow":                "overflow",
		"x-max-priority":            "priority",
		"x-dead-letter-routing-key": "dead_letter.queue",
	}[header]
}

// with records the header name:value as a queue argument in a, and returns a. If a is nil, with allocates and returns a
// new queueArguments.
func (a *queueArguments) with(name, value string) *queueArguments {
	if a == nil {
		a = new(queueArguments)
	}
	a.set(name, value)
	if key := settingOf(name); key != "" {
		a.explicit = append(a.explicit, key)
	}
	return a
}

func (a *queueArguments) set(name, value string) {
	switch name {
	case "x-message-ttl":
		a.retention = max(milliseconds(a.number(name, value)), settings.RetentionImmediate)
	case "x-max-length":
		a.messages = a.limit(name, value)
	case "x-max-length-bytes":
		a.bytes = a.limit(name, value)
	case "x-overflow":
		a.rejects = value == "reject-publish"
		a.dropsOldest = value == "drop-head"
		if !a.rejects && !a.dropsOldest {
			a.refuse(invalidHeader(name, value, "drop-head or reject-publish"))
		}
	case "x-max-priority":
		a.priorities = a.number(name, value) > 0
	case "x-dead-letter-exchange":
		a.exchange = value
		a.deadLettered = true
	case "x-dead-letter-routing-key":
		a.deadLetterKey = value
	case "x-delivery-limit":
		a.deliveries = int(min(a.number(name, value)+1, maxDeliveries))
	case "x-max-age":
		a.refuse(unsupportedHeader(name, "there are no streams. Use 'x-message-ttl'"))
	case "x-queue-type":
		if value != "classic" && value != "quorum" {
			a.refuse(invalidHeader(name, value, "classic or quorum"))
		}
	case "auto-delete":
		a.refuse(parseBool(&a.autoDelete, name, value))
	case "x-expires":
		if a.expires = min(milliseconds(a.number(name, value)), maxExpires); a.expires == 0 {
			a.refuse(invalidHeader(name, value, "a positive number of milliseconds"))
		}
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

// limit parses a header that limits a queue's size, such as x-max-length. It rejects 0, because RabbitMQ clients use 0
// for a queue that can hold nothing, whereas the core would treat 0 as unlimited.
func (a *queueArguments) limit(name, value string) int64 {
	n := a.number(name, value)
	if n == 0 {
		a.refuse(invalidHeader(name, value, "at least 1"))
	}
	return n
}

// applyToMemory applies the arguments to cfg, which configures the memory queue of a non-durable topic subscription.
// The engine caps the requested limits at those of a policy, or else at the defaults.
func (a *queueArguments) applyToMemory(cfg *settings.QueueConfig) error {
	switch {
	case a == nil:
		return nil
	case a.bad != nil:
		return a.bad
	case a.needsStoredQueue():
		return fail("Unsupported header",
			"Priorities, dead-lettering and 'reject-publish' need a queue or a durable subscription.")
	}
	if a.messages > 0 || a.bytes > 0 || a.dropsOldest {
		cfg.Overflow = settings.OverflowDropOldest
	}
	if cfg.Exceeded(a.messages, a.bytes) {
		cfg.Defaults = new(*cfg)
	}
	cfg.SetExplicit(a.explicit...)
	if a.retention > 0 {
		cfg.Retention = a.retention
	}
	if a.messages > 0 {
		cfg.MaxMessages = a.messages
	}
	if a.bytes > 0 {
		cfg.MaxBytes = a.bytes
	}
	return nil
}

// forQueue returns a function that applies the arguments to a new stored queue.
func (a *queueArguments) forQueue(client *core.Client) dest.ConfigureFunc {
	return func(queue string, cfg *settings.QueueConfig) error { return a.apply(client, queue, cfg) }
}

// apply copies the settings that the client requested in headers to a new queue's configuration.
func (a *queueArguments) apply(client *core.Client, queue string, cfg *settings.QueueConfig) error {
	if a == nil {
		return nil
	}
	switch target := settings.DeadLetterName(a.deadLetterKey, queue); {
	case a.bad != nil:
		return a.bad
	case a.deadLettered &&
		(a.exchange != "" || !settings.ValidQueueName(target) || client.ReservedQueue(target) || target == queue):
		return fail("Unsupported header",
			"'x-dead-letter-exchange' must be empty, and 'x-dead-letter-routing-key' must name another queue.")
	case a.priorities && cfg.Kind == settings.KindFIFO:
		return fail("Unsupported header", "FIFO queues do not support priorities.")
	case a.priorities:
		cfg.Kind = settings.KindPriority
	}
	if a.autoDelete {
		dest.SetAttribute(cfg, dest.AutoDeleteAttribute, "true")
		cfg.OrphanExpiry = a.orphanExpiry
	}
	if a.expires > 0 {
		cfg.IdleExpiry = a.expires
		cfg.DiscardIdle = true
		cfg.SetExplicit("idle_expiry")
	}
	cfg.SetExplicit(a.explicit...)
	if a.retention > 0 {
		cfg.Retention = a.retention
	}
	if a.messages > 0 || a.bytes > 0 || a.dropsOldest {
		cfg.MaxMessages = cmp.Or(a.messages, cfg.MaxMessages)
		cfg.MaxBytes = cmp.Or(a.bytes, cfg.MaxBytes)
		cfg.Overflow = settings.OverflowDropOldest
	}
	if a.rejects {
		cfg.Overflow = settings.OverflowReject
	}
	if a.deadLettered {
		cfg.Redelivery.DeadLetterQueue = a.deadLetterKey
		cfg.Redelivery.MaxReceives = maxDeliveries
		cfg.ExpiredToDLQ = true
		cfg.Redelivery.ClientTarget = a.deadLetterKey
		if a.deliveries > 0 {
			cfg.Redelivery.MaxReceives = a.deliveries
		}
	}
	return nil
}
