package storage

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// The reserve is a file of zeros that keeps space for the next open. A replay
// writes tables of all that was in the memtables, while the log is still there:
// without it a database that has filled its disk, and was killed, could not be
// opened again, nor could its messages be received to make room.
const (
	reserveName      = "RESERVE"
	reserveSlack     = 8 << 20 // beyond the memtables: one large batch, a manifest, a new log
	reserveDiskShare = 6       // it is at most this fraction of the disk
	// reserveNear times the watermark, or the reserve, must be free for a disk that
	// needs none yet: on a large one the file is made when it begins to fill up.
	reserveNear = 4
)

// reserveBytes is what a replay may need, on a disk of total bytes.
func (o *Options) reserveBytes(total uint64) uint64 {
	return min(uint64(o.Profile.MaxMemTables)*uint64(o.Profile.MemTableBytes)+reserveSlack, total/reserveDiskShare)
}

func (o *Options) reservePath() string { return o.FS.PathJoin(o.Dir, reserveName) }

// freeReserve gives the reserve up if an open may need its space, and tells
// whether there still is one. Nobody else uses the directory.
func (o *Options) freeReserve() (kept bool, err error) {
	info, err := o.FS.Stat(o.reservePath())
	if err != nil {
		return false, nil // there is none, or none that helps
	}
	if usage, err := o.FS.GetDiskUsage(o.Dir); err == nil && usage.AvailBytes >= o.reserveBytes(usage.TotalBytes) {
		return true, nil
	}
	o.Logger.Warn("disk is full: storage opens with the space that it had kept for that", "reserve_bytes", info.Size())
	if err := o.FS.Remove(o.reservePath()); err != nil {
		return false, fmt.Errorf("give up the reserve of space: %w", err)
	}
	return false, nil
}

// keepReserve makes the reserve when the disk begins to fill up and there is
// room for it above the watermark. It returns how much space it took.
func (w *watcher) keepReserve(usage vfs.DiskUsage, mark uint64) uint64 {
	o := &w.db.opts
	size := o.reserveBytes(usage.TotalBytes)
	if w.reserved || o.Memory || usage.AvailBytes >= reserveNear*max(mark, size) ||
		float64(usage.AvailBytes) < float64(size)+fullClearFactor*float64(mark) {
		return 0
	}
	w.reserved = true
	if err := o.makeReserve(size); err != nil {
		w.db.log.Warn("storage could not reserve space for its next start", "error", err.Error())
		return 0
	}
	return size
}

func (o *Options) makeReserve(size uint64) error {
	f, err := o.FS.Create(o.reservePath(), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	zeros := make([]byte, logAheadBytes)
	for left := size; left > 0 && err == nil; {
		n := min(left, uint64(len(zeros)))
		_, err = f.Write(zeros[:n])
		left -= n
	}
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return errors.Join(err, o.FS.Remove(o.reservePath()))
	}
	return nil
}
