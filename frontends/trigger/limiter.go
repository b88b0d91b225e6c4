package trigger

import (
	"context"

	"golang.org/x/sync/semaphore"
)

// limiterCapacity is large enough that, for every allowed concurrency n, n shares fit and n+1 do not.
const limiterCapacity = 1 << 30

// limiter limits the requests to one URL, and serves its triggers in turn. Each request takes a fraction of the capacity,
// so the limit also holds while a reload changes the concurrency.
type limiter struct{ shares *semaphore.Weighted }

func newLimiter() *limiter { return &limiter{semaphore.NewWeighted(limiterCapacity)} }

func share(concurrency int) int64 { return limiterCapacity / int64(concurrency) }

func (l *limiter) tryAcquire(concurrency int) bool { return l.shares.TryAcquire(share(concurrency)) }

func (l *limiter) acquire(ctx context.Context, concurrency int) error {
	return l.shares.Acquire(ctx, share(concurrency))
}

func (l *limiter) release(concurrency int) { l.shares.Release(share(concurrency)) }
