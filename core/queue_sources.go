package core

import (
	"cmp"
	"context"
	"hash/maphash"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
)

// sourceIndex records which queues (the sources) use each dead-letter queue.
//
// Whenever a queue is loaded, policies need to know whether it has any sources. To avoid most of those storage reads,
// sourceIndex keeps a Bloom filter of the dead-letter queues' names. Names are never removed from the filter: a stale
// name or a hash collision only costs a storage read.
type sourceIndex struct {
	store Store
	seed  maphash.Seed

	filter   [sourceFilterBits / 64]atomic.Uint64
	loadOnce sync.Once
	// complete is true if sourceIndex.load added every stored source record to the filter. An incomplete filter is not
	// used.
	complete bool
}

const (
	sourceFilterBits = 1 << 18
	// maxSourceScan is the maximum number of records to load into the filter, which bounds the loading time. If storage
	// has more records, the filter is not used.
	maxSourceScan = 250_000
)

// bit returns the position of a name in the filter.
func (x *sourceIndex) bit(name string) (word *atomic.Uint64, mask uint64) {
	n := maphash.String(x.seed, name) % sourceFilterBits
	return &x.filter[n/64], 1 << (n % 64)
}

func (x *sourceIndex) add(deadLetter string) {
	word, mask := x.bit(deadLetter)
	word.Or(mask)
}

// load adds the stored records to the filter. Missing a record that is being written concurrently is harmless, because
// sourceIndex.put adds that record to the filter itself.
func (x *sourceIndex) load() {
	count := 0
	err := x.store.Records(record.SourceRecords, "", func(key string, _ []byte) bool {
		x.add(record.DeadLetterOf(key))
		count++
		return count <= maxSourceScan
	})
	x.complete = err == nil && count <= maxSourceScan
}

// put records that the named queue has changed its dead-letter queue. The last two arguments name the old and the
// new dead-letter queue. An empty name means none.
func (x *sourceIndex) put(batch *commitBatch, name, before, now string) {
	if before, now = settings.DeadLetterName(before, name), settings.DeadLetterName(now, name); before == now {
		return
	}
	if before != "" {
		batch.put(change.Edit{Kind: change.EditDropRecord, Key: []byte(record.SourcePrefix(before) + name)})
	}
	if now != "" {
		x.add(now)
		batch.put(record.PutSource(now, name))
	}
}

// hasSources reports whether any queue has explicitly configured the named queue as its dead-letter queue. If storage
// cannot be read, hasSources assumes that there is such a queue and returns true.
func (x *sourceIndex) hasSources(name string) (found bool) {
	x.loadOnce.Do(x.load)
	if word, mask := x.bit(name); x.complete && word.Load()&mask == 0 {
		return false
	}
	err := x.store.Records(record.SourcePrefix(name), "", func(string, []byte) bool {
		found = true
		return false
	})
	return found || err != nil
}

// Sources lists the queues that use the named queue as their dead-letter queue. It returns up to max names
// that the client may see, starting after the given name.
func (c *Client) Sources(ctx context.Context, name, after string, max int) ([]string, error) {
	if err := c.authorize(0, name); err != nil {
		return nil, err
	}
	return c.engine.sourceNames(ctx, c, name, after, max)
}

// sourceNames lists the sources of a dead-letter queue that c may see; see Client.Sources.
func (e *Engine) sourceNames(ctx context.Context, c *Client, name, after string, max int) ([]string, error) {
	if err := e.readBarrier(ctx); err != nil {
		return nil, err
	}
	prefix := record.SourcePrefix(name)
	var names []string
	err := e.store.Records(prefix, prefix+after, func(key string, _ []byte) bool {
		if source := key[len(prefix):]; c.check(0, source) == nil {
			names = append(names, source)
		}
		return len(names) < max
	})
	inheriting, policyErr := e.resolver.inheritingSources(c, name, after, max)
	names = slices.Compact(slices.Sorted(slices.Values(append(names, inheriting...))))
	return names[:min(len(names), max)], cmp.Or(err, policyErr)
}

// DeadLetterQueues lists the names of all configured dead-letter queues, including ones that do not currently exist. It
// omits names that the client may not see.
//
// The list is sorted by name length, then bytewise. It holds up to max names, starting after the given name.
func (c *Client) DeadLetterQueues(ctx context.Context, after string, max int) ([]string, error) {
	return c.engine.deadLetterNames(ctx, c, after, max)
}

// deadLetterNames lists the dead-letter queues that c may see; see Client.DeadLetterQueues.
func (e *Engine) deadLetterNames(ctx context.Context, c *Client, after string, max int) ([]string, error) {
	if err := e.readBarrier(ctx); err != nil {
		return nil, err
	}
	var names []string
	from := ""
	if after != "" {
		from = record.AfterSources(after)
	}
	for len(names) < max {
		name := ""
		err := e.store.Records(record.SourceRecords, from, func(key string, _ []byte) bool {
			name = record.DeadLetterOf(key)
			return false
		})
		if err != nil {
			return names, err
		}
		if name == "" {
			break
		}
		if c.check(0, name) == nil {
			names = append(names, name)
		}
		from = record.AfterSources(name) // continue with the next dead-letter queue
	}
	return e.resolver.addDeadLetterQueues(c, names, after, max)
}
