package core

import (
	"sync"
	"sync/atomic"

	"github.com/leasemq/broker/core/settings"
)

// postponedDiscards holds the state of PostponeDiscards.
type postponedDiscards struct {
	callers atomic.Int32 // changed under mu and queueTable.loadMu

	mu    sync.Mutex
	trims []string // the queues whose limits were lowered in the meantime
}

// addTrim reports whether the queue must be trimmed later instead of now, and if so remembers it.
func (p *postponedDiscards) addTrim(name string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	postponed := p.callers.Load() > 0
	if postponed {
		p.trims = append(p.trims, name)
	}
	return postponed
}

// PostponeDiscards keeps the settings of stored queues from discarding messages until ResumeDiscards is called. Call it
// before a change of both policies and queues, whose intermediate state nobody has chosen. Calls can be nested.
func (e *Engine) PostponeDiscards() { e.addPostponers(1) }

// ResumeDiscards ends a call of PostponeDiscards, or the effect of Options.PostponeDiscards.
func (e *Engine) ResumeDiscards() {
	for _, name := range e.addPostponers(-1) {
		e.trimQueue(name)
	}
}

func (e *Engine) addPostponers(n int32) (trims []string) {
	p := &e.queues.postponed
	e.queues.loadMu.Lock() // a queue that is being loaded either sees the new value or is updated below
	p.mu.Lock()
	p.callers.Add(n)
	if n < 0 {
		trims = p.trims
		p.trims = nil
	}
	p.mu.Unlock()
	e.queues.loadMu.Unlock()
	e.updateDiscardHolds()
	return trims
}

// holdsDiscardsLocked reports whether the queue's settings may be outdated, so that they must not discard messages.
func (q *queue) holdsDiscardsLocked() bool {
	queues := &q.engine.queues
	if queues.postponed.callers.Load() > 0 && q.rec.Config.Kind != settings.KindMemory {
		return true
	}
	return queues.discardsHeld.Load() && q.followsCatalogLocked()
}

// updateDiscardHolds starts or ends the hold of each loaded queue.
func (e *Engine) updateDiscardHolds() {
	for _, q := range e.queues.all() {
		if !q.lockIfActive() {
			continue
		}
		if !q.lanes.Closed && q.lanes.DiscardsHeld != q.holdsDiscardsLocked() {
			q.applyRecordLocked(q.rec)
			if q.loaded {
				q.startTrimLocked()
			}
		}
		q.mu.Unlock()
	}
	if e.idle.held.Swap(false) {
		e.idle.rescan()
	}
}
