//go:build unix

package mqtt

import (
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/internal/testing/cputime"
	"github.com/leasemq/broker/internal/testing/mqtttest"
)

// BenchmarkQoS0Topics publishes to several topics in turn, all of which one client subscribes to. One operation is a
// burst of 500 messages.
func BenchmarkQoS0Topics(b *testing.B) {
	for _, topics := range []int{1, 2, 500} {
		b.Run(fmt.Sprint("topics=", topics), func(b *testing.B) {
			address, _ := listenAndServe(b, "mqtt")
			sub, pub := dialPeer(b, address), dialPeer(b, address)
			must(b, sub.connect("v=5 clean"))
			must(b, pub.connect("v=5 clean"))
			must(b, sub.write("SUBSCRIBE 1 t/#:qos=0"))
			_, err := sub.await(packets.Suback, testTimeout)
			must(b, err)
			var burst []byte
			version := byte(5)
			for i := range 500 {
				one, err := mqtttest.Encode(fmt.Sprintf("PUBLISH t/%d big=64", i%topics), &version)
				must(b, err)
				burst = append(burst, one...)
			}
			received := make([]byte, len(burst))
			b.ReportAllocs()
			defer cputime.Measure(b)()
			for b.Loop() {
				_, err := pub.conn.Write(burst)
				must(b, err)
				must(b, sub.conn.SetReadDeadline(time.Now().Add(testTimeout)))
				_, err = io.ReadFull(sub.in, received)
				must(b, err)
			}
			if string(received) != string(burst) {
				b.Error("the subscriber received other packets than were published")
			}
		})
	}
}
