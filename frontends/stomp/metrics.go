package stomp

import (
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/frontends/stomp/frame"
	"github.com/leasemq/broker/internal/metric"
)

// commands lists the possible values of the "command" label in the metric that counts received frames.
func commands() []string {
	return []string{
		frame.Connect, frame.Stomp, frame.Send, frame.Subscribe, frame.Unsubscribe, frame.Ack, frame.Nack,
		frame.Begin, frame.Commit, frame.Abort, frame.Disconnect, otherCommand,
	}
}

const otherCommand = "other"

// counters holds the event counts since this node became the primary.
type counters struct {
	in                                    [12]atomic.Int64 // counts of received frames, in the order of commands()
	connected, messages, receipts, faults atomic.Int64     // counts of sent CONNECTED, MESSAGE, RECEIPT and ERROR frames
	acked, nacked                         atomic.Int64     // counts of messages; one ACK or NACK can cover several
	slow, ackTimeouts                     atomic.Int64
}

// read counts a received frame.
func (c *counters) read(command string) {
	i := len(c.in) - 1
	switch command {
	case frame.Send:
		i = 2
	case frame.Ack:
		i = 5
	default:
		for k, name := range commands() {
			if name == command {
				i = k
				break
			}
		}
	}
	c.in[i].Add(1)
}

// settled counts messages that a client has acknowledged or rejected.
func (c *counters) settled(action core.SettleAction, n int) {
	if action == core.SettleDelete {
		c.acked.Add(int64(n))
	} else {
		c.nacked.Add(int64(n))
	}
}

// gauges holds the current values of the gauge metrics, summed over all open connections.
type gauges struct{ sessions, subscriptions, unacked, outOfCredit, bufferFull int64 }

func (g *gauges) add(c *conn) {
	c.Lock()
	defer c.Unlock()
	if c.loggedIn {
		g.sessions++
	}
	if c.BufferedLocked() >= push.HighWater {
		g.bufferFull++
	}
	g.subscriptions += int64(len(c.subs))
	for _, s := range c.byNumber {
		g.unacked += int64(s.unacked.len())
		if messages, bytes := s.CreditLocked(); !s.unsubscribed && (messages <= 0 || bytes <= 0) {
			g.outOfCredit++
		}
	}
}

// collect reports the metrics, counted since this node last became the primary. On a standby they are all zero.
func (p *Plugin) collect(ch chan<- prometheus.Metric) {
	var s push.Stats
	var g gauges
	var refusedCopies int64
	n := new(counters)
	if server := p.server.Load(); server != nil {
		s, n, refusedCopies = server.Stats(), &server.counters, server.RefusedCopies()
		for _, c := range server.Conns() {
			g.add(c.Handler.(*conn))
		}
	}
	metric.Gauge(ch, "connections", "Open STOMP connections.", s.Connections)
	metric.Gauge(ch, "sessions", "STOMP connections that have logged in.", g.sessions)
	metric.Gauge(ch, "subscriptions", "Active STOMP subscriptions.", g.subscriptions)
	metric.Gauge(ch, "unacknowledged_messages", "Messages delivered to STOMP clients and not yet acknowledged.", g.unacked)
	metric.Gauge(ch, "subscriptions_at_prefetch_limit", "STOMP subscriptions that have reached their prefetch limit.", g.outOfCredit)
	metric.Gauge(ch, "connections_write_buffer_full", "STOMP connections whose write buffer is full.", g.bufferFull)
	metric.Counter(ch, "connections_refused_total", "STOMP connections refused because of the connection limit.", s.Refused)
	metric.Counter(ch, "delivered_messages_total", "Messages delivered to STOMP clients.", n.messages.Load())
	metric.Counter(ch, "acked_messages_total", "Messages acknowledged by STOMP clients, including in auto mode.", n.acked.Load())
	metric.Counter(ch, "nacked_messages_total", "Messages rejected by STOMP clients.", n.nacked.Load())
	metric.Counter(ch, "stalled_total", "STOMP connections closed because the client stopped reading.", s.Stalled)
	metric.Counter(ch, "slow_subscribers_total", "STOMP connections closed because a topic subscription overflowed.", n.slow.Load())
	metric.Counter(ch, "ack_timeouts_total", "STOMP connections closed by the acknowledgement timeout.", n.ackTimeouts.Load())
	metric.Counter(ch, "topic_copies_refused_total", "Copies of STOMP topic messages refused by a full queue.", refusedCopies)
	frames := prometheus.NewDesc("frames_total", "STOMP frames received and sent.", []string{"direction", "command"}, nil)
	count := func(direction, command string, v *atomic.Int64) {
		ch <- prometheus.MustNewConstMetric(frames, prometheus.CounterValue, float64(v.Load()), direction, command)
	}
	for i, command := range commands() {
		count("in", command, &n.in[i])
	}
	count("out", frame.Connected, &n.connected)
	count("out", frame.Message, &n.messages)
	count("out", frame.Receipt, &n.receipts)
	count("out", frame.Error, &n.faults)
}
