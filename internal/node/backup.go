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
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/storage"
)

// Backups are folders below the data directory: tables are links, not copies.
const (
	backupsDir     = "backups"
	backupPartial  = ".partial" // the one that is being made
	backupRemoved  = ".removed" // the one that is being deleted
	maxBackupName  = 128
	backupNameSign = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_."
)

// backups implements admin.Backups on a node that stores something. Each backup is the
// data of a broker that stands alone, also on a node of a cluster.
type backups struct {
	node   *Node
	making sync.Mutex // held while one is made

	// removing is held while one is deleted. That does not wait for one that is being
	// made: it may be what makes room for it.
	removing sync.Mutex
}

// backups is what admins ask for copies of the state; nil: there is none on disk.
func (n *Node) backups() admin.Backups {
	if c := n.settings.config; c.Node.Memory || c.Cluster.Witness {
		return nil
	}
	return &backups{node: n}
}

// tidyBackups removes what is left in a data directory of a backup that was not through
// when its process was killed. Nobody else uses the directory.
func tidyBackups(data string, log *slog.Logger) {
	for _, name := range [...]string{backupPartial, backupRemoved} {
		left := filepath.Join(data, backupsDir, name)
		if _, err := os.Lstat(left); errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err := os.RemoveAll(left); err != nil {
			log.Warn("what is left of an unfinished backup cannot be removed", "error", err)
			continue
		}
		log.Info("removed what was left of an unfinished backup", "path", left)
	}
}

// warnOfStoreBelow tells of a folder of messages in a data directory that has none
// itself: cp -r copies a backup into a directory that is there, not over it.
func warnOfStoreBelow(data string, log *slog.Logger) {
	if hasStore(data) {
		return
	}
	found, _ := os.ReadDir(data) // there may be no directory yet
	for _, e := range found {
		if below := filepath.Join(data, e.Name()); e.IsDir() && hasStore(below) {
			log.Warn("the data directory has no messages, but a folder in it has: was a backup to be restored?", "data", data, "folder", below)
		}
	}
}

// hasStore tells whether dir itself has what a broker stores.
func hasStore(dir string) bool {
	found, _ := os.ReadDir(dir)
	return slices.ContainsFunc(found, func(e fs.DirEntry) bool { return strings.HasPrefix(e.Name(), "MANIFEST-") })
}

func (b *backups) dir() string { return filepath.Join(b.node.settings.config.Node.Data, backupsDir) }

// Create implements admin.Backups.
func (b *backups) Create(name string) (admin.Backup, error) {
	if err := checkBackupName(name); err != nil {
		return admin.Backup{}, err
	}
	db := b.node.db.Load()
	if db == nil {
		return admin.Backup{}, fmt.Errorf("%w: this node has no state at the moment", admin.ErrClusterState)
	}
	b.making.Lock()
	defer b.making.Unlock()
	dir, partial := filepath.Join(b.dir(), name), filepath.Join(b.dir(), backupPartial)
	if _, err := os.Lstat(dir); !errors.Is(err, fs.ErrNotExist) {
		return admin.Backup{}, errors.Join(err, fmt.Errorf("%w: %s", admin.ErrBackupExists, name))
	}
	if err := os.RemoveAll(partial); err != nil { // which could not be removed before
		return admin.Backup{}, err
	}
	_, err := db.Checkpoint(partial)
	if err == nil && b.node.settings.config.Cluster.On() {
		err = standAlone(partial, b.node.settings.log)
	}
	if err == nil {
		err = errors.Join(os.Rename(partial, dir), syncDir(b.dir()))
	}
	if err != nil {
		return admin.Backup{}, errors.Join(err, os.RemoveAll(partial))
	}
	made, err := b.show(name)
	b.node.settings.log.Info("backup is made", "path", made.Path, "bytes", made.Bytes)
	return made, err
}

// standAlone makes a copy of the store of a node of a cluster one of a node that stands
// alone. It takes little memory, since the node goes on beside it.
func standAlone(dir string, log *slog.Logger) error {
	db, boot, err := storage.Open(storage.Options{
		Dir: dir, Replicated: true, Logger: log,
		Profile: storage.Profile{MemTableBytes: 4 << 20, MaxMemTables: 2, CacheBytes: 8 << 20},
	})
	if err != nil {
		return err
	}
	return errors.Join(db.MakeStandalone(boot.Term), db.Close())
}

// List implements admin.Backups.
func (b *backups) List() ([]admin.Backup, error) {
	found, err := os.ReadDir(b.dir())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	var all []admin.Backup
	for _, e := range found {
		if !e.IsDir() || checkBackupName(e.Name()) != nil {
			continue
		}
		one, err := b.show(e.Name())
		if errors.Is(err, fs.ErrNotExist) {
			continue // it is being deleted
		}
		if err != nil {
			return nil, err
		}
		all = append(all, one)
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
	dir, removed := filepath.Join(b.dir(), name), filepath.Join(b.dir(), backupRemoved)
	// What is left of it if this is interrupted is no backup.
	err := errors.Join(os.RemoveAll(removed), os.Rename(dir, removed))
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w: %s", admin.ErrNoBackup, name)
	}
	return errors.Join(err, os.RemoveAll(removed))
}

// show describes a backup that is there.
func (b *backups) show(name string) (admin.Backup, error) {
	path, err := filepath.Abs(filepath.Join(b.dir(), name))
	if err != nil {
		return admin.Backup{}, err
	}
	info, err := os.Stat(path)
	if err != nil {
		return admin.Backup{}, err
	}
	one := admin.Backup{Name: name, Path: path, CreatedAt: info.ModTime().UTC()}
	err = filepath.WalkDir(path, func(_ string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		info, err := e.Info()
		if err == nil {
			one.Bytes += info.Size()
		}
		return err
	})
	return one, err
}

// checkBackupName refuses what could be more than the name of a folder.
func checkBackupName(name string) error {
	if name == "" || len(name) > maxBackupName || name[0] == '.' || strings.Trim(name, backupNameSign) != "" {
		return fmt.Errorf("%w: the name %q of a backup is not 1 to %d letters, digits, dots, - and _, the first no dot", core.ErrInvalidArgument, name, maxBackupName)
	}
	return nil
}

// syncDir makes durable which files a folder has.
func syncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
