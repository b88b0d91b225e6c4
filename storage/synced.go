package storage

import (
	"encoding/binary"
	"errors"
	"io"
	"runtime/debug"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// The SYNCED file lets Open tell damage from an interrupted write. It records how many bytes of the manifest and of
// each WAL have been fsynced:
//   - Unreadable data within that length is damaged.
//   - Unreadable data beyond it may be just a write that a crash interrupted.
//
// Updates to the SYNCED file need no fsync of their own. A length is recorded only after its data is durable. If an
// update is lost, the previous length is still a valid lower bound.
//
// FORMAT.md describes the layout.
const (
	syncedName       = "SYNCED"
	syncedBytes      = 512 // fits in one disk sector, so a power failure cannot leave it half written
	syncedEntryBytes = 24
)

// syncedLength is the durable length of one file.
type syncedLength struct {
	num    uint64 // file number; 0 if the entry is unused
	length int64
	// Pebble reuses old WAL files by overwriting them from the start. recycled is the size that such a file had when
	// Pebble reopened it. Up to this offset, the file may still hold data from its previous use.
	recycled int64
}

// syncedLengths is the content of the SYNCED file. Entry 0 describes the current manifest. The other entries describe
// the latest WALs, newest first.
type syncedLengths [21]syncedLength

func (l *syncedLengths) setWAL(wal syncedLength) {
	if l[1].num != wal.num {
		copy(l[2:], l[1:])
	}
	l[1] = wal
}

// find returns the entry for a file number, or a zero entry.
func (l *syncedLengths) find(num uint64) syncedLength {
	for _, e := range l {
		if e.num == num {
			return e
		}
	}
	return syncedLength{}
}

func (l *syncedLengths) encode(buf *[syncedBytes]byte, version uint32) []byte {
	le := binary.LittleEndian
	b := le.AppendUint32(buf[:0], version)
	for _, e := range l {
		b = le.AppendUint64(le.AppendUint64(le.AppendUint64(b, e.num), uint64(e.length)), uint64(e.recycled))
	}
	return le.AppendUint32(b, maskedCRC(b))
}

// readSynced returns the durable file lengths and the format version that dir's SYNCED file records. If that file is
// missing or damaged, both are zero. The lengths are also zero if the version has an unknown layout.
func readSynced(fs vfs.FS, dir string) (l syncedLengths, version uint32, err error) {
	b, err := readWholeFile(fs, fs.PathJoin(dir, syncedName))
	if isUnreadable(err) {
		return l, 0, nil
	}
	le := binary.LittleEndian
	if len(b) != syncedBytes || le.Uint32(b[len(b)-4:]) != maskedCRC(b[:len(b)-4]) {
		return l, 0, err
	}
	if version = le.Uint32(b); !readable(version) && version != convertibleSyncedVersion {
		return l, version, err
	}
	for i := range l {
		e := b[4+i*syncedEntryBytes:]
		l[i] = syncedLength{le.Uint64(e), int64(le.Uint64(e[8:])), int64(le.Uint64(e[16:]))}
	}
	return l, version, err
}

func readWholeFile(fs vfs.FS, path string) ([]byte, error) {
	f, err := fs.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(f)
}

// writeSynced atomically and durably replaces the SYNCED file in dir.
func writeSynced(fs vfs.FS, dir string, version uint32, l *syncedLengths) error {
	path := fs.PathJoin(dir, syncedName)
	f, err := fs.Create(path+".tmp", vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = f.Write(l.encode(new([syncedBytes]byte), version))
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := fs.Rename(path+".tmp", path); err != nil {
		return err
	}
	return syncDirectory(fs, dir)
}

// syncTracker records the durable length of a WAL or manifest in the SYNCED file after each fsync.
type syncTracker struct {
	mu      sync.Mutex
	lengths syncedLengths
	version uint32 // the store's format; never below that in the format record
	// lastManifest is the durable length of the manifest that was fsynced most recently. That manifest may be a new one
	// to which Pebble has not switched yet.
	lastManifest syncedLength
	file         vfs.File // the SYNCED file; nil while the tracker is closed
	mapped       []byte   // the file's memory mapping; nil if the file system does not support one
	buf          [syncedBytes]byte
}

// open writes a new SYNCED file in dir and keeps it open for updates. The old file is not reused: it may be hard-linked
// to a backup, and updating it would then change the backup too.
func (t *syncTracker) open(fs vfs.FS, dir string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := writeSynced(fs, dir, t.version, &t.lengths); err != nil {
		return err
	}
	f, err := fs.OpenReadWrite(fs.PathJoin(dir, syncedName), vfs.WriteCategoryUnspecified)
	if err == nil {
		t.file = f
		t.mapped = mapFile(f, syncedBytes)
	}
	return err
}

// record notes a completed fsync of a WAL or manifest.
func (t *syncTracker) record(kind fileKind, l syncedLength) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if kind == fileLog {
		t.lengths.setWAL(l)
	} else {
		t.lastManifest = l
		if l.num == t.lengths[0].num {
			t.lengths[0] = l
		}
	}
	t.writeLocked()
}

// switchManifest updates the SYNCED file after Pebble has switched to a new manifest.
//
// The SYNCED file must not list the new manifest before the switch, because until then a crash may discard that
// manifest.
func (t *syncTracker) switchManifest() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lengths[0] = t.lastManifest
	t.writeLocked()
}

// raiseFormat records the store's format version. If a power failure undoes that, the format record still protects the store.
func (t *syncTracker) raiseFormat(version uint32) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.version = max(t.version, version)
	t.writeLocked()
}

func (t *syncTracker) format() uint32 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.version
}

// writeLocked writes t.lengths to the SYNCED file. It ignores failures, because the lengths already in the file are
// still valid lower bounds.
func (t *syncTracker) writeLocked() {
	b := t.lengths.encode(&t.buf, t.version)
	if t.mapped != nil {
		// Writing to the memory-mapped file can fail, for example on a full copy-on-write file system. The failure
		// arrives as a memory fault, which normally crashes the process. Turn it into a panic and recover.
		defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
		defer func() { _ = recover() }()
		copy(t.mapped, b)
	} else if t.file != nil {
		_, _ = t.file.WriteAt(b, 0)
	}
}

func (t *syncTracker) snapshot() syncedLengths {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.lengths
}

// sync makes the recorded lengths durable.
func (t *syncTracker) sync() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.file == nil {
		return nil
	}
	_, err := t.file.WriteAt(t.lengths.encode(&t.buf, t.version), 0)
	return errors.Join(err, t.file.Sync())
}

// close syncs and closes the file. Later fsyncs are not recorded.
func (t *syncTracker) close() error {
	if t.file == nil {
		return nil
	}
	err := t.sync()
	t.mu.Lock()
	defer t.mu.Unlock()
	err = errors.Join(err, unmapFile(t.mapped), t.file.Close())
	t.file = nil
	t.mapped = nil
	return err
}
