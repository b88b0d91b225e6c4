package natsserver

import (
	"path/filepath"
	"sync"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/leasemq/broker/internal/tier"
)

func TestNewBlocksAreSyncedWithTheirFirstRecord(t *testing.T) {
	tier.Integration(t)
	c := startDamageCluster(t)
	s := c.running[0]
	stores := s.fileStores(s.groups())
	if len(stores) != 3 {
		t.Fatalf("found %d stores, want two Raft logs and a stream", len(stores))
	}
	var mu sync.Mutex
	listed, syncs := map[string]bool{}, 0 // listed holds the blocks that existed when their directory was synced
	for _, store := range stores {
		lock := field[sync.RWMutex](store, "mu")
		c.await("the supervisor to watch the store", func() bool {
			lock.RLock()
			defer lock.RUnlock()
			return *field[server.StorageUpdateHandler](store, "scb") != nil
		})
		syncNewBlocks(store, func(dir string) error {
			mu.Lock()
			defer mu.Unlock()
			syncs++
			blocks, err := filepath.Glob(filepath.Join(dir, "*.blk"))
			for _, path := range blocks {
				listed[path] = true
			}
			return err
		})
	}
	const records = 20
	l := c.open(2)
	for range records {
		c.appendRecord(l, 512<<10)
		c.await("the record to be stored", func() bool { // a server that lags would get a snapshot instead of entries
			info, err := s.nats().Jsz(nil)
			return err == nil && info.Messages == c.last
		})
	}
	mu.Lock()
	defer mu.Unlock()
	for _, pattern := range []string{raftBlock, streamBlock} {
		second, _ := filepath.Glob(filepath.Join(s.o.Dir, filepath.Dir(pattern)))
		if len(second) != 1 || !listed[filepath.Join(second[0], "2.blk")] {
			t.Errorf("the second block in %v was not synced; synced blocks: %v", second, listed)
		}
	}
	if syncs >= records {
		t.Errorf("%d directory syncs for %d records, want them only for new blocks", syncs, records)
	}
}
