// Package forecast decides how long a commit batch waits for more writes.
package forecast

import "time"

const (
	maxSkippedWaits = 64 // limits the backoff of a forecast, in batches
	minBusyWrites   = 8  // a forecast of this many writes means that the broker is busy

	// A local disk is slow after minSlowCommits commits in a row that each took at least slowCommit. Timers are too coarse
	// for the waits that a faster disk would justify.
	slowCommit     = time.Millisecond
	minSlowCommits = 8
	// Estimates of the time that clients and the broker take to produce a batch.
	timePerEdit = 8 * time.Microsecond
	timePerByte = 5 * time.Nanosecond
)

// Writes predicts how many writes the next batch will get, so that a few clients can share each commit.
//
// Consider two clients that each wait for an acknowledgement before writing again. If every batch is sealed at once,
// they take turns: each write arrives during the other client's commit, and so waits for two commits. A short wait for
// the client that was just acknowledged puts both writes into one commit.
//
// The writes of many clients arrive over a longer time. A busy broker therefore extends the wait for as long as writes
// keep arriving. In either case, the wait ends as soon as the last expected write is in the batch.
//
// Writes is not safe for concurrent use.
type Writes struct {
	Expected int // writes expected in the open batch
	// Local means that commits take little processor time, so a wait is useful only if it is shorter than the commit that
	// it saves. That is not so on a fast disk, or for pipelined producers, whose work should overlap with the commits.
	Local bool

	slowCommits int // consecutive slow commits, up to minSlowCommits

	ended   time.Time     // when the last commit ended
	step    time.Duration // how long to wait for the next write
	maxWait time.Duration

	began time.Time // when the current wait began
	seen  int       // writes in the batch when the wait began or was last extended

	skip    int // waits to skip because earlier forecasts were wrong
	backoff int // value of skip after the next wrong forecast
}

// Commit describes a commit that has just ended.
type Commit struct {
	SealedAt             time.Time
	Stored               bool // false if there was nothing to write
	Writes, Edits, Bytes int  // in the commit and the open batch together
}

// Update makes a forecast when a commit ends. The wait for the next write is limited to half of the commit's duration,
// because a longer wait would cost the queued clients more time than it saves the others. In total, a batch waits for at
// most twice that duration, or once with Local, and never longer than maxWait.
func (f *Writes) Update(c Commit, maxWait time.Duration) {
	f.Expected = c.Writes
	f.ended = time.Now()
	took := f.ended.Sub(c.SealedAt)
	f.step = min(took/2, maxWait)
	f.maxWait = min(2*took, maxWait)
	if !f.Local {
		return
	}
	f.maxWait = min(took, maxWait)
	if took >= slowCommit {
		f.slowCommits = min(f.slowCommits+1, minSlowCommits)
	} else if c.Stored {
		f.slowCommits = 0
	}
	writeTime := time.Duration(c.Edits)*timePerEdit + time.Duration(c.Bytes)*timePerByte
	if f.slowCommits < minSlowCommits || writeTime > f.maxWait {
		f.Expected = 0
	}
}

// Wait returns how long to keep a batch open that has the given number of writes. With onlyIfBusy, it does not wait
// for a few clients. If the result is positive, the caller must wait and then call Extend.
func (f *Writes) Wait(writes int, onlyIfBusy bool) time.Duration {
	if writes >= f.Expected {
		return 0
	}
	f.began = time.Now()
	f.seen = writes
	left := f.step - f.began.Sub(f.ended)
	switch {
	case f.Local && f.skip > 0:
		f.skip--
		return 0
	case f.Expected >= minBusyWrites:
		return f.step
	case onlyIfBusy || left <= 0:
		return 0
	case f.skip > 0:
		f.skip--
		return 0
	}
	return left
}

// Extend takes the number of writes in the batch after a wait, and returns how much longer to wait. If the result is
// positive, the caller must wait and then call Extend again.
//
// With few clients, wrong forecasts make waits exponentially rarer, which protects the latency of clients that write on
// their own schedule. With Local, so does a wait that uses all of its time.
func (f *Writes) Extend(writes int) time.Duration {
	switch {
	case writes < f.Expected && f.Expected < minBusyWrites, f.Local && time.Since(f.began) >= f.maxWait:
		f.skip = f.backoff
		f.backoff = min(2*f.backoff+2, maxSkippedWaits)
	case writes >= f.Expected:
		f.backoff = f.backoff * 3 / 4
	case writes > f.seen:
		f.seen = writes
		return min(f.step, f.maxWait-time.Since(f.began))
	}
	return 0
}
