package core

import "time"

// The space of a dropped entry is free only once its shared body has been deleted and the store has been compacted. The regular
// background jobs take up to minutes for that, and a small store fills in less than a second. So the engine counts the space that
// the histories owe to live messages, and reclaims it before it is needed.

const (
	// A reclaim starts when the histories owe more than 1/reclaimParts of the free space. Producers wait for it only if the
	// histories owe more than is free.
	reclaimParts = 4
	// minReclaimBytes keeps a store that is full of live messages from being compacted after every few entries.
	minReclaimBytes = 1 << 20
	// maxReclaimWait is how long after its start a reclaim can hold up producers.
	maxReclaimWait = 10 * time.Second
)

// historyReclaim is one run of Engine.reclaimHistories.
type historyReclaim struct {
	done     chan struct{}
	deadline time.Time
}

// owed returns the bytes of the entries that exceed the limit, or whose space has not been reclaimed. It also returns the free
// space. Both are 0 if too little is owed to matter.
func (t *historyTable) owed() (owed, free int64) {
	total := t.total.Load()
	dropped := t.dropped.Load()
	if t.reclaim == nil || total+dropped < minReclaimBytes {
		return 0, 0
	}
	used, free := t.space()
	excess := max(min(total, used)-t.allowed(free), 0)
	owed = min(dropped+excess, used) // the sizes ignore compression
	if owed < minReclaimBytes {
		return 0, 0
	}
	return owed, free
}

// reclaimIfDue starts a reclaim if one is due and none is running. It returns the reclaim that producers must wait for, or nil.
func (t *historyTable) reclaimIfDue(e *Engine) *historyReclaim {
	owed, free := t.owed()
	if owed <= free/reclaimParts {
		return nil
	}
	t.mu.Lock()
	starts := t.running == nil || isClosed(t.running.done)
	if starts {
		t.running = &historyReclaim{done: make(chan struct{}), deadline: time.Now().Add(maxReclaimWait)}
	}
	running := t.running
	t.mu.Unlock()
	if starts {
		e.life.Background(func() {
			defer close(running.done)
			e.reclaimHistories()
		})
	}
	if owed <= free {
		return nil
	}
	return running
}

// awaitHistorySpace delays an operation that stores messages while the histories hold the space that it may need. It takes the
// first result of publishRefusals, and returns its value after the wait. The caller has locked no queue.
func (e *Engine) awaitHistorySpace(noSpace error) error {
	var deadline time.Time
	for range 2 { // a reclaim that was already running frees only what was owed at its start
		running := e.histories.reclaimIfDue(e)
		if running == nil {
			break
		}
		if deadline.IsZero() {
			deadline = running.deadline
		}
		e.life.Sleep(time.Until(deadline), running.done)
		if noSpace != nil {
			noSpace, _ = e.publishRefusals()
		}
	}
	return noSpace
}

// reclaimHistories trims the histories to their limit, and frees the space of all dropped entries.
func (e *Engine) reclaimHistories() {
	t := &e.histories
	for _, source := range t.updateLimit() {
		for trimmed := true; trimmed; e.seq.Flush() {
			trimmed = false
			_ = e.withQueue(historyName(source), func(q *queue) error { // damage is reported when the history is used
				trimmed = q.trimBatchLocked()
				return nil
			})
		}
	}
	dropped := t.dropped.Load()
	e.reaper.FreeBodies()
	t.reclaim(e.life.Closing, dropped)
	t.dropped.Add(-dropped)
}
