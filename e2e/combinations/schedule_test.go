package combinations

import (
	"slices"
	"time"
)

// run is one run of a schedule. When it is due, it enters the queue as a new message.
type run struct {
	message
	due time.Time
}

// storeRuns stores the runs that are due by the given time.
func (q *model) storeRuns(until time.Time) {
	for ; q.pastRuns < len(q.runs) && !q.runs[q.pastRuns].due.After(until); q.pastRuns++ {
		r := q.runs[q.pastRuns]
		r.delay = 0
		q.store(r.message, 0, r.due)
		q.latest(r.id).delayed = true // the broker's timer may be off by the slack
	}
}

// awaitSecondRuns waits until each schedule has run again. The first runs must be over.
func (s *scenario) awaitSecondRuns() error {
	for _, r := range slices.Clone(s.model.runs) {
		r.due = r.due.Add(schedulePeriod)
		s.model.runs = append(s.model.runs, r)
		time.Sleep(time.Until(r.due.Add(2 * slack)))
	}
	return nil
}
