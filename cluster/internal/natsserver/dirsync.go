package natsserver

import (
	"errors"
	"io/fs"
	"path/filepath"
	"sync"
	"unsafe"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/leasemq/broker/internal/fsync"
	"github.com/leasemq/broker/internal/loglimit"
)

// syncDirectories makes the directories and block files that NATS creates durable. NATS fsyncs a new block, but not
// the directory that lists it, so some file systems can lose the whole block in a power failure.
//
// When a Raft log or stream has been opened, syncDirectories makes it sync its future blocks, and then syncs all that
// exists so far.
func (v *supervisor) syncDirectories(groups map[string]server.RaftzGroup) (err error) {
	open, added := map[server.StreamStore]bool{}, false
	for _, store := range v.s.fileStores(groups) {
		open[store] = true
		if !v.stores[store] {
			added = true
			log := loglimit.New(v.s.o.Logger)
			syncNewBlocks(store, func(dir string) error {
				err := fsync.Dir(dir)
				if err != nil {
					log.Error("failed to sync a log directory; a power failure may lose this replica's newest records", "error", err)
				}
				return err
			})
		}
	}
	v.stores = open
	if !added {
		return nil
	}
	return filepath.WalkDir(v.s.o.Dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() {
			err = fsync.Dir(path)
		}
		if errors.Is(err, fs.ErrNotExist) { // NATS has removed it meanwhile
			return nil
		}
		return err
	})
}

// fileStores returns the NATS objects that write the given Raft groups' logs and the streams.
func (s *Server) fileStores(groups map[string]server.RaftzGroup) (stores []server.StreamStore) {
	for name := range groups {
		if node := s.raftNode(name); node != nil {
			stores = append(stores, (*field[server.WAL](node, "wal")).(server.StreamStore))
		}
	}
	for _, stream := range accountStreams(s.nats().GlobalAccount()) {
		stores = append(stores, streamStore(stream))
	}
	return stores
}

// syncNewBlocks makes a store sync its directories whenever it has written the first record to a new block. That
// happens once per several megabytes, and before NATS can acknowledge the record. The callback cannot return an error,
// so after a failed sync the record is still acknowledged, and the sync is repeated with the next record.
func syncNewBlocks(store server.StreamStore, syncDir func(string) error) {
	mu, lastBlock := field[sync.RWMutex](store, "mu"), field[unsafe.Pointer](store, "lmb")
	mu.Lock()
	defer mu.Unlock()
	dir, onUpdate := field[server.FileStoreConfig](store, "fcfg").StoreDir, field[server.StorageUpdateHandler](store, "scb")
	next, synced := *onUpdate, unsafe.Pointer(nil)
	*onUpdate = func(records, bytes int64, seq uint64, subject string) {
		if records > 0 { // NATS stores one record at a time, and reports it without holding mu
			mu.RLock()
			block := *lastBlock
			mu.RUnlock()
			// Sync the parent too, because a purge replaces the directory of the blocks.
			if block != synced && errors.Join(syncDir(filepath.Join(dir, "msgs")), syncDir(dir)) == nil {
				synced = block
			}
		}
		if next != nil {
			next(records, bytes, seq, subject)
		}
	}
}
