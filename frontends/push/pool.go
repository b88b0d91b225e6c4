package push

import (
	"hash/maphash"
	"math/bits"
	"sync"
)

// MaxIdleWorkers is the number of idle goroutines that a server keeps for writes and deliveries.
const MaxIdleWorkers = 64

type task interface{ run() }

// taskQueue is a fair queue. It hashes users to 64 FIFO queues and serves those in turn, so that a user's task does not
// wait behind thousands of deliveries to another user.
type taskQueue struct {
	buckets  [64]Replies[task]
	occupied uint64 // has a bit for each bucket that is not empty
	last     int    // bucket that was served last
}

func (q *taskQueue) push(t task, bucket uint8) {
	b := &q.buckets[bucket]
	b.Complete(b.Reserve(t)) // Replies serves as a plain FIFO queue here
	q.occupied |= 1 << bucket
}

// pop takes the oldest task of the next bucket that has one. It returns false if all are empty.
func (q *taskQueue) pop() (task, bool) {
	next := q.last + 1
	emptyBuckets := bits.TrailingZeros64(bits.RotateLeft64(q.occupied, -next)) // from next on, wrapping around
	q.last = (next + emptyBuckets) % len(q.buckets)
	b := &q.buckets[q.last]
	if b.Len() == 1 {
		q.occupied &^= 1 << q.last
	}
	return b.Pop()
}

// workerPool runs the socket writes and message deliveries of all connections, so an idle connection needs only its
// reader goroutine.
//
// A worker runs one task after another, so a burst of thousands of tasks needs only a few goroutines. That is much
// cheaper than a goroutine per task, because each new goroutine has to grow its stack.
//
// A task may block, for example on a client that has stopped reading. To keep a blocked task from delaying the others,
// the pool maintains this invariant: while any task is queued, one more worker is about to start taking tasks.
type workerPool struct {
	workers sync.WaitGroup
	seed    maphash.Seed

	mu       sync.Mutex
	wake     sync.Cond // idle workers wait here; wake.L must point to mu
	tasks    taskQueue // holds each writer and each consumer at most once
	idle     int       // workers that are waiting and have not been signaled
	starting bool      // a worker has been signaled or created, but has not run yet
	closed   bool
}

// bucket returns the argument of submit for a user's tasks.
func (p *workerPool) bucket(user string) uint8 {
	return uint8(maphash.String(p.seed, user) % uint64(len(p.tasks.buckets)))
}

// submit queues t for a worker. It never blocks.
func (p *workerPool) submit(t task, bucket uint8) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.tasks.push(t, bucket)
	p.startWorkerLocked()
}

// startWorkerLocked wakes or creates a worker if tasks are queued and no worker is about to start.
func (p *workerPool) startWorkerLocked() {
	if p.starting || p.tasks.occupied == 0 {
		return
	}
	p.starting = true
	if p.idle == 0 {
		p.workers.Go(p.work)
		return
	}
	p.idle--
	p.wake.Signal()
}

// work runs tasks until the pool is closed or has enough idle workers.
func (p *workerPool) work() {
	p.mu.Lock()
	for {
		p.starting = false
		for t, ok := p.tasks.pop(); ok; t, ok = p.tasks.pop() {
			p.startWorkerLocked() // t may block, so another worker must be ready for the remaining tasks
			p.mu.Unlock()
			t.run()
			p.mu.Lock()
		}
		if p.closed || p.idle == MaxIdleWorkers {
			p.mu.Unlock()
			return
		}
		p.idle++
		p.wake.Wait()
	}
}

// close waits for the workers to exit. All connections must have ended, so that no more tasks are submitted.
func (p *workerPool) close() {
	p.mu.Lock()
	p.closed = true
	p.idle = 0
	p.wake.Broadcast()
	p.mu.Unlock()
	p.workers.Wait()
}

// borrow takes a slice from a pool of *[]T, or allocates an empty one.
func borrow[T any](pool *sync.Pool) *[]T {
	if s, ok := pool.Get().(*[]T); ok {
		return s
	}
	return new([]T)
}
