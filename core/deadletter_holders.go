package core

import (
	"math"
	"sync"

	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
)

// deadLetterHolders remembers the queues that have held dead letters. The settings do not name such a queue any more once
// its source has been deleted or has got another dead-letter queue, but its messages still need an operator.
type deadLetterHolders struct {
	names sync.Map
	scan  sync.Once // adds the queues that got their dead letters before the engine was opened
}

// DeadLetterHolders lists, in no order, the queues on this shard for which HoldsDeadLetters may be true. The first call
// reads a message of every queue that is not internal.
func (cat Catalog) DeadLetterHolders() (names []string) {
	e := cat.engine
	holders := &e.queues.holders
	holders.scan.Do(func() {
		_ = record.WalkNames(e.store, "", "", func(name string, _ QID) error { // damage is reported when a queue is used
			if !e.names.reservedQueue(name) && cat.HoldsDeadLetters(name) {
				holders.names.Store(name, nil)
			}
			return e.life.CheckServing()
		})
	})
	for name := range holders.names.Range {
		names = append(names, name.(string))
	}
	return names
}

// HoldsDeadLetters reports whether a dead letter is at the front of the queue on this shard. It does not load the queue.
func (cat Catalog) HoldsDeadLetters(name string) (found bool) {
	store := cat.engine.store
	qid, err := store.QueueID(name)
	if err != nil || qid == 0 {
		return false
	}
	st, err := record.ReadQueueState(store, qid)
	if err != nil || st.Messages == 0 {
		return false
	}
	visitHeads(store, qid, &st, sweepLanes, math.MaxUint64, func(_ lanes.Times, rec []byte) bool {
		found = message.RecordDeadLetterReason(rec) != DeadLetterNone
		return !found
	})
	return found
}
