package mosquitto

import (
	"cmp"
	"strings"
	"time"

	"github.com/leasemq/broker/cmd/cli/internal/notes"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/internal/node"
)

// The bounds of LeaseMQ's settings.
const (
	maxReceiveMaximum = 32767
	maxConnections    = 1_000_000
	maxKeepAlive      = 65535 // seconds
	maxSessionExpiry  = 366 * day
	minMessageBytes   = 1 << 10
	maxMessageBytes   = 100 << 20
)

// The default limits of a persistent session.
const (
	sessionMessages = 1_000_000
	sessionBytes    = 1 << 30
)

// minBridgeMessages matches a session's separate buffer for QoS 0. A bridge has one queue for all messages, so a lower limit
// would drop the bursts that Mosquitto forwards without queuing them.
const minBridgeMessages = 100_000

const day = 24 * time.Hour

// limit returns the value of a limit within the given bounds, and notes if it had to change. No limit gives the upper bound.
func (c *converter) limit(d directive, low, high int64) int64 {
	n := c.number(d)
	if n <= 0 {
		return high
	}
	bounded := min(max(n, low), high)
	if bounded != n {
		c.note(d, notes.Changed, "the nearest possible value is %d", bounded)
	}
	return bounded
}

func (c *converter) convertLimits(open []*listener) {
	global := &c.setup.global
	if d := global.get("max_inflight_messages"); d.present() {
		c.set(d, "mqtt.receive_maximum", c.limit(d, 1, maxReceiveMaximum))
	}
	if d := global.get("max_keepalive"); c.number(d) > 0 {
		c.set(d, "mqtt.max_keep_alive", time.Duration(c.limit(d, 1, maxKeepAlive))*time.Second)
		c.note(d, notes.Changed, "it applies only to MQTT 5 clients")
	}
	if d := global.get("persistent_client_expiration"); d.present() {
		c.convertSessionExpiry(d)
	}
	c.convertConnectionLimits(open)
	if d := global.get("max_queued_messages", "max_queued_bytes"); d.present() {
		c.addPolicy(d, configs.Policy{Match: "mqtt/#", ApplyTo: []string{"durable"}, Queue: c.queueLimits()})
	}
}

func (c *converter) convertSessionExpiry(d directive) {
	units := map[string]time.Duration{"s": time.Second, "h": time.Hour, "d": day, "w": 7 * day, "m": 30 * day, "y": 365 * day}
	n := c.number(d)
	unit := units[strings.TrimLeft(d.word(0), "0123456789")]
	switch {
	case unit == 0 || n <= 0:
		c.refuse(d, "invalid value %.32q: use a number followed by h, d, w, m or y", d.word(0))
	case n > int64(maxSessionExpiry/unit):
		c.note(d, notes.Changed, "sessions never expire, because the longest expiry is 366 days")
	default:
		c.set(d, "mqtt.session_expiry", time.Duration(n)*unit)
	}
}

// convertConnectionLimits gives every listener the lowest limit of any.
func (c *converter) convertConnectionLimits(open []*listener) {
	var from directive
	var lowest int64
	for _, l := range open {
		d := l.get("max_connections")
		if n := c.limit(d, 1, maxConnections); d.present() && (lowest == 0 || n < lowest) {
			from = d
			lowest = n
		}
	}
	if !from.present() {
		return
	}
	c.set(from, "mqtt.max_connections", lowest)
	if len(open) > 1 && lowest < maxConnections {
		c.note(from, notes.Changed, "every listener gets this limit")
	}
}

// queueLimits converts max_queued_messages and max_queued_bytes. A field is nil if its directive is absent, and zero
// if the directive sets no limit.
func (c *converter) queueLimits() configs.Queue {
	limit := func(name string) *int64 {
		d := c.setup.global.get(name)
		if !d.present() {
			return nil
		}
		n := max(c.number(d), 0)
		if n > 0 {
			c.note(d, notes.Changed, "a full queue drops its oldest messages, not the newest")
		}
		return &n
	}
	return configs.Queue{MaxMessages: limit("max_queued_messages"), MaxSize: limit("max_queued_bytes")}
}

// limitBridgeQueues gives the queues of outgoing links the limits of a session, because they have none of their own. The
// policy also covers the queue that a removed topic line leaves behind.
func (c *converter) limitBridgeQueues() {
	q := c.queueLimits()
	q.MaxMessages = cmp.Or(q.MaxMessages, new(int64(sessionMessages)))
	q.MaxSize = cmp.Or(q.MaxSize, new(int64(sessionBytes)))
	q.Overflow = "drop-oldest"
	if n := *q.MaxMessages; n > 0 && n < minBridgeMessages {
		q.MaxMessages = new(int64(minBridgeMessages))
		if len(c.setup.connections) > 0 {
			c.note(c.setup.global.get("max_queued_messages"), notes.Changed,
				"a bridge queues up to %d messages, because those with QoS 0 count too", minBridgeMessages)
		}
	}
	c.addPolicy(c.main, configs.Policy{Match: "bridge.*.out-*", ApplyTo: []string{"queues"}, Queue: q})
}

func (c *converter) addPolicy(from directive, p configs.Policy) {
	c.out.Config.Policies = append(c.out.Config.Policies, p)
	c.out.SetOrigin("policies", from.origin())
}

// convertMessageSize needs the final value of node.memory_limit.
func (c *converter) convertMessageSize() {
	var from directive
	for _, name := range []string{"message_size_limit", "max_packet_size"} {
		d := c.setup.global.get(name)
		if n := c.number(d); n > 0 && (!from.present() || n < c.number(from)) {
			from = d
		}
	}
	if from.present() && !c.overridden("max_message_size") {
		largest := min(maxMessageBytes, node.LargestMessageSize(c.out.Config.Node))
		c.set(from, "max_message_size", c.limit(from, minMessageBytes, largest))
	}
}
