package frontends

import (
	"log/slog"
	"net"
	"testing"

	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/core/traffic"
)

// BenchmarkTrafficPerMessage measures the counts and trace checks of one message that is published, delivered and
// acknowledged. This is the worst case: each packet has its own read or write, and all processors share the totals.
func BenchmarkTrafficPerMessage(b *testing.B) {
	total, hub := new(traffic.Counters), activity.NewHub(slog.New(slog.DiscardHandler))
	b.ReportAllocs()
	b.RunParallel(func(pb *testing.PB) {
		counts, source := &traffic.Counters{Total: total}, hub.NewSource("mqtt", &net.TCPAddr{})
		for pb.Next() {
			for range 2 {
				counts.Add(traffic.BytesIn, 100)
				counts.Add(traffic.BytesOut, 100)
			}
			for _, step := range [...]traffic.Kind{traffic.Received, traffic.Delivered, traffic.Acknowledged} {
				counts.Add(step, 1)
				if source.Traced() {
					b.Error("the connection is traced")
				}
			}
		}
	})
}
