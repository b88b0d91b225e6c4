package offline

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
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/cluster/replica"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/archive"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/internal/fsync"
	"github.com/leasemq/broker/node/format5"
	"github.com/leasemq/broker/storage"
)

// Names that a restore uses inside the data directory. That directory is often a mount point, so it cannot be replaced
// as a whole.
const (
	restoreStaging = ".restore-staging" // the new contents while they are extracted and verified
	restoreInstall = ".restore-install" // the new contents while they are moved into place
	replacedPrefix = "replaced-"        // the old contents; a timestamp follows
	restoredNode   = "NODE"             // holds Restore.Node
	lockFile       = "LOCK"
)

// Restore puts a backup into a data directory. An error leaves the directory as it was. The subdirectory with the
// broker's own backups always stays in place, and so does the key that decrypts their access keys.
type Restore struct {
	Dir string
	// Node, if set, prepares Dir for the cluster node with this name, which then starts a new cluster or shard.
	Node string
	// Confirm is called if Dir is not empty. If it returns nil, the old contents are moved to a subdirectory. A nil
	// function refuses.
	Confirm func() error
	Logger  *slog.Logger

	Shard    int    // set on success: the shard that the backup came from
	Expiring int64  // set on success: the result of core.MarkRestored
	Replaced string // set on success: where the old contents are now, if there were any
}

// FromDirectory restores a backup directory, a salvaged store or the data of a stopped standalone broker. It does not
// modify the source.
func (r *Restore) FromDirectory(ctx context.Context, from string) error {
	convert := convertible(from) && !format5.Interrupted(vfs.Default, from)
	if err := CheckFormat(from); err != nil && !convert {
		return err
	}
	if err := replica.CheckStandalone(from); err != nil {
		return err
	}
	if !HasStore(from) {
		return fmt.Errorf("%s is neither a backup nor the data directory of a standalone broker", from)
	}
	source, _ := os.Stat(from)
	if target, err := os.Stat(r.Dir); err == nil && os.SameFile(source, target) {
		return fmt.Errorf("cannot restore %s into itself; choose another data directory", from)
	}
	lock, err := storage.LockForReading(from)
	if err != nil {
		return err
	}
	defer lock.Close()
	files, err := archive.List(from)
	if err != nil {
		return err
	}
	in, out := io.Pipe()
	go func() { out.CloseWithError(files.Write(out)) }()
	defer in.Close()
	defer context.AfterFunc(ctx, func() { out.CloseWithError(ctx.Err()) })()
	return r.FromArchive(ctx, in)
}

// FromArchive restores the output of "broker backup download".
func (r *Restore) FromArchive(ctx context.Context, in io.Reader) (err error) {
	if err := checkOwner(r.Dir); err != nil {
		return err
	}
	lockPath := filepath.Join(r.Dir, lockFile)
	staging := filepath.Join(r.Dir, restoreStaging)
	var created []string // deepest first
	for path := lockPath; !exists(path) && path != filepath.Dir(path); path = filepath.Dir(path) {
		created = append(created, path)
	}
	if err := fsync.MkdirAll(r.Dir); err != nil {
		return err
	}
	lock, err := storage.Lock(r.Dir)
	if errors.Is(err, storage.ErrLocked) {
		return fmt.Errorf("%w; stop the broker first", err)
	} else if err != nil {
		return err
	}
	defer func() {
		if err = errors.Join(err, os.RemoveAll(staging), lock.Close()); err != nil {
			for _, path := range created {
				_ = os.Remove(path) // a directory stays if the installation could not be undone
			}
		}
	}()
	old, err := os.ReadDir(r.Dir)
	if err != nil {
		return err
	}
	old = slices.DeleteFunc(old, func(e fs.DirEntry) bool {
		kept := []string{lockFile, restoreStaging, restoreInstall, BackupsDir, AddressBookDir, "lost+found"}
		return slices.Contains(kept, e.Name()) ||
			strings.HasPrefix(e.Name(), replacedPrefix) || strings.HasPrefix(e.Name(), definitions.KeyFile)
	})
	if len(old) > 0 {
		if r.Confirm == nil {
			return fmt.Errorf("%s is not empty", r.Dir)
		} else if err := r.Confirm(); err != nil {
			return err
		}
	}
	if err := r.stage(ctx, in, staging); err != nil {
		return err
	}
	return r.install(staging, old)
}

// stage builds the new contents of the data directory in dir.
func (r *Restore) stage(ctx context.Context, in io.Reader, dir string) (err error) {
	store := dir
	if r.Node != "" {
		store, _ = replica.Paths(dir)
	}
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	if err := os.MkdirAll(store, 0o700); err != nil {
		return err
	}
	if err := archive.Extract(in, store); err != nil {
		return err
	}
	if err := upgradeCopy(ctx, store, r.Logger); err != nil {
		return err
	}
	if err := storage.Verify(ctx, store); err != nil {
		return fmt.Errorf("verify the store in the backup: %w", err)
	}
	if err := storage.CheckStandalone(store); errors.Is(err, storage.ErrReplicated) {
		return fmt.Errorf("%w: restore a backup ('broker backup download') or a copy ('broker store salvage') instead",
			err)
	} else if err != nil {
		return err
	}
	if r.Shard, _, err = ReadShardFile(store); err != nil {
		return err
	}
	if r.Node == "" && r.Shard != core.HomeShard {
		return fmt.Errorf("this is a backup of shard %d, which a standalone broker cannot use; "+
			"name a node of that shard with --node", r.Shard)
	}
	db, boot, err := storage.Open(storage.Options{Dir: store, Profile: copyProfile(), Logger: r.Logger})
	if err != nil {
		return err
	}
	o := core.Options{Store: db, Committer: db, Boot: boot}
	r.Expiring, err = core.MarkRestored(ctx, o)
	if err == nil && r.Shard != core.HomeShard {
		err = definitions.MarkRestored(core.PrivateRecordsOf(o))
	}
	if err != nil || r.Node == "" {
		// The staged lock file must not replace the lock on r.Dir.
		return errors.Join(err, db.Close(), os.Remove(filepath.Join(store, lockFile)))
	}
	return errors.Join(db.Adopt(replica.RestoredEpoch(time.Now())), db.Close(),
		os.RemoveAll(filepath.Join(store, shardFile)),
		fsync.Dir(store), WriteShardFile(dir, r.Shard), writeLine(dir, restoredNode, r.Node))
}

// install moves the old entries of the data directory aside, and the staged ones into their place. After an error, it
// moves them back. If it is interrupted, CheckFormat refuses the directory until another restore has succeeded.
func (r *Restore) install(staging string, old []fs.DirEntry) (err error) {
	var undo []func() error
	defer func() {
		if err == nil {
			return
		}
		for _, step := range slices.Backward(undo) {
			if failed := step(); failed != nil {
				err = errors.Join(err, failed)
				return
			}
		}
	}()
	move := func(entries []fs.DirEntry, from, to string) error {
		for _, e := range entries {
			source := filepath.Join(from, e.Name())
			target := filepath.Join(to, e.Name())
			if err := os.Rename(source, target); err != nil {
				return err
			}
			undo = append(undo, func() error { return os.Rename(target, source) })
		}
		return errors.Join(fsync.Dir(to), fsync.Dir(from))
	}

	// The mark must be durable for as long as the directory is incomplete.
	mark := filepath.Join(r.Dir, restoreInstall)
	if !exists(mark) { // the mark of an earlier, interrupted restore must stay
		undo = append(undo, func() error {
			if err := fsync.Dir(r.Dir); err != nil {
				return err
			}
			return os.RemoveAll(mark)
		})
	}
	staged, err := os.ReadDir(staging)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(mark, 0o700); err != nil {
		return err
	}
	if err := fsync.Dir(r.Dir); err != nil {
		return err
	}

	if len(old) > 0 {
		r.Replaced, err = os.MkdirTemp(r.Dir, replacedPrefix+time.Now().UTC().Format("20060102T150405Z-"))
		if err != nil {
			return err
		}
		undo = append(undo, func() error { return os.Remove(r.Replaced) })
		if err := move(old, r.Dir, r.Replaced); err != nil {
			return err
		}
	}
	if err := move(staged, staging, r.Dir); err != nil {
		return err
	}

	undo = nil // the new contents are complete
	if err := os.Remove(mark); err != nil {
		return err
	}
	return fsync.Dir(r.Dir)
}

// CheckRestored returns an error if a restore prepared dir for another node than the given one, which is empty for a
// standalone broker or a witness. Neither would use the restored store, so they would start without its messages.
func CheckRestored(dir, node string) error {
	b, err := os.ReadFile(filepath.Join(dir, restoredNode))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if want := strings.TrimSpace(string(b)); err == nil && want != node {
		return fmt.Errorf("data directory %s was restored for the cluster broker %q; "+
			"set node.name (--node) to that name, without cluster.witness", dir, want)
	}
	return err
}

// WasRestored reports whether a restore has prepared dir for a cluster node.
func WasRestored(dir string) bool { return exists(filepath.Join(dir, restoredNode)) }

func exists(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, fs.ErrNotExist)
}
