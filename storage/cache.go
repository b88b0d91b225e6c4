package storage

import (
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

const (
	// minHeldCacheBytes is the size to which the block cache may grow while it is held. It leaves room for index blocks.
	minHeldCacheBytes = 4 << 20
	// holdMemory is how long a measured size is used. The steps of a search then share a size, instead of each starting
	// from what the previous step left. Measuring again afterward keeps what other readers have cached in the meantime.
	holdMemory = 10 * time.Second
)

// blockCache is Pebble's block cache, and the state of DB.HoldCache.
type blockCache struct {
	*pebble.Cache

	mu         sync.Mutex
	holders    int
	bytes      int64 // size at which the cache is held
	release    func()
	measuredAt time.Time // when bytes was set
}

// HoldCache implements change.Store. Pebble cannot read past its cache, so HoldCache reserves the cache's free space.
func (d *DB) HoldCache() (release func()) {
	if !d.beginRead() {
		return func() {}
	}
	defer d.endRead()
	c := &d.cache
	c.mu.Lock()
	defer c.mu.Unlock()
	c.holders++
	if c.holders == 1 {
		if time.Since(c.measuredAt) > holdMemory {
			c.bytes = max(c.Size(), minHeldCacheBytes)
			c.measuredAt = time.Now()
		}
		tables := d.pebble.Metrics().MemTable // Pebble reserves their size itself
		c.release = c.Reserve(int(max(c.MaxSize()-int64(tables.Size+tables.ZombieSize)-c.bytes, 0)))
	}
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.holders--
		if c.holders == 0 {
			c.release()
		}
	}
}
