package core

import (
	"cmp"
	"context"
	"sync/atomic"

	"github.com/leasemq/broker/core/failures"
)

// Schedules finds and checks the stored schedules, and knows which of them cannot run. The scheduler runs them.
type Schedules struct {
	engine        *Engine
	failures      *failures.Tracker
	checkDialects func() error // Options.CheckDialects; may be nil

	// aliases is nil until index has finished. Version 0.2.0 gave schedules other names than their senders' JMSMessageIDs,
	// so it maps those IDs to the names.
	aliases atomic.Pointer[map[string]string]
}

func newSchedules(e *Engine, o *Options) *Schedules {
	return &Schedules{engine: e, failures: e.failures, checkDialects: o.CheckDialects}
}

// Schedules returns the schedules of all users, or ErrCrossShard on any shard but the home shard.
func (e *Engine) Schedules() (*Schedules, error) { return e.broker.unchecked().schedules() }

// index adds the job records that an earlier release has not written for its schedules. Each engine reads the schedules once.
func (x *Schedules) index(ctx context.Context) error {
	if x.aliases.Load() != nil {
		return x.engine.life.CheckServing()
	}
	aliases := map[string]string{}
	if err := x.engine.jobs.backfillQueues(ctx, scheduleQueue, aliases); err != nil {
		return err
	}
	x.aliases.Store(&aliases)
	return nil
}

// resolveAlias returns the job ID of the schedule that was sent with the given JMSMessageID, or else id. Call index first.
func (x *Schedules) resolveAlias(id string) string { return cmp.Or((*x.aliases.Load())[id], id) }
