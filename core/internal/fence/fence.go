// Package fence lets a reader wait for the writes that are in progress, without blocking new writes.
package fence

import (
	"sync"
	"sync/atomic"
)

// Fence tracks operations in progress. The zero value is ready to use.
type Fence struct {
	waiting sync.Mutex // serializes calls of Wait
	// Each operation holds a read lock. There are two locks so that new operations never block: they use one lock while
	// Wait waits for the readers of the other.
	locks   [2]sync.RWMutex
	current atomic.Uint32 // index of the lock for new operations
}

// Enter registers an operation as in progress. Call RUnlock on the result when the operation ends.
func (f *Fence) Enter() *sync.RWMutex {
	for {
		if lock := &f.locks[f.current.Load()]; lock.TryRLock() {
			return lock
		}
	}
}

// Wait blocks until every operation that has already called Enter has ended.
func (f *Fence) Wait() {
	f.waiting.Lock()
	defer f.waiting.Unlock()
	for i := range f.locks {
		f.drain(i)
	}
}

func (f *Fence) drain(i int) {
	f.current.Store(uint32(1 - i))
	f.locks[i].Lock()
	defer f.locks[i].Unlock()
}
