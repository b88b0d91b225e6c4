package core

import (
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
)

// Bounds of the sequencer.
const (
	targetBatchBytes    = 4 << 20  // an open group at this size holds further operations back
	maxBatchesInFlight  = 2        // sealed, not yet durable: double buffering
	largeOperationBytes = 4 << 10  // from so many bytes on an operation is counted before it is in the group
	minPipelinedBytes   = 64 << 10 // a second group is sealed only when it is worth an fsync of its own

	maxIdleYields = 4                      // yields in a row that brought nothing end the gathering
	maxYieldTime  = 100 * time.Microsecond // and so does this time

	minBusyWork     = 32                     // two groups that did less were of few clients: the next one does not wait
	commitDelayStep = 200 * time.Microsecond // with Options.Gather: in so long whoever was answered asks again
)

// sequencer owns the open Change and gives out sequences. Operations append to
// it under mu; one goroutine seals it whenever the committer has room, so that a
// commit collects what arrived during the one before.
type sequencer struct {
	life        *lifecycle
	clock       *clock.Clock
	events      *eventBus
	onDurable   func(*commitBatch) // called with mu held; may be nil
	asyncCommit bool               // Options.Early
	commitDelay time.Duration      // Options.Gather

	mu            sync.Mutex
	sealable      sync.Cond // signalled when open becomes non-empty, when a commit ends, and on close
	capacity      sync.Cond // broadcast when open has been sealed
	open          *commitBatch
	sealed        []*commitBatch // in flight, oldest first, at most maxBatchesInFlight
	completing    *commit        // of the group that is durable and being shown to its queues and callers
	next          Seq
	err           error // why nothing more is accepted
	closed        bool
	spare         []*commitBatch // retired: their slices are used again
	lastWork      int            // work of the newest group that was sealed
	recentWork    int            // and of the one before it as well: their clients may take turns
	blocked       int            // operations waiting for room
	admittedBytes int            // bytes of those that have been let in and are not in open yet

	durable atomic.Uint64 // number of the last durable group; read with or without mu
}

func newSequencer(life *lifecycle, clk *clock.Clock, events *eventBus, first Seq) *sequencer {
	s := &sequencer{life: life, clock: clk, events: events, next: first}
	s.sealable.L, s.capacity.L = &s.mu, &s.mu
	s.open = &commitBatch{n: 1, done: &commit{ch: make(chan struct{})}}
	return s
}

// admit holds an operation of that many bytes back while the open group is full, or
// will be by those that were let in before: all that wait would else go into the next
// one together. It is called before any queue is locked: the callbacks that make room
// need those locks. arrived is called when the operation is in the group, or has failed.
func (s *sequencer) admit(bytes int) {
	s.mu.Lock()
	for s.open.bytes+s.admittedBytes > targetBatchBytes && s.err == nil {
		s.blocked++
		s.capacity.Wait()
		s.blocked--
	}
	if bytes >= largeOperationBytes {
		s.admittedBytes += bytes
	}
	s.mu.Unlock()
}

func (s *sequencer) releaseAdmission(bytes int) {
	if bytes < largeOperationBytes {
		return
	}
	s.mu.Lock()
	s.admittedBytes -= bytes
	if s.blocked > 0 {
		s.capacity.Broadcast()
	}
	s.mu.Unlock()
}

// bytesOf is what messages count for admit.
func bytesOf(msgs []Message) (n int) {
	for i := range msgs {
		n += msgs[i].CountedBytes()
	}
	return n
}

// begin locks the sequencer and returns the open group; end unlocks it.
func (s *sequencer) begin() (*commitBatch, error) { return s.beginAs("") }

// beginAs is like begin, and attributes the events of the operation to user.
func (s *sequencer) beginAs(user string) (*commitBatch, error) {
	s.mu.Lock()
	if s.err != nil {
		s.mu.Unlock()
		return nil, s.err
	}
	s.open.user = user
	return s.open, nil
}

func (s *sequencer) end() {
	if s.sealableLocked() || s.hasAsyncAcksLocked() {
		s.sealable.Signal()
	}
	s.mu.Unlock()
}

// write appends edits to the open batch and returns its commit.
func (s *sequencer) write(edits ...change.Edit) (*commit, error) {
	batch, err := s.begin()
	if err != nil {
		return nil, err
	}
	defer s.end()
	for _, e := range edits {
		batch.put(e)
	}
	return batch.done, nil
}

// afterCommit has f called with the end of the open group: all that was decided before
// is durable then, or the node has failed.
func (s *sequencer) afterCommit(f func(error)) error {
	batch, err := s.begin()
	if err != nil {
		return err
	}
	batch.callbacks = append(batch.callbacks, f)
	s.end()
	return nil
}

// takeSeq gives out the next sequence. mu is held.
func (s *sequencer) takeSeq() Seq {
	n := s.next
	s.next++
	return n
}

// lastSeq returns the newest sequence that was given out.
func (s *sequencer) lastSeq() Seq {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.next - 1
}

// commitOf returns the commit of group n, nil if it is durable. Of a group that
// has failed it is one that has failed.
func (s *sequencer) commitOf(n uint64) *commit {
	if n <= s.durable.Load() {
		return nil // as a rule, and without the lock that every change needs
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if n <= s.durable.Load() {
		return nil
	}
	if n == s.open.n {
		return s.open.done
	}
	for _, batch := range s.sealed {
		if batch.n == n {
			return batch.done
		}
	}
	failed := &commit{ch: make(chan struct{}), err: s.err}
	close(failed.ch)
	return failed
}

// barrier returns the commit after which all that has been decided so far is
// durable and known to its queues, nil if it is already.
func (s *sequencer) barrier() *commit {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.open.empty() {
		return s.open.done
	}
	if n := len(s.sealed); n > 0 {
		return s.sealed[n-1].done
	}
	return s.completing
}

// flush waits until all that has been decided so far is durable.
func (s *sequencer) flush() {
	if c := s.barrier(); c != nil {
		_ = c.wait() // its callers are told
	}
}

// run seals and submits until close. It returns when all that was accepted has
// been submitted.
func (s *sequencer) run(committer Committer) {
	for {
		s.mu.Lock()
		for s.sendAsyncAcksLocked(); !s.sealableLocked() && (!s.closed || !s.open.empty()) && s.err == nil; s.sendAsyncAcksLocked() {
			s.sealable.Wait()
		}
		s.coalesceLocked()
		if s.err != nil || s.open.empty() {
			if s.err == nil {
				s.err = ErrStopped
			}
			s.mu.Unlock()
			return
		}
		batch := s.open
		s.lastWork, s.recentWork = batch.work(), s.lastWork+batch.work()
		s.sealed = append(s.sealed, batch)
		s.open = s.nextBatchLocked(batch.n + 1)
		s.capacity.Broadcast()
		alone := len(s.sealed) == 1 && s.completing == nil
		s.mu.Unlock()
		if s.asyncCommit {
			s.acknowledge(batch)
		}
		batch.seal(s.clock.Now())
		if alone && len(batch.change.Edits) == 0 {
			s.committed(batch, nil) // memory queues alone, or duplicates: there is nothing to store
			continue
		}
		committer.Submit(&batch.change, func(pos change.Pos, err error) { s.committed(batch, err) })
	}
}

// hasAsyncAcksLocked tells whether there are calls that do not wait for the commit.
func (s *sequencer) hasAsyncAcksLocked() bool {
	return s.asyncCommit && len(s.open.callbacks) > 0 && s.err == nil
}

// sendAsyncAcksLocked calls them. It gives mu up.
func (s *sequencer) sendAsyncAcksLocked() {
	for s.hasAsyncAcksLocked() {
		acked := &commitBatch{callbacks: s.open.callbacks}
		s.open.callbacks = nil
		s.mu.Unlock()
		s.acknowledge(acked)
		s.mu.Lock()
	}
}

// acknowledge calls those of a group that nobody else has.
func (s *sequencer) acknowledge(batch *commitBatch) {
	for _, call := range batch.callbacks {
		call(s.life.checkServing())
	}
	batch.callbacks = nil
}

// sealableLocked tells whether the open group is to be sealed now. While another
// is being committed a small one goes on collecting: the fsync is shared by more.
func (s *sequencer) sealableLocked() bool {
	switch len(s.sealed) {
	case 0:
		return !s.open.empty()
	case maxBatchesInFlight:
		return false
	}
	return s.open.bytes >= minPipelinedBytes
}

// coalesceLocked lets goroutines that can run add to the open group before it is
// sealed. The last commit has just woken some, and what they do next shares the
// fsync. When nothing else can run it takes about a microsecond. With Options.Gather
// it also waits for clients that are elsewhere, as long as they bring something: else
// those that were just answered miss the group, and two halves take turns. It gives mu
// up.
func (s *sequencer) coalesceLocked() {
	began := time.Now()
	for idle := 0; idle < maxIdleYields && time.Since(began) < maxYieldTime; {
		n := s.open.work()
		s.mu.Unlock()
		runtime.Gosched()
		s.mu.Lock()
		if idle++; s.open.work() != n {
			idle = 0
		}
	}
	for more := s.recentWork >= minBusyWork; more && !s.closed && time.Since(began) < s.commitDelay; {
		n := s.open.work()
		s.mu.Unlock()
		time.Sleep(commitDelayStep)
		s.mu.Lock()
		more = s.open.work() != n && s.open.bytes < targetBatchBytes
	}
}

func (s *sequencer) nextBatchLocked(n uint64) *commitBatch {
	batch := &commitBatch{}
	if k := len(s.spare); k > 0 {
		batch, s.spare = s.spare[k-1], s.spare[:k-1]
	}
	batch.n, batch.done = n, &commit{ch: make(chan struct{})}
	return batch
}

// committed is called by the committer, in order.
func (s *sequencer) committed(batch *commitBatch, err error) {
	if err != nil {
		err = s.life.fail(err, s.fail)
	}
	s.mu.Lock()
	s.sealed = append(s.sealed[:0], s.sealed[1:]...)
	if err == nil {
		s.durable.Store(batch.n)
		if s.onDurable != nil {
			s.onDurable(batch)
		}
	}
	s.completing = batch.done
	s.sealable.Signal()
	s.mu.Unlock()
	if err == nil {
		s.events.emit(batch.events...) // before consumers can see the messages, to keep events in order
		for i := range batch.queues {
			batch.queues[i].listener.onDurable(batch.n, &batch.queues[i])
		}
	}
	batch.done.err = err
	close(batch.done.ch)
	for _, call := range batch.callbacks {
		call(err)
	}
	s.mu.Lock()
	s.completing = nil
	s.mu.Unlock()
	s.recycle(batch)
}

// recycle keeps the slices of a group for a later one, unless they are large.
func (s *sequencer) recycle(batch *commitBatch) {
	const editsKept = 32 << 10
	if cap(batch.change.Edits) > editsKept {
		return
	}
	clear(batch.change.Edits)
	clear(batch.lanes)
	clear(batch.segments)
	clear(batch.callbacks)
	for i := range batch.queues {
		delta := &batch.queues[i]
		clear(delta.lanes)
		*delta = queueDelta{drops: delta.drops[:0], lanes: delta.lanes[:0], dedup: delta.dedup[:0]}
	}
	*batch = commitBatch{
		change: change.Change{Edits: batch.change.Edits[:0]}, queues: batch.queues[:0], lanes: batch.lanes[:0], segments: batch.segments[:0], callbacks: batch.callbacks[:0],
	}
	s.mu.Lock()
	if len(s.spare) < maxBatchesInFlight+1 {
		s.spare = append(s.spare, batch)
	}
	s.mu.Unlock()
}

// fail makes every later operation answer err. Groups in flight answer by their
// own callbacks; what is still open never commits.
func (s *sequencer) fail(err error) {
	s.mu.Lock()
	if s.err != nil {
		s.mu.Unlock()
		return
	}
	s.err = err
	batch := s.open
	s.open = &commitBatch{n: batch.n + 1, done: &commit{ch: make(chan struct{})}}
	s.capacity.Broadcast()
	s.sealable.Broadcast()
	s.mu.Unlock()
	batch.done.err = err
	close(batch.done.ch)
	for _, call := range batch.callbacks {
		call(err)
	}
}

// close makes run return once all that was accepted has been submitted.
func (s *sequencer) close() {
	s.mu.Lock()
	s.closed = true
	s.sealable.Broadcast()
	s.mu.Unlock()
}

// drain waits until every group in flight has ended.
func (s *sequencer) drain() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.sealed) > 0 {
		s.sealable.Wait()
	}
}

// durableBatch returns the number of the newest durable group. It may be called
// between begin and end.
func (s *sequencer) durableBatch() uint64 { return s.durable.Load() }

// A nearly full batch plus the largest operation must fit in a Change. This fails to compile otherwise.
const _ = uint(change.MaxBytes - (targetBatchBytes + maxFanoutBytes + 16<<20))
