package wal

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/raft/v3/raftpb"
)

func segmentSize(t *testing.T, dir string, number uint64) int64 {
	t.Helper()
	info, err := os.Stat(filepath.Join(dir, segmentName(number)))
	must(t, err)
	return info.Size()
}

func TestSmallWritesSeldomExtendTheSegment(t *testing.T) {
	o := Options{Dir: t.TempDir(), SegmentBytes: 10_000}
	l := open(t, o)
	defer l.Close()
	headerBytes := l.length
	sizes := map[int64]bool{}
	for l.length < o.SegmentBytes {
		extend(t, l, 2, 1)
		size := segmentSize(t, o.Dir, 1)
		sizes[size] = true
		if size > 2*l.length || l.Bytes() != l.length-headerBytes {
			t.Fatalf("with %d bytes of frames, the file has %d and Bytes returns %d", l.length, size, l.Bytes())
		}
	}
	if len(sizes) > 10 {
		t.Errorf("%d writes extended the file %d times", l.Last().Last, len(sizes))
	}
	if size := segmentSize(t, o.Dir, 1); size != l.length {
		t.Errorf("the full segment has %d bytes, want only its %d bytes of frames", size, l.length)
	}
}

func TestLargeWritesGetNoZeros(t *testing.T) {
	dir := t.TempDir()
	l := open(t, Options{Dir: dir})
	defer l.Close()
	e := entryAfter(l.Last(), 2)
	e.Data = AppendRecords(e.Data, [][]byte{make([]byte, smallWriteBytes)})
	must(t, l.Save([]Write{{State: l.State(), Entries: []*pb.Entry{e}}}))
	if size := segmentSize(t, dir, 1); size != l.length {
		t.Errorf("the segment has %d bytes, want %d", size, l.length)
	}
}

func TestTornWriteAmongZerosIsDroppedAndNotSalvaged(t *testing.T) {
	for _, loseSynced := range []bool{false, true} {
		o := Options{Dir: t.TempDir()}
		l := open(t, o)
		extend(t, l, 2, 20)
		e := forgingEntry(l.Last())
		torn := appendEntryFrame(nil, l.salt.Seed, e.GetIndex(), e.GetTerm(), e.GetData())
		clear(torn[:frameOverhead]) // only the later sector reached the disk
		_, err := l.file.WriteAt(torn, l.length)
		must(t, err)
		must(t, l.Close())
		if loseSynced {
			must(t, os.Remove(filepath.Join(o.Dir, syncedName)))
		}
		for want := 20; want <= 30; want += 5 {
			if got := storedRecords(o.Dir, 0); len(got) != want {
				t.Errorf("StoredRecords = %q, want %d records", got, want)
			}
			l = open(t, o)
			if got := allRecords(t, l, 1); len(got) != want {
				t.Errorf("the log has %q, want %d records", got, want)
			}
			extend(t, l, 2, 5)
			must(t, l.Close())
		}
	}
}

// nearlyFullFS has room for the frames of a segment, but only for half of its zeros.
type nearlyFullFS struct{ vfs.FS }

func (fs nearlyFullFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, c)
	if err == nil && strings.HasSuffix(name, segmentSuffix) {
		f = nearlyFullFile{f}
	}
	return f, err
}

type nearlyFullFile struct{ vfs.File }

func (f nearlyFullFile) WriteAt(b []byte, offset int64) (int, error) {
	n, _ := f.File.WriteAt(b[:len(b)/2], offset)
	return n, syscall.ENOSPC
}

func TestLogWorksWithoutRoomForZeros(t *testing.T) {
	o := Options{Dir: t.TempDir(), FS: nearlyFullFS{vfs.Default}}
	l := open(t, o)
	extend(t, l, 2, 50)
	must(t, l.Close())
	l = open(t, o)
	defer l.Close()
	if got := allRecords(t, l, 1); len(got) != 50 || l.State().Fence != 0 {
		t.Errorf("the log has %q and the state %+v, want 50 records", got, l.State())
	}
}
