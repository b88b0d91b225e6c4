package commit

import "math"

// A memory batch holds operations that store nothing, so that they do not wait for other clients' commits. It has the
// number of the stored batch that it follows, and completes after that batch and before the next one. No two batches of
// either kind complete at the same time.

// Order keeps one client's publishes, and its callbacks, in order across batches. The sequencer lock guards it.
type Order struct {
	published uint64 // number of the batch that makes the newest publish visible
	called    uint64 // number of the batch with the newest callback
}

// Operation is what [Sequencer.BeginOperation] needs to know to choose a batch.
type Operation struct {
	User  string // to whom the operation's events are attributed
	Order *Order
	// InMemory means that the operation adds no edits, so that it need not join the open batch.
	InMemory bool
	// After is the newest batch that the operation must not overtake.
	After uint64
	// Publish makes the operation follow the client's earlier publishes.
	Publish bool
}

// operation describes the operation that holds the sequencer lock.
type operation struct {
	order    *Order // may be nil
	after    uint64 // newest batch that the operation must not overtake
	usesOpen bool   // the operation may have added to the open batch

	edits, events, traced int // the lengths of the open batch's lists when the operation began
}

// BeginOperation is like BeginAs, but returns a memory batch if the operation need not join the open batch.
func (s *Sequencer) BeginOperation(op Operation) (*Batch, error) {
	batch, err := s.BeginAs(op.User)
	if err != nil {
		return nil, err
	}
	after := op.After
	if op.Publish {
		after = max(after, op.Order.published)
	}
	s.op = operation{
		order: op.Order, after: after,
		edits: len(batch.change.Edits), events: len(batch.events), traced: len(batch.traced),
	}
	if op.InMemory {
		batch = s.followingLocked(after)
		batch.user = op.User
	}
	s.op.usesOpen = batch == s.open
	if op.Publish {
		op.Order.published = batch.n
	}
	return batch, nil
}

// PublishAfter returns the newest batch that a publish to the queue must not overtake.
func (j *Journal) PublishAfter() uint64 { return max(j.publishBatch, j.configBatch) }

// followingLocked returns the first batch that can take an operation that must not overtake batch n.
func (s *Sequencer) followingLocked(n uint64) *Batch {
	if n >= s.open.n || s.asyncCommit { // only the open batch sends early acknowledgements
		return s.open
	}
	slot := &s.memory
	for _, batch := range s.sealed {
		if batch.n == n {
			slot = &batch.follower
		}
	}
	if *slot == nil {
		s.memoryBatches++
		batch := s.spareLocked()
		batch.n = max(n, s.durable.Load())
		batch.id = math.MaxUint64 - s.memoryBatches
		*slot = batch
	}
	return *slot
}

// callbackBatchLocked returns the batch for a callback of an operation on the given one. That is a later batch if the client
// still has a callback there.
func (s *Sequencer) callbackBatchLocked(batch *Batch) *Batch {
	order := s.op.order
	if order == nil {
		return batch
	}
	if order.called > batch.n {
		batch = s.followingLocked(order.called)
		s.op.usesOpen = s.op.usesOpen || batch == s.open
	}
	order.called = batch.n
	return batch
}

// hurryMemoryLocked has the memory batch that follows no pending commit completed as soon as possible.
func (s *Sequencer) hurryMemoryLocked() {
	if s.memory != nil && !s.memory.urgent {
		s.memory.urgent = true
		s.memoryReady.Signal()
	}
}

// runMemory completes the memory batches that follow no pending commit, until the sequencer has stopped.
func (s *Sequencer) runMemory() {
	for s.awaitMemory() {
		s.completion.Lock()
		s.mu.Lock()
		batch := s.memory // nil if the end of a commit has taken it
		s.memory = nil
		if batch != nil {
			s.completing = batch.done
		}
		failure := s.failure
		s.mu.Unlock()
		s.complete(failure, batch)
		s.completion.Unlock()
	}
}

// awaitMemory waits until s.memory should complete. It returns false if there will be no more such batches.
func (s *Sequencer) awaitMemory() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.memory == nil || !s.memory.urgent {
		if s.err != nil {
			return s.memory != nil
		}
		s.memoryReady.Wait()
	}
	s.coalesceLocked(s.memory)
	return true
}
