package core

import (
	"context"

	"github.com/leasemq/broker/core/internal/commit"
)

// DropGrants stores a queue's record without the users of its rules, as release 0.1.0 did for anonymous clients.
func DropGrants(ctx context.Context, e *Engine, name string) error {
	return e.editIfExists(ctx, name, func(q *queue) (*commit.Result, error) {
		rec := *q.rec.WithoutPolicies()
		rec.Grants = nil
		return q.storeRecordLocked(&rec)
	})
}
