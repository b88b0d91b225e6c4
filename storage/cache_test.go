package storage

import (
	"math/rand/v2"
	"testing"

	"github.com/leasemq/broker/core/change"
)

func TestHoldCacheKeepsAScanFromFillingTheCache(t *testing.T) {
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
	release := d.HoldCache()
	seqs(t, d, 1)
	held := d.cache.Size()
	release()
	seqs(t, d, 1)
	if free := d.cache.Size(); held > 2*minHeldCacheBytes || free <= 2*minHeldCacheBytes {
		t.Errorf("a scan of 16 MiB left %d bytes in the held cache, and %d after its release", held, free)
	}
}
