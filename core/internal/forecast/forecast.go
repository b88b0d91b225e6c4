// Package forecast decides how long a commit batch waits for more writes.
package forecast

import "time"

// maxSkippedWaits limits the backoff of a forecast, in batches.
const maxSkippedWaits = 64

// Writes predicts how many writes the next batch will get, so that a few clients can share each commit.
//
// Consider two clients that each wait for an acknowledgement before writing again. If every batch is sealed at once,
// they take turns: each write arrives during the other client's commit, and so waits for two commits. A short wait for
// the client that was just acknowledged puts both writes into one commit.
//
// Writes is not safe for concurrent use.
type Writes struct {
	Expected int       // writes expected in the open batch
	deadline time.Time // when to stop waiting for the expected writes
	skip     int       // waits to skip because earlier forecasts were wrong
	backoff  int       // value of skip after the next wrong forecast
}

// Update makes a forecast when a commit ends. The writes argument counts the writes in that commit and in the open
// batch. The wait is limited to half of the commit's duration, because a longer wait would cost the queued clients more
// time than it saves the others.
func (f *Writes) Update(writes int, sealedAt time.Time, maxWait time.Duration) {
	now := time.Now()
	f.Expected, f.deadline = writes, now.Add(min(now.Sub(sealedAt)/2, maxWait))
}

// Wait returns how long to keep a batch open that has the given number of writes. If the result is positive, the caller
// must wait and then call Record.
func (f *Writes) Wait(writes int) time.Duration {
	left := time.Until(f.deadline)
	if writes >= f.Expected || left <= 0 {
		return 0
	}
	if f.skip > 0 {
		f.skip--
		return 0
	}
	return left
}

// Record takes the number of writes in the batch after a wait. Wrong forecasts make waits exponentially rarer, which
// protects the latency of clients that write on their own schedule.
func (f *Writes) Record(writes int) {
	if writes >= f.Expected {
		f.backoff = f.backoff * 3 / 4
		return
	}
	f.skip, f.backoff = f.backoff, min(2*f.backoff+2, maxSkippedWaits)
}
