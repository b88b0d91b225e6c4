package core

import (
	"fmt"
	"strings"

	"github.com/leasemq/broker/core/budget"
)

// Estimates of the memory that the core and a frontend together use for each object, in bytes.
const (
	leaseBytes       = 256
	queuedBytes      = 64 // a message in a memory queue, not counting its record
	memoryQueueBytes = 2 << 10
	bindingBytes     = 256
	filterLevelBytes = 128

	largeBindingBytes = 2 << 10 // an ordinary binding needs less than this
)

// memoryBytes estimates the memory that the binding uses. Frontends keep their own copy of the filter.
func (b *binding) memoryBytes() int {
	return bindingBytes + 2*len(b.Filter) + filterLevelBytes*strings.Count(b.Filter, "/") +
		len(b.Options.NoLocal) + len(b.Options.Data) + b.sel.MemoryBytes()
}

// charge records that a binding was added (sign 1) or removed (sign -1).
func (t *bindingTable) charge(b *binding, sign int) {
	if b.session != nil {
		b.session.Account.Add(sign * b.memoryBytes())
	} else {
		t.storedBytes.Add(int64(sign * b.memoryBytes()))
	}
}

// admitStored fails if there is no memory for more stored bindings. Unusually large bindings may fill only half of the
// budget, so that they cannot crowd out ordinary ones.
func (m *memoryBudget) admitStored(t *bindingTable, bindings ...*binding) error {
	used := t.storedBytes.Load()
	for _, b := range bindings {
		size, limit := int64(b.memoryBytes()), m.bindingMax
		if size > largeBindingBytes {
			limit /= 2
		}
		if used += size; limit > 0 && used > limit {
			return m.refuse()
		}
	}
	return nil
}

// admitTransient fails if a session must not add another binding to one of its memory queues.
func (m *memoryBudget) admitTransient(session *budget.Account, b *binding) error {
	if session.Evicted() || b.memoryBytes() > largeBindingBytes && session.OverShare() {
		return m.refuse()
	}
	return nil
}

func (m *memoryBudget) refuse() error { return fmt.Errorf("%w: %w", ErrQuota, m.pool.Refuse()) }

// pageBytes returns how much to read from storage at once. Pages shrink when the cache is full, because every lane
// that is being read keeps one.
func (m *memoryBudget) pageBytes() int {
	if m.hasCapacity() {
		return pageBytes
	}
	return pageBytes / 32
}
