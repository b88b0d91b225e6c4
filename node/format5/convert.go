// Package format5 converts a standalone store of storage format 5 to format 7, which storage/FORMAT.md describes.
//
// Sequence numbers and queue IDs keep their values, so receipt handles stay valid. These parts differ in format 5:
//   - A key holds such a number as two variable-length numbers, a term and a counter (keys.go).
//   - A message has a field for traceparent, and other layouts for the options of a delayed publish and for an
//     OpenWire envelope (message.go).
//   - Some queue settings have other names. The name of a session's or durable subscription's queue lacks its user
//     (queue.go).
//   - Bindings, move tasks and MQTT sessions have other layouts (records.go).
package format5

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/archive"
	"github.com/leasemq/broker/storage"
)

// A data directory is often a mount point, so the new store is written inside it. The name of the new store's directory
// records the step that is in progress.
const (
	stepWrite   = ".convert-staging" // the new store is incomplete, and the old one is untouched
	stepRetire  = ".convert-retire"  // the old files are moving to the subdirectory originalDir
	stepInstall = ".convert-install" // the contents are moving into the data directory

	originalDir = "format5-original"
)

// Needed reports whether dir directly holds a store of format 5, or an interrupted conversion. It writes nothing.
func Needed(fs vfs.FS, dir string) bool {
	return Interrupted(fs, dir) || storage.FormatOf(fs, dir) == storage.ConvertibleFormat
}

// Interrupted reports whether a conversion has stopped while it moved files. Only Convert can use such a directory.
func Interrupted(fs vfs.FS, dir string) bool {
	return exists(fs, fs.PathJoin(dir, stepRetire)) || exists(fs, fs.PathJoin(dir, stepInstall))
}

// Convert replaces the store in dir, and returns the subdirectory that then holds the unchanged original. The caller must
// hold the lock of dir, and must have called Needed with it. After a crash or an error, call Convert again.
func Convert(ctx context.Context, fs vfs.FS, dir string, log *slog.Logger) (original string, err error) {
	retire := fs.PathJoin(dir, stepRetire)
	install := fs.PathJoin(dir, stepInstall)
	if !Interrupted(fs, dir) {
		staging := fs.PathJoin(dir, stepWrite)
		if err := writeStore(ctx, fs, dir, staging, log); err != nil {
			return "", errors.Join(explain(err), fs.RemoveAll(staging))
		}
		if err := fs.Rename(staging, retire); err != nil {
			return "", err
		}
	}
	if exists(fs, retire) {
		if err := retireOriginal(fs, dir, retire); err != nil {
			return "", err
		}
		if err := fs.Rename(retire, install); err != nil {
			return "", err
		}
	}
	return installStore(fs, dir, install)
}

// explain adds the remedy to an error that has left the original in place.
func explain(err error) error {
	switch {
	case errors.Is(err, change.ErrDiskFull):
		return fmt.Errorf("%w; the store is unchanged; make room for a second copy of it, "+
			"or convert it to another disk with 'broker restore'", err)
	case errors.Is(err, change.ErrCorrupt), errors.Is(err, errUnsupported):
		return fmt.Errorf("%w; the store is unchanged; repair or remove this with the earlier version, "+
			"or restore a backup", err)
	}
	return err
}

func writeStore(ctx context.Context, fs vfs.FS, dir, staging string, log *slog.Logger) (err error) {
	if err := fs.RemoveAll(staging); err != nil {
		return err
	}
	old, err := storage.OpenRaw(fs, dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, old.Close()) }()
	c, err := newConverter(old)
	if err != nil {
		return err
	}
	if err := storage.Build(ctx, storage.Options{Dir: staging, FS: fs, Logger: log}, c.clean, c.copyTo); err != nil {
		return err
	}
	if err := fs.Remove(fs.PathJoin(staging, "LOCK")); err != nil {
		return err
	}
	return syncDirs(fs, staging)
}

func retireOriginal(fs vfs.FS, dir, retire string) error {
	original := fs.PathJoin(retire, originalDir)
	if err := fs.MkdirAll(original, 0o700); err != nil {
		return err
	}
	if err := syncDirs(fs, retire, dir); err != nil {
		return err
	}
	return moveStore(fs, dir, original)
}

func installStore(fs vfs.FS, dir, install string) (original string, err error) {
	if err := syncDirs(fs, dir); err != nil {
		return "", err
	}
	if err := moveStore(fs, install, dir); err != nil {
		return "", err
	}
	// Someone who has gone back to the earlier version may have kept the original of that conversion.
	free := fs.PathJoin(dir, originalDir)
	for n := 2; exists(fs, free); n++ {
		original = free
		free = fs.PathJoin(dir, originalDir+"-"+strconv.Itoa(n))
	}
	if moved := fs.PathJoin(install, originalDir); exists(fs, moved) {
		original = free
		if err := fs.Rename(moved, original); err != nil {
			return "", err
		}
	}
	if err := syncDirs(fs, dir, install); err != nil {
		return "", err
	}
	if err := fs.Remove(install); err != nil {
		return "", err
	}
	return original, syncDirs(fs, dir)
}

// moveStore durably moves the files of a store. The lock and the shard number belong to the directory, and stay.
func moveStore(fs vfs.FS, from, to string) error {
	names, err := fs.List(from)
	if err != nil {
		return err
	}
	slices.Sort(names)
	for _, name := range names {
		if !archive.IsStoreFile(name) || name == "SHARD" {
			continue
		}
		if err := fs.Rename(fs.PathJoin(from, name), fs.PathJoin(to, name)); err != nil {
			return err
		}
	}
	return syncDirs(fs, to, from)
}

func syncDirs(fs vfs.FS, dirs ...string) error {
	for _, dir := range dirs {
		f, err := fs.OpenDir(dir)
		if err != nil {
			return err
		}
		if err := errors.Join(f.Sync(), f.Close()); err != nil {
			return err
		}
	}
	return nil
}

func exists(fs vfs.FS, path string) bool {
	_, err := fs.Stat(path)
	return err == nil
}
