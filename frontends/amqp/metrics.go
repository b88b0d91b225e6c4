package amqp

import (
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/push"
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
	gauge := func(name string, v int64, help string) {
		ch <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, nil, nil), prometheus.GaugeValue, float64(v))
	}
	counter := func(name string, v int64, help string) {
		ch <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, nil, nil), prometheus.CounterValue, float64(v))
	}
	gauge("connections", s.Connections, "Open AMQP connections.")
	gauge("sessions", g.sessions, "AMQP connections that have logged in.")
	gauge("subscriptions", g.consumers, "Links on which AMQP clients receive or browse.")
	gauge("unacknowledged_messages", g.unacked, "Messages delivered to AMQP clients and not yet settled.")
	gauge("subscriptions_at_prefetch_limit", g.outOfCredit, "AMQP receivers that have no credit or have reached the queue's prefetch limit.")
	counter("connections_refused_total", s.Refused, "AMQP connections refused because of the connection limit.")
	counter("received_messages_total", n.received.Load(), "Messages accepted from AMQP clients, including sends in open transactions.")
	counter("refused_messages_total", n.refused.Load(), "Messages from AMQP clients that the broker rejected.")
	counter("delivered_messages_total", n.delivered.Load(), "Messages delivered to AMQP clients.")
	counter("acked_messages_total", n.acked.Load(), "Messages accepted by AMQP clients, or delivered to them settled.")
	counter("poisoned_messages_total", n.poisoned.Load(), "Messages that AMQP clients rejected or found undeliverable.")
	counter("expired_messages_total", n.expired.Load(), "Messages that expired in AMQP clients.")
	counter("commits_total", n.commits.Load(), "AMQP transactions committed.")
	counter("rollbacks_total", n.rollbacks.Load(), "AMQP transactions rolled back.")
	counter("errors_total", n.errors.Load(), "Errors sent to AMQP clients, for a message, a link or a connection.")
	counter("stalled_total", s.Stalled, "AMQP connections closed because the client stopped reading.")
	counter("slow_subscribers_total", n.slow.Load(), "AMQP connections closed because a topic subscription overflowed.")
	counter("ack_timeouts_total", n.ackTimeouts.Load(), "AMQP connections closed by the acknowledgement timeout.")
}
