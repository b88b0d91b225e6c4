package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/archive"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/internal/fsync"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/wait"
	"github.com/leasemq/broker/node/offline"
)

// Backups are kept inside the data directory, so that they can hard-link the database files instead of copying them.
const (
	backupPartial   = ".partial"  // temporary directory name of a backup that is being created
	backupRemoved   = ".removed"  // temporary directory name of a backup that is being deleted
	backupDownload  = ".download" // temporary directory name of a backup that is being downloaded
	maxBackupName   = 128
	backupNameChars = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_."
)

// downloadWait bounds how long a download waits for another one to end, and any backup for a standby to catch up.
const downloadWait = 30 * time.Second

// backups implements admin.Backups. Every backup is a standalone data directory, even on a cluster node. A backup of a
// shard other than 0 also records its shard; see offline.WriteShardFile.
type backups struct {
	store       *store
	definitions *definitions.Store
	dir         string
	replicated  bool
	shard       int
	log         *slog.Logger
	status      func(context.Context) status.Cluster // used only if replicated
	securing    []definitions.Kind                   // see Node.securingKinds
	anonymous   func() bool                          // reports whether the admin API admits clients without a login; used only if replicated

	downloading chan struct{} // allows one Download at a time, which bounds the disk space that downloads hold

	creating sync.Mutex // serializes Create

	// removing allows one Delete at a time. Delete does not share Create's lock, because a running Create may need the
	// disk space that Delete frees.
	removing sync.Mutex
}

// removeIncompleteBackups cleans up after a crash during Create, Delete or Download. The data directory must be locked.
func removeIncompleteBackups(data string, log *slog.Logger) {
	for _, name := range [...]string{backupPartial, backupRemoved, backupDownload} {
		path := filepath.Join(data, offline.BackupsDir, name)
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
	if offline.HasStore(data) {
		return
	}
	found, _ := os.ReadDir(data) // there may be no directory yet
	for _, e := range found {
		if below := filepath.Join(data, e.Name()); e.IsDir() && offline.HasStore(below) {
			log.Warn("data directory has no store, but a subdirectory does; "+
				"to use that store, move its files into the data directory", "data", data, "folder", below)
		}
	}
}

// Create implements admin.Backups.
func (b *backups) Create(name string) (adminapi.Backup, error) {
	if err := checkBackupName(name); err != nil {
		return adminapi.Backup{}, err
	}
	b.creating.Lock()
	defer b.creating.Unlock()
	dir := filepath.Join(b.dir, name)
	partial := filepath.Join(b.dir, backupPartial)
	if _, err := os.Lstat(dir); !errors.Is(err, fs.ErrNotExist) {
		return adminapi.Backup{}, errors.Join(err, fmt.Errorf("%w: %s", admin.ErrBackupExists, name))
	}
	anonymous := b.replicated && b.anonymous() // as when the request was admitted
	warning, err := b.catchUp(context.Background())
	if err != nil {
		return adminapi.Backup{}, err
	}
	if warning != "" {
		b.log.Warn("backup may be outdated", "backup", name, "reason", warning)
	}
	keptWarning, err := b.checkpoint(context.Background(), partial, anonymous)
	if err == nil {
		err = errors.Join(os.Rename(partial, dir), fsync.Dir(b.dir))
	}
	if err != nil {
		return adminapi.Backup{}, errors.Join(err, os.RemoveAll(partial))
	}
	backup, err := b.stat(name)
	backup.Warning = joinWarnings(warning, keptWarning)
	b.log.Info("backup created", "path", backup.Path, "bytes", backup.Bytes)
	return backup, err
}

// Download implements admin.Backups.
func (b *backups) Download(ctx context.Context, begin func(size int64, warning string) io.Writer) (err error) {
	select {
	case b.downloading <- struct{}{}:
		defer func() { <-b.downloading }()
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(downloadWait):
		return fmt.Errorf("%w: another download is in progress", admin.ErrBackupExists)
	}
	anonymous := b.replicated && b.anonymous() // as when the request was admitted
	warning, err := b.catchUp(ctx)
	if err != nil {
		return err
	}
	dir := filepath.Join(b.dir, backupDownload)
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	keptWarning, err := b.checkpoint(ctx, dir, anonymous)
	if err != nil {
		return err
	}
	files, err := archive.List(dir)
	if err != nil {
		return err
	}
	return files.Write(begin(files.Size, joinWarnings(warning, keptWarning)))
}

func joinWarnings(warnings ...string) string {
	return strings.Join(slices.DeleteFunc(warnings, func(w string) bool { return w == "" }), "; ")
}

// catchUp waits until a standby has applied every write that the primary has acknowledged so far. A cluster without a
// primary needs a backup most of all, so that case only returns a warning.
func (b *backups) catchUp(ctx context.Context) (warning string, err error) {
	if !b.replicated {
		return "", nil
	}
	st := b.status(ctx)
	i := slices.IndexFunc(st.Nodes, func(n status.Node) bool {
		return n.Node == st.Primary && n.Reachable && !n.Delayed
	})
	if i < 0 {
		return "this node cannot reach a primary, so the backup may lack acknowledged writes", nil
	}
	deadline := time.Now().Add(downloadWait)
	for time.Now().Before(deadline) && wait.For(ctx.Done(), 10*time.Millisecond) {
		if db := b.store.db.Load(); db != nil {
			if at := db.Applied(); at.Generation > 0 && uint64(at.Epoch) >= st.Epoch && at.Seq >= st.Nodes[i].Applied {
				return "", nil
			}
		}
	}
	return "", fmt.Errorf("%w: this node is behind the primary; take the backup on %s",
		admin.ErrClusterState, st.Primary)
}

// checkpoint writes a verified backup to dir, in place of any leftovers from an earlier failure. It returns a warning if the
// backup may contain erased messages.
//
// A standby's store can be newer than its definitions. If the request was admitted without a login, checkpoint therefore
// fails if the store requires one.
func (b *backups) checkpoint(ctx context.Context, dir string, anonymous bool) (warning string, err error) {
	db := b.store.db.Load()
	if db == nil {
		return "", fmt.Errorf("%w: this node's store is not open; 'broker cluster status' shows why",
			admin.ErrClusterState)
	}
	if b.replicated && db.Applied() == (change.LogPosition{}) {
		return "", fmt.Errorf("%w: this node has no data yet; back up another broker", admin.ErrClusterState)
	}
	records := core.PrivateRecordsOf(core.Options{Store: db})
	if b.shard != core.HomeShard && b.definitions.IsForeign(records) {
		return "", fmt.Errorf("%w: this node's users and its store belong to different clusters; "+
			"back up the shard's primary", admin.ErrClusterState)
	}
	if err := os.RemoveAll(dir); err != nil {
		return "", err
	}
	var incomplete bool
	err = db.Backup(ctx, dir, func(store change.Store, write func(change.Edit) error) (err error) {
		incomplete, err = core.PruneErased(store, write)
		return err
	})
	if err == nil && anonymous {
		err = b.checkUnsecured(records)
	}
	if err == nil && b.shard != core.HomeShard {
		err = offline.WriteShardFile(dir, b.shard)
	}
	if err == nil && incomplete {
		b.log.Warn("backup may contain erased messages", "reason", "a damaged message could refer to their bodies")
		warning = "the backup may contain the bodies of erased messages, because a damaged message could refer to them"
	}
	return warning, err
}

func (b *backups) checkUnsecured(records definitions.Storage) error {
	found, err := definitions.HasAny(records, b.securing)
	if found {
		return fmt.Errorf("%w: the cluster requires a login, and this node has not loaded its users yet; "+
			"back up another broker", admin.ErrClusterState)
	}
	return err
}

// List implements admin.Backups.
func (b *backups) List() ([]adminapi.Backup, error) {
	found, err := os.ReadDir(b.dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	var all []adminapi.Backup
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
	dir := filepath.Join(b.dir, name)
	removed := filepath.Join(b.dir, backupRemoved)
	// Rename first, so that an interrupted deletion leaves nothing that looks like a backup.
	err := errors.Join(os.RemoveAll(removed), os.Rename(dir, removed))
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w: %s", admin.ErrNoBackup, name)
	}
	return errors.Join(err, os.RemoveAll(removed))
}

// stat describes an existing backup.
func (b *backups) stat(name string) (adminapi.Backup, error) {
	path, err := filepath.Abs(filepath.Join(b.dir, name))
	if err != nil {
		return adminapi.Backup{}, err
	}
	info, err := os.Stat(path)
	if err != nil {
		return adminapi.Backup{}, err
	}
	backup := adminapi.Backup{Name: name, Path: path, CreatedAt: info.ModTime().UTC()}
	if backup.Shard, _, err = offline.ReadShardFile(path); err != nil {
		return adminapi.Backup{}, err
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
		return fmt.Errorf(`%w: invalid backup name %q: use 1-%d letters, digits, ".", "-" or "_", not starting with "."`,
			core.ErrInvalidArgument, name, maxBackupName)
	}
	return nil
}
