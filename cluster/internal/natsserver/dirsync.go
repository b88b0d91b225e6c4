package natsserver

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"unsafe"

	"github.com/nats-io/nats-server/v2/server"
)

// dirSyncer makes the directories and block files that one NATS server creates durable. NATS fsyncs a new block, but not
// the directory that lists it, so some file systems can lose the whole block in a power failure.
//
// If a sync or the write of an overlappedWAL fails, the Raft group stops, and the supervisor restarts the server once
// syncTree succeeds.
type dirSyncer struct {
	nats    *server.Server
	root    string // Options.Dir
	syncDir func(string) error
	failure atomic.Pointer[error] // the first failure; may be nil
}

// syncTree syncs every directory of a log that is not running. A replica acknowledges the records that it finds at
// startup, and a crash or a failed sync may have left them in a block that is not durable.
func syncTree(root string, syncDir func(string) error) error {
	return filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() {
			err = syncDir(path)
		}
		return err
	})
}

// observe receives the debug messages of NATS. They are its only calls into this package between opening a store and
// writing to it.
func (d *dirSyncer) observe(format string, args []any) {
	switch {
	case format == "Starting metadata monitor":
		d.watchGroup(metaGroup)
	case strings.HasPrefix(format, "Starting stream monitor"): // the monitor is the goroutine that writes to the stream
		stream := args[1].(string)
		group := args[2].(string)
		d.watchGroup(group)
		d.watchStream(stream, group)
	case strings.HasSuffix(format, "] Switching to candidate"),
		strings.HasSuffix(format, "] AppendEntry updating leader to %q"):
		// A group runs before its monitor does, but stores no entry until it has logged one of these messages. They
		// start with "RAFT [ID - GROUP]", and are logged with the node's lock held.
		_, rest, _ := strings.Cut(format, " - ")
		group, _, _ := strings.Cut(rest, "]")
		if node := lookupRaftNode(d.nats, group); node != nil {
			d.watchNodeLocked(group, node)
		}
	}
}

// watchGroup syncs the directories of a Raft log now and for each new block, unless the log is already watched.
func (d *dirSyncer) watchGroup(group string) {
	if node := lookupRaftNode(d.nats, group); node != nil {
		mu := node.(sync.Locker)
		mu.Lock()
		defer mu.Unlock()
		d.watchNodeLocked(group, node)
	}
}

// watchNodeLocked wraps the log of a Raft node, once. That happens before the node stores an entry, because NATS later reads
// the field without the node's lock.
func (d *dirSyncer) watchNodeLocked(group string, node server.RaftNode) {
	wal := field[server.WAL](node, "wal")
	store, unwatched := (*wal).(server.StreamStore)
	if !unwatched {
		return
	}
	blocks := d.blocksOf(store)
	var wrapped server.WAL = &syncedWAL{*wal, blocks}
	if group != metaGroup {
		wrapped = newOverlappedWAL(wrapped, node, d.fail)
	}
	*wal = wrapped
	if blocks.sync() != nil {
		node.Stop()
	}
}

// syncedWAL is a Raft log whose writes fail unless their block is durable. After such a failure, a follower does not
// acknowledge the entry, a leader does not commit it, and both stop.
type syncedWAL struct {
	server.WAL
	blocks *storeBlocks
}

// StoreMsg implements server.WAL.
func (w *syncedWAL) StoreMsg(subject string, header, data []byte, ttl int64) (seq uint64, timestamp int64, err error) {
	seq, timestamp, err = w.WAL.StoreMsg(subject, header, data, ttl)
	if err == nil {
		err = w.blocks.sync()
	}
	return seq, timestamp, err
}

// watchStream syncs the directories of a stream now and for each new block. A record reaches the stream only once it is
// durable in the Raft logs, so after a failure it is enough to stop the group before it compacts its log.
func (d *dirSyncer) watchStream(name, group string) {
	node := lookupRaftNode(d.nats, group)
	for _, stream := range accountStreams(d.nats.GlobalAccount()) {
		store := streamStore(stream)
		if node == nil || store == nil {
			continue
		}
		blocks := d.blocksOf(store)
		if filepath.Base(blocks.dir) != name {
			continue
		}
		if blocks.sync() != nil {
			node.Stop()
		}
		blocks.mu.Lock()
		onUpdate := field[server.StorageUpdateHandler](store, "scb")
		next := *onUpdate
		*onUpdate = func(records, bytes int64, seq uint64, subject string) {
			// NATS stores one record at a time, and reports it without holding mu.
			if records > 0 && blocks.sync() != nil {
				node.Stop()
			}
			if next != nil {
				next(records, bytes, seq, subject)
			}
		}
		blocks.mu.Unlock()
	}
}

// storeBlocks tracks which blocks of a NATS file store are durable. Only the store's writer uses it.
type storeBlocks struct {
	syncer *dirSyncer
	dir    string
	mu     *sync.RWMutex   // the store's lock
	last   *unsafe.Pointer // the store's last block; guarded by mu
	synced unsafe.Pointer  // the last block at the time of the latest sync; nil before the first

	blockType reflect.Type
}

func (d *dirSyncer) blocksOf(store server.StreamStore) *storeBlocks {
	return &storeBlocks{
		syncer: d, dir: field[server.FileStoreConfig](store, "fcfg").StoreDir,
		mu: field[sync.RWMutex](store, "mu"), last: field[unsafe.Pointer](store, "lmb"),
		blockType: reflect.ValueOf(store).Elem().FieldByName("lmb").Type().Elem(),
	}
}

// sync syncs the store's directories if it has a new block, which happens once per several megabytes. It always fails after
// any sync of this server has failed.
func (b *storeBlocks) sync() error {
	d := b.syncer
	if err := d.err(); err != nil {
		return err
	}
	b.mu.RLock()
	defer b.mu.RUnlock()
	if *b.last == b.synced {
		return nil
	}
	dirs := []string{filepath.Join(b.dir, "msgs"), b.dir} // a purge replaces the directory of the blocks
	for dir := b.dir; b.synced == nil && dir != d.root && dir != filepath.Dir(dir); {
		dir = filepath.Dir(dir) // the store itself may be new
		dirs = append(dirs, dir)
	}
	for _, dir := range dirs {
		if err := d.syncDir(dir); err != nil && !errors.Is(err, fs.ErrNotExist) { // a reseed deletes stores
			d.fail(fmt.Errorf("sync a log directory: %w", err))
			return d.err()
		}
	}
	if b.synced != nil {
		releaseCache(reflect.NewAt(b.blockType, b.synced))
	}
	b.synced = *b.last
	return nil
}

// fail records a failure, unless there is an earlier one.
func (d *dirSyncer) fail(err error) { d.failure.CompareAndSwap(nil, &err) }

// err returns the first failure, or nil.
func (d *dirSyncer) err() error {
	if err := d.failure.Load(); err != nil {
		return *err
	}
	return nil
}
