package wait

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestWaitEndsWithDurationOrContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		start := time.Now()
		if ok := For(ctx.Done(), time.Second); !ok || time.Since(start) != time.Second {
			t.Errorf("For returned %t after %v, want true after 1s", ok, time.Since(start))
		}
		if err := Sleep(ctx, time.Hour); !errors.Is(err, context.DeadlineExceeded) || time.Since(start) != time.Minute {
			t.Errorf("Sleep returned %v after %v, want the context's error after 1m", err, time.Since(start))
		}
		if For(ctx.Done(), 0) {
			t.Error("For returned true for a closed channel")
		}
	})
}

func TestTicksThatBeginApartEndTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, offset := range []time.Duration{0, time.Millisecond, 999 * time.Millisecond} {
			began := time.Now()
			time.Sleep(offset)
			Tick(nil, time.Second)
			if got := time.Since(began); got != time.Second {
				t.Errorf("a wait that began at %v ended at %v, want 1s", offset, got)
			}
		}
	})
}
