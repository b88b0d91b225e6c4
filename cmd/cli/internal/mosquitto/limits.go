package mosquitto

import (
	"cmp"
	"strings"
	"time"

	"github.com/leasemq/broker/cmd/cli/internal/notes"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/bridge"
	"github.com/leasemq/broker/node"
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

// The limits of queues.
const (
	defaultQueuedMessages = 1000 // Mosquitto's default
	// minSharedMessages matches a session's separate buffer for QoS 0. A bridge or $share group has one queue for all
	// messages, so a lower limit would drop the bursts that Mosquitto forwards without queuing them.
	minSharedMessages = 100_000
	// memoryParts divides the memory limit into that of one queue. A store in memory gets a quarter, including deleted
	// messages and compactions, which leaves room for about five full queues.
	memoryParts = 64
	// maxBridgeParts leaves each topic line of a bridge room for a burst or a large message.
	maxBridgeParts = 4
)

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

// convertQueueLimits bounds every stored queue that a subscriber or remote can leave behind. It needs the final values of
// storage.in_memory and node.memory_limit. The policies come last, so that those of other sources take precedence.
func (c *converter) convertQueueLimits() {
	count := c.setup.global.get("max_queued_messages")
	size := c.setup.global.get("max_queued_bytes")
	session := configs.Queue{
		MaxMessages: new(int64(defaultQueuedMessages)),
		MaxSize:     c.queueBytes(size),
		Overflow:    "drop-oldest", // Mosquitto drops too, and never blocks a publisher
	}
	if count.present() {
		session.MaxMessages = new(max(c.number(count), 0))
	}
	for _, d := range []directive{count, size} {
		if c.number(d) > 0 {
			c.note(d, notes.Changed, "a full queue drops its oldest messages, not the newest")
		}
	}

	shared := session
	if n := *session.MaxMessages; n > 0 && n < minSharedMessages {
		shared.MaxMessages = new(int64(minSharedMessages))
		if count.present() && len(c.setup.connections) > 0 {
			c.note(count, notes.Changed, "a bridge queues up to %d messages, because those with QoS 0 count too",
				minSharedMessages)
		}
	}
	link := shared // a link's queue has no limits of its own

	c.out.Config.Policies = append(c.out.Config.Policies,
		configs.Policy{Match: "mqtt/#", ApplyTo: []string{"durable"}, Queue: session},
		configs.Policy{Match: "share/#", ApplyTo: []string{"durable"}, Queue: shared},
	)
	c.divideBridgeLimits(link)
	// This also covers the queue that a removed topic line leaves behind.
	c.out.Config.Policies = append(c.out.Config.Policies,
		configs.Policy{Match: "bridge.*.out-*", ApplyTo: []string{"queues"}, Queue: link})
	if !c.overridden("policies") {
		c.out.SetOrigin("policies", cmp.Or(count, size, c.main).origin())
	}
}

// divideBridgeLimits lowers the size of the queues of a bridge with several outgoing topic lines, if the store is in
// memory. One unreachable remote fills all of them.
func (c *converter) divideBridgeLimits(link configs.Queue) {
	config, _ := c.out.Config.Section("bridge").(*bridge.Config)
	if config == nil || !c.out.Config.Storage.InMemory {
		return
	}
	for _, r := range config.Remotes {
		var lines int64
		for _, l := range r.Links {
			if l.Direction == "out" {
				lines++
			}
		}
		if size := c.largestQueueInMemory() / max(min(lines, maxBridgeParts), 1); size < *link.MaxSize {
			part := link
			part.MaxSize = &size
			c.out.Config.Policies = append(c.out.Config.Policies,
				configs.Policy{Match: "bridge." + r.Name + ".out-*", ApplyTo: []string{"queues"}, Queue: part})
		}
	}
}

// largestQueueInMemory returns the size limit in bytes of a queue without persistence. It is a whole number of MiB.
func (c *converter) largestQueueInMemory() int64 {
	return node.MemoryLimit(c.out.Config.Node) / memoryParts >> 20 << 20
}

// queueBytes converts max_queued_bytes. Zero means no limit.
func (c *converter) queueBytes(d directive) *int64 {
	n := max(c.number(d), 0)
	if !c.out.Config.Storage.InMemory {
		return &n
	}
	if largest := c.largestQueueInMemory(); n == 0 || n > largest {
		n = largest
		c.note(cmp.Or(d, c.setup.global.get("max_queued_messages"), c.main), notes.Changed,
			"without persistence, a session, $share group or bridge queues at most %d MiB, "+
				"which suits only the memory limit on this machine; use --data for more", largest>>20)
	}
	return &n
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
