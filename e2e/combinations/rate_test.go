package combinations

import (
	"fmt"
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

// checkRate returns why the delivery rate does not allow another delivery.
func (q *model) checkRate(now time.Time) error {
	if !q.has(deliveryRate) {
		return nil
	}
	const interval, credit, perSecond = time.Second / ratePerSecond, 100 * time.Millisecond, ratePerSecond*11/10 + 1
	ahead := time.Duration(0)
	if q.protocol.polls {
		ahead = time.Second
	}
	for i, at := range q.deliveries {
		earlier := len(q.deliveries) - i
		elapsed := now.Sub(at) + slack
		if earlier >= perSecond && elapsed < time.Second {
			return fmt.Errorf("that is delivery %d within a second", earlier+1)
		}
		if time.Duration(earlier)*interval > elapsed+credit+ahead {
			return fmt.Errorf("that is delivery %d within %v", earlier+1, now.Sub(at))
		}
	}
	return nil
}

// mayAwaitRate reports whether the delivery rate may still hold back the next delivery.
func (q *model) mayAwaitRate(now time.Time) bool {
	if !q.has(deliveryRate) || len(q.deliveries) == 0 {
		return false
	}
	pause := time.Second/ratePerSecond + slack
	if q.protocol.polls {
		pause += time.Second
	}
	return now.Sub(q.deliveries[len(q.deliveries)-1]) < pause
}

func TestAllProtocolsShareTheDeliveryRate(t *testing.T) {
	tier.Integration(t)
	startServerDate()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(11 * time.Second) }) // fasthttp's worker pool checks for shutdown every 10 s
		b := startBroker(t, false)
		defer b.disconnect()
		q := destination{name: "q"}
		b.check(b.configure(configs.Policy{Match: "q", Queue: configs.Queue{DeliveryRate: new("50/s")}}, q, configs.Queue{}))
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
			low, high := int32(55), int32(78) // the first subscriber after a batch can get up to six messages in its turn
			if d.traits.polls {
				high = 122 // batches may run a second ahead of the rate
			}
			if n < low || n > high {
				t.Errorf("%s got %d messages in 6s, want %d to %d", d.name, n, low, high)
			}
		}
		if total < 300 || total > 6*56 {
			t.Errorf("%d messages were delivered in 6s, want 300 to 336", total)
		}
		stopped.Store(true)
		polling.Wait()
	})
}
