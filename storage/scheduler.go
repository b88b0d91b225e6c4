package storage

import (
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
)

// compactionScheduler is Pebble's default scheduler without its ticker, which wakes an idle process ten times a second.
//
// After start, a compaction waits only while another one runs, and is reconsidered when any compaction or flush ends.
type compactionScheduler struct {
	pebble.CompactionScheduler
	started atomic.Bool
}

func newCompactionScheduler() *compactionScheduler {
	return &compactionScheduler{CompactionScheduler: pebble.NewConcurrencyLimitSchedulerWithNoPeriodicGrantingForTest()}
}

// start allows compactions. Call it after pebble.Open, which waits for running compactions and would therefore never
// return if one of them found damage; see blockCompaction.
func (s *compactionScheduler) start() {
	s.started.Store(true)
	s.UpdateGetAllowedWithoutPermission()
}

// TrySchedule implements pebble.CompactionScheduler.
func (s *compactionScheduler) TrySchedule() (bool, pebble.CompactionGrantHandle) {
	if !s.started.Load() {
		return false, nil
	}
	return s.CompactionScheduler.TrySchedule()
}

// UpdateGetAllowedWithoutPermission starts waiting compactions if a flush has raised the concurrency limit.
func (s *compactionScheduler) UpdateGetAllowedWithoutPermission() {
	// Returning a slot hands out all free slots. That needs a lock that the caller holds. Unregister waits for the
	// goroutine's calls to the database, and prevents later ones.
	go func() {
		if granted, slot := s.TrySchedule(); granted {
			slot.Done()
		}
	}()
}
