package storage

import (
	"crypto/rand"
	"errors"
	"io/fs"
	"math"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/internal/errmatch"
)

// The files of a Reserve, and their sizes.
const (
	// startReserveName holds space for Open, which must write the WAL's data to tables before it can delete the WAL.
	// Nothing else releases it, so that a node can restart even after it has used up the other file's space.
	startReserveName = "RESERVE"
	// runReserveName holds space for a running node: for flushes, for the replication log, and for recording deletes.
	runReserveName = "RESERVE.run"
	probeName      = "RESERVE.probe" // exists only during HasRoom

	reserveSlack      = 8 << 20 // extra space for one large batch, a manifest and a new WAL
	startReserveShare = 6       // the start file uses at most 1/6 of the disk
	runReserveShare   = 12
	floorShare        = 8 // the floor, below which there is no room, is 1/8 of the run file's size
	reserveRetryDelay = 10 * time.Second
	// reserveVerifyDelay gives the file system time to count a new file's blocks. ZFS does so every few seconds.
	reserveVerifyDelay = time.Minute
)

// Reserve holds disk space in advance for a node's store and replication log, and releases it when the disk fills up.
// Consumers can then still delete messages, which frees more space. A Reserve is safe for concurrent use. Its methods
// may be called only while the directory is locked.
type Reserve struct {
	o          Options
	ceiling    atomic.Uint64 // upper bound of the watermark, which an open store sets
	nearlyFull atomic.Bool
	usage      atomic.Pointer[vfs.DiskUsage] // the latest measurement, or nil

	mu         sync.Mutex
	held       map[string]bool // by file name; a file without an entry may be left from an earlier process
	retryAt    time.Time       // no space is reserved before this time
	allocating bool            // a call of adjust is creating a file, without holding mu

	unverified map[string]uint64 // sizes of the files whose blocks are to be counted at verifyAt
	verifyAt   time.Time
}

// NewReserve returns a reserve that keeps its files in o.Dir and is sized for a store with the given options. It does
// not touch the disk.
func NewReserve(o Options) *Reserve {
	r := &Reserve{o: o.withDefaults(), held: map[string]bool{}, unverified: map[string]uint64{}}
	r.ceiling.Store(math.MaxUint64)
	return r
}

func (r *Reserve) sizes(total uint64) (start, run, floor uint64) {
	p := r.o.Profile
	p.fitDisk(total)
	size := uint64(p.MaxMemTables)*uint64(p.MemTableBytes) + reserveSlack + 2*p.extraValueBytes()
	run = min(size, total/runReserveShare)
	return min(size, total/startReserveShare), run, run / floorShare
}

// ReleaseForStart releases the space that is reserved for a start, if the disk has too little free space for one.
func (r *Reserve) ReleaseForStart() {
	r.mu.Lock()
	defer r.mu.Unlock()
	usage, err := r.o.FS.GetDiskUsage(r.o.Dir)
	if start, _, _ := r.sizes(usage.TotalBytes); err == nil && usage.AvailBytes < start {
		r.release(startReserveName)
	}
}

// NearlyFull reports whether free space was below the watermark (see Options.MinFreeBytes) when it was last measured.
func (r *Reserve) NearlyFull() bool { return r.nearlyFull.Load() }

// UsedPercent returns how full the disk was when it was last measured, or 0 if that is unknown. It does not block.
func (r *Reserve) UsedPercent() int {
	free, total := r.DiskSpace()
	if free >= total {
		return 0
	}
	return int((total - free) * 100 / total)
}

// DiskSpace returns the disk's free and total bytes when it was last measured, or zeros. It does not block.
func (r *Reserve) DiskSpace() (free, total uint64) {
	if usage := r.usage.Load(); usage != nil {
		return usage.AvailBytes, usage.TotalBytes
	}
	return 0, 0
}

// HasRoom reports whether the replication log may write to the disk. It first reserves or releases space as needed.
//
// Set resuming if the log has stopped for lack of space. HasRoom then requires twice as much, and allocates some of it
// as a test, because the free space does not reveal an exhausted quota or a shortage of inodes.
func (r *Reserve) HasRoom(resuming bool) bool {
	r.adjust(false)
	r.mu.Lock()
	defer r.mu.Unlock()
	usage, err := r.o.FS.GetDiskUsage(r.o.Dir)
	_, _, floor := r.sizes(usage.TotalBytes)
	if err != nil {
		return true
	}
	if !resuming {
		return usage.AvailBytes >= floor
	}
	if usage.AvailBytes < 2*floor {
		return false
	}
	if errmatch.NoSpace(errors.Join(r.allocate(probeName, floor), r.o.FS.Remove(r.path(probeName)))) {
		r.release(runReserveName)
		return false
	}
	return true
}

// adjust releases the run file if a write has run out of space or is about to. Otherwise, it creates any missing file
// that fits without making the disk count as full. It reports whether a file is still missing.
func (r *Reserve) adjust(ranOut bool) (missing bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	usage, err := r.o.FS.GetDiskUsage(r.o.Dir)
	if err != nil {
		return false
	}
	start, run, floor := r.sizes(usage.TotalBytes)
	o := r.o
	o.Profile.fitDisk(usage.TotalBytes)
	mark := min(o.watermark(usage.TotalBytes), r.ceiling.Load())
	r.nearlyFull.Store(usage.AvailBytes < mark)
	r.usage.Store(&vfs.DiskUsage{AvailBytes: usage.AvailBytes, TotalBytes: usage.TotalBytes})
	if ranOut || usage.AvailBytes < 2*floor {
		r.release(runReserveName)
		return true
	}
	r.verifyLocked()
	name := startReserveName
	size := start
	for range 2 {
		if r.allocating {
			return true
		}
		if !r.held[name] {
			needed := size + max(uint64(fullClearFactor*float64(mark)), 4*floor)
			if time.Now().Before(r.retryAt) || usage.AvailBytes < needed {
				return true
			}
			// Writing the file can take seconds, and must not delay the other callers. They may release it meanwhile.
			r.held[name] = true
			r.allocating = true
			r.mu.Unlock()
			err := r.allocate(name, size)
			r.mu.Lock()
			r.allocating = false
			if err != nil {
				r.held[name] = false
				r.retryAt = time.Now().Add(reserveRetryDelay)
				r.o.Logger.Warn("failed to reserve disk space",
					"error", errors.Join(err, r.o.FS.Remove(r.path(name))).Error())
				return true
			}
			if !r.held[name] {
				return true
			}
			r.unverified[name] = size
			r.verifyAt = time.Now().Add(reserveVerifyDelay)
			usage.AvailBytes -= size
		}
		name = runReserveName
		size = run
	}
	return false
}

func (r *Reserve) path(name string) string { return r.o.FS.PathJoin(r.o.Dir, name) }

// release deletes a file of the reserve. A failure leaves the disk full, which the writers report.
func (r *Reserve) release(name string) {
	r.held[name] = false
	delete(r.unverified, name)
	if r.o.FS.Remove(r.path(name)) == nil {
		r.o.Logger.Warn("disk is full; releasing reserved space", "file", r.path(name))
	}
}

// allocate makes the named file occupy at least size bytes. On Linux, that usually takes no writes and leaves the
// file's length at zero, so that copies of the directory stay small.
func (r *Reserve) allocate(name string, size uint64) error {
	f, err := r.o.FS.OpenReadWrite(r.path(name), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	preallocated := runtime.GOOS == "linux" && f.Fd() != vfs.InvalidFd && f.Preallocate(0, int64(size)) == nil
	info, err := f.Stat()
	switch {
	case err != nil:
	case isHollow(info, size): // ZFS, for one, reports success without allocating anything
		err = writeIncompressible(f, 0, size)
	case !preallocated:
		err = writeIncompressible(f, uint64(info.Size()), size)
	}
	return errors.Join(err, f.Sync(), f.Close())
}

// isHollow reports whether a file is known to occupy clearly less than size bytes. File systems with parity count roughly.
func isHollow(info fs.FileInfo, size uint64) bool {
	allocated, known := allocatedBytes(info)
	return known && allocated < size-size/8
}

// writeIncompressible fills a part of f with random data, which a file system can neither compress nor deduplicate.
func writeIncompressible(f vfs.File, from, to uint64) error {
	block := make([]byte, logAheadBytes)
	for at := from; at < to; at += logAheadBytes {
		_, _ = rand.Read(block) // never fails
		if _, err := f.WriteAt(block, int64(at)); err != nil {
			return err
		}
	}
	return nil
}

// verifyLocked warns once about each new file that holds no space, although allocate has succeeded.
func (r *Reserve) verifyLocked() {
	if len(r.unverified) == 0 || time.Now().Before(r.verifyAt) {
		return
	}
	for name, size := range r.unverified {
		if info, err := r.o.FS.Stat(r.path(name)); err == nil && isHollow(info, size) {
			r.o.Logger.Warn("the file system does not keep reserved space; "+
				"set storage.max_size, because the broker may not recover from a full disk", "file", r.path(name))
		}
	}
	clear(r.unverified)
}
