package openwire

import (
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/internal/metric"
)

// counters holds the event counts since this node became the primary.
type counters struct {
	received, duplicates, delivered, acked, poisoned, expired atomic.Int64 // messages
	commits, rollbacks, exceptions, slow, ackTimeouts         atomic.Int64
}

// settled counts the messages of one acknowledgement.
func (c *counters) settled(kind wire.AckType, n int) {
	switch kind {
	case wire.AckPoison:
		c.poisoned.Add(int64(n))
	case wire.AckExpired:
		c.expired.Add(int64(n))
	default:
		c.acked.Add(int64(n))
	}
}

// gauges holds the totals of the connections' current state.
type gauges struct{ sessions, consumers, unacked, outOfCredit int64 }

func (g *gauges) add(c *conn) {
	c.Lock()
	defer c.Unlock()
	if c.Client != nil {
		g.sessions++
	}
	g.consumers += int64(len(c.consumers))
	for _, k := range c.consumers {
		if k.leased {
			g.unacked += int64(len(k.unacked.all))
		}
		if k.prefetch > 0 && k.unacked.prefetched() >= k.prefetch {
			g.outOfCredit++
		}
	}
}

// collect reports the metrics, counted since this node last became the primary. On a standby they are all zero.
func (p *Plugin) collect(ch chan<- prometheus.Metric) {
	var s push.Stats
	var g gauges
	n := new(counters)
	if server := p.server.Load(); server != nil {
		s, n = server.Stats(), &server.counters
		for _, c := range server.Conns() {
			g.add(c.Handler.(*conn))
		}
	}
	metric.Gauge(ch, "connections", "Open OpenWire connections.", s.Connections)
	metric.Gauge(ch, "sessions", "OpenWire connections that have logged in.", g.sessions)
	metric.Gauge(ch, "subscriptions", "Active OpenWire consumers and browsers.", g.consumers)
	metric.Gauge(ch, "unacknowledged_messages", "Messages delivered to OpenWire clients and not yet acknowledged.", g.unacked)
	metric.Gauge(ch, "subscriptions_at_prefetch_limit", "OpenWire consumers that have reached their prefetch limit.", g.outOfCredit)
	metric.Counter(ch, "connections_refused_total", "OpenWire connections refused because of the connection limit.", s.Refused)
	metric.Counter(ch, "received_messages_total", "Messages accepted from OpenWire clients, including replays and sends in open transactions.", n.received.Load())
	metric.Counter(ch, "duplicate_messages_total", "Replayed OpenWire sends that were not stored again.", n.duplicates.Load())
	metric.Counter(ch, "delivered_messages_total", "Messages delivered to OpenWire clients.", n.delivered.Load())
	metric.Counter(ch, "acked_messages_total", "Messages of queues and durable subscriptions acknowledged by OpenWire clients.", n.acked.Load())
	metric.Counter(ch, "poisoned_messages_total", "Messages of queues and durable subscriptions that OpenWire clients gave up on.", n.poisoned.Load())
	metric.Counter(ch, "expired_messages_total", "Messages of queues and durable subscriptions that expired in OpenWire clients.", n.expired.Load())
	metric.Counter(ch, "commits_total", "OpenWire transactions committed.", n.commits.Load())
	metric.Counter(ch, "rollbacks_total", "OpenWire transactions rolled back.", n.rollbacks.Load())
	metric.Counter(ch, "exceptions_total", "Exceptions sent to OpenWire clients.", n.exceptions.Load())
	metric.Counter(ch, "stalled_total", "OpenWire connections closed because the client stopped reading.", s.Stalled)
	metric.Counter(ch, "slow_subscribers_total", "OpenWire connections closed because a topic subscription overflowed.", n.slow.Load())
	metric.Counter(ch, "ack_timeouts_total", "OpenWire connections closed by the acknowledgement timeout.", n.ackTimeouts.Load())
}
