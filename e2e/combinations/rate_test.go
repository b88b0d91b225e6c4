package combinations

import (
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestAllProtocolsShareTheDeliveryRate(t *testing.T) {
	tier.Integration(t)
	startServerDate()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(11 * time.Second) }) // fasthttp's worker pool checks for shutdown every 10 s
		b := startBroker(t, false)
		defer b.disconnect()
		q := destination{name: "q"}
		b.check(b.configure(configs.Policy{Match: "q", Queue: configs.Queue{DeliveryRate: new("50/s")}}, q))
		counts := make([]atomic.Int32, len(drivers()))
		var stopped atomic.Bool
		var polling sync.WaitGroup
		for i, d := range drivers() {
			c := b.connect(d, 0, "client"+strconv.Itoa(i))
			o := options{prefetch: 1000}
			if d.traits.polls {
				o.prefetch = 10
			}
			b.check(c.subscribe(q, o, func(delivery) { counts[i].Add(1) }))
			if poller, ok := c.(*sqsClient); ok {
				polling.Go(func() {
					for !stopped.Load() {
						poller.receive()
					}
				})
			}
		}
		synctest.Wait()
		backlog := make([]core.Message, 1000)
		for i := range backlog {
			backlog[i].Body = []byte("m")
		}
		_, err := b.admin.Publish(t.Context(), "q", backlog, nil)
		b.check(err)
		time.Sleep(6 * time.Second)
		synctest.Wait()
		total := int32(0)
		for i, d := range drivers() {
			n := counts[i].Load()
			total += n
			if n < 58 || n > 67 {
				t.Errorf("%s got %d messages in 6s, want about 61", d.name, n)
			}
		}
		if total < 300 || total > 306 {
			t.Errorf("%d messages were delivered in 6s, want 300 to 306", total)
		}
		stopped.Store(true)
		polling.Wait()
	})
}
