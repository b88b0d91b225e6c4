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
	groupBytesTarget = 4 << 20  // an open group at this size holds further operations back
	groupsInFlight   = 2        // sealed, not yet durable: double buffering
	operationLarge   = 4 << 10  // from so many bytes on an operation is counted before it is in the group
	groupBytesDouble = 64 << 10 // a second group is sealed only when it is worth an fsync of its own

	gatherStill = 4                      // yields in a row that brought nothing end the gathering
	maxGather   = 100 * time.Microsecond // and so does this time

	gatherBusy = 32                     // two groups that did less were of few clients: the next one does not wait
	gatherStep = 200 * time.Microsecond // with Options.Gather: in so long whoever was answered asks again
)

// sequencer owns the open Change and gives out sequences. Operations append to
// it under mu; one goroutine seals it whenever the committer has room, so that a
// commit collects what arrived during the one before.
type sequencer struct {
	life      *lifecycle
	clock     *clock.Clock
	events    *eventBus
	onDurable func(*group)  // called with mu held; may be nil
	early     bool          // Options.Early
	gather    time.Duration // Options.Gather

	mu       sync.Mutex
	sealable sync.Cond // signalled when open becomes non-empty, when a commit ends, and on close
	room     sync.Cond // broadcast when open has been sealed
	open     *group
	sealed   []*group // in flight, oldest first, at most groupsInFlight
	ending   *commit  // of the group that is durable and being shown to its queues and callers
	next     Seq
	err      error // why nothing more is accepted
	closed   bool
	spare    []*group // retired: their slices are used again
	newest   int      // work of the newest group that was sealed
	busy     int      // and of the one before it as well: their clients may take turns
	held     int      // operations waiting for room
	coming   int      // bytes of those that have been let in and are not in open yet

	durable atomic.Uint64 // number of the last durable group; read with or without mu
}

func newSequencer(life *lifecycle, clk *clock.Clock, events *eventBus, first Seq) *sequencer {
	s := &sequencer{life: life, clock: clk, events: events, next: first}
	s.sealable.L, s.room.L = &s.mu, &s.mu
	s.open = &group{n: 1, done: &commit{ch: make(chan struct{})}}
	return s
}

// admit holds an operation of that many bytes back while the open group is full, or
// will be by those that were let in before: all that wait would else go into the next
// one together. It is called before any queue is locked: the callbacks that make room
// need those locks. arrived is called when the operation is in the group, or has failed.
func (s *sequencer) admit(bytes int) {
	s.mu.Lock()
	for s.open.bytes+s.coming > groupBytesTarget && s.err == nil {
		s.held++
		s.room.Wait()
		s.held--
	}
	if bytes >= operationLarge {
		s.coming += bytes
	}
	s.mu.Unlock()
}

func (s *sequencer) arrived(bytes int) {
	if bytes < operationLarge {
		return
	}
	s.mu.Lock()
	s.coming -= bytes
	if s.held > 0 {
		s.room.Broadcast()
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
func (s *sequencer) begin() (*group, error) { return s.beginAs("") }

// beginAs is like begin, and attributes the events of the operation to user.
func (s *sequencer) beginAs(user string) (*group, error) {
	s.mu.Lock()
	if s.err != nil {
		s.mu.Unlock()
		return nil, s.err
	}
	s.open.user = user
	return s.open, nil
}

func (s *sequencer) end() {
	if s.sealableLocked() || s.owesLocked() {
		s.sealable.Signal()
	}
	s.mu.Unlock()
}

// write appends edits to the open batch and returns its commit.
func (s *sequencer) write(edits ...change.Edit) (*commit, error) {
	g, err := s.begin()
	if err != nil {
		return nil, err
	}
	defer s.end()
	for _, e := range edits {
		g.put(e)
	}
	return g.done, nil
}

// call has f called with the end of the open group: all that was decided before
// is durable then, or the node has failed.
func (s *sequencer) call(f func(error)) error {
	g, err := s.begin()
	if err != nil {
		return err
	}
	g.calls = append(g.calls, f)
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
	for _, g := range s.sealed {
		if g.n == n {
			return g.done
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
	return s.ending
}

// settle waits until all that has been decided so far is durable.
func (s *sequencer) settle() {
	if c := s.barrier(); c != nil {
		_ = c.wait() // its callers are told
	}
}

// run seals and submits until close. It returns when all that was accepted has
// been submitted.
func (s *sequencer) run(committer Committer) {
	for {
		s.mu.Lock()
		for s.tellLocked(); !s.sealableLocked() && (!s.closed || !s.open.empty()) && s.err == nil; s.tellLocked() {
			s.sealable.Wait()
		}
		s.gatherLocked()
		if s.err != nil || s.open.empty() {
			if s.err == nil {
				s.err = ErrStopped
			}
			s.mu.Unlock()
			return
		}
		g := s.open
		s.newest, s.busy = g.work(), s.newest+g.work()
		s.sealed = append(s.sealed, g)
		s.open = s.nextGroupLocked(g.n + 1)
		s.room.Broadcast()
		alone := len(s.sealed) == 1 && s.ending == nil
		s.mu.Unlock()
		if s.early {
			s.tell(g)
		}
		g.seal(s.clock.Now())
		if alone && len(g.change.Edits) == 0 {
			s.committed(g, nil) // memory queues alone, or duplicates: there is nothing to store
			continue
		}
		committer.Submit(&g.change, func(pos change.Pos, err error) { s.committed(g, err) })
	}
}

// owesLocked tells whether there are calls that do not wait for the commit.
func (s *sequencer) owesLocked() bool { return s.early && len(s.open.calls) > 0 && s.err == nil }

// tellLocked calls them. It gives mu up.
func (s *sequencer) tellLocked() {
	for s.owesLocked() {
		told := &group{calls: s.open.calls}
		s.open.calls = nil
		s.mu.Unlock()
		s.tell(told)
		s.mu.Lock()
	}
}

// tell calls those of a group that nobody else has.
func (s *sequencer) tell(g *group) {
	for _, call := range g.calls {
		call(s.life.up())
	}
	g.calls = nil
}

// sealableLocked tells whether the open group is to be sealed now. While another
// is being committed a small one goes on collecting: the fsync is shared by more.
func (s *sequencer) sealableLocked() bool {
	switch len(s.sealed) {
	case 0:
		return !s.open.empty()
	case groupsInFlight:
		return false
	}
	return s.open.bytes >= groupBytesDouble
}

// gatherLocked lets goroutines that can run add to the open group before it is
// sealed. The last commit has just woken some, and what they do next shares the
// fsync. When nothing else can run it takes about a microsecond. With Options.Gather
// it also waits for clients that are elsewhere, as long as they bring something: else
// those that were just answered miss the group, and two halves take turns. It gives mu
// up.
func (s *sequencer) gatherLocked() {
	began := time.Now()
	for still := 0; still < gatherStill && time.Since(began) < maxGather; {
		n := s.open.work()
		s.mu.Unlock()
		runtime.Gosched()
		s.mu.Lock()
		if still++; s.open.work() != n {
			still = 0
		}
	}
	for more := s.busy >= gatherBusy; more && !s.closed && time.Since(began) < s.gather; {
		n := s.open.work()
		s.mu.Unlock()
		time.Sleep(gatherStep)
		s.mu.Lock()
		more = s.open.work() != n && s.open.bytes < groupBytesTarget
	}
}

func (s *sequencer) nextGroupLocked(n uint64) *group {
	g := &group{}
	if k := len(s.spare); k > 0 {
		g, s.spare = s.spare[k-1], s.spare[:k-1]
	}
	g.n, g.done = n, &commit{ch: make(chan struct{})}
	return g
}

// committed is called by the committer, in order.
func (s *sequencer) committed(g *group, err error) {
	if err != nil {
		err = s.life.fail(err, s.fail)
	}
	s.mu.Lock()
	s.sealed = append(s.sealed[:0], s.sealed[1:]...)
	if err == nil {
		s.durable.Store(g.n)
		if s.onDurable != nil {
			s.onDurable(g)
		}
	}
	s.ending = g.done
	s.sealable.Signal()
	s.mu.Unlock()
	if err == nil {
		s.events.emit(g.events...) // before consumers can see the messages, to keep events in order
		for i := range g.slots {
			g.slots[i].listener.durable(g.n, &g.slots[i])
		}
	}
	g.done.err = err
	close(g.done.ch)
	for _, call := range g.calls {
		call(err)
	}
	s.mu.Lock()
	s.ending = nil
	s.mu.Unlock()
	s.retire(g)
}

// retire keeps the slices of a group for a later one, unless they are large.
func (s *sequencer) retire(g *group) {
	const editsKept = 32 << 10
	if cap(g.change.Edits) > editsKept {
		return
	}
	clear(g.change.Edits)
	clear(g.lanes)
	clear(g.epochs)
	clear(g.calls)
	for i := range g.slots {
		sl := &g.slots[i]
		clear(sl.lanes)
		*sl = slot{drops: sl.drops[:0], lanes: sl.lanes[:0], dedup: sl.dedup[:0]}
	}
	*g = group{
		change: change.Change{Edits: g.change.Edits[:0]}, slots: g.slots[:0], lanes: g.lanes[:0], epochs: g.epochs[:0], calls: g.calls[:0],
	}
	s.mu.Lock()
	if len(s.spare) < groupsInFlight+1 {
		s.spare = append(s.spare, g)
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
	g := s.open
	s.open = &group{n: g.n + 1, done: &commit{ch: make(chan struct{})}}
	s.room.Broadcast()
	s.sealable.Broadcast()
	s.mu.Unlock()
	g.done.err = err
	close(g.done.ch)
	for _, call := range g.calls {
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

// durableGroup returns the number of the newest durable group. It may be called
// between begin and end.
func (s *sequencer) durableGroup() uint64 { return s.durable.Load() }

// A nearly full batch plus the largest operation must fit in a Change. This fails to compile otherwise.
const _ = uint(change.MaxBytes - (groupBytesTarget + maxFanBytes + 16<<20))
