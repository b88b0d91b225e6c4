package plugins

import (
	"cmp"
	"context"
	"errors"
	"time"

	"golang.org/x/sync/semaphore"
)

// Bounds of Arrivals.
const (
	arrivalSmall   = 64 << 10         // buffers up to this size do not count
	maxArrivalWait = 10 * time.Second // for room
)

// ErrBudgetExhausted says that too much is arriving at a time for a large message.
var ErrBudgetExhausted = errors.New("too many large messages are arriving: try again")

// ReceiveBudget bounds the memory of large messages that have not arrived whole, of all
// connections together.
type ReceiveBudget struct{ room *semaphore.Weighted }

// NewReceiveBudget returns one with room for that many bytes.
func NewReceiveBudget(bytes int64) *ReceiveBudget {
	return &ReceiveBudget{semaphore.NewWeighted(bytes)}
}

// Reservation is what one connection has of the room. One goroutine uses it.
type Reservation struct {
	Budget *ReceiveBudget // nil: there is no bound
	has    int64
}

// Resize is called before the buffer of the connection changes its size. To grow, it waits a
// while for others to be done, and returns ErrBudgetExhausted if they are not, or the error of ctx.
// To shrink always works.
func (a *Reservation) Resize(ctx context.Context, size int) error {
	if a.Budget == nil {
		return nil
	}
	needs := int64(size)
	if size <= arrivalSmall {
		needs = 0
	}
	more := needs - a.has
	switch {
	case more <= 0:
		a.Budget.room.Release(-more)
	case !a.Budget.room.TryAcquire(more):
		waiting, cancel := context.WithTimeout(ctx, maxArrivalWait)
		defer cancel()
		if a.Budget.room.Acquire(waiting, more) != nil {
			return cmp.Or(ctx.Err(), ErrBudgetExhausted)
		}
	}
	a.has = needs
	return nil
}
