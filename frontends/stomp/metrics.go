package stomp

import (
	"cmp"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

// Stats is what a Server has done since it began, and what it has now.
type Stats struct {
	Connections   int64 // open
	Sessions      int64 // of these, logged in
	Subscriptions int64
	Unacked       int64 // messages that subscriptions hold
	// Subscriptions that wait for an ACK, and connections whose socket takes too
	// little.
	OutOfCredit, OutOfRoom int64

	Refused         int64 // connections beyond the limits
	FramesIn        map[string]int64
	FramesOut       map[string]int64
	Delivered       int64 // messages written for subscriptions
	Acked, Nacked   int64 // messages, not frames
	Stalled         int64 // connections that were ended since they took nothing
	SlowSubscribers int64 // and those whose topics came too fast
	HeldTooLong     int64 // and those that sat on a message
	TopicFull       int64 // copies that a full queue refused
}

// commands are the frames that are counted by name; what else comes is other.
func commands() []string {
	return []string{
		frame.Connect, frame.Stomp, frame.Send, frame.Subscribe, frame.Unsubscribe, frame.Ack, frame.Nack,
		frame.Begin, frame.Commit, frame.Abort, frame.Disconnect, otherCommand,
	}
}

const otherCommand = "other"

// counters are those of a Server.
type counters struct {
	in                                      [12]atomic.Int64 // by commands
	connected, messages, receipts, faults   atomic.Int64
	acked, nacked                           atomic.Int64
	stalled, slow, held, topicFull, refused atomic.Int64
}

// read counts a frame that came.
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

// settled counts messages that a client has answered.
func (c *counters) settled(action core.SettleAction, n int) {
	if action == core.SettleDelete {
		c.acked.Add(int64(n))
	} else {
		c.nacked.Add(int64(n))
	}
}

// published counts the copies of a publish that full queues refused.
func (c *counters) published(results []core.TopicResult) {
	for i := range results {
		if results[i].Full > 0 {
			c.topicFull.Add(int64(results[i].Full))
		}
	}
}

// Stats returns the counts of now.
func (s *Server) Stats() Stats {
	n := &s.counters
	out := Stats{
		Refused: n.refused.Load(), FramesIn: make(map[string]int64, len(n.in)),
		FramesOut: map[string]int64{
			frame.Connected: n.connected.Load(), frame.Message: n.messages.Load(), frame.Receipt: n.receipts.Load(), frame.Error: n.faults.Load(),
		},
		Delivered: n.messages.Load(), Acked: n.acked.Load(), Nacked: n.nacked.Load(), Stalled: n.stalled.Load(),
		SlowSubscribers: n.slow.Load(), HeldTooLong: n.held.Load(), TopicFull: n.topicFull.Load(),
	}
	for i, name := range commands() {
		out.FramesIn[name] = n.in[i].Load()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for l := range s.listeners {
		_, _, refused := l.Counts()
		out.Refused += int64(refused)
	}
	for c := range s.conns {
		c.countLocked(&out)
	}
	return out
}

// countLocked adds what a connection has now. The server is locked.
func (c *conn) countLocked(out *Stats) {
	c.mu.Lock()
	defer c.mu.Unlock()
	out.Connections++
	if c.in {
		out.Sessions++
	}
	if c.out.pending() >= outHigh {
		out.OutOfRoom++
	}
	out.Subscriptions += int64(len(c.subs))
	for _, s := range c.byNumber {
		out.Unacked += int64(s.unacked.len())
		if !s.stopped && (s.usedMessages >= s.maxMessages || s.usedBytes >= s.maxBytes) {
			out.OutOfCredit++
		}
	}
}

// collect reports the metrics of the current primary term. On a standby they are all zero.
func (p *Plugin) collect(ch chan<- prometheus.Metric) {
	s := cmp.Or(p.server.Load(), &Server{}).Stats()
	gauge := func(name string, v int64, help string) {
		ch <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, nil, nil), prometheus.GaugeValue, float64(v))
	}
	counter := func(name string, v int64, help string) {
		ch <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, nil, nil), prometheus.CounterValue, float64(v))
	}
	gauge("connections", s.Connections, "Open STOMP connections.")
	gauge("sessions", s.Sessions, "STOMP connections that have logged in.")
	gauge("subscriptions", s.Subscriptions, "Active STOMP subscriptions.")
	gauge("unacknowledged_messages", s.Unacked, "Messages delivered to STOMP clients and not yet acknowledged.")
	gauge("subscriptions_out_of_credit", s.OutOfCredit, "STOMP subscriptions that have reached their prefetch limit.")
	gauge("connections_out_of_room", s.OutOfRoom, "STOMP connections whose write buffer is full.")
	counter("connections_refused_total", s.Refused, "STOMP connections refused because of the connection limit.")
	counter("delivered_messages_total", s.Delivered, "Messages delivered to STOMP clients.")
	counter("acked_messages_total", s.Acked, "Messages acknowledged by STOMP clients, including in auto mode.")
	counter("nacked_messages_total", s.Nacked, "Messages rejected by STOMP clients.")
	counter("stalled_total", s.Stalled, "STOMP connections closed because the client stopped reading.")
	counter("slow_subscribers_total", s.SlowSubscribers, "STOMP connections closed because a topic subscription overflowed.")
	counter("held_too_long_total", s.HeldTooLong, "STOMP connections closed by the acknowledgement timeout.")
	counter("topic_copies_refused_total", s.TopicFull, "Copies of STOMP topic messages refused by a full queue.")
	frames := prometheus.NewDesc("frames_total", "STOMP frames received and sent.", []string{"direction", "command"}, nil)
	for direction, counts := range map[string]map[string]int64{"in": s.FramesIn, "out": s.FramesOut} {
		for command, n := range counts {
			ch <- prometheus.MustNewConstMetric(frames, prometheus.CounterValue, float64(n), direction, command)
		}
	}
}
