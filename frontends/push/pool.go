package push

import "sync"

// MaxIdleWorkers is the number of idle goroutines that a server keeps for writes and deliveries.
const MaxIdleWorkers = 64

type task interface{ run() }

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

	mu       sync.Mutex
	wake     sync.Cond     // idle workers wait here; wake.L must point to mu
	tasks    Replies[task] // used as a plain FIFO queue; holds each writer and each consumer at most once
	idle     int           // workers that are waiting and have not been signaled
	starting bool          // a worker has been signaled or created, but has not run yet
	closed   bool
}

// submit queues t for a worker. It never blocks.
func (p *workerPool) submit(t task) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.tasks.Complete(p.tasks.Reserve(t))
	p.startWorkerLocked()
}

// startWorkerLocked wakes or creates a worker if tasks are queued and no worker is about to start.
func (p *workerPool) startWorkerLocked() {
	if p.starting || p.tasks.Len() == 0 {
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

func (p *workerPool) work() {
	p.mu.Lock()
	for {
		p.starting = false
		for t, ok := p.tasks.Pop(); ok; t, ok = p.tasks.Pop() {
			p.startWorkerLocked()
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
	p.closed, p.idle = true, 0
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
