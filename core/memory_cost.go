package core

import (
	"strings"

	"github.com/leasemq/broker/core/budget"
)

// Estimates of the memory that the core and a frontend together use for each object, in bytes.
const (
	memoryQueueBytes = 2 << 10
	bindingBytes     = 256
	filterLevelBytes = 128

	// largeBindingBytes is the size above which a binding may be refused when memory is short. Typical bindings are
	// smaller.
	largeBindingBytes = 2 << 10
)

// memoryBytes estimates the memory that the binding uses. It counts the filter twice, because the frontend keeps its
// own copy.
func (b *binding) memoryBytes() int {
	return bindingBytes + 2*len(b.Filter) + filterLevelBytes*strings.Count(b.Filter, "/") +
		len(b.Options.NoLocal) + len(b.Options.Data) + b.sel.MemoryBytes()
}

// charge updates the memory usage when binding b is added (sign = 1) or removed (sign = -1).
func (t *bindingTable) charge(b *binding, sign int) {
	if b.session != nil {
		b.session.Account.Add(sign * b.memoryBytes())
	} else {
		t.storedBytes.Add(int64(sign * b.memoryBytes()))
	}
}

// admitStored returns an error if the given bindings do not fit in the memory budget for stored bindings. A stricter
// limit applies to a binding larger than largeBindingBytes: half of the budget must still be free after adding it. This
// keeps large bindings from crowding out ordinary ones.
func (e *Engine) admitStored(bindings ...*binding) error {
	used := e.bindings.storedBytes.Load()
	for _, b := range bindings {
		size, limit := int64(b.memoryBytes()), e.bindings.maxBytes
		if size > largeBindingBytes {
			limit /= 2
		}
		if used += size; limit > 0 && used > limit {
			return e.budget.Refuse()
		}
	}
	return nil
}

// admitTransient checks that a session has enough memory to add binding b to one of its memory queues.
func (e *Engine) admitTransient(session *budget.Account, b *binding) error {
	if session.Evicted() || b.memoryBytes() > largeBindingBytes && session.OverShare() {
		return e.budget.Refuse()
	}
	return nil
}
