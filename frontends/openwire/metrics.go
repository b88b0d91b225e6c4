package openwire

import (
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/frontends/push"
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
	gauge := func(name string, v int64, help string) {
		ch <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, nil, nil), prometheus.GaugeValue, float64(v))
	}
	counter := func(name string, v int64, help string) {
		ch <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, nil, nil), prometheus.CounterValue, float64(v))
	}
	gauge("connections", s.Connections, "Open OpenWire connections.")
	gauge("sessions", g.sessions, "OpenWire connections that have logged in.")
	gauge("subscriptions", g.consumers, "Active OpenWire consumers and browsers.")
	gauge("unacknowledged_messages", g.unacked, "Messages delivered to OpenWire clients and not yet acknowledged.")
	gauge("subscriptions_at_prefetch_limit", g.outOfCredit, "OpenWire consumers that have reached their prefetch limit.")
	counter("connections_refused_total", s.Refused, "OpenWire connections refused because of the connection limit.")
	counter("received_messages_total", n.received.Load(), "Messages accepted from OpenWire clients, including replays and sends in open transactions.")
	counter("duplicate_messages_total", n.duplicates.Load(), "Replayed OpenWire sends that were not stored again.")
	counter("delivered_messages_total", n.delivered.Load(), "Messages delivered to OpenWire clients.")
	counter("acked_messages_total", n.acked.Load(), "Messages of queues and durable subscriptions acknowledged by OpenWire clients.")
	counter("poisoned_messages_total", n.poisoned.Load(), "Messages of queues and durable subscriptions that OpenWire clients gave up on.")
	counter("expired_messages_total", n.expired.Load(), "Messages of queues and durable subscriptions that expired in OpenWire clients.")
	counter("commits_total", n.commits.Load(), "OpenWire transactions committed.")
	counter("rollbacks_total", n.rollbacks.Load(), "OpenWire transactions rolled back.")
	counter("exceptions_total", n.exceptions.Load(), "Exceptions sent to OpenWire clients.")
	counter("stalled_total", s.Stalled, "OpenWire connections closed because the client stopped reading.")
	counter("slow_subscribers_total", n.slow.Load(), "OpenWire connections closed because a topic subscription overflowed.")
	counter("ack_timeouts_total", n.ackTimeouts.Load(), "OpenWire connections closed by the acknowledgement timeout.")
}
