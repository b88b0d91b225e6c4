package plugins

import (
	"cmp"
	"context"
	"errors"

	"github.com/leasemq/broker/core/budget"
)

const maxUnbudgetedBytes = 64 << 10 // buffers up to this size are not charged to the budget

// ErrBudgetExhausted means that a connection timed out waiting for memory in which to read a large message.
var ErrBudgetExhausted = errors.New("too many large messages are arriving: try again")

// ReceiveBudget limits the memory used for large messages that clients are still uploading. All connections share it.
type ReceiveBudget = budget.Limit

// NewReceiveBudget returns a budget of the given size.
func NewReceiveBudget(bytes int64) *ReceiveBudget {
	return budget.NewLimit(bytes)
}

// Reservation is the memory that one connection has taken from a [ReceiveBudget]. It is not safe for concurrent use.
type Reservation struct {
	Budget   *ReceiveBudget  // nil means unlimited
	Account  *budget.Account // the connection's memory account, charged in addition to Budget; may be nil
	reserved budget.Reservation
	charged  int
}

// Resize reserves memory for a read buffer of the given size. Call it before resizing the connection's buffer.
// Shrinking always succeeds.
//
// If the budget has too little memory left, Resize waits for some to be freed. It gives up after 10 seconds with
// ErrBudgetExhausted, or with the context's error if ctx ends first.
func (a *Reservation) Resize(ctx context.Context, size int) error {
	if more := size - a.charged; more <= 0 {
		a.Account.Add(more)
	} else if a.Account.Reserve(ctx, more) != nil {
		return cmp.Or(ctx.Err(), ErrBudgetExhausted)
	}
	a.charged = size
	if a.Budget == nil {
		return nil
	}
	needs := int64(size)
	if size <= maxUnbudgetedBytes {
		needs = 0
	}
	if a.Budget.Resize(ctx, &a.reserved, a.Account, needs) {
		return nil
	}
	if ctx.Err() == nil {
		a.Account.CountRefusal()
	}
	return cmp.Or(ctx.Err(), ErrBudgetExhausted)
}
