package storage

import (
	"bufio"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/internal/dirlock"
	"github.com/leasemq/broker/internal/inflight"
	"github.com/leasemq/broker/internal/wait"
)

// guardFS wraps the file system to intercept errors that would make Pebble panic or exit. See "Failures" in
// the package comment.
type guardFS struct {
	vfs.FS
	dir    string
	shared *dirlock.Dir // Options.SharedDir
	frozen bool         // Options.frozen
	log    *slog.Logger
	fail   func(error) // marks the database failed; never blocks
	// onExhausted notifies the goroutine that monitors the disk (see watcher) when disk space or file descriptors run
	// out. It never blocks.
	onExhausted     func(error)
	allowCompaction func() bool         // reports whether there is enough space for a compaction
	onSync          func(time.Duration) // may be nil

	// armed is set when Open completes. From then on, a write that runs out of disk space is retried.
	//
	// During Open, a write that runs out of disk space is not retried and makes Open fail. This applies even to a
	// flush, because Open cannot finish replaying the WAL until the flush succeeds.
	armed    atomic.Bool
	detached atomic.Bool   // see blockIfDetached
	closed   chan struct{} // closed by Close to end all waits for space
	// flushDone tells pauseUntilFlush that a flush has succeeded since the last failed flush or compaction. Its
	// capacity is 1.
	flushDone chan struct{}
	blocked   chan struct{} // closed when a goroutine may be stuck, so that Open and Close stop waiting
	once      sync.Once     // ensures that g.blocked is closed only once

	// deferSync makes a sync of the WAL return without an fsync. Pebble buffers a write unless it is asked to sync, so
	// SyncInterval asks for each commit, and the write then only reaches the operating system. DB.writing is held to
	// change the flag.
	deferSync atomic.Bool

	tracker   syncTracker
	zeros     []byte                            // logAheadBytes zeros to extend WAL files; nil if they are not extended
	zeroPages [clearAheadBytes + pageBytes]byte // for guardedFile.clear
	syncBegan atomic.Pointer[time.Time]         // nil unless a WAL fsync is running
	reads     inflight.Set
	logSyncs  atomic.Uint64
	waits     atomic.Uint64 // writes that ran out of space

	// Pebble retries a failed flush or compaction immediately, which can become a busy loop. These flags are set after
	// a failure, and make the next attempt sleep before it creates its output file.
	pauseFlush, pauseCompaction atomic.Bool
}

// fileKind classifies Pebble's files.
type fileKind uint8

const (
	fileOther      fileKind = iota
	fileLog                 // the write-ahead log
	fileManifest            // a manifest, or the marker file that names the current manifest
	fileFlush               // a table file written by a flush
	fileCompaction          // a table file written by a compaction
	fileDir                 // the data directory
)

// critical reports whether Pebble treats a write error on this kind of file as fatal.
func (k fileKind) critical() bool { return k == fileLog || k == fileManifest || k == fileDir }

// isTable reports whether k is a table, which Pebble can rebuild after a failed write.
func (k fileKind) isTable() bool { return k == fileFlush || k == fileCompaction }

func (g *guardFS) kind(name string, category vfs.DiskWriteCategory) fileKind {
	if g.PathDir(name) != g.dir {
		return fileOther
	}
	base := g.PathBase(name)
	switch {
	case strings.HasSuffix(base, ".log"):
		return fileLog
	case strings.HasPrefix(base, "MANIFEST-"), strings.HasPrefix(base, "marker."):
		return fileManifest
	case !strings.HasSuffix(base, ".sst"):
		return fileOther
	case category == "pebble-compaction":
		return fileCompaction
	}
	return fileFlush
}

// errSpaceReserved rejects a compaction on an almost full disk. The remaining space is needed to commit deletes.
var errSpaceReserved = fmt.Errorf("remaining space is reserved for the WAL and flushes: %w", syscall.ENOSPC)

// retry reports whether a failed operation should be retried, sleeping first if so.
func (g *guardFS) retry(kind fileKind, name string, err error) bool {
	if !kind.critical() || !isExhausted(err) || !g.armed.Load() || g.frozen {
		return false
	}
	if g.waits.Add(1)%100 == 1 {
		g.log.Warn("storage is waiting for disk space or file descriptors", "file", name, "error", err.Error())
	}
	g.onExhausted(err)
	return wait.For(g.closed, spaceRetryDelay)
}

// pauseUntilFlush waits until a flush succeeds or the time limit expires.
//
// A compaction that ran out of space waits here before it is retried. An immediate retry would write just as much and
// fail again. A flush can change that: it adds recent deletes to the tables, and the compaction can then leave the
// deleted data out of its output.
func (g *guardFS) pauseUntilFlush(limit time.Duration) {
	t := time.NewTimer(limit)
	defer t.Stop()
	select {
	case <-t.C:
	case <-g.flushDone:
	case <-g.closed:
	}
}

// flushed signals that a flush succeeded. It never blocks.
func (g *guardFS) flushed() { wait.Signal(g.flushDone) }

// failed handles a file error that guardFS will not retry:
//   - If Pebble can recover from the error, the error is returned.
//   - Otherwise, the database is marked as failed and the call blocks forever. Pebble never sees the error, so it
//     cannot crash the process.
func (g *guardFS) failed(kind fileKind, op, name string, err error) error {
	switch {
	case kind == fileOther:
		return err
	case isExhausted(err) && kind == fileCompaction,
		isExhausted(err) && kind.isTable() && g.armed.Load():
		g.waits.Add(1)
		g.onExhausted(err)
		return err
	}
	g.failAndBlock(fmt.Errorf("%s %s: %w", op, name, err))
	return err
}

// failAndBlock marks the database failed and never returns.
func (g *guardFS) failAndBlock(err error) {
	g.abandon(err)
	select {}
}

// abandon marks the database as failed and tells Open and Close not to wait for goroutines that may be stuck.
func (g *guardFS) abandon(err error) {
	g.once.Do(func() { close(g.blocked) })
	g.fail(err)
}

// Create implements vfs.FS.
func (g *guardFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	kind := g.kind(name, category)
	switch {
	case kind == fileFlush && g.pauseFlush.CompareAndSwap(true, false):
		// Pebble retries a failed flush immediately. Sleep, even during Close, to prevent a busy loop.
		time.Sleep(spaceRetryDelay)
	case kind == fileCompaction:
		if g.pauseCompaction.CompareAndSwap(true, false) {
			g.pauseUntilFlush(compactionRetryDelay)
		}
		if !g.allowCompaction() { // also applies to compactions started during Open
			return nil, g.failed(kind, "create", name, errSpaceReserved)
		}
	}
	for {
		g.blockIfDetached()
		var f vfs.File
		err := g.syncBeforeMarker(name)
		if err == nil {
			f, err = g.FS.Create(name, category)
		}
		if err == nil {
			return g.wrap(f, kind, name), nil
		}
		if !g.retry(kind, name, err) {
			return nil, g.failed(kind, "create", name, err)
		}
	}
}

// Remove implements vfs.FS.
func (g *guardFS) Remove(name string) error {
	g.blockIfDetached()
	if err := g.syncBeforeMarker(name); err != nil {
		return err
	}
	return g.FS.Remove(name)
}

// syncBeforeMarker syncs the directory before a marker file is created or removed. For other files it does nothing. The
// marker tells Pebble which manifest is current.
//
// Pebble switches manifests in three steps, and syncs the directory only at the end:
//  1. Create the new manifest.
//  2. Create its marker.
//  3. Remove the old marker.
//
// Without syncs in between, the file system could reorder the steps. A power failure could then leave no manifest or no
// marker.
func (g *guardFS) syncBeforeMarker(name string) error {
	if !strings.HasPrefix(name, g.PathJoin(g.dir, "marker.manifest.")) {
		return nil
	}
	return syncDirectory(g, g.dir)
}

// ReuseForWrite implements vfs.FS.
func (g *guardFS) ReuseForWrite(oldname, newname string, category vfs.DiskWriteCategory) (vfs.File, error) {
	g.blockIfDetached()
	kind := g.kind(newname, category)
	f, err := g.FS.ReuseForWrite(oldname, newname, category)
	if err == nil {
		w := &guardedFile{File: f, guard: g, kind: kind, name: newname, num: fileNumber(g.PathBase(newname))}
		if info, err := f.Stat(); err == nil {
			w.size = info.Size()
			w.recycled = info.Size()
		}
		return w, nil
	}
	// Reusing the old WAL file failed. Create a new file instead of retrying, because the failed attempt may already
	// have renamed the old one.
	g.log.Warn("failed to recycle WAL file", "file", oldname, "error", err.Error())
	return g.Create(newname, category)
}

// OpenDir implements vfs.FS.
func (g *guardFS) OpenDir(name string) (vfs.File, error) {
	f, err := g.FS.OpenDir(name)
	if err != nil || name != g.dir {
		return f, err
	}
	return g.wrap(f, fileDir, name), nil
}

// Unwrap implements vfs.FS.
func (g *guardFS) Unwrap() vfs.FS { return g.FS }

func (g *guardFS) wrap(f vfs.File, kind fileKind, name string) vfs.File {
	if kind == fileOther {
		return f
	}
	if kind.isTable() {
		f = newTableWriter(f)
	}
	return &guardedFile{File: f, guard: g, kind: kind, name: name, num: fileNumber(g.PathBase(name))}
}

// guardedFile applies guardFS's error handling to a writable file.
type guardedFile struct {
	vfs.File
	guard *guardFS
	kind  fileKind
	name  string
	num   uint64 // file number of a WAL or manifest, as in 000012.log; 0 for a marker.* file

	// Only the writing goroutine uses these fields.
	offset   int64
	size     int64 // size of a WAL file, including the zeros appended by f.extend
	recycled int64 // initial size of an old WAL file that Pebble is reusing
	durable  int64 // offset at the latest fsync
	deferred bool  // Pebble has asked for an fsync that has not happened

	cleared        int64 // end of the zeros that f.clear has written
	clearedDurably int64 // cleared at the latest fsync
}

// logAheadBytes is the increment by which a new WAL file is extended.
const logAheadBytes = 256 << 10

// extend appends zeros to a WAL file, in large steps, until the file has room for the next n bytes.
//
// This speeds up commits. Most writes overwrite zeros instead of growing the file, so fsync does not have to store a
// new file size and takes a third less time. The zeros are harmless, because WAL replay stops at them.
//
// Errors are ignored here. The write that needs the space will report them.
func (f *guardedFile) extend(n int) {
	for f.guard.zeros != nil && f.size < f.offset+int64(n) {
		_, _ = f.File.WriteAt(f.guard.zeros, f.size)
		f.size += logAheadBytes
	}
}

// Write implements vfs.File.
func (f *guardedFile) Write(p []byte) (int, error) {
	if f.kind == fileLog {
		f.extend(len(p))
		if err := f.clearOldData(p); err != nil {
			return 0, err
		}
	}
	if f.deferred {
		// Pebble believes that more is durable. After a power failure, that claim would make a lost write look like damage.
		limitSyncOffsets(p, f.durable) // vfs.File allows Write to modify p
	}
	f.offset += int64(len(p))
	n, err := f.File.Write(p)
	for err != nil && f.guard.retry(f.kind, f.name, err) {
		var m int
		m, err = f.File.Write(p[n:])
		n += m
	}
	if err != nil {
		return n, f.guard.failed(f.kind, "write", f.name, err)
	}
	return n, nil
}

// SyncData implements vfs.File.
func (f *guardedFile) SyncData() error {
	if f.kind != fileLog {
		return f.synced(f.File.SyncData())
	}
	if f.guard.deferSync.Load() {
		f.deferred = true
		return nil
	}
	return f.syncLog()
}

// syncLog fsyncs a WAL file.
func (f *guardedFile) syncLog() error {
	start := time.Now()
	f.guard.syncBegan.Store(&start)
	err := f.File.SyncData()
	f.guard.syncBegan.CompareAndSwap(&start, nil)
	if err := f.synced(err); err != nil {
		return err
	}
	f.guard.logSyncs.Add(1)
	if f.guard.onSync != nil {
		f.guard.onSync(time.Since(start))
	}
	return nil
}

// Sync implements vfs.File.
func (f *guardedFile) Sync() error { return f.synced(f.File.Sync()) }

// SyncTo implements vfs.File.
func (f *guardedFile) SyncTo(length int64) (bool, error) {
	full, err := f.File.SyncTo(length)
	// Call f.synced only if SyncTo failed. On success, f.synced would record the data as durable, but SyncTo does not
	// guarantee durability.
	if err != nil {
		err = f.synced(err)
	}
	return full, err
}

// synced handles the result of an fsync.
//
// A failed fsync is never retried. The kernel may have discarded the unwritten data, so a second fsync could report
// success for data that is lost.
func (f *guardedFile) synced(err error) error {
	if err != nil {
		return f.guard.failed(f.kind, "fsync", f.name, err)
	}
	f.durable = f.offset
	f.clearedDurably = f.cleared
	f.deferred = false
	if f.num != 0 && (f.kind == fileLog || f.kind == fileManifest) {
		f.guard.tracker.record(f.kind, syncedLength{f.num, f.offset, f.recycled})
	}
	return nil
}

// Stat implements vfs.File.
func (f *guardedFile) Stat() (vfs.FileInfo, error) {
	info, err := f.File.Stat()
	if err != nil {
		return nil, f.guard.failed(f.kind, "stat", f.name, err)
	}
	return info, nil
}

// Close implements vfs.File.
func (f *guardedFile) Close() error {
	if f.deferred { // a WAL must be complete on disk before Pebble starts the next one
		if err := f.syncLog(); err != nil {
			return err
		}
	}
	if err := f.File.Close(); err != nil {
		return f.guard.failed(f.kind, "close", f.name, err)
	}
	return nil
}

// tableWriteBytes is the size of each write to a new table file.
const tableWriteBytes = 256 << 10

// tableWriter combines the blocks of a new table file into large, aligned writes. Linux handles those with about half
// the CPU time that it needs for one unaligned write per block.
//
// Pebble syncs a table before it reads the table or lists it in the manifest, so buffering does not affect durability.
type tableWriter struct {
	vfs.File
	buffer    *bufio.Writer // after one failed write, every Write and Flush returns the same error
	closeFile func() error  // closes File; later calls only repeat the result
}

func newTableWriter(f vfs.File) tableWriter {
	return tableWriter{f, bufio.NewWriterSize(f, tableWriteBytes), sync.OnceValue(f.Close)}
}

func (w tableWriter) Write(p []byte) (int, error) { return w.buffer.Write(p) }

func (w tableWriter) Sync() error { return w.afterFlush(w.File.Sync) }

func (w tableWriter) SyncData() error { return w.afterFlush(w.File.SyncData) }

func (w tableWriter) Close() error { return errors.Join(w.buffer.Flush(), w.closeFile()) }

// afterFlush writes the buffered data and then calls syncFile. If the write fails, afterFlush closes the file.
//
// Pebble syncs even a table that it abandons, and does not close the file if that sync fails. An open file would keep
// its disk space after Pebble deletes it, just when the disk is full.
func (w tableWriter) afterFlush(syncFile func() error) error {
	if err := w.buffer.Flush(); err != nil {
		return errors.Join(err, w.closeFile())
	}
	return syncFile()
}
