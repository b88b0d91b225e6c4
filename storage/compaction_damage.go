package storage

import (
	"bytes"
	"fmt"
	"runtime/debug"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// This file works around a panic in Pebble v2.1. Messages are deleted with SINGLEDEL markers. If a compaction cannot
// read a block while it is removing such a marker, Pebble panics. The same compaction runs after each restart, so the
// node could never recover.
//
// Just before the panic, Pebble calls the DataCorruption handler without holding a lock. The handler prevents the panic
// by never returning. The database stays usable, but its memory and open files are not released until the process
// exits.

// blockDoomedCompaction blocks forever if it is called from a compaction that is about to panic.
func (d *DB) blockDoomedCompaction() {
	if bytes.Contains(debug.Stack(), []byte(".skipDueToSingleDeleteElision(")) {
		d.damage.compactionBlocked <- struct{}{}
		select {}
	}
}

// closePebble closes Pebble. If a compaction is blocked, Pebble cannot finish closing. In that case, closePebble
// detaches Pebble from the directory (see blockIfDetached) and stops waiting.
func (d *DB) closePebble() error {
	done := make(chan error, 1)
	go func() { done <- d.pebble.Close() }()
	select {
	case err := <-done:
		return err
	case <-d.damage.compactionBlocked:
		d.guard.detached.Store(true)
		return d.lock.Close() // releases Pebble's reference to the lock
	}
}

// blockIfDetached blocks forever if closePebble has given up on this Pebble instance. The instance must stop using the
// directory, because another store may now be at the same path.
func (g *guardFS) blockIfDetached() {
	if g.detached.Load() {
		select {}
	}
}

// Open implements vfs.FS.
func (g *guardFS) Open(name string, options ...vfs.OpenOption) (vfs.File, error) {
	g.blockIfDetached()
	f, err := g.FS.Open(name, options...)
	if err == nil && strings.HasSuffix(name, ".sst") {
		f = tableFile{f}
	}
	return f, err
}

// tableFile makes Pebble report a bad sector or a truncated table as corruption.
type tableFile struct{ vfs.File }

func (f tableFile) ReadAt(b []byte, offset int64) (int, error) {
	n, err := f.File.ReadAt(b, offset)
	if n < len(b) && isUnreadable(err) {
		err = fmt.Errorf("%w: read at offset %d: %v", pebble.ErrCorruption, offset, err)
	}
	return n, err
}
