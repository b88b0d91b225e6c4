package node

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
)

// clientState sums up the current state of one protocol's connections.
type clientState struct{ connections, subscriptions, atLimit, stalled, unacked int64 }

func (s *clientState) add(info plugins.ConnInfo) {
	s.connections++
	s.subscriptions += int64(len(info.Subscriptions))
	s.unacked += int64(info.Unacked)
	for i := range info.Subscriptions {
		if sub := &info.Subscriptions[i]; sub.AtLimit {
			s.atLimit++
		} else if sub.Stalled {
			s.stalled++
		}
	}
}

// acceptedMessages returns how many messages the plugins have accepted from clients.
func acceptedMessages(enabled []*pluginhost.Plugin) (n int64) {
	for _, p := range enabled {
		n += p.Traffic().Load(traffic.Received) - p.Traffic().Load(traffic.Refused)
	}
	return n
}

// collectClients reports the same metrics for each plugin that serves clients. A topic service, such as SNS, serves them
// through a frontend's connections.
func collectClients(ch chan<- prometheus.Metric, enabled []*pluginhost.Plugin, conns *connRegistry) {
	states := map[*pluginhost.Plugin]clientState{}
	for _, c := range conns.list() {
		e := c.(*connEntry)
		info, _ := e.Info() // Info fails only on a plugin panic, which is already logged
		s := states[e.plugin]
		s.add(info)
		states[e.plugin] = s
	}
	for _, p := range enabled {
		switch p.Impl().(type) {
		case plugins.Frontend, core.TopicService:
			collectProtocol(ch, p.Name(), p.Traffic(), states[p])
		}
	}
}

func collectProtocol(ch chan<- prometheus.Metric, protocol string, counts *traffic.Counters, s clientState) {
	labels := prometheus.Labels{"protocol": protocol}
	gauge := func(name, help string, value int64) {
		desc := prometheus.NewDesc(name, help, nil, labels)
		ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, float64(value))
	}
	counter := func(name, help string, k traffic.Kind) {
		desc := prometheus.NewDesc(name, help, nil, labels)
		ch <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(counts.Load(k)))
	}
	gauge("broker_client_sockets", "Open sockets, including those whose clients have not logged in.", counts.Sockets())
	gauge("broker_client_connections", "Connections whose clients have logged in.", s.connections)
	gauge("broker_client_subscriptions",
		"Subscriptions, browsers and waiting receive requests of connected clients.", s.subscriptions)
	gauge("broker_client_subscriptions_at_prefetch_limit",
		"Subscriptions that wait for an acknowledgement or for credit.", s.atLimit)
	gauge("broker_client_subscriptions_stalled", "Subscriptions that wait for their client to read.", s.stalled)
	gauge("broker_client_messages_unacknowledged",
		"Deliveries that connections hold and have not acknowledged.", s.unacked)
	counter("broker_client_sockets_opened_total", "Sockets accepted.", traffic.Opened)
	counter("broker_client_received_bytes_total",
		"Bytes read from clients, without the overhead of TLS.", traffic.BytesIn)
	counter("broker_client_sent_bytes_total",
		"Bytes written to clients, without the overhead of TLS.", traffic.BytesOut)
	counter("broker_client_messages_received_total",
		"Messages that producers sent, including refused ones.", traffic.Received)
	counter("broker_client_messages_refused_total",
		"Received messages that the broker did not accept.", traffic.Refused)
	counter("broker_client_messages_delivered_total",
		"Messages sent to consumers, including redeliveries.", traffic.Delivered)
	counter("broker_client_messages_acknowledged_total",
		"Deliveries that were acknowledged or needed no acknowledgement.", traffic.Acknowledged)
	counter("broker_client_messages_rejected_total",
		"Deliveries that consumers returned or gave up on.", traffic.Rejected)
	counter("broker_client_errors_total", "Errors reported to clients.", traffic.Errors)
	counter("broker_client_commits_total", "Transactions committed.", traffic.Commits)
	counter("broker_client_rollbacks_total",
		"Transactions that were rolled back, failed or were abandoned.", traffic.Rollbacks)
	slow := prometheus.NewDesc("broker_client_slow_disconnects_total",
		"Connections closed because the client was too slow.", []string{"reason"}, labels)
	reasons := map[string]traffic.Kind{
		"stalled":     traffic.Stalls,
		"overflow":    traffic.SlowSubscribers,
		"ack_timeout": traffic.AckTimeouts,
	}
	for reason, k := range reasons {
		ch <- prometheus.MustNewConstMetric(slow, prometheus.CounterValue, float64(counts.Load(k)), reason)
	}
}
