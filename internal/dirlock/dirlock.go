// Package dirlock locks a data directory, and decides on which file systems brokers can rely on that lock for failover.
//
// The lock is a flock(2) lock on the directory itself. Unlike a lock file, it cannot be deleted without the data. Unlike a
// POSIX record lock, it survives when the process closes another descriptor of the same file.
package dirlock

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync/atomic"
)

var (
	// ErrLocked means that someone else, possibly in this process, holds the lock.
	ErrLocked = errors.New("directory is in use by another process or already open in this one")
	// ErrReplaced means that the path no longer leads to the directory that was opened.
	ErrReplaced = errors.New("data directory was moved, deleted or replaced; stop all brokers that share it first")
)

// Mode is the type of a lock.
type Mode int

// A Write lock excludes all other locks. A Read lock excludes only Write locks.
const (
	Write Mode = iota
	Read
)

// Dir is an open directory that can be locked. It is safe for concurrent use.
type Dir struct {
	file *os.File
	info fs.FileInfo
	refs atomic.Int32
}

// Open opens a directory without locking or modifying it.
func Open(path string) (*Dir, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	info, err := file.Stat()
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	d := &Dir{file: file, info: info}
	d.refs.Store(1)
	return d, nil
}

// LockIfSupported opens and locks a directory, for callers that also take the store's lock file. Its only error is
// ErrLocked. It returns nil if the directory cannot be locked at all, in which case no brokers can share it either.
func LockIfSupported(path string, mode Mode) (*Dir, error) {
	d, err := Open(path)
	if err != nil {
		return nil, nil
	}
	if err = d.TryLock(mode); err == nil {
		return d, nil
	}
	_ = d.Close() // nothing was written
	if errors.Is(err, ErrLocked) {
		return nil, err
	}
	return nil, nil
}

// TryLock locks the directory until it is closed or the process ends. It returns ErrLocked instead of waiting.
func (d *Dir) TryLock(mode Mode) error { return tryLock(d.file, mode) }

// CheckPath returns an error that wraps ErrReplaced if the directory's path leads elsewhere now. The lock then no longer
// protects the files under that path.
func (d *Dir) CheckPath() error {
	current, err := os.Stat(d.file.Name())
	replaced := err == nil && !os.SameFile(d.info, current)
	if replaced || errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s: %w", d.file.Name(), ErrReplaced)
	}
	return err
}

// Ref adds an owner and returns d. Each owner must call Close.
func (d *Dir) Ref() *Dir {
	d.refs.Add(1)
	return d
}

// Close releases the lock once every owner has called it. It does nothing if d is nil.
func (d *Dir) Close() error {
	if d == nil || d.refs.Add(-1) != 0 {
		return nil
	}
	unlock(d.file) // closing is not enough while a child process, between fork and exec, has a copy of the descriptor
	return d.file.Close()
}
