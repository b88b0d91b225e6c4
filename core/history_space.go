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

// historyTable knows the size of every history, and makes the histories yield their space to live messages.
type historyTable struct {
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
	skipped atomic.Int64 // see Engine.SkippedHistoryEntries

	// The bytes of the entries in the newest batch that has any; guarded by the sequencer lock.
	batch      uint64
	batchBytes int

	mu      sync.Mutex       // no other lock is taken while mu is held
	bytes   map[string]int64 // by the name of the source
	running *historyReclaim  // the latest; nil before the first
}

func (t *historyTable) init(o *Options, limits commitLimits) {
	t.space = o.Space
	if o.Space != nil {
		t.reclaim = o.Reclaim
	}
	t.maxBytes = cmp.Or(o.OfflineBytes, math.MaxInt64) // storage.max_size may have been removed from a broker on a database
	t.maxBatchBytes = min(limits.messages, defaultFanoutBytes)
	t.limit.Store(math.MaxInt64)
	t.bytes = make(map[string]int64)
	t.exports.idleSince = make(map[*mover]int64)
}

// load finds the stored histories.
func (t *historyTable) load(e *Engine) error {
	t.startedAt = e.clock.Now()
	t.changedAt.Store(t.startedAt)
	err := e.store.Names(settings.HistoryPrefix, "", func(name string, qid QID) bool {
		if e.isHistory(name) {
			st, _ := record.ReadQueueState(e.store, qid) // damage is reported when the history is used
			t.resize(strings.TrimPrefix(name, settings.HistoryPrefix), st.StoredBytes())
		}
		return true
	})
	if len(t.bytes) > 0 {
		t.start(e)
	}
	return err
}

func (t *historyTable) has(source string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	_, exists := t.bytes[source]
	return exists
}

func (t *historyTable) hasEntries(source string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.bytes[source] > 0
}

func (t *historyTable) resize(source string, bytes int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	growth := bytes - t.bytes[source]
	t.total.Add(growth)
	if growth < 0 && t.reclaim != nil {
		t.dropped.Add(-growth)
	}
	t.bytes[source] = bytes
}

// remove forgets a history that has been emptied and deleted.
func (t *historyTable) remove(source string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.bytes, source)
}

// fitsBatch reports whether the batch has room for an entry of the given size, and if so counts it.
func (t *historyTable) fitsBatch(batch *commit.Batch, size int) bool {
	if t.batch != batch.Number() {
		t.batch = batch.Number()
		t.batchBytes = 0
	}
	if t.batchBytes+size > t.maxBatchBytes {
		return false
	}
	t.batchBytes += size
	return true
}

// spaceForMessages is like Options.Space, but counts the space that the histories would yield as free.
func (t *historyTable) spaceForMessages() (used, free int64) {
	used, free = t.space()
	owed, _ := t.owed()
	yielded := min(t.total.Load(), max(free, 0)/historyParts)
	yielded = min(yielded+min(owed, max(free, 0)), used) // producers wait while more is owed
	return used - yielded, free + yielded
}

// start begins to enforce the limit, once there is a history.
func (t *historyTable) start(e *Engine) {
	if t.space == nil {
		return
	}
	t.started.Do(func() {
		e.life.Background(func() {
			for ; !e.life.Stopped() && !e.life.IsDraining(); e.life.Sleep(historyCheckInterval, nil) {
				for _, source := range t.updateLimit() {
					e.trimQueue(historyName(source))
				}
				t.reclaimIfDue(e)
			}
		})
	})
}

// allowed returns the bytes that all histories together may keep.
func (t *historyTable) allowed(free int64) int64 { return min(max(free, 0)/historyParts, t.maxBytes) }

// updateLimit sets the limit so that the largest histories give way first. It returns the sources of those that exceed it.
func (t *historyTable) updateLimit() (exceeding []string) {
	used, free := t.space()
	allowed := t.allowed(free)
	if min(t.total.Load(), used) <= allowed { // the total ignores compression
		t.limit.Store(math.MaxInt64)
		return nil
	}
	t.mu.Lock()
	bytes := maps.Clone(t.bytes)
	t.mu.Unlock()
	sources := slices.SortedFunc(maps.Keys(bytes), func(a, b string) int { return cmp.Compare(bytes[a], bytes[b]) })
	for i, source := range sources {
		if share := allowed / int64(len(sources)-i); bytes[source] > share {
			t.limit.Store(share)
			return sources[i:]
		}
		allowed -= bytes[source]
	}
	return nil
}
