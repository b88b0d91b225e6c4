package push

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core/budget"
)

func TestLargeMessageWaitsForEarlierOutput(t *testing.T) {
	withServer(t, func(t *testing.T, f *fixture) {
		pool := budget.NewPool(1<<20, slog.New(slog.DiscardHandler))
		slow := pool.Open(0, func() {})
		slow.Charge(budget.Output, 100<<10)
		body := strings.Repeat("x", 900<<10) // never fits below the level at which deliveries wait
		f.publish(body)
		h := f.dial()
		synctest.Wait()
		h.Account = pool.Open(0, func() {})
		waiting, stopped := h.consume(1, ConsumeOptions{Shared: true}), h.consume(1, ConsumeOptions{})
		time.Sleep(2 * recheckInterval)
		h.locked(stopped.StopLocked)
		f.expectInFlight(0)
		h.locked(func() {
			if waiting.idle == 0 || !stopped.done {
				t.Error("a consumer that waits for memory must end polls, and stop at once")
			}
		})
		slow.Charge(budget.Output, -100<<10)
		h.expect(body)
	})
}
