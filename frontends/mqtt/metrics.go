package mqtt

import (
	"errors"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
)

// registerMetrics registers the MQTT metrics. They restart from zero each time this node becomes the primary.
func (p *Plugin) registerMetrics() error {
	register := func(name, help string, read func(*server) int64) error {
		value := func() float64 {
			if s := p.server.Load(); s != nil {
				return float64(read(s))
			}
			return 0
		}
		if strings.HasSuffix(name, "_total") {
			return p.host.Metrics.Register(prometheus.NewCounterFunc(prometheus.CounterOpts{Name: name, Help: help}, value))
		}
		return p.host.Metrics.Register(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, value))
	}
	return errors.Join(
		register("connections", "Open MQTT connections.",
			func(s *server) int64 { return s.push.Stats().Connections }),
		register("sessions", "MQTT connections that have logged in.",
			func(s *server) int64 { return s.sessions.registry.online.Load() }),
		register("connects_total", "Successful MQTT logins.",
			func(s *server) int64 { return s.connects.Load() }),
		register("packets_in_total", "Packets received from MQTT clients.",
			func(s *server) int64 { return s.packets.Load() }),
		register("received_messages_total", "Messages published by MQTT clients.",
			func(s *server) int64 { return s.received.Load() }),
		register("delivered_messages_total", "Messages sent to MQTT clients, including redeliveries.",
			func(s *server) int64 { return s.sent.Load() }),
		register("dropped_messages_total", "QoS 0 messages from MQTT clients that could not be accepted.",
			func(s *server) int64 { return s.dropped.Load() }),
		register("too_large_messages_total", "Messages discarded for exceeding the subscriber's maximum packet size.",
			func(s *server) int64 { return s.tooLarge.Load() }),
		register("bytes_in_total", "Bytes received from MQTT clients.",
			func(s *server) int64 { return s.push.Stats().BytesIn }),
		register("bytes_out_total", "Bytes sent to MQTT clients.",
			func(s *server) int64 { return s.push.Stats().BytesOut }),
	)
}
