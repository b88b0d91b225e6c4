package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/cluster/replica"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/metric"
	"github.com/leasemq/broker/node/offline"
	"github.com/leasemq/broker/storage"
)

// maxCommitWait is how long a commit may stall before the node reports that it is not ready.
const maxCommitWait = 5 * time.Second

var errMemoryStoreFull = fmt.Errorf("%w (a quarter of node.memory_limit)", core.ErrStoreFull)

// store owns the node's database. It blocks producers while the disk, memory or replication log is full. It implements
// replica.Storage.
type store struct {
	options  storage.Options
	fsync    prometheus.Histogram
	db       atomic.Pointer[storage.DB] // nil while closed
	stopping atomic.Bool
	metrics  metric.Latest[storage.Metrics]

	mu         sync.Mutex
	engine     *core.Engine // nil while the node is not serving clients
	diskFull   error        // wraps core.ErrDiskFull, or is nil
	logFull    error
	quorumFull error
	memoryFull error
	storeFull  error
}

func newStore(c configs.Config, log *slog.Logger, edit func(*storage.Options)) *store {
	s := &store{fsync: newFsyncHistogram()}
	s.options = storage.Options{
		Memory:       c.Storage.InMemory,
		SyncInterval: c.Storage.SyncInterval,
		Profile:      storeProfile(c.Node),
		Logger:       log,
		OnDisk:       s.setDiskFull,
		MaxBytes:     uint64(c.Storage.MaxSize),
		OnLimit:      s.setStoreFull,
		OnSync:       func(took time.Duration) { s.fsync.Observe(took.Seconds()) },
	}
	if !c.Storage.InMemory {
		s.options.Dir = c.Storage.Dir
	}
	switch c.Storage.Sync {
	case "interval":
		s.options.Sync = storage.SyncInterval
	case "never":
		s.options.Sync = storage.SyncNever
	}
	if edit != nil {
		edit(&s.options)
	}
	return s
}

func (s *store) openStandalone(ctx context.Context) (core.Boot, error) {
	o := s.options
	if !o.Memory {
		if err := offline.Upgrade(ctx, o); err != nil {
			return core.Boot{}, err
		}
		if err := offline.CheckStandalone(o.Dir); err != nil {
			return core.Boot{}, err
		}
		warnOfNestedStore(o.Dir, o.Logger)
		o.OnLock = func() { removeIncompleteBackups(o.Dir, o.Logger) }
	}
	boot, err := s.open(o)
	if errors.Is(err, storage.ErrReplicated) {
		err = fmt.Errorf("%w: to run a cluster node's data standalone, "+
			"start from a backup ('broker backup download') or a copy ('broker store salvage')", err)
	}
	return boot, err
}

func (s *store) OpenReplicated(dir string) error {
	o := s.options
	o.Dir = dir
	o.Replicated = true
	// A replicated store can fsync less often than a standalone store, because the replication log can restore unsynced
	// writes. Ignore the configured fsync interval: with an interval of zero, package storage uses its longer default
	// for replicated stores.
	o.SyncInterval = 0
	_, err := s.open(o)
	return err
}

func (s *store) open(o storage.Options) (core.Boot, error) {
	db, boot, err := storage.Open(o)
	if err != nil {
		return boot, err
	}
	s.db.Store(db)
	if s.stopping.Load() {
		db.BeginShutdown()
	}
	return boot, nil
}

func (s *store) Current() replica.Store {
	if db := s.db.Load(); db != nil {
		return db
	}
	return nil
}

// beginShutdown limits how long commits may wait for disk space, so that a full disk cannot block shutdown. The limit
// also applies to a database that is opened later.
func (s *store) beginShutdown() {
	s.stopping.Store(true)
	if db := s.db.Load(); db != nil {
		db.BeginShutdown()
	}
}

func (s *store) Close() error {
	db := s.db.Swap(nil)
	if db == nil {
		return nil
	}
	// Clear the disk-full state of the database that is being closed. Otherwise, producers could stay blocked after the
	// node opens another database. That database calls setDiskFull only when its own state changes, so it never makes
	// the call if the disk has space from the start.
	defer s.setDiskFull(false, 0)
	defer s.setStoreFull(false)
	return db.Close()
}

func (s *store) Verify(ctx context.Context, dir string) error { return storage.Verify(ctx, dir) }

// update calls the given function with s.mu held. Afterward, it blocks producers if the disk, memory or the replication
// log is full, and unblocks them otherwise.
func (s *store) update(edit func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	edit()
	if s.engine != nil {
		s.engine.BlockProducers(s.shortageLocked())
	}
}

// shortageLocked returns the shortage that refuses the most. A lack of memory also refuses messages that are not stored.
func (s *store) shortageLocked() error {
	return cmp.Or(s.memoryFull, s.diskFull, s.quorumFull, s.logFull, s.storeFull)
}

// errorIf returns err if the condition holds, and nil otherwise.
func errorIf(condition bool, err error) error {
	if condition {
		return err
	}
	return nil
}

func (s *store) SetQuorumFull(full bool) {
	s.update(func() { s.quorumFull = errorIf(full, core.ErrDiskFull) })
}

func (s *store) setEngine(engine *core.Engine) { s.update(func() { s.engine = engine }) }

// currentEngine returns the engine of the term that is starting or running, or nil.
func (s *store) currentEngine() *core.Engine {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.engine
}

func (s *store) SetLogFull(err error) { s.update(func() { s.logFull = err }) }

func (s *store) setMemoryFull(err error) { s.update(func() { s.memoryFull = err }) }

func (s *store) setDiskFull(full bool, _ uint64) {
	err := core.ErrDiskFull
	if s.options.Memory {
		err = errMemoryStoreFull
	}
	s.update(func() { s.diskFull = errorIf(full, err) })
}

// setStoreFull records whether the store has reached storage.max_size.
//
// A full store is deliberately not reported by DiskFull, because such a report can trigger a handover. A handover would
// not help: all brokers of a cluster hold the same data, so their stores are equally large.
func (s *store) setStoreFull(full bool) {
	s.update(func() { s.storeFull = errorIf(full, core.ErrStoreFull) })
}

func (s *store) DiskFull() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.diskFull != nil || s.options.Reserve.NearlyFull() // a witness has no store to report it
}

func (s *store) DiskStall() time.Duration {
	if db := s.db.Load(); db != nil {
		return db.DiskStall()
	}
	return 0
}

func (s *store) HasRoom(resuming bool) bool { return s.options.Reserve.HasRoom(resuming) }

// checkSpace is a readiness check that reports whether producers are blocked for lack of space. It never returns an
// error: a full node must stay ready, so that consumers can connect and free space.
func (s *store) checkSpace() (string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.shortageLocked(); err != nil {
		return fmt.Sprintf("producers are refused: %v", err), nil
	}
	return "enough free space", nil
}

func (s *store) checkCommits() (string, error) {
	db := s.db.Load()
	if db == nil {
		return "not open", nil
	}
	if err := db.Damage(); err != nil {
		return "", fmt.Errorf("the store is damaged: %w", err)
	}
	if stalled := db.Stalled(); stalled > maxCommitWait {
		return "", fmt.Errorf("a commit has been waiting for %v: the disk is stalled or full",
			stalled.Round(time.Second))
	}
	return "accepting commits", nil
}
