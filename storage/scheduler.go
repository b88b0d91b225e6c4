package storage

import "github.com/cockroachdb/pebble/v2"

// compactionScheduler is Pebble's default scheduler without its ticker, which wakes an idle process ten times a second.
//
// A compaction waits only while another one runs, and is reconsidered when any compaction or flush ends.
type compactionScheduler struct{ pebble.CompactionScheduler }

func newCompactionScheduler() compactionScheduler {
	return compactionScheduler{pebble.NewConcurrencyLimitSchedulerWithNoPeriodicGrantingForTest()}
}

// UpdateGetAllowedWithoutPermission starts waiting compactions if a flush has raised the concurrency limit.
func (s compactionScheduler) UpdateGetAllowedWithoutPermission() {
	// Returning a slot hands out all free slots. That needs a lock that the caller holds. Unregister waits for the
	// goroutine's calls to the database, and prevents later ones.
	go func() {
		if granted, slot := s.TrySchedule(); granted {
			slot.Done()
		}
	}()
}
