package core

import (
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/match"
)

// pendingUnbinds holds the filters of the stored bindings and subscriptions whose removal or change is not durable yet. A
// reliable publish that matches one must wait for that commit, because a crash could otherwise restore a subscription
// that has missed an acknowledged message. Publishes to other topics do not wait.
type pendingUnbinds struct {
	batches match.Tree[uint64] // batch numbers by topic filter
}

// add records that the batch removes or replaces a subscription. Call it before publishes stop finding that subscription.
func (p *pendingUnbinds) add(batch *commit.Batch, filter string) {
	n := batch.Number()
	if !p.batches.Insert(filter, n) {
		return
	}
	batch.OnAck(func(err error) {
		if err == nil { // otherwise, the publishes must fail too
			p.batches.Remove(filter, n)
		}
	})
}

// newestBatch returns the batch that a reliable publish to the topic must not overtake, or 0 if there is none. Call it after
// looking up the topic's bindings.
func (p *pendingUnbinds) newestBatch(topic string) (newest uint64) {
	var buf [4]uint64
	for _, n := range p.batches.Append(buf[:0], topic) {
		newest = max(newest, n)
	}
	return newest
}
