package push

import (
	"sync"
	"sync/atomic"
)

// MaxIdleWorkers is the number of idle goroutines that a server keeps for writes and deliveries.
const MaxIdleWorkers = 64

type task interface{ run() }

// workerPool runs the socket writes and message deliveries of all connections, so an idle connection needs only its
// reader goroutine.
//
// Workers are reused because a new goroutine starts with a small stack, and growing that stack costs CPU time.
type workerPool struct {
	tasks   chan task // unbuffered
	idle    atomic.Int32
	workers sync.WaitGroup
}

// submit runs t on an idle worker or a new one. It never blocks.
func (p *workerPool) submit(t task) {
	select {
	case p.tasks <- t:
	default:
		p.workers.Go(func() { p.work(t) })
	}
}

func (p *workerPool) work(t task) {
	for t != nil {
		t.run()
		t = nil
		if p.idle.Add(1) <= MaxIdleWorkers {
			t = <-p.tasks
		}
		p.idle.Add(-1)
	}
}

// close waits for the workers to exit. All connections must have ended, so that no more tasks are submitted.
func (p *workerPool) close() {
	close(p.tasks)
	p.workers.Wait()
}

// borrow takes a slice from a pool of *[]T, or allocates an empty one.
func borrow[T any](pool *sync.Pool) *[]T {
	if s, ok := pool.Get().(*[]T); ok {
		return s
	}
	return new([]T)
}
