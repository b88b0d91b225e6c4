package core

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
)

const (
	// All histories together may take one of this many parts of the free space. Live messages use the others while compactions
	// free the space of dropped entries.
	historyParts = 3
	// historyCheckInterval is how often the limit of the histories follows the free space.
	historyCheckInterval = 250 * time.Millisecond
)

// Histories creates, reads and limits the histories of an engine's queues. It knows the size of each, and makes them yield
// their space to live messages.
type Histories struct {
	engine       *Engine
	replayWindow int // the constant, except in tests

	space         func() (used, free int64)                 // Options.Space; may be nil
	reclaim       func(cancel <-chan struct{}, bytes int64) // Options.Reclaim; may be nil
	maxBytes      int64                                     // of all histories, whatever the free space
	maxBatchBytes int                                       // of the entries with content in one Change
	startedAt     int64                                     // when the engine started, in Unix milliseconds

	exports   exportCache
	changedAt atomic.Int64 // when the policies were last set or a damaged history was deleted, in Unix milliseconds

	started sync.Once
	total   atomic.Int64 // sum of bytes
	dropped atomic.Int64 // bytes of the entries that have been removed since the last reclaim
	limit   atomic.Int64 // bytes that one history may keep
	skipped atomic.Int64 // see Skipped

	// The bytes of the entries in the newest batch that has any; guarded by the sequencer lock.
	batch      uint64
	batchBytes int

	mu      sync.Mutex       // no other lock is taken while mu is held
	bytes   map[string]int64 // by the name of the source
	running *historyReclaim  // the latest; nil before the first
}

// Histories returns the histories of the queues on this shard.
func (e *Engine) Histories() *Histories { return &e.histories }

func (h *Histories) init(e *Engine, o *Options) {
	h.engine = e
	h.replayWindow = cmp.Or(o.replayWindow, replayWindow)
	h.space = o.Space
	if o.Space != nil {
		h.reclaim = o.Reclaim
	}
	h.maxBytes = cmp.Or(o.OfflineBytes, math.MaxInt64) // storage.max_size may have been removed from a broker on a database
	h.maxBatchBytes = min(e.sizes.commit.messages, defaultFanoutBytes)
	h.limit.Store(math.MaxInt64)
	h.bytes = make(map[string]int64)
	h.exports.idleSince = make(map[*mover]int64)
}

// load finds the stored histories.
func (h *Histories) load() error {
	e := h.engine
	h.startedAt = e.clock.Now()
	h.changedAt.Store(h.startedAt)
	err := e.store.Names(settings.HistoryPrefix, "", func(name string, qid QID) bool {
		if h.isHistory(name) {
			st, _ := record.ReadQueueState(e.store, qid) // damage is reported when the history is used
			h.resize(strings.TrimPrefix(name, settings.HistoryPrefix), st.StoredBytes())
		}
		return true
	})
	if len(h.bytes) > 0 {
		h.start()
	}
	return err
}

func (h *Histories) has(source string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	_, exists := h.bytes[source]
	return exists
}

func (h *Histories) hasEntries(source string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.bytes[source] > 0
}

func (h *Histories) resize(source string, bytes int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	growth := bytes - h.bytes[source]
	h.total.Add(growth)
	if growth < 0 && h.reclaim != nil {
		h.dropped.Add(-growth)
	}
	h.bytes[source] = bytes
}

// remove forgets a history that has been emptied and deleted.
func (h *Histories) remove(source string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.bytes, source)
}

// fitsBatch reports whether the batch has room for an entry of the given size, and if so counts it.
func (h *Histories) fitsBatch(batch *commit.Batch, size int) bool {
	if h.batch != batch.Number() {
		h.batch = batch.Number()
		h.batchBytes = 0
	}
	if h.batchBytes+size > h.maxBatchBytes {
		return false
	}
	h.batchBytes += size
	return true
}

// spaceForMessages is like Options.Space, but counts the space that the histories would yield as free.
func (h *Histories) spaceForMessages() (used, free int64) {
	used, free = h.space()
	owed, _ := h.owed()
	yielded := min(h.total.Load(), max(free, 0)/historyParts)
	yielded = min(yielded+min(owed, max(free, 0)), used) // producers wait while more is owed
	return used - yielded, free + yielded
}

// start begins to enforce the limit, once there is a history.
func (h *Histories) start() {
	if h.space != nil {
		h.started.Do(func() { h.engine.life.Every("trim histories", historyCheckInterval, h.trimOnce) })
	}
}

// trimOnce adapts the limit to the free space, and starts to trim the histories that exceed it.
func (h *Histories) trimOnce() {
	if h.engine.life.IsDraining() {
		return
	}
	for _, source := range h.updateLimit() {
		h.engine.trimQueue(historyName(source))
	}
	h.reclaimIfDue()
}

// allowed returns the bytes that all histories together may keep.
func (h *Histories) allowed(free int64) int64 { return min(max(free, 0)/historyParts, h.maxBytes) }

// updateLimit sets the limit so that the largest histories give way first. It returns the sources of those that exceed it.
func (h *Histories) updateLimit() (exceeding []string) {
	used, free := h.space()
	allowed := h.allowed(free)
	if min(h.total.Load(), used) <= allowed { // the total ignores compression
		h.limit.Store(math.MaxInt64)
		return nil
	}
	h.mu.Lock()
	bytes := maps.Clone(h.bytes)
	h.mu.Unlock()
	sources := slices.SortedFunc(maps.Keys(bytes), func(a, b string) int { return cmp.Compare(bytes[a], bytes[b]) })
	for i, source := range sources {
		if share := allowed / int64(len(sources)-i); bytes[source] > share {
			h.limit.Store(share)
			return sources[i:]
		}
		allowed -= bytes[source]
	}
	return nil
}
