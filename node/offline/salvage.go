package offline

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/replica"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/repair"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/internal/fsync"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/storage"
)

// SalvageReport describes what Salvage recovered and what it could not read.
type SalvageReport struct {
	Queues []repair.Queue `json:"queues"`
	Damage []string       `json:"damage"` // empty if everything was readable
	Notes  []string       `json:"notes"`
}

// withStoppedStore locks dir and calls the given function with the paths of the store and the replication log.
//
// In a cluster broker's data directory, the store and the log are subdirectories. Other directories, such as a backup,
// hold the store's files directly and have no log. For those, the function receives an empty log path.
func withStoppedStore(dir string, use func(store, log string) error) error {
	if _, err := os.ReadDir(dir); err != nil {
		return err
	}
	lock, err := storage.LockForReading(dir)
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := CheckFormat(dir); err != nil {
		return err
	}
	// A damaged store may have lost some of its files. Treat dir as a store if it has a Pebble manifest, a table file
	// or a write-ahead log.
	for _, pattern := range []string{"MANIFEST-*", "[0-9]*.sst", "[0-9]*.log"} {
		if found, _ := fs.Glob(os.DirFS(dir), pattern); len(found) > 0 {
			return use(dir, "")
		}
	}
	store, log := replica.Paths(dir)
	if _, err := os.Stat(store); err != nil {
		return fmt.Errorf("%s contains no store; specify a broker's data directory, a backup or a quarantined store",
			dir)
	}
	return use(store, log)
}

// VerifyStore checks a store for damage without modifying it. The directory can be a stopped broker's data directory, a
// backup or a quarantined store.
func VerifyStore(ctx context.Context, dir string) error {
	return withStoppedStore(dir, func(store, log string) error {
		err := storage.Verify(ctx, store)
		if !errors.Is(err, core.ErrCorrupt) {
			return err
		}
		remedy := "Restore a backup"
		if log != "" {
			remedy = "Start this node so that it restores its store from an intact broker"
		}
		return fmt.Errorf("the store is damaged: %w\n%s, or copy the readable data with %s",
			err, remedy, printable.Hint("broker", "store", "salvage", "--", dir, "OUT"))
	})
}

// Salvage copies all readable data in dir to a new standalone store. It accepts the same directories as VerifyStore and
// does not modify dir.
//
// The output directory must be absent or empty. The new store appears there only once it is complete.
func Salvage(ctx context.Context, dir, out string, logger *slog.Logger) (report SalvageReport, err error) {
	err = withStoppedStore(dir, func(store, log string) error {
		out, err := prepareOutput(dir, out)
		if err != nil {
			return err
		}
		partial, err := os.MkdirTemp(filepath.Dir(out), filepath.Base(out)+".partial-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(partial)
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		db, _, err := storage.Open(storage.Options{
			Dir: partial, Sync: storage.SyncNever,
			Logger: logger,
			OnDisk: func(bool, uint64) {
				cancel(fmt.Errorf("%w: choose an output directory on a disk with more free space", core.ErrDiskFull))
			},
		})
		if err != nil {
			return err
		}
		if err := errors.Join(report.salvage(ctx, &storage.Salvage{DB: db}, store, log), db.Close()); err != nil {
			return err
		}
		if err := definitions.CopyKeyFiles(dir, partial); err != nil {
			report.Damage = append(report.Damage, err.Error())
		}
		shard, err := shardOfStore(dir)
		if err == nil && shard != core.HomeShard {
			err = WriteShardFile(partial, shard)
		}
		if err != nil {
			return err
		}
		return errors.Join(os.Rename(partial, out), fsync.Dir(filepath.Dir(out)))
	})
	return report, err
}

// prepareOutput returns the absolute path of the output directory, which must be outside the source directory.
//
// If the output directory already exists, it must be empty. prepareOutput removes it, so that Salvage can rename the
// finished store to that path.
func prepareOutput(source, out string) (string, error) {
	out, err := filepath.Abs(out)
	if err != nil {
		return "", err
	}
	parent, err := filepath.EvalSymlinks(filepath.Dir(out))
	if err != nil {
		return "", fmt.Errorf("the parent of the output directory must exist: %w", err)
	}
	sourceInfo, _ := os.Stat(source) // ignore the error: the caller has just read this directory
	for ; parent != filepath.Dir(parent); parent = filepath.Dir(parent) {
		if info, err := os.Stat(parent); err == nil && os.SameFile(info, sourceInfo) {
			return "", fmt.Errorf("%s is inside %s; choose an output directory elsewhere", out, source)
		}
	}
	if info, err := os.Lstat(out); err == nil && (!info.IsDir() || os.Remove(out) != nil) {
		return "", fmt.Errorf("%s already exists; choose a new output directory", out)
	}
	return out, nil
}

// salvage copies the readable data of a store into s, and records any damage in r. If a log path is given, it also
// replays the records of that replication log.
func (r *SalvageReport) salvage(ctx context.Context, s *storage.Salvage, store, log string) (err error) {
	if err := s.Read(ctx, store); err != nil {
		return err
	}
	r.Damage = s.Damage
	// Replay the replication log, which may hold writes that the recovered data lacks.
	//
	// One kind of store has no replication log to replay: a store that "broker restore" has just prepared for a
	// cluster node. The condition below recognizes such a store by its log position, which has generation 0 and a
	// nonzero sequence number.
	if at := s.Reached; log != "" && (at.Generation > 0 || at.Seq == 0) {
		replayed, err := cluster.Salvage(replica.StoredRecords(log, at.Generation), at, func(c *change.Change) error {
			return errors.Join(context.Cause(ctx), s.Replay(c))
		})
		if errors.Is(err, cluster.ErrDiverged) {
			r.Damage = append(r.Damage, fmt.Sprintf("the replication log was not used: %v", err))
		} else if err != nil {
			return err
		}
		for _, seq := range replayed.Gaps {
			r.Damage = append(r.Damage,
				fmt.Sprintf("replication log: records before record %d are missing or unreadable", seq))
		}
		r.Notes = append(r.Notes, fmt.Sprintf("The store ended at log record %d; "+
			"with this node's replication log, the copy reaches record %d. "+
			"Later acknowledged writes may exist on other nodes, and are not included.",
			at.Seq, replayed.Last))
	} else if at.Generation > 0 {
		r.Notes = append(r.Notes, fmt.Sprintf("This cluster store ends at log record %d. "+
			"Later acknowledged writes may exist in the replication log, and are not included.", at.Seq))
	}
	if len(r.Damage) > 0 {
		r.Notes = append(r.Notes,
			"Data in the damaged parts may be lost, and deleted messages may reappear. The expected counts "+
				"may be outdated too, so more messages may be missing than shown. "+
				"Check queue settings and topic bindings.")
	}
	if err := s.Finish(); err != nil {
		return err
	}
	r.Queues, err = repair.Repair(s)
	return err
}
