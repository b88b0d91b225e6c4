package plugins_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/plugins"
)

// When the memory budget is used up, a request for a large buffer waits until memory is freed, the wait times out or
// its context is canceled. Requests for small buffers never wait.
func TestReservationWaitsForCapacity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := plugins.NewReceiveBudget(1 << 20)
		resize := func(a *plugins.Reservation, size int) time.Duration {
			t.Helper()
			began := time.Now()
			if err := a.Resize(t.Context(), size); err != nil {
				t.Errorf("resize to %d bytes: %v", size, err)
			}
			return time.Since(began)
		}
		for range 100 {
			resize(&plugins.Reservation{Budget: all}, 64<<10)
		}
		first, second := &plugins.Reservation{Budget: all}, &plugins.Reservation{Budget: all}
		resize(first, 64<<10)
		resize(first, 1<<20)
		began := time.Now()
		if err := second.Resize(t.Context(), 1<<19); !errors.Is(err, plugins.ErrBudgetExhausted) || time.Since(began) < time.Second {
			t.Errorf("resize over budget returned %v after %v, want ErrBudgetExhausted after a wait", err, time.Since(began))
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		began = time.Now()
		if err := second.Resize(ctx, 1<<19); !errors.Is(err, ctx.Err()) || time.Since(began) != time.Second {
			t.Errorf("resize returned %v after %v, want the context's error after 1s", err, time.Since(began))
		}
		resize(second, 64<<10)
		time.AfterFunc(time.Second, func() { resize(first, 0) })
		if took := resize(second, 1<<20); took != time.Second {
			t.Errorf("waited %v for capacity that was released after 1s, want exactly 1s", took)
		}
	})
}
