package storage

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core/change"
)

// openLargeQueue returns a database whose queue 1 has 16 MiB of messages in tables.
func openLargeQueue(t *testing.T) *DB {
	o := onMem()
	o.Profile = Profile{MemTableBytes: 8 << 20, CacheBytes: 64 << 20}
	d := openForTest(t, o)
	record := make([]byte, 2<<10)
	_, _ = rand.NewChaCha8([32]byte{}).Read(record)
	for i := range 16 {
		var edits []change.Edit
		for j := range 512 {
			edits = append(edits, put(ref(1, change.Seq(1+512*i+j)), record))
		}
		mustCommit(t, d, edits...)
	}
	if err := d.pebble.Flush(); err != nil {
		t.Fatal(err)
	}
	return d
}

func TestHoldCacheKeepsAScanFromFillingTheCache(t *testing.T) {
	d := openLargeQueue(t)
	release := d.HoldCache()
	seqs(t, d, 1)
	held := d.cache.Size()
	release()
	seqs(t, d, 1)
	if free := d.cache.Size(); held > 2*minHeldCacheBytes || free <= 2*minHeldCacheBytes {
		t.Errorf("a scan of 16 MiB left %d bytes in the held cache, and %d after its release", held, free)
	}
}

func TestRepeatedHoldsLetTheCacheGrow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := openLargeQueue(t)
		for range 3 {
			d.HoldCache()()
			seqs(t, d, 1)
			time.Sleep(holdMemory * 2 / 3)
		}
		defer d.HoldCache()()
		if size := d.cache.bytes; size <= 2*minHeldCacheBytes {
			t.Errorf("the cache is still held at %d bytes, its size when it was cold", size)
		}
	})
}
