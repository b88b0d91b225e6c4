package core

import (
	"log/slog"

	"github.com/leasemq/broker/core/clock"
)

type noTimer struct{}

func (noTimer) armLocked()               {}
func (noTimer) scheduleExpiryNowLocked() {}

// newTestDispatcher returns an empty dispatcher without a queue, an engine or storage.
func newTestDispatcher(kind QueueKind) *dispatcher {
	lanes := &laneSet{cfg: &QueueConfig{Kind: kind}, leases: new(leaseTable), budget: new(memoryBudget), timer: noTimer{}}
	dp := new(dispatcher)
	dp.init(lanes, clock.New(0, slog.New(slog.DiscardHandler)))
	dp.reset(&QueueState{})
	lanes.tail.atTail = true
	return dp
}
