package storage

import (
	"bytes"
	"fmt"
	"runtime/debug"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// This file works around a panic in Pebble v2.1, which happens as follows:
//  1. Deleting a message writes a deletion marker (SINGLEDEL).
//  2. A later compaction removes the marker.
//  3. If the compaction hits an unreadable block while doing so, Pebble panics.
//
// The same compaction runs after each restart, so the node could never recover.
//
// Just before the panic, the compaction's goroutine calls this package's DataCorruption event handler. The handler
// blocks forever, so the panic is never reached.
//
// The blocked goroutine holds no lock, so the database stays usable. The compaction's memory and open files are not
// released until the process exits.

// blockDoomedCompaction blocks forever if it is called from a compaction that is about to panic.
func (d *DB) blockDoomedCompaction() {
	if bytes.Contains(debug.Stack(), []byte(".skipDueToSingleDeleteElision(")) {
		d.damage.compactionBlocked <- struct{}{}
		select {}
	}
}

// closePebble closes Pebble without hanging on a compaction that is stuck in blockDoomedCompaction.
//
// Pebble's Close waits for all compactions, so it never returns if one is stuck. In that case, closePebble returns
// without waiting for it. Pebble's remaining goroutines are then denied access to the directory; see blockIfDetached.
func (d *DB) closePebble() error {
	done := make(chan error, 1)
	go func() { done <- d.pebble.Close() }()
	select {
	case err := <-done:
		return err
	case <-d.damage.compactionBlocked:
		d.guard.detached.Store(true)
		return d.lock.Close() // release the directory lock on behalf of Pebble, which will never do so
	}
}

// blockIfDetached blocks forever if closePebble has given up waiting for Pebble to close. Pebble's goroutines may still
// be running at that point. They must not touch the directory, because it may now hold another store.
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

// tableFile wraps a table file so that Pebble treats a bad sector or a truncated file as damage. In both cases, ReadAt
// returns pebble.ErrCorruption.
type tableFile struct{ vfs.File }

func (f tableFile) ReadAt(b []byte, offset int64) (int, error) {
	n, err := f.File.ReadAt(b, offset)
	if n < len(b) && isUnreadable(err) {
		err = fmt.Errorf("%w: read at offset %d: %v", pebble.ErrCorruption, offset, err)
	}
	return n, err
}
