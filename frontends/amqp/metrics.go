package amqp

import (
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/internal/metric"
)

// counters holds the event counts since this node became the primary.
type counters struct {
	received, refused, delivered, acked, poisoned, expired atomic.Int64 // messages
	commits, rollbacks, errors, slow, ackTimeouts          atomic.Int64
}

// settled counts one outcome from a consumer.
func (c *counters) settled(action core.SettleAction) {
	switch action {
	case core.SettleDelete:
		c.acked.Add(1)
	case core.SettlePoison:
		c.poisoned.Add(1)
	case core.SettleExpired:
		c.expired.Add(1)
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
	for k := range c.consumers {
		g.consumers++
		g.unacked += int64(k.unacked)
		if k.creditLocked() <= 0 {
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
	metric.Gauge(ch, "connections", "Open AMQP connections.", s.Connections)
	metric.Gauge(ch, "sessions", "AMQP connections that have logged in.", g.sessions)
	metric.Gauge(ch, "subscriptions", "Links on which AMQP clients receive or browse.", g.consumers)
	metric.Gauge(ch, "unacknowledged_messages", "Messages delivered to AMQP clients and not yet settled.", g.unacked)
	metric.Gauge(ch, "subscriptions_at_prefetch_limit", "AMQP receivers that have no credit or have reached the queue's prefetch limit.", g.outOfCredit)
	metric.Counter(ch, "connections_refused_total", "AMQP connections refused because of the connection limit.", s.Refused)
	metric.Counter(ch, "received_messages_total", "Messages accepted from AMQP clients, including sends in open transactions.", n.received.Load())
	metric.Counter(ch, "refused_messages_total", "Messages from AMQP clients that the broker rejected.", n.refused.Load())
	metric.Counter(ch, "delivered_messages_total", "Messages delivered to AMQP clients.", n.delivered.Load())
	metric.Counter(ch, "acked_messages_total", "Messages accepted by AMQP clients, or delivered to them settled.", n.acked.Load())
	metric.Counter(ch, "poisoned_messages_total", "Messages that AMQP clients rejected or found undeliverable.", n.poisoned.Load())
	metric.Counter(ch, "expired_messages_total", "Messages that expired in AMQP clients.", n.expired.Load())
	metric.Counter(ch, "commits_total", "AMQP transactions committed.", n.commits.Load())
	metric.Counter(ch, "rollbacks_total", "AMQP transactions rolled back.", n.rollbacks.Load())
	metric.Counter(ch, "errors_total", "Errors sent to AMQP clients, for a message, a link or a connection.", n.errors.Load())
	metric.Counter(ch, "stalled_total", "AMQP connections closed because the client stopped reading.", s.Stalled)
	metric.Counter(ch, "slow_subscribers_total", "AMQP connections closed because a topic subscription overflowed.", n.slow.Load())
	metric.Counter(ch, "ack_timeouts_total", "AMQP connections closed by the acknowledgement timeout.", n.ackTimeouts.Load())
}
