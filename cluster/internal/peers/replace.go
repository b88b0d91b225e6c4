package peers

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/leasemq/broker/internal/fsync"
)

// Suffixes of the sibling directories that exist during a replacement.
const (
	// nextSuffix marks the directory that holds the new contents. If that directory exists after a crash, FinishReplace
	// moves it into place.
	nextSuffix = ".replacement"
	oldSuffix  = ".replaced" // the old contents
)

// Replace replaces dir with a directory created by Fetch, and deletes the old contents. The two directories must be on
// the same file system, and dir must not be in use.
//
// A crash can interrupt the replacement, so call [FinishReplace] on every start before opening dir. After that call,
// dir holds either all of the old state or all of the new.
func Replace(dir, with string) error { return replace(dir, with, func(string) error { return nil }) }

// FinishReplace completes an interrupted Replace of dir, if there is one.
func FinishReplace(dir string) error {
	return finishReplace(filepath.Clean(dir), func(string) error { return nil })
}

// replace moves a fetched directory into the place of dir, and deletes the old contents. It runs the callback between
// operations, so that tests can simulate a crash.
func replace(dir, with string, step func(name string) error) error {
	dir = filepath.Clean(dir)
	with = filepath.Clean(with)
	info, err := os.Stat(with)
	if err == nil && (!info.IsDir() || with == dir || with == dir+nextSuffix || with == dir+oldSuffix) {
		err = errors.New("the replacement must be a separate directory")
	}
	if err != nil {
		return fmt.Errorf("replace %s with %s: %w", dir, with, err)
	}
	// An earlier Replace may have been interrupted. Finish it first, so that its new contents are not lost.
	if err := finishReplace(dir, step); err != nil {
		return err
	}
	if err := step("begin"); err != nil {
		return err
	}
	// This rename is the commit point: after it, FinishReplace installs the new contents even if the process crashes.
	if err := move(with, dir+nextSuffix); err != nil {
		return fmt.Errorf("replace %s: %w", dir, err)
	}
	if err := step("decided"); err != nil {
		return err
	}
	return finishReplace(dir, step)
}

func finishReplace(dir string, step func(name string) error) error {
	next, err := exists(dir + nextSuffix)
	if err != nil {
		return err
	}
	here, err := exists(dir)
	if err != nil {
		return err
	}
	old, err := exists(dir + oldSuffix)
	switch {
	case err != nil:
		return err
	case !next && !here && old:
		// Only the directory with the old contents exists: both dir and its replacement are missing. No crash can leave
		// this state, so someone must have moved the directories by hand.
		return fmt.Errorf("%s is missing, but %s exists and holds obsolete state: move or remove it",
			dir, dir+oldSuffix)
	case next && here:
		if err := setAside(dir, step); err != nil {
			return err
		}
	}
	if next {
		if err := move(dir+nextSuffix, dir); err != nil {
			return fmt.Errorf("replace %s: %w", dir, err)
		}
		if err := step("in place"); err != nil {
			return err
		}
	}
	if err := os.RemoveAll(dir + oldSuffix); err != nil {
		return fmt.Errorf("remove replaced directory: %w", err)
	}
	return nil
}

// setAside renames dir to dir + oldSuffix.
func setAside(dir string, step func(name string) error) error {
	if err := os.RemoveAll(dir + oldSuffix); err != nil {
		return fmt.Errorf("remove replaced directory: %w", err)
	}
	if err := step("cleared"); err != nil {
		return err
	}
	if err := move(dir, dir+oldSuffix); err != nil {
		return fmt.Errorf("replace %s: %w", dir, err)
	}
	return step("aside")
}

// move renames a directory, and then fsyncs its old and new parent directories.
func move(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return errors.Join(fsync.Dir(filepath.Dir(to)), fsync.Dir(filepath.Dir(from)))
}

func exists(path string) (bool, error) {
	_, err := os.Lstat(path)
	if errors.Is(err, os.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}
