package stomp

import (
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	dest "github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

// A header that ActiveMQ, Artemis or RabbitMQ interprets must either take effect or be rejected with a reason. The
// functions in this file reject the headers that cannot take effect.

// routingTypeName is Artemis's header that says whether a SEND is for a queue or a topic.
const routingTypeName = "destination-type"

func unsupportedHeader(name, why string) *fault {
	return fail("Unsupported header", "'%.100s' is not supported: %s.", name, why)
}

// checkSendHeader rejects a SEND header if this sender may not use it, or if the broker cannot honor it for the
// destination d.
func (c *conn) checkSendHeader(h *frame.Header, d *destination) *fault {
	switch h.Name {
	case message.HeaderUserID:
		if h.Value != c.sender {
			return fail("Access refused", "'%s' is '%.100s', but the user is '%.100s'.", h.Name, h.Value, c.sender)
		}
	case "persistent":
		return parseBool(new(bool), h.Name, h.Value)
	case "_AMQ_LVQ_NAME":
		return unsupportedHeader(h.Name, "there are no last-value queues. Use 'retain' with a topic")
	case groupSeqName:
		if _, err := strconv.ParseInt(h.Value, 10, 64); err != nil {
			return invalidHeader(h.Name, h.Value, "a number")
		}
	case "transformation":
		return checkTransformation(h)
	case routingTypeName:
		return checkRoutingType(h, d)
	}
	return nil
}

// checkTransformation validates ActiveMQ's "transformation" header, which asks the broker to convert message bodies.
// LeaseMQ accepts only the two values that need no conversion: jms-byte (raw bytes) and jms-advisory-json (advisory
// messages are already JSON).
func checkTransformation(h *frame.Header) *fault {
	if strings.EqualFold(h.Value, "jms-byte") || strings.EqualFold(h.Value, "jms-advisory-json") {
		return nil
	}
	return unsupportedHeader(h.Name, "message bodies are never converted")
}

// checkRoutingType validates a header that gives an Artemis routing type. The value must be ANYCAST if the destination
// is a queue, and MULTICAST if it is a topic.
func checkRoutingType(h *frame.Header, d *destination) *fault {
	want := "ANYCAST"
	if d.kind == toTopic || d.kind == toTempTopic {
		want = "MULTICAST"
	}
	if h.Value != want {
		return invalidHeader(h.Name, h.Value,
			want+" for this destination. Use the prefix /queue/ or /topic/ to choose the type")
	}
	return nil
}

// checkTarget fails if the message has queue arguments that do not suit the destination d.
func (c *conn) checkTarget(o *outgoing, d *destination) *fault {
	for i := range d.parts {
		if bad := c.checkTarget(o, &d.parts[i]); bad != nil {
			return bad
		}
	}
	switch args := o.args; {
	case d.kind == toMany:
	case args != nil && (args.configuresQueue() || args.expires > 0) && !slices.ContainsFunc(o.Targets, isStoredQueue):
		return fail("Unsupported header", "A SEND to a topic or temporary queue cannot have queue arguments. "+
			"To make a message expire, use 'expiration'.")
	case d.kind == toQueue:
		return c.checkArguments(d.queue, args)
	}
	return nil
}

func isStoredQueue(t dest.Target) bool { return t.Queue != "" && !t.Temporary }

// configuresQueue reports whether any argument changes how a queue treats its messages, as x-message-ttl does. It also
// returns true if any argument is invalid.
func (a *queueArguments) configuresQueue() bool {
	return a != nil && (a.bad != nil || a.retention > 0 || a.messages > 0 || a.bytes > 0 || a.needsStoredQueue())
}

// needsStoredQueue reports whether the arguments ask for something that a memory queue cannot do.
func (a *queueArguments) needsStoredQueue() bool {
	return a.rejects || a.priorities || a.deadLettered || a.deadLetterKey != "" || a.deliveries > 0
}

// checkArguments validates RabbitMQ queue arguments, such as x-max-length.
//
// Arguments never change an existing queue. As in RabbitMQ, an argument that contradicts an existing queue's settings
// is an error.
func (c *conn) checkArguments(queue string, a *queueArguments) *fault {
	hasSettings := a != nil && (a.configuresQueue() || a.expires != 0 || a.dropsOldest)
	switch {
	case !hasSettings:
		return nil
	case a.bad != nil:
		return a.bad
	case !a.deadLettered && (a.deadLetterKey != "" || a.deliveries > 0):
		return fail("Missing header",
			"'x-dead-letter-routing-key' and 'x-delivery-limit' need an empty 'x-dead-letter-exchange'.")
	}
	q, err := c.Client.Queue(c.Context(), queue)
	if err != nil {
		// There is no queue to compare the arguments with. If the queue is missing, the caller creates it. If the
		// lookup failed for another reason, the caller gets the same error when it uses the queue.
		return nil
	}
	var name string
	switch cfg := &q.Config; {
	case a.retention > 0 && a.retention != cfg.Retention:
		name = "x-message-ttl"
	case a.messages > 0 && a.messages != cfg.MaxMessages:
		name = "x-max-length"
	case a.bytes > 0 && a.bytes != cfg.MaxBytes:
		name = "x-max-length-bytes"
	case a.rejects && cfg.Overflow != settings.OverflowReject,
		a.dropsOldest && cfg.Overflow == settings.OverflowReject && (cfg.MaxMessages > 0 || cfg.MaxBytes > 0):
		name = "x-overflow"
	case a.priorities && cfg.Kind != settings.KindPriority:
		name = "x-max-priority"
	case a.expires > 0 && a.expires != cfg.IdleExpiry:
		name = "x-expires"
	case a.exchange != "":
		name = "x-dead-letter-exchange"
	case a.deadLettered && a.deadLetterKey != cfg.Redelivery.DeadLetterQueue:
		name = "x-dead-letter-routing-key"
	case a.deliveries > 0 && a.deliveries != cfg.Redelivery.MaxReceives:
		name = "x-delivery-limit"
	default:
		return nil
	}
	return fail("precondition_failed",
		"'%s' differs from the setting of the existing queue '%.200s'. Omit the header or change the queue.",
		name, queue)
}

// checkSubscribeHeader rejects a SUBSCRIBE header that the broker cannot honor for the destination d. A header that
// ActiveMQ ignores gets only a warning.
func (c *conn) checkSubscribeHeader(h *frame.Header, d *destination) *fault {
	topic := d.kind == toTopic || d.kind == toTempTopic
	switch h.Name {
	case "transformation":
		return checkTransformation(h)
	case "subscription-type":
		return checkRoutingType(h, d)
	case "durable", "persistent":
		if (d.kind == toTemp || d.kind == toTempTopic) && isTrue(h.Value) {
			return unsupportedHeader(h.Name, "a temporary destination ends with its connection")
		}
		return parseBool(new(bool), h.Name, h.Value)
	case "auto-delete", "activemq.retroactive", "activemq.dispatchAsync":
		return parseBool(new(bool), h.Name, h.Value)
	case "x-queue-name":
		if d.kind != toTopic && h.Value != d.queue {
			return unsupportedHeader(h.Name, "it applies only to topics")
		}
	case "activemq.maximumPendingMessageLimit":
		if !topic {
			c.WarnIgnoredOption(h.Name)
			h.Value = "0" // or it would limit the queue's length
		}
	case "activemq.prefetchSize", "activemq.noLocal", "activemq.exclusive", "activemq.priority",
		"activemq.subscriptionName":
	default:
		if strings.HasPrefix(h.Name, "x-stream-") && h.Value != "" { // RabbitMQ ignores an empty value
			return unsupportedHeader(h.Name, "there are no streams")
		}
		if strings.HasPrefix(h.Name, "activemq.") {
			c.WarnIgnoredOption(h.Name)
		}
	}
	return nil
}

// normalizeConsumerHeaders replaces ActiveMQ's alternative header names and values with the usual ones.
func normalizeConsumerHeaders(f *frame.Frame) {
	for i := range f.Headers {
		switch h := &f.Headers[i]; h.Name {
		case "activemq.selector", "activemq.browser":
			h.Name = strings.TrimPrefix(h.Name, "activemq.")
		case "activemq.prefetchSize":
			// In ActiveMQ, a prefetch of 0 makes the client poll for each message. STOMP has no way to poll, so use 1
			// instead.
			if h.Value == "0" {
				h.Value = "1"
			}
		case "activemq.subcriptionName": // ActiveMQ accepts this misspelling, and old clients send it
			h.Name = "activemq.subscriptionName"
		}
	}
}

// consumerOption starts the destination options that apply to a subscription.
const consumerOption = "consumer."

// addDestinationOptions converts ActiveMQ's destination options to headers and appends them to f. The options follow
// the destination's name, as in "/queue/q?consumer.prefetchSize=1". They are decoded as the Java client decodes them,
// which skips the options that are not for consumers.
func addDestinationOptions(f *frame.Frame, text string) {
	// At most maxOptions options become headers. The text of any further options stays part of the last option's value.
	const maxOptions = 16
	_, options := cutOptions(text)
	for _, option := range strings.SplitN(options, "&", maxOptions) {
		if option, ok := strings.CutPrefix(option, consumerOption); ok {
			name, value, _ := strings.Cut(option, "=")
			unescaped := match.Unescape(strings.ReplaceAll(value, "+", " "))
			f.Headers = append(f.Headers, frame.Header{Name: "activemq." + name, Value: unescaped})
		}
	}
}

// rejectForeignSyntax rejects queue names that have a special meaning in ActiveMQ. Treating one as an ordinary name
// would store messages where no consumer expects them.
func rejectForeignSyntax(client *core.Client, text, name string) *fault {
	switch {
	case strings.HasPrefix(name, dest.StatisticsPrefix):
		return fail("Invalid destination", "'%.300s' only accepts requests for statistics.", text)
	case dest.HasQueueWildcards(client, name):
		return fail("Invalid destination", "'%.300s' contains wildcards, which are allowed only for topics. "+
			"For an existing queue of that name, use /amq/queue/NAME.", text)
	}
	return nil
}
