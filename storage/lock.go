package storage

import (
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/internal/dirlock"
	"github.com/leasemq/broker/internal/wait"
)

// pathCheckInterval is how often a store checks that its shared directory is still in place.
const pathCheckInterval = 100 * time.Millisecond

// lockingFS locks the directory together with Pebble's lock file, which alone would protect nothing once it is deleted.
// It refuses network file systems, where neither lock guarantees a single writer.
type lockingFS struct {
	vfs.FS
	held *dirlock.Dir // Options.SharedDir
}

// Lock implements vfs.FS.
func (l lockingFS) Lock(name string) (_ io.Closer, err error) {
	var dir *dirlock.Dir
	if l.held != nil {
		dir = l.held.Ref()
	} else if l.FS == vfs.Default {
		if err := dirlock.RefuseNetwork(l.PathDir(name)); err != nil {
			return nil, err
		}
		if dir, err = dirlock.LockIfSupported(l.PathDir(name), dirlock.Write); err != nil {
			return nil, err
		}
	}
	file, err := l.FS.Lock(name)
	if err != nil {
		if isLocked(err) {
			err = fmt.Errorf("%w: %w", ErrLocked, err)
		}
		return nil, errors.Join(err, dir.Close())
	}
	return lockPair{file, dir}, nil
}

type lockPair struct{ file, dir io.Closer }

// Close releases the directory last, so that a standby that gets it finds the lock file free.
func (l lockPair) Close() error { return errors.Join(l.file.Close(), l.dir.Close()) }

// Lock keeps everyone else from using the existing directory dir. If it is in use, the error wraps ErrLocked.
func Lock(dir string) (io.Closer, error) { return Options{Dir: dir}.Lock() }

// Lock is like the function [Lock] for o.Dir, which the caller may already hold as o.SharedDir.
func (o Options) Lock() (io.Closer, error) {
	lock, err := pebble.LockDirectory(o.Dir, lockingFS{vfs.Default, o.SharedDir})
	if err != nil {
		return nil, fmt.Errorf("%s: %w", o.Dir, err)
	}
	return lock, nil
}

// LockForReading keeps other processes from opening the database in dir, without writing to the directory. The calling
// process must not have the database open. If another process has the database open, the error wraps ErrLocked.
func LockForReading(dir string) (io.Closer, error) {
	inUse := fmt.Errorf("%s: %w; stop the broker first", dir, ErrLocked)
	locked, err := dirlock.LockIfSupported(dir, dirlock.Read)
	if err != nil {
		return nil, inUse
	}
	file, err := lockShared(vfs.Default.PathJoin(dir, "LOCK"))
	switch {
	case err == nil:
		return lockPair{file, locked}, nil
	case errors.Is(err, os.ErrNotExist): // a checkpoint that was never opened has no lock file
		return locked, nil
	case isLocked(err):
		err = inUse
	}
	return nil, errors.Join(err, locked.Close())
}

// watchPath fails the database if its shared directory is replaced, even if no file is created or removed afterward.
func (g *guardFS) watchPath() {
	for wait.For(g.closed, pathCheckInterval) {
		if err := g.shared.CheckPath(); err != nil {
			g.abandon(err)
			return
		}
	}
}
