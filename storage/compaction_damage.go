package storage

import (
	"bytes"
	"fmt"
	"runtime/debug"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Pebble v2.1 panics if a compaction fails to read a block while it is dropping a SINGLEDEL, which is how every
// message is deleted. The same compaction runs after each restart, so the node could never recover. Pebble
// reports corruption just before the panic, without holding a lock, so the compaction is blocked there forever.
// The database stays usable, but its memory and open files are not released until the process exits.

// blockDoomedCompaction never returns if the calling goroutine would panic on a read error.
func (d *DB) blockDoomedCompaction() {
	if bytes.Contains(debug.Stack(), []byte(".skipDueToSingleDeleteElision(")) {
		d.damage.compactionBlocked <- struct{}{}
		select {}
	}
}

// closePebble closes Pebble or, if that would wait for a blocked compaction, cuts it off from the directory.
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

// blockIfDetached stops the remaining work of an abandoned Pebble instance, because another store may now be
// at the same path.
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
