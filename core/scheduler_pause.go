package core

import (
	"context"
	"sync"
)

// pausedAndStored is like paused, and first waits until the store has the runs that came before.
func (s *scheduler) pausedAndStored(ctx context.Context, queue string, f func() error) error {
	return s.paused(ctx, queue, func() error {
		if err := s.client.engine.readBarrier(ctx); err != nil {
			return err
		}
		return f()
	})
}

// paused calls f while no schedule of the named queue runs. A run would replace the message that f has found by a successor
// that f misses. Other users' queues are not paused.
func (s *scheduler) paused(ctx context.Context, queue string, f func() error) error {
	if _, err := s.client.engine.queueRecord(queue); err != nil { // a user who has no queue gets no lock
		return err
	}
	lock := s.lockOf(queue)
	select {
	case lock.held <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	case <-s.life.Draining: // the scheduler would not give the lock back
		return ErrDraining
	case <-s.life.Closing:
		return ErrStopped
	case <-s.life.Failed:
		return s.life.Err()
	}
	defer func() {
		if lock.release() {
			s.wake(queue)
		}
	}()
	return f()
}

func (s *scheduler) lockOf(queue string) *schedulerLock {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.locks[queue] == nil {
		s.locks[queue] = &schedulerLock{held: make(chan struct{}, 1)}
	}
	return s.locks[queue]
}

// schedulerLock is held while the schedules of a queue run or are paused. The scheduler cannot wait for it, because it serves
// other queues too. If it has missed a turn, it gets the lock next, so that a series of pauses cannot keep it out.
type schedulerLock struct {
	held chan struct{} // holds a value while the lock is taken

	mu         sync.Mutex
	wanted     bool // the scheduler has missed a turn
	handedOver bool // the lock is held for the scheduler's next turn
}

// tryAcquire reports whether the scheduler has got the lock.
func (l *schedulerLock) tryAcquire() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.handedOver {
		l.handedOver = false
		return true
	}
	select {
	case l.held <- struct{}{}:
		return true
	default:
		l.wanted = true
		return false
	}
}

// release reports whether it has handed the lock over to the scheduler, which the caller must then wake.
func (l *schedulerLock) release() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.handedOver = l.wanted
	l.wanted = false
	if !l.handedOver {
		<-l.held
	}
	return l.handedOver
}
