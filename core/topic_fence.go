package core

import (
	"sync"
	"sync/atomic"
)

// publishFence keeps a new subscriber from missing an update of a retained message.
//
// A publish first looks up the topic's bindings and then joins a commit batch. A client that subscribes between those
// two steps is too late to get a copy, but too early to read the new retained message. The fence lets the client wait
// for the publishes in progress before it reads the retained message.
type publishFence struct {
	waiting sync.Mutex // serializes calls of wait
	// Each publish holds a read lock. There are two locks so that new publishes never block: they use one lock while
	// f.wait waits for the readers of the other.
	locks   [2]sync.RWMutex
	current atomic.Uint32 // index of the lock for new publishes
}

// enter registers a publish as in progress. Call it before looking up the bindings for a message that may be retained.
// Call RUnlock on the result once the publish has joined a commit batch or failed.
func (f *publishFence) enter() *sync.RWMutex {
	for {
		if lock := &f.locks[f.current.Load()]; lock.TryRLock() {
			return lock
		}
	}
}

// wait blocks until every publish that has already called enter has either been added to a commit batch or failed.
func (f *publishFence) wait() {
	f.waiting.Lock()
	defer f.waiting.Unlock()
	for i := range f.locks {
		f.drain(i)
	}
}

func (f *publishFence) drain(i int) {
	f.current.Store(uint32(1 - i))
	f.locks[i].Lock()
	defer f.locks[i].Unlock()
}
