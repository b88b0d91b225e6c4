//go:build unix

package storage

import (
	"bytes"
	"compress/flate"
	"log/slog"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// compressingFS is like ZFS: preallocation succeeds and does nothing, and a file occupies only its compressed size.
type compressingFS struct {
	vfs.FS
	hollow bool // no file occupies anything
}

func (c compressingFS) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: 12 << 20, TotalBytes: 12 << 20}, nil
}

func (c compressingFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, _ ...vfs.OpenOption) (vfs.File, error) {
	f, err := c.FS.OpenReadWrite(name, category)
	return compressingFile{f, c, name}, err
}

func (c compressingFS) Stat(name string) (vfs.FileInfo, error) {
	info, err := c.FS.Stat(name)
	if err != nil || c.hollow {
		return blocksInfo{info, 0}, err
	}
	data, err := readWholeFile(c.FS, name)
	var compressed bytes.Buffer
	w, _ := flate.NewWriter(&compressed, flate.BestSpeed)
	_, _ = w.Write(data)
	_ = w.Close()
	return blocksInfo{info, int64(compressed.Len())}, err
}

type compressingFile struct {
	vfs.File
	fs   compressingFS
	name string
}

func (compressingFile) Fd() uintptr                   { return 0 }
func (compressingFile) Preallocate(_, _ int64) error  { return nil }
func (f compressingFile) Stat() (vfs.FileInfo, error) { return f.fs.Stat(f.name) }

type blocksInfo struct {
	vfs.FileInfo
	allocated int64
}

func (i blocksInfo) Sys() any { return &syscall.Stat_t{Blocks: i.allocated / 512} }

func TestReserveOccupiesSpaceOnACompressingFileSystem(t *testing.T) {
	for name, c := range map[string]struct {
		zeros  int64 // the length of the file that an earlier process has left
		hollow bool
	}{
		"new file":             {},
		"file of zeros":        {zeros: 2 << 20},
		"nothing is allocated": {hollow: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				fs := compressingFS{vfs.NewMem(), c.hollow}
				f, err := fs.Create(startReserveName, vfs.WriteCategoryUnspecified)
				must(t, err)
				_, err = f.Write(make([]byte, c.zeros))
				must(t, err)
				must(t, f.Close())
				var log bytes.Buffer
				r := NewReserve(Options{FS: fs, Logger: slog.New(slog.NewTextHandler(&log, nil))})
				for range 3 {
					r.HasRoom(false)
					time.Sleep(reserveVerifyDelay)
				}
				start, run, _ := r.sizes(12 << 20)
				wantWarnings := 0
				for name, size := range map[string]uint64{startReserveName: start, runReserveName: run} {
					info, err := fs.Stat(name)
					must(t, err)
					if c.hollow {
						wantWarnings++
					} else if got, _ := allocatedBytes(info); got < size {
						t.Errorf("%s occupies %d bytes, want %d", name, got, size)
					}
				}
				if got := strings.Count(log.String(), "does not keep reserved space"); got != wantWarnings {
					t.Errorf("got %d warnings, want %d:\n%s", got, wantWarnings, &log)
				}
			})
		})
	}
}

func TestReserveOccupiesSpaceOnTheRealFileSystem(t *testing.T) {
	const size = 1 << 20
	r := NewReserve(Options{Dir: t.TempDir()})
	must(t, r.allocate(probeName, size))
	info, err := vfs.Default.Stat(r.path(probeName))
	must(t, err)
	if _, known := allocatedBytes(info); !known || isHollow(info, size) && info.Size() < size {
		t.Errorf("the file was neither preallocated nor written: %+v", info.Sys())
	}
}
