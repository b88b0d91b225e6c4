package openwire_test

import (
	"net"
	"strings"
	"testing"

	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/openwire"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/plugins/plugintest"
)

// BenchmarkRoundTrip measures send, response, dispatch and acknowledgement over TCP, one message at a time. The
// allocations include those of the test client.
func BenchmarkRoundTrip(b *testing.B) {
	must := func(err error) {
		if err != nil {
			b.Fatal(err)
		}
	}
	p := openwire.New()
	p.Config().(*openwire.Config).Listen = ":0"
	plugintest.Init(b, p)
	addresses, _ := frontendtest.Serve(b, p, frontendtest.NewEngine(b, frontendtest.WithPlugins(p)))
	conn, err := net.Dial("tcp", addresses["openwire"])
	must(err)
	defer conn.Close()
	c, err := openwiretest.Connect(conn, wire.ConnectionInfo{})
	must(err)
	queue, text := openwiretest.Queue("q"), strings.Repeat("x", 200)
	_, err = c.Subscribe(wire.ConsumerInfo{Destination: queue, PrefetchSize: 100})
	must(err)
	b.ReportAllocs()
	for b.Loop() {
		must(c.Send(queue, text))
		d, err := c.Receive(openwiretest.Timeout)
		if d == nil {
			b.Fatalf("no dispatch arrived: %v", err)
		}
		must(c.Ack(d))
	}
}
