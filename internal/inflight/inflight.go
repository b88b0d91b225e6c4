// Package inflight tracks running operations, so that one that hangs can be noticed.
package inflight

import (
	"slices"
	"sync"
	"time"
)

// Set holds the start times of running operations. The zero value is empty. It is safe for concurrent use.
type Set struct {
	mu    sync.Mutex
	began []time.Time // oldest first
}

// Begin adds an operation. The caller must pass the result to End.
func (s *Set) Begin() time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	s.began = append(s.began, now)
	return now
}

// End removes an operation.
func (s *Set) End(began time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.IndexFunc(s.began, began.Equal)
	s.began = slices.Delete(s.began, i, i+1)
}

// Oldest returns the age of the oldest operation, or 0 if there is none.
func (s *Set) Oldest() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.began) == 0 {
		return 0
	}
	return time.Since(s.began[0])
}
