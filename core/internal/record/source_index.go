package record

import (
	"hash/maphash"
	"sync"
	"sync/atomic"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/settings"
)

// SourceIndex records which queues (the sources) use each dead-letter queue.
//
// Whenever a queue is loaded, policies need to know whether it has any sources. To avoid most of those storage reads,
// SourceIndex keeps a Bloom filter of the dead-letter queues' names. Names are never removed from the filter: a stale
// name or a hash collision only costs a storage read.
type SourceIndex struct {
	store change.Index
	seed  maphash.Seed

	filter   [sourceFilterBits / 64]atomic.Uint64
	loadOnce sync.Once
	// complete is true if SourceIndex.load added every stored source record to the filter. An incomplete filter is not
	// used.
	complete bool
}

const (
	sourceFilterBits = 1 << 18
	// maxSourceScan is the maximum number of records to load into the filter, which bounds the loading time. If storage
	// has more records, the filter is not used.
	maxSourceScan = 250_000
)

// NewSourceIndex returns the index of the records in store.
func NewSourceIndex(store change.Index) *SourceIndex {
	return &SourceIndex{store: store, seed: maphash.MakeSeed()}
}

// bit returns the position of a name in the filter.
func (x *SourceIndex) bit(name string) (word *atomic.Uint64, mask uint64) {
	n := maphash.String(x.seed, name) % sourceFilterBits
	return &x.filter[n/64], 1 << (n % 64)
}

func (x *SourceIndex) add(deadLetter string) {
	word, mask := x.bit(deadLetter)
	word.Or(mask)
}

// load adds the stored records to the filter. Missing a record that is being written concurrently is harmless, because
// Put adds that record to the filter itself.
func (x *SourceIndex) load() {
	count := 0
	err := x.store.Records(SourceRecords, "", func(key string, _ []byte) bool {
		x.add(DeadLetterOf(key))
		count++
		return count <= maxSourceScan
	})
	x.complete = err == nil && count <= maxSourceScan
}

// Put records that the named queue has changed its dead-letter queue. The last two arguments name the old and the
// new dead-letter queue. An empty name means none. Put passes its edits to write.
func (x *SourceIndex) Put(write func(change.Edit), name, before, now string) {
	before = settings.DeadLetterName(before, name)
	now = settings.DeadLetterName(now, name)
	if before == now {
		return
	}
	if before != "" {
		write(change.Edit{Kind: change.EditDropRecord, Key: []byte(SourcePrefix(before) + name)})
	}
	if now != "" {
		x.add(now)
		write(PutSource(now, name))
	}
}

// Find returns the dead-letter queue of a source, or "" if it has none. It scans all records.
func (x *SourceIndex) Find(source string) (deadLetter string, err error) {
	err = x.store.Records(SourceRecords, "", func(key string, _ []byte) bool {
		if name := DeadLetterOf(key); key == SourcePrefix(name)+source {
			deadLetter = name
		}
		return deadLetter == ""
	})
	return deadLetter, err
}

// Filter returns a function that approximates HasSources without reading storage.
func (x *SourceIndex) Filter() func(name string) bool {
	x.loadOnce.Do(x.load)
	return func(name string) bool {
		word, mask := x.bit(name)
		return word.Load()&mask != 0
	}
}

// HasSources reports whether any queue has explicitly configured the named queue as its dead-letter queue. If storage
// cannot be read, HasSources assumes that there is such a queue and returns true.
func (x *SourceIndex) HasSources(name string) (found bool) {
	x.loadOnce.Do(x.load)
	if word, mask := x.bit(name); x.complete && word.Load()&mask == 0 {
		return false
	}
	err := x.store.Records(SourcePrefix(name), "", func(string, []byte) bool {
		found = true
		return false
	})
	return found || err != nil
}
