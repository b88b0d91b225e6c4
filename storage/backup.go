package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/errmatch"
)

// backupCompactionWait limits the wait for one compaction. It never starts while a larger one keeps running out of space.
const backupCompactionWait = 30 * time.Second

// A PruneFunc deletes from the copy of a store what must not be in a backup. Its reads need not see its own writes.
type PruneFunc func(store change.Store, write func(change.Edit) error) error

// Backup writes a standalone copy of the database to dir, which must not exist. Unlike a checkpoint, the copy's files hold
// nothing that was deleted, whether earlier or by prune. When opened, it looks like a database that was not closed cleanly.
//
// Tables without deleted data are hard-linked, and the others are rewritten. If the disk cannot spare the room for that,
// Backup first compacts the database itself. Commits are paused only as for [DB.Checkpoint], whose errors also apply.
func (d *DB) Backup(ctx context.Context, dir string, prune PruneFunc) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		select {
		case <-d.guard.closed:
			cancel(change.ErrStopped)
		case <-ctx.Done():
		}
	}()
	// The first attempt leaves half of the room for sends. The second leaves just enough that they are not refused, or,
	// if they already are, only what consumers need.
	usage, _ := d.opts.FS.GetDiskUsage(d.opts.Dir) // if it is unknown, so is any shortage
	watermark := d.watch.watermark(usage.TotalBytes)
	floor := watermark
	if d.watch.isFull() {
		floor /= compactionDiskShare
	}
	err := d.tryBackup(ctx, dir, prune, (usage.AvailBytes+watermark)/2)
	if shortage, ok := errors.AsType[*rewriteShortage](err); ok {
		d.compactForBackup(ctx, shortage.tables)
		err = d.tryBackup(ctx, dir, prune, floor)
	}
	if errmatch.NoSpace(err) && !errors.Is(err, change.ErrDiskFull) {
		err = fmt.Errorf("%w: %w", change.ErrDiskFull, err)
	}
	return err
}

// tryBackup makes one attempt, which leaves keepFree bytes on the disk. It removes dir if it fails.
func (d *DB) tryBackup(ctx context.Context, dir string, prune PruneFunc, keepFree uint64) error {
	if _, err := d.runCheckpoint(ctx, dir, d.copyAll); err != nil {
		return err
	}
	if err := d.cleanCheckpoint(ctx, dir, prune, keepFree); err != nil {
		return errors.Join(fmt.Errorf("remove deleted data from the backup: %w", err), d.opts.FS.RemoveAll(dir))
	}
	return nil
}

// cleanCheckpoint turns the checkpoint in dir into a backup.
func (d *DB) cleanCheckpoint(ctx context.Context, dir string, prune PruneFunc, keepFree uint64) error {
	fs := d.opts.FS
	// Opening moves the contents of the WAL to tables. It deletes the WAL's files, which may be reused ones with old messages.
	copied, _, err := Open(Options{
		Dir:        dir,
		FS:         unlockedFS{fs}, // nobody else uses the copy, so it may be on a network file system
		Replicated: d.opts.Replicated,
		Profile:    copyProfile(),
		Logger:     slog.New(slog.DiscardHandler),
		frozen:     true,
	})
	if err != nil {
		return err
	}
	copied.MarkUnclean()
	var replaced []staleTable
	if err = copied.pruneAndFlush(ctx, prune); err == nil {
		replaced, err = copied.rewriteStaleTables(ctx, keepFree)
	}
	version := copied.guard.tracker.format()
	if err := errors.Join(err, copied.Close()); err != nil {
		return err
	}
	if err := removeTables(fs, dir, replaced); err != nil {
		return err
	}
	if err := sealCheckpoint(fs, dir, version, syncedLengths{}); err != nil {
		return err
	}
	_, err = verifyDir(fs, dir, func(int) error { return context.Cause(ctx) })
	return err
}

// pruneAndFlush makes the last changes to the copy that becomes a backup, and writes them to tables.
func (d *DB) pruneAndFlush(ctx context.Context, prune PruneFunc) error {
	batch := d.pebble.NewBatch()
	err := prune(d, func(edit change.Edit) error {
		if err := Encode(&change.Change{Edits: []change.Edit{edit}}, batch); err != nil {
			return err
		}
		if batch.Len() < buildBatchBytes {
			return context.Cause(ctx)
		}
		full := batch
		batch = d.pebble.NewBatch()
		return d.applyRaw(full)
	})
	if err != nil {
		return errors.Join(err, batch.Close())
	}
	if err := d.applyRaw(batch); err != nil {
		return err
	}
	if d.opts.Replicated {
		if err := d.unlessFailed(d.MakeStandalone); err != nil {
			return err
		}
	}
	return d.unlessFailed(func() error { return d.flushNow(ctx) })
}

// rewriteShortage means that the disk has no room to rewrite a backup's tables.
type rewriteShortage struct {
	tables     []staleTable
	need, free uint64
}

func (e *rewriteShortage) Error() string {
	return fmt.Sprintf("%v: %d MiB must be free, but only %d MiB are; "+
		"free some space, or try again in a few minutes if messages were just erased",
		change.ErrDiskFull, e.need>>20+1, e.free>>20)
}

func (*rewriteShortage) Unwrap() error { return change.ErrDiskFull }

// checkRewriteRoom returns a *rewriteShortage if size more bytes would leave less than keepFree bytes on the disk. The
// tables' replacements have taken written bytes so far.
func (d *DB) checkRewriteRoom(tables []staleTable, written, size, keepFree uint64) error {
	need := keepFree + size
	usage, err := d.opts.FS.GetDiskUsage(d.opts.Dir)
	negligible := 2*(written+size) <= reserveSlack // checkCheckpointRoom has required that much
	if err != nil || negligible || usage.AvailBytes >= need {
		return nil
	}
	return &rewriteShortage{tables: tables, need: need, free: usage.AvailBytes}
}

// compactForBackup removes the deleted data of the given tables from the database itself, one table at a time. That needs
// little room, because each step frees the old files. It gives up if an earlier backup keeps those, or a compaction fails.
func (d *DB) compactForBackup(ctx context.Context, tables []staleTable) {
	if !d.beginRead() {
		return
	}
	defer d.endRead()
	before, beforeErr := d.opts.FS.GetDiskUsage(d.opts.Dir)
	for _, t := range tables {
		if t.liveBytes == 0 {
			continue // it needs no replacement
		}
		now, err := d.opts.FS.GetDiskUsage(d.opts.Dir)
		if cmp.Or(beforeErr, err) != nil || now.AvailBytes < before.AvailBytes/2 || !d.awaitRotation(ctx) {
			return
		}
		end := append(t.deleted.last, 0)
		if size, err := d.pebble.EstimateDiskUsage(t.deleted.first, end); err != nil || size > now.AvailBytes/2 {
			continue // the span can cover most of the store, and a compaction that has started cannot be stopped
		}
		step, cancel := context.WithTimeout(ctx, backupCompactionWait)
		err = d.pebble.Compact(step, t.deleted.first, end, false)
		cancel()
		d.awaitTableDeletions(ctx)
		if err != nil {
			return
		}
	}
}

// awaitTableDeletions waits a short time until Pebble has deleted the tables that it no longer needs.
func (d *DB) awaitTableDeletions(ctx context.Context) {
	deadline := time.Now().Add(rotateWait)
	for d.pebble.Metrics().Table.ObsoleteCount > 0 && time.Now().Before(deadline) {
		if d.pause(ctx, compactionPollInterval, nil) != nil {
			return
		}
	}
}
