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

// historyReclaim is one run of Histories.reclaimOnce.
type historyReclaim struct {
	done     chan struct{}
	deadline time.Time
}

// owed returns the bytes of the entries that exceed the limit, or whose space has not been reclaimed. It also returns the free
// space. Both are 0 if too little is owed to matter.
func (h *Histories) owed() (owed, free int64) {
	total := h.total.Load()
	dropped := h.dropped.Load()
	if h.reclaim == nil || total+dropped < minReclaimBytes {
		return 0, 0
	}
	used, free := h.space()
	excess := max(min(total, used)-h.allowed(free), 0)
	owed = min(dropped+excess, used) // the sizes ignore compression
	if owed < minReclaimBytes {
		return 0, 0
	}
	return owed, free
}

// reclaimIfDue starts a reclaim if one is due and none is running. It returns the reclaim that producers must wait for, or nil.
func (h *Histories) reclaimIfDue() *historyReclaim {
	owed, free := h.owed()
	if owed <= free/reclaimParts {
		return nil
	}
	h.mu.Lock()
	starts := h.running == nil || isClosed(h.running.done)
	if starts {
		h.running = &historyReclaim{done: make(chan struct{}), deadline: time.Now().Add(maxReclaimWait)}
	}
	running := h.running
	h.mu.Unlock()
	if starts {
		h.engine.life.Background("reclaim the space of histories", func() {
			defer close(running.done)
			h.reclaimOnce()
		})
	}
	if owed <= free {
		return nil
	}
	return running
}

// awaitSpace delays an operation that stores messages while the histories hold the space that it may need. It takes the
// first result of publishRefusals, and returns its value after the wait. The caller has locked no queue.
func (h *Histories) awaitSpace(noSpace error) error {
	var deadline time.Time
	for range 2 { // a reclaim that was already running frees only what was owed at its start
		running := h.reclaimIfDue()
		if running == nil {
			break
		}
		if deadline.IsZero() {
			deadline = running.deadline
		}
		h.engine.life.Sleep(time.Until(deadline), running.done)
		if noSpace != nil {
			noSpace, _ = h.engine.publishRefusals()
		}
	}
	return noSpace
}

// reclaimOnce trims the histories to their limit, and frees the space of all dropped entries.
func (h *Histories) reclaimOnce() {
	e := h.engine
	for _, source := range h.updateLimit() {
		for trimmed := true; trimmed; e.seq.Flush() {
			trimmed = false
			_ = e.withQueue(historyName(source), func(q *queue) error { // damage is reported when the history is used
				trimmed = q.trimBatchLocked()
				return nil
			})
		}
	}
	dropped := h.dropped.Load()
	e.reaper.FreeBodies()
	h.reclaim(e.life.Closing, dropped)
	h.dropped.Add(-dropped)
}
