package node

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/internal/fsync"
	"github.com/leasemq/broker/storage"
)

// Backups are kept inside the data directory, so that they can hard-link the database files instead of copying them.
const (
	backupsDir      = "backups"
	backupPartial   = ".partial" // temporary directory name of a backup that is being created
	backupRemoved   = ".removed" // temporary directory name of a backup that is being deleted
	maxBackupName   = 128
	backupNameChars = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_."
)

// backups implements admin.Backups. Every backup is a standalone data directory, even on a cluster node. A backup of a
// shard other than 0 also records its shard; see shardFile.
type backups struct {
	store      *store
	dir        string
	replicated bool
	shard      int
	log        *slog.Logger

	creating sync.Mutex // serializes Create

	// removing allows one Delete at a time. Delete does not share Create's lock, because a running Create may need the
	// disk space that Delete frees.
	removing sync.Mutex
}

// removeIncompleteBackups cleans up after a crash during Create or Delete. The data directory must be locked.
func removeIncompleteBackups(data string, log *slog.Logger) {
	for _, name := range [...]string{backupPartial, backupRemoved} {
		path := filepath.Join(data, backupsDir, name)
		if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err := os.RemoveAll(path); err != nil {
			log.Warn("cannot remove incomplete backup", "error", err)
			continue
		}
		log.Info("removed incomplete backup", "path", path)
	}
}

// warnOfNestedStore warns if the data directory has no store but one of its subdirectories does. That happens when a
// backup is restored with cp -r and the target directory already exists.
func warnOfNestedStore(data string, log *slog.Logger) {
	if hasStore(data) {
		return
	}
	found, _ := os.ReadDir(data) // there may be no directory yet
	for _, e := range found {
		if below := filepath.Join(data, e.Name()); e.IsDir() && hasStore(below) {
			log.Warn("data directory has no store, but a subdirectory does; to use that store, move its files into the data directory", "data", data, "folder", below)
		}
	}
}

// hasStore reports whether dir directly contains a store.
func hasStore(dir string) bool {
	found, _ := os.ReadDir(dir)
	return slices.ContainsFunc(found, func(e fs.DirEntry) bool { return strings.HasPrefix(e.Name(), "MANIFEST-") })
}

// Create implements admin.Backups.
func (b *backups) Create(name string) (admin.Backup, error) {
	if err := checkBackupName(name); err != nil {
		return admin.Backup{}, err
	}
	db := b.store.db.Load()
	if db == nil {
		return admin.Backup{}, fmt.Errorf("%w: this node's store is not open; 'broker cluster status' shows why", admin.ErrClusterState)
	}
	if b.replicated && db.Applied() == (change.LogPosition{}) {
		return admin.Backup{}, fmt.Errorf("%w: this node has no data yet; back up another broker", admin.ErrClusterState)
	}
	b.creating.Lock()
	defer b.creating.Unlock()
	dir, partial := filepath.Join(b.dir, name), filepath.Join(b.dir, backupPartial)
	if _, err := os.Lstat(dir); !errors.Is(err, fs.ErrNotExist) {
		return admin.Backup{}, errors.Join(err, fmt.Errorf("%w: %s", admin.ErrBackupExists, name))
	}
	if err := os.RemoveAll(partial); err != nil { // remove leftovers from an earlier failed backup
		return admin.Backup{}, err
	}
	_, err := db.Checkpoint(partial)
	if err == nil && b.replicated {
		err = makeStandalone(partial, b.log)
	}
	if err == nil && b.shard != core.HomeShard {
		err = writeShardFile(partial, b.shard)
	}
	if err == nil {
		err = errors.Join(os.Rename(partial, dir), fsync.Dir(b.dir))
	}
	if err != nil {
		return admin.Backup{}, errors.Join(err, os.RemoveAll(partial))
	}
	backup, err := b.stat(name)
	b.log.Info("backup created", "path", backup.Path, "bytes", backup.Bytes)
	return backup, err
}

// makeStandalone converts the checkpoint in dir from a replicated store to a standalone store. It opens the checkpoint
// with small caches to save memory, because the node's own store is open at the same time.
func makeStandalone(dir string, log *slog.Logger) error {
	db, _, err := storage.Open(storage.Options{
		Dir: dir, Replicated: true, Logger: log,
		Profile: storage.Profile{MemTableBytes: 4 << 20, MaxMemTables: 2, CacheBytes: 8 << 20},
	})
	if err != nil {
		return err
	}
	return errors.Join(db.MakeStandalone(), db.Close())
}

// List implements admin.Backups.
func (b *backups) List() ([]admin.Backup, error) {
	found, err := os.ReadDir(b.dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	var all []admin.Backup
	for _, e := range found {
		if !e.IsDir() || checkBackupName(e.Name()) != nil {
			continue
		}
		backup, err := b.stat(e.Name())
		if errors.Is(err, fs.ErrNotExist) {
			continue // the backup is being deleted
		}
		if err != nil {
			return nil, err
		}
		all = append(all, backup)
	}
	return all, nil
}

// Delete implements admin.Backups.
func (b *backups) Delete(name string) error {
	if err := checkBackupName(name); err != nil {
		return err
	}
	b.removing.Lock()
	defer b.removing.Unlock()
	dir, removed := filepath.Join(b.dir, name), filepath.Join(b.dir, backupRemoved)
	// Rename first, so that an interrupted deletion leaves nothing that looks like a backup.
	err := errors.Join(os.RemoveAll(removed), os.Rename(dir, removed))
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w: %s", admin.ErrNoBackup, name)
	}
	return errors.Join(err, os.RemoveAll(removed))
}

// stat describes an existing backup.
func (b *backups) stat(name string) (admin.Backup, error) {
	path, err := filepath.Abs(filepath.Join(b.dir, name))
	if err != nil {
		return admin.Backup{}, err
	}
	info, err := os.Stat(path)
	if err != nil {
		return admin.Backup{}, err
	}
	backup := admin.Backup{Name: name, Path: path, CreatedAt: info.ModTime().UTC()}
	if backup.Shard, _, err = readShardFile(path); err != nil {
		return admin.Backup{}, err
	}
	err = filepath.WalkDir(path, func(_ string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		info, err := e.Info()
		if err == nil {
			backup.Bytes += info.Size()
		}
		return err
	})
	return backup, err
}

// checkBackupName rejects names that could point outside the backup directory, such as "../x". It also rejects names
// that could clash with a temporary directory, such as ".partial".
func checkBackupName(name string) error {
	if name == "" || len(name) > maxBackupName || name[0] == '.' || strings.Trim(name, backupNameChars) != "" {
		return fmt.Errorf(`%w: invalid backup name %q: use 1-%d letters, digits, ".", "-" or "_", not starting with "."`, core.ErrInvalidArgument, name, maxBackupName)
	}
	return nil
}
