package storage

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/record"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// This file removes deleted data from the tables of a frozen database; see Options.frozen. A compaction would do that too,
// but it also rewrites every table that overlaps, which can be the whole store.
//
// The live entries of each stale table are ingested as a new table, and then the stale ones are removed. Their deletion
// markers are lost, which is safe because every table with an entry that a marker hides is stale too. No key is set more
// often than before, as SINGLEDEL requires.
//
// A salvage ranks a key's versions by their sequence numbers in the files, and those of an ingested table are 0. Nothing
// older may therefore contradict an ingested entry. A table is also stale if it deletes a key that was set again, and the
// counts whose old values may stay are written once more through the WAL.

// rewriteName is the name of a file while it is written.
const rewriteName = "rewrite.tmp"

// staleTable is a table that holds deleted or overwritten data.
type staleTable struct {
	pebble.SSTableInfo
	level     int
	deleted   keySpan // covers that data
	liveBytes uint64  // estimated size of the table without it; 0 if nothing else is left
	maxBytes  uint64  // the size that it may reach, because deleted data can compress far better than the rest
}

func tablePath(fs vfs.FS, dir string, t *pebble.SSTableInfo) string {
	return fs.PathJoin(dir, t.BackingSSTNum.String()+".sst")
}

// rewriteStaleTables adds a replacement for each stale table. The caller must close the database without using it again,
// and pass the result to removeTables. For keepFree, see checkRewriteRoom.
func (d *DB) rewriteStaleTables(ctx context.Context, keepFree uint64) ([]staleTable, error) {
	levels, err := d.pebble.SSTables()
	if err != nil {
		return nil, err
	}
	var stale []staleTable
	for level, tables := range slices.Backward(levels) {
		for _, info := range tables {
			t := staleTable{SSTableInfo: info, level: level}
			if err := d.measureTable(ctx, &t); err != nil {
				return nil, err
			}
			if t.deleted.first != nil {
				stale = append(stale, t)
			}
		}
	}
	return stale, d.ingestReplacements(ctx, stale, keepFree)
}

// ingestReplacements adds a table for the live entries of each stale one, as long as keepFree bytes remain on the disk.
func (d *DB) ingestReplacements(ctx context.Context, stale []staleTable, keepFree uint64) error {
	var estimate, written uint64
	for _, t := range stale {
		estimate += t.liveBytes
	}
	if err := d.checkRewriteRoom(stale, written, estimate, keepFree); err != nil {
		return err
	}
	counts := d.pebble.NewBatch()
	for _, t := range stale {
		if t.liveBytes == 0 {
			continue
		}
		err := d.checkRewriteRoom(stale, written, t.maxBytes, keepFree)
		if err == nil {
			err = d.ingestLiveEntries(ctx, &t.SSTableInfo, counts)
		}
		if err != nil {
			return errors.Join(err, counts.Close())
		}
		written += t.maxBytes
	}
	return d.applyRaw(counts)
}

// measureTable sets t.deleted, t.liveBytes and t.maxBytes.
func (d *DB) measureTable(ctx context.Context, t *staleTable) error {
	var all, kept float64
	err := d.walkTable(ctx, &t.SSTableInfo, func(key, value []byte, state entryState) error {
		size := float64(len(key) + len(value))
		all += size
		if state == entryLive {
			kept += size
		} else if state == entryDeleted || !holdsOnlyCounts(key) {
			if t.deleted.first == nil {
				t.deleted.first = bytes.Clone(key)
			}
			t.deleted.last = append(t.deleted.last[:0], key...)
		}
		return nil
	})
	if kept > 0 {
		t.liveBytes = uint64(kept/all*float64(t.Size)) + 1
		t.maxBytes = min(t.Size, uint64(kept))
	}
	return err
}

// holdsOnlyCounts reports whether a key's old values may stay in a backup. Nearly every table has one of these keys.
func holdsOnlyCounts(key []byte) bool {
	switch key[0] {
	case spaceMetadata, spaceSegment, spaceLane:
		return true
	case spaceMessage:
		_, rest, _ := takeQID(key, spaceMessage)
		return len(rest) == 1 && rest[0] == queueStateMark
	}
	return false
}

// entryState says what has become of a value that a table holds.
type entryState uint8

const (
	entryLive entryState = iota
	entryOverwritten
	entryDeleted
)

// walkTable visits every value and SINGLEDEL in a table's file, and every DEL whose key was set again, in key order. The
// slices are valid only during the call.
func (d *DB) walkTable(
	ctx context.Context, t *pebble.SSTableInfo, visit func(key, value []byte, state entryState) error,
) (err error) {
	if t.Virtual {
		return fmt.Errorf("table %s is virtual: %w", t.FileNum, errors.ErrUnsupported) // this package creates none
	}
	f, err := d.opts.FS.Open(tablePath(d.opts.FS, d.opts.Dir, t), vfs.SequentialReadsOption)
	if err != nil {
		return err
	}
	defer f.Close()
	reader, _, err := readLayout(f)
	if err != nil {
		return err
	}
	stored, err := reader.NewIter(sstable.NoTransforms, nil, nil, sstable.AssertNoBlobHandles)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stored.Close()) }()
	end := append(bytes.Clone(t.Largest.UserKey), 0)
	current, err := d.pebble.NewIter(&pebble.IterOptions{LowerBound: t.Smallest.UserKey, UpperBound: end})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, current.Close()) }()
	current.First()
	for kv := stored.First(); kv != nil; kv = stored.Next() {
		var value []byte
		state := entryDeleted
		switch kv.Kind() {
		case pebble.InternalKeyKindSet, pebble.InternalKeyKindSetWithDelete:
			if value, _, err = kv.Value(nil); err != nil {
				return err
			}
			if state, err = stateOfEntry(current, kv.K.UserKey, value); err != nil {
				return err
			}
		case pebble.InternalKeyKindSingleDelete: // must go with its value, or a later compaction would report it as misused
		default:
			if state, err = stateOfEntry(current, kv.K.UserKey, nil); err != nil {
				return err
			}
			if state == entryDeleted {
				continue
			}
			state = entryOverwritten
		}
		if err := visit(kv.K.UserKey, value, state); err != nil {
			return err
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
	}
	return stored.Error()
}

// stateOfEntry compares an entry with the database's contents. The iterator must be at or before the first key >= key.
func stateOfEntry(current *pebble.Iterator, key, value []byte) (entryState, error) {
	// Never seek backward, which would pass the same run of deleted keys once for each of them.
	behind := func() bool { return current.Valid() && bytes.Compare(current.Key(), key) < 0 }
	if behind() {
		current.Next() // usually enough, and cheaper than a seek
	}
	if behind() {
		current.SeekGE(key)
	}
	if !current.Valid() || !bytes.Equal(current.Key(), key) {
		return entryDeleted, current.Error()
	}
	latest, err := current.ValueAndErr()
	if !bytes.Equal(latest, value) {
		return entryOverwritten, err
	}
	return entryLive, err
}

// ingestLiveEntries adds a new table with the live entries of t. It also adds to counts those that a salvage could
// replace with an old value.
func (d *DB) ingestLiveEntries(ctx context.Context, t *pebble.SSTableInfo, counts *pebble.Batch) error {
	path := d.opts.FS.PathJoin(d.opts.Dir, rewriteName)
	f, err := d.opts.FS.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	f = vfs.NewSyncingFile(f, vfs.SyncingFileOptions{BytesPerSync: backgroundSyncBytes})
	options := d.opts.pebbleOptions()
	options.EnsureDefaults()
	w := sstable.NewWriter(objstorageprovider.NewFileWritable(f), options.MakeWriterOptions(0, d.pebble.TableFormat()))
	var previous []byte
	err = d.walkTable(ctx, t, func(key, value []byte, state entryState) error {
		if state != entryLive || bytes.Equal(key, previous) { // a snapshot can keep two versions of a key in one table
			return nil
		}
		previous = append(previous[:0], key...)
		if holdsOnlyCounts(key) && !rebuiltAfterSalvage(key) {
			if err := counts.Set(key, value, nil); err != nil {
				return err
			}
		}
		return w.Set(key, value)
	})
	if err := errors.Join(err, w.Close()); err != nil {
		return err
	}
	return d.unlessFailed(func() error { return d.pebble.Ingest(ctx, []string{path}) })
}

// removeTables deletes tables from the closed database in dir. Pebble has no call for that, so it appends a record to the
// manifest. The record lists each table as the tag 6, its level and its number, as in LevelDB.
func removeTables(fs vfs.FS, dir string, tables []staleTable) error {
	if len(tables) == 0 {
		return nil
	}
	const tagDeletedTable = 6
	var edit []byte
	for _, t := range tables {
		for _, field := range []uint64{tagDeletedTable, uint64(t.level), uint64(t.FileNum)} {
			edit = binary.AppendUvarint(edit, field)
		}
	}
	if err := appendToManifest(fs, dir, edit); err != nil {
		return err
	}
	for _, t := range tables {
		if err := fs.Remove(tablePath(fs, dir, &t.SSTableInfo)); err != nil {
			return err
		}
	}
	return syncDirectory(fs, dir)
}

// appendToManifest replaces the manifest with a copy that has one more record. A record.Writer cannot continue a file.
func appendToManifest(fs vfs.FS, dir string, edit []byte) error {
	desc, err := pebble.Peek(dir, fs)
	if err != nil {
		return err
	}
	var records [][]byte
	_, err = scanRecords(fs, desc.ManifestFilename, 0, func(r logRecord) {
		records = append(records, bytes.Clone(r.data))
	})
	if err != nil {
		return err
	}
	path := fs.PathJoin(dir, rewriteName)
	f, err := fs.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	w := record.NewWriter(f)
	for _, r := range append(records, edit) {
		if _, err := w.WriteRecord(r); err != nil {
			return errors.Join(err, f.Close())
		}
	}
	if err := errors.Join(w.Close(), f.Sync(), f.Close()); err != nil {
		return err
	}
	return fs.Rename(path, desc.ManifestFilename)
}
