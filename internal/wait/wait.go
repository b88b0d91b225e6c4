// Package wait provides sleeps that can be interrupted, and signals that wake a goroutine.
package wait

import (
	"context"
	"time"
)

// For waits for d, or until done is closed. It reports whether done is still open, so a loop that it paces ends at
// the first call after done is closed, even if d is not positive.
func For(done <-chan struct{}, d time.Duration) bool {
	if d > 0 {
		select {
		case <-time.After(d):
		case <-done:
		}
	}
	select {
	case <-done:
		return false
	default:
		return true
	}
}

// Tick is like For, but waits for the next multiple of interval on the wall clock. Use it for periodic work, so that an
// idle process wakes up once for all of it.
func Tick(done <-chan struct{}, interval time.Duration) bool { return For(done, UntilTick(interval)) }

// UntilTick returns how long Tick would wait. The result is positive and at most interval, even if the clock jumps.
func UntilTick(interval time.Duration) time.Duration {
	now := time.Now()
	return interval - now.Sub(now.Truncate(interval))
}

// Sleep waits for d, or until ctx ends. It returns ctx.Err().
func Sleep(ctx context.Context, d time.Duration) error {
	For(ctx.Done(), d)
	return ctx.Err()
}

// Signal sends on c, which has a capacity of 1, unless an earlier signal is still pending. It never blocks.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
