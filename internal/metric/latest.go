package metric

import (
	"context"
	"sync"
)

// Latest holds the last result of a read that may block, for example on a disk. The zero value is ready for use.
type Latest[T any] struct {
	mu      sync.Mutex
	value   T
	reading chan struct{} // closed when the running read ends; nil if there is none
}

// Get starts read unless one is still running, and waits for the result. If ctx ends first, Get returns the previous
// result, or the zero value, and the read continues in the background.
func (l *Latest[T]) Get(ctx context.Context, read func() T) T {
	l.mu.Lock()
	if l.reading == nil {
		l.reading = make(chan struct{})
		go func() {
			value := read()
			l.mu.Lock()
			defer l.mu.Unlock()
			close(l.reading)
			l.value = value
			l.reading = nil
		}()
	}
	reading := l.reading
	l.mu.Unlock()
	select {
	case <-reading:
	case <-ctx.Done():
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.value
}
