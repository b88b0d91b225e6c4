package storage

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// The reserve is a file of zeros that Open deletes when it needs disk space.
//
// After a crash, Open must write the WAL's data to tables before it can delete the WAL. On a full disk, that would be
// impossible without the reserve. The broker could not start, so consumers could never free any space.
const (
	reserveName      = "RESERVE"
	reserveSlack     = 8 << 20 // extra space for one large batch, a manifest and a new WAL
	reserveDiskShare = 6       // the reserve uses at most 1/6 of the disk
	// The reserve file is not created while the disk has plenty of space. It is created when free space falls below
	// reserveThreshold * max(watermark, reserve size). The watermark is the free space below which the disk counts as
	// full.
	reserveThreshold = 4
)

// reserveBytes returns the size of the reserve file for a disk with the given capacity.
func (o *Options) reserveBytes(total uint64) uint64 {
	return min(uint64(o.Profile.MaxMemTables)*uint64(o.Profile.MemTableBytes)+reserveSlack, total/reserveDiskShare)
}

func (o *Options) reservePath() string { return o.FS.PathJoin(o.Dir, reserveName) }

// freeReserve deletes the reserve file if the disk has too little free space to replay the WAL. The result reports
// whether the reserve file still exists. The caller holds the directory lock.
func (o *Options) freeReserve() (kept bool, err error) {
	info, err := o.FS.Stat(o.reservePath())
	if err != nil {
		return false, nil // the reserve file is missing or unusable
	}
	if usage, err := o.FS.GetDiskUsage(o.Dir); err == nil && usage.AvailBytes >= o.reserveBytes(usage.TotalBytes) {
		return true, nil
	}
	o.Logger.Warn("disk is full; releasing reserved space to open storage", "reserve_bytes", info.Size())
	if err := o.FS.Remove(o.reservePath()); err != nil {
		return false, fmt.Errorf("remove the disk space reserve: %w", err)
	}
	return false, nil
}

// keepReserve creates the reserve file once free space is getting low, and returns the number of bytes written.
//
// The mark argument is the watermark: the disk counts as full when it has less free space than mark. keepReserve does
// not create the file if that would leave less than fullClearFactor * mark bytes free.
func (w *watcher) keepReserve(usage vfs.DiskUsage, mark uint64) uint64 {
	o := &w.db.opts
	size := o.reserveBytes(usage.TotalBytes)
	if w.reserved || o.Memory || usage.AvailBytes >= reserveThreshold*max(mark, size) ||
		float64(usage.AvailBytes) < float64(size)+fullClearFactor*float64(mark) {
		return 0
	}
	w.reserved = true
	if err := o.makeReserve(size); err != nil {
		w.db.log.Warn("failed to reserve disk space for recovery", "error", err.Error())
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
