package bridge_test

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/bridge"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestLargeMessageCrossesASlowNetwork(t *testing.T) {
	tier.Slow(t)
	tier.NoRace(t)
	each(t, routes("mqtt", "sqs_in"), func(t *testing.T, r route) {
		const size, duration = 64 << 20, 70 * time.Second // longer than every timeout for a small message
		largeBodies := func(o *core.Options) { o.BodyBytes = core.MaxBodyBytes }
		p := pairOf(r, newSite(t, "source", largeBodies), newSite(t, "target", largeBodies))
		var passed atomic.Int64
		p.settings.URLs = remoteAt("", r.protocol, filtered(t, p.address, func(data []byte) bool {
			passed.Add(int64(len(data)))
			time.Sleep(duration / size * time.Duration(len(data)))
			return true
		})).URLs
		if r.direction == "out" { // its message waits for the same connection
			p.settings.Links = append(p.settings.Links, bridge.Link{Name: "small", Direction: "out", Topic: "small/#"})
		}
		p.local.connect(p.settings)
		if r.topic {
			p.source.awaitBindings(len(p.settings.Links))
		}
		p.source.send(p.from, texts(strings.Repeat("x", size))...)
		p.local.await("the start of the transfer", func() bool { return passed.Load() > 1<<20 })
		p.source.send("small/a", texts("m")...)
		p.local.await("half of the transfer", func() bool { return passed.Load() > size/2 })
		p.drained()
		if n := len(p.target.holds("q", 1)[0].Body); n != size {
			t.Errorf("got %d bytes, want %d", n, size)
		}
	})
}
