// Package atomicfile edits small files that other processes read.
package atomicfile

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/leasemq/broker/internal/fsync"
	"github.com/leasemq/broker/internal/wait"
)

const (
	lockTimeout = 10 * time.Second
	lockPoll    = 20 * time.Millisecond
)

// Edit replaces the contents of a file with the result of the callback. Readers see either the old or the new contents,
// even after a crash. The file keeps its mode and owner, and a symbolic link keeps pointing to it. A missing file counts
// as empty, and is created with mode 0600.
//
// The new contents are written to PATH.lock, which is then renamed. Only one process can create that file, so
// concurrent edits run one after the other.
func Edit(ctx context.Context, path string, edit func(old []byte) ([]byte, error)) (err error) {
	if _, err := os.Lstat(path); err == nil {
		if path, err = filepath.EvalSymlinks(path); err != nil {
			return err
		}
	}
	next, err := lock(ctx, path+".lock")
	if err != nil {
		return err
	}
	if err = errors.Join(write(next, path, edit), next.Close()); err == nil {
		err = os.Rename(next.Name(), path)
	}
	if err != nil {
		_ = os.Remove(next.Name())
		return err
	}
	return fsync.Dir(filepath.Dir(path))
}

func lock(ctx context.Context, path string) (*os.File, error) {
	ctx, cancel := context.WithTimeout(ctx, lockTimeout)
	defer cancel()
	for {
		f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if !errors.Is(err, fs.ErrExist) {
			return f, err
		}
		if !wait.For(ctx.Done(), lockPoll) {
			return nil, fmt.Errorf("another command is editing the file; if none is running, delete %s", path)
		}
	}
}

// write fills next with the edited contents of the file at path.
func write(next *os.File, path string, edit func([]byte) ([]byte, error)) error {
	var text []byte
	info, err := os.Stat(path)
	if err == nil {
		text, err = os.ReadFile(path)
		err = errors.Join(err, copyOwner(next, info), next.Chmod(info.Mode().Perm()))
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if text, err = edit(text); err != nil {
		return err
	}
	_, err = next.Write(text)
	return errors.Join(err, next.Sync())
}
