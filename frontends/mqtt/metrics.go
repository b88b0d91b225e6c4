package mqtt

import (
	"errors"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
)

// registerMetrics exports the counts of the current primary term.
func (p *Plugin) registerMetrics() error {
	register := func(name, help string, read func(Stats) int64) error {
		value := func() float64 {
			if s := p.server.Load(); s != nil {
				return float64(read(s.Stats()))
			}
			return 0
		}
		if strings.HasSuffix(name, "_total") {
			return p.host.Metrics.Register(prometheus.NewCounterFunc(prometheus.CounterOpts{Name: name, Help: help}, value))
		}
		return p.host.Metrics.Register(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, value))
	}
	return errors.Join(
		register("connections", "Open MQTT connections.", func(s Stats) int64 { return s.Connections }),
		register("sessions", "MQTT connections that have logged in.", func(s Stats) int64 { return s.Sessions }),
		register("connects_total", "Successful MQTT logins.", func(s Stats) int64 { return s.Connects }),
		register("packets_in_total", "Packets received from MQTT clients.", func(s Stats) int64 { return s.PacketsIn }),
		register("received_messages_total", "Messages published by MQTT clients.", func(s Stats) int64 { return s.PublishIn }),
		register("delivered_messages_total", "Messages sent to MQTT clients, including redeliveries.", func(s Stats) int64 { return s.PublishOut }),
		register("dropped_messages_total", "QoS 0 messages from MQTT clients that could not be accepted.", func(s Stats) int64 { return s.Dropped }),
		register("too_large_messages_total", "Messages discarded for exceeding the subscriber's maximum packet size.", func(s Stats) int64 { return s.TooLarge }),
		register("bytes_in_total", "Bytes received from MQTT clients.", func(s Stats) int64 { return s.BytesIn }),
		register("bytes_out_total", "Bytes sent to MQTT clients.", func(s Stats) int64 { return s.BytesOut }),
	)
}

// Stats is what a Server has done since it began, and what it has now.
type Stats struct {
	Connections int64 // open
	Sessions    int64 // of these, logged in

	Connects          int64 // logins
	PacketsIn         int64
	PublishIn         int64 // PUBLISH of clients
	PublishOut        int64 // and to clients
	Dropped           int64 // PUBLISH of clients with QoS 0 that could not be taken
	TooLarge          int64 // messages that were larger than their clients take
	BytesIn, BytesOut int64
}

// Stats returns the counts of now.
func (s *Server) Stats() Stats {
	n := &s.counts
	return Stats{
		Connections: n.sockets.Load(), Sessions: int64(s.registry.connected()), Connects: n.connects.Load(), PacketsIn: n.packets.Load(),
		PublishIn: n.received.Load(), PublishOut: n.sent.Load(), Dropped: n.dropped.Load(), TooLarge: n.tooLarge.Load(),
		BytesIn: n.bytesIn.Load(), BytesOut: n.bytesOut.Load(),
	}
}
