package storage

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/batchrepr"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/sstable/colblk"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core/change"
)

const (
	// spaceSalvage is the key prefix of a temporary index that exists only during a salvage. For each copied key, the
	// index holds the Pebble sequence number of the version that was copied.
	//
	// The salvage consults the index so that an older version never replaces a newer one. It can therefore read the
	// files in any order, and without a manifest.
	spaceSalvage = 0xfe
	// liveRank gives current data priority over old WALs that have already been flushed to tables.
	//
	// Normally, the version of a key with the highest Pebble sequence number wins. But compactions reset the sequence
	// numbers in tables to zero, so an outdated value in an old WAL could beat the current value in a table. To prevent
	// that, the salvage adds liveRank to every sequence number that it reads from a table or an unflushed WAL.
	liveRank pebble.SeqNum = 1 << 56
)

// Salvage fills a new standalone database with the readable records of a damaged one. To use it:
//  1. Call Read.
//  2. If there is a replication log, call Replay for its changes.
//  3. Call Finish.
//  4. Have the core repair the database, because the recovered records may contradict each other.
type Salvage struct {
	*DB                        // the new database, which must be empty and use SyncNever
	Damage  []string           // describes each unreadable part of the damaged database
	Reached change.LogPosition // the newest log position found in the damaged database

	// ranges lists the range deletions found so far, each as [first, last). Finish applies them after all keys have
	// been copied. Applying a deletion that late cannot remove newer data, because the broker never reuses a key in a
	// deleted range.
	ranges []keySpan
}

// Read copies the newest readable version of every key from the damaged database in dir to the new database. The caller
// must hold the lock on dir.
func (s *Salvage) Read(ctx context.Context, dir string) error {
	names, err := vfs.Default.List(dir)
	if err != nil {
		return err
	}
	slices.Sort(names)
	// Do not add the error from inspect to s.Damage. verifyDir returns the same error, which is added below.
	found, walOrManifestDamage := inspect(vfs.Default, dir)
	live, damage := verifyDir(vfs.Default, dir, func(int) error { return ctx.Err() })
	if damage != nil {
		s.Damage = append(s.Damage, damage.Error())
	}
	flushedBelow := found.firstLiveWAL
	// A WAL that was already flushed to tables may hold outdated values, which must not replace newer ones. To
	// recognize such WALs, compute flushedBelow: every WAL with a lower number has been flushed.
	//
	// The number normally comes from the manifest. If the manifest is truncated, it may lack the latest flushes, so
	// also check the recent WALs listed in the SYNCED file. Pebble flushes WALs in order and deletes only flushed ones.
	// If a listed WAL no longer exists, all earlier WALs must have been flushed.
	for _, wal := range found.synced[1:] {
		if found.found[0].length < found.synced[0].length && !slices.Contains(fileNumbers(names, ".log"), wal.num) {
			flushedBelow = max(flushedBelow, wal.num)
		}
	}
	// The directory may still hold obsolete tables and WALs, which Pebble no longer uses. They may contain messages
	// that have since been deleted, so they are normally skipped. Read them only if the store is damaged, when they may
	// hold the last good copy of some data.
	tableDamage := damage != nil && walOrManifestDamage == nil
	for _, name := range names {
		extension := filepath.Ext(name)
		number := fileNumber(name)
		switch path := filepath.Join(dir, name); {
		case extension == ".sst" && (damage != nil || slices.Contains(live, name)):
			err = s.readTable(path)
		case extension != ".log" || number == 0:
		case number >= flushedBelow:
			err = s.readWAL(path, number, liveRank)
		case number >= found.firstLiveWAL || tableDamage:
			err = s.readWAL(path, number, 0)
		}
		if err = errors.Join(err, context.Cause(ctx)); err != nil {
			return err
		}
	}
	if _, err := s.checkFormat(); err != nil {
		return err
	}
	if readable(found.version) {
		s.guard.tracker.raiseFormat(found.version) // the format record may be lost
	}
	s.Reached, err = s.positionIn(s.pebble)
	return err
}

// merge copies one write to the new database, unless a newer write of the same key has already been copied.
func (s *Salvage) merge(kind pebble.InternalKeyKind, seq pebble.SeqNum, key, value []byte) error {
	if kind == pebble.InternalKeyKindRangeDelete {
		s.ranges = append(s.ranges, keySpan{slices.Clone(key), slices.Clone(value)})
		return nil
	}
	if len(key) == 0 || key[0] == spaceSalvage || rebuiltAfterSalvage(key) {
		return nil
	}
	if key[0] == spaceMetadata && !slices.Contains([]string{keyFormat, keyPosition}, string(key)) {
		return nil // other metadata would not be valid in the new database
	}
	index := append([]byte{spaceSalvage}, key...)
	seen := false
	newer := false
	err := s.readMetadata(string(index), func(v []byte) error {
		seen = true
		newer = binary.BigEndian.Uint64(v) > uint64(seq)
		return nil
	})
	if err != nil || newer {
		return err
	}
	b := s.pebble.NewBatch()
	err = b.Set(index, binary.BigEndian.AppendUint64(nil, uint64(seq)), nil)
	// If an older version of this key was already copied, delete it explicitly. Overwriting is not enough: the broker
	// removes messages with Pebble's SingleDelete, which cancels only the latest write, so the older version would
	// reappear.
	if seen {
		err = errors.Join(err, b.Delete(key, nil))
	}
	queue, _ := parseQID(key, spaceQueue) // zero for any other kind of key
	if kind == pebble.InternalKeyKindSet || kind == pebble.InternalKeyKindSetWithDelete {
		err = errors.Join(err, b.Set(key, value, nil))
		// This write deletes a queue's record, so the queue was deleted or purged. Remove any of its messages that remain.
	} else if queue != 0 {
		s.ranges = append(s.ranges, wholeSpan(spaceMessage, queue, queue), wholeSpan(spaceDelayed, queue, queue))
	}
	return errors.Join(err, s.apply(b, false), b.Close())
}

// rebuiltAfterSalvage reports whether key is a lane record or the reference count of a body segment. The core rebuilds both.
func rebuiltAfterSalvage(key []byte) bool { return key[0] == spaceLane || key[0] == spaceSegment }

// Replay applies a change from the replication log on top of the data that Read copied.
//
// If the damaged store had already applied c, replaying c can overwrite values that later changes wrote. The caller
// must therefore also replay all of those later changes, which restores the newer values.
func (s *Salvage) Replay(c *change.Change) error {
	var b pebble.Batch
	if err := Encode(c, &b); err != nil {
		return err
	}
	s.Reached.Time = cmp.Or(c.Time, s.Reached.Time)
	return s.mergeBatch(b.Reader(), math.MaxUint64, 0)
}

// Finish completes the new database. It applies the range deletions that Read and Replay collected, and writes the
// metadata of a standalone database.
//
// The next Open reports an unclean shutdown. This tells the core that, as after a crash, some messages may have been
// delivered even though they have no delivery record.
func (s *Salvage) Finish() error {
	version, err := s.checkFormat()
	if err != nil {
		return err
	}
	s.guard.tracker.raiseFormat(version)
	b := s.pebble.NewBatch()
	err = putFormat(b, s.guard.tracker.format())
	for _, r := range append(s.ranges, keySpan{[]byte{spaceSalvage}, []byte{spaceSalvage + 1}}) {
		err = errors.Join(err, b.DeleteRange(r.first, r.last, nil))
	}
	s.pos = change.Pos(max(s.Reached.Seq, 1))
	s.unclean = true
	return errors.Join(err,
		b.Set([]byte(keyPosition), position{pos: s.pos, time: s.Reached.Time}.append(nil), nil),
		s.apply(b, true), b.Close())
}

// Commit applies edits to the new database. Call it only after Finish. The edits become durable when the database is
// closed.
func (s *Salvage) Commit(edits []change.Edit) error {
	done := make(chan error, 1)
	s.Submit(&change.Change{Time: s.Reached.Time, Edits: edits}, func(_ change.Pos, err error) { done <- err })
	return <-done
}

// Scan visits every stored record of one kind. Unlike other reads, it does not need to know which queues or lanes
// exist.
//
// The kind argument selects the records by the edit that writes them. It must be EditPutQueue, EditPutMessage,
// EditPutState or EditPutBody. For EditPutBody, the Ref passed to visit has only its QID field set, which holds the ID
// of the body segment.
func (s *Salvage) Scan(kind change.EditKind, visit func(r change.Ref, value []byte) error) error {
	for _, space := range map[change.EditKind][]byte{
		change.EditPutQueue: {spaceQueue}, change.EditPutMessage: {spaceDelayed, spaceMessage},
		change.EditPutState: {spaceState}, change.EditPutBody: {spaceBody},
	}[kind] {
		all := scan{db: s.DB, lower: []byte{space}, upper: []byte{space + 1}}
		err := all.walk("salvaged records", func(key, value []byte) (bool, error) {
			r, err := parseRef(key)
			if space == spaceQueue || space == spaceBody {
				r.QID, _, err = takeQID(key, space)
			}
			if err != nil {
				return true, nil // skip queue state records, which are in the same key space as messages
			}
			return true, visit(r, value)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// skipped adds an entry to s.Damage for a part of a file that could not be read.
func (s *Salvage) skipped(path string, reason error) {
	text := fmt.Sprintf("%s: %v", filepath.Base(path), reason)
	if len(s.Damage) == 0 || !strings.HasSuffix(s.Damage[0], text) {
		s.Damage = append(s.Damage, text)
	}
}

// These constants describe Pebble's default layout for a table's data blocks, which store records column by column.
// With them, a salvage can decode one block even if the rest of its table is unreadable.
const (
	keyBundleSize         = 16
	dataBlockHeaderOffset = 4
	dataBlockColumns      = 7
)

// readWAL copies the writes from every intact record of a WAL file to the new database. It continues past damage.
//
// The rank argument decides which file wins when two files hold the same key. The rank is added to each write's
// sequence number, and the write with the highest sum is kept; see liveRank.
func (s *Salvage) readWAL(path string, number uint64, rank pebble.SeqNum) (err error) {
	var next pebble.SeqNum
	_, readErr := scanRecords(vfs.Default, path, number, func(r logRecord) {
		header, _ := batchrepr.ReadHeader(r.data)
		if invalid := checkBatch(r.data); invalid != nil {
			s.skipped(path, fmt.Errorf("the record at offset %d cannot be decoded: %w", r.offset, invalid))
			return
		}
		if (r.afterGap || next != 0) && header.SeqNum != next {
			s.skipped(path, fmt.Errorf("unreadable records before offset %d", r.offset))
		}
		next = header.SeqNum + pebble.SeqNum(header.Count)
		if header.Count > 0 && err == nil {
			err = s.mergeBatch(batchrepr.Read(r.data), rank+header.SeqNum, 1)
		}
	})
	if isUnreadable(readErr) {
		s.skipped(path, readErr)
	} else if readErr != nil {
		return readErr
	}
	return err
}

// checkBatch returns an error unless a WAL record is a complete batch of the kinds of writes that this package makes.
//
// Checksums do not ensure that. They cover only the part of a record within one block, so parts of different records
// are joined if a block is missing or misplaced.
func checkBatch(data []byte) error {
	header, ok := batchrepr.ReadHeader(data)
	for r := batchrepr.Read(data); ok && len(r) > 0; {
		kind, _, _, _, err := r.Next()
		switch {
		case err != nil:
			return err
		case kind == pebble.InternalKeyKindSet, kind == pebble.InternalKeyKindDelete,
			kind == pebble.InternalKeyKindSingleDelete, kind == pebble.InternalKeyKindRangeDelete:
			header.Count--
		case kind != pebble.InternalKeyKindLogData:
			ok = false
		}
	}
	if !ok || header.Count != 0 {
		return pebble.ErrInvalidBatch
	}
	return nil
}

// mergeBatch copies the writes in a Pebble batch to the new database. It skips a write if a newer version of the same
// key has already been copied.
//
// The version with the higher sequence number is newer. The batch's first write gets the sequence number seq, and each
// later write gets a number that is higher by step. Pass a step of 1 to number the writes consecutively, as in a WAL,
// or 0 to give them all the same number.
func (s *Salvage) mergeBatch(r batchrepr.Reader, seq, step pebble.SeqNum) error {
	for ; ; seq += step {
		kind, key, value, ok, err := r.Next()
		if !ok {
			return err
		}
		if err := s.merge(kind, seq, key, value); err != nil {
			return err
		}
	}
}

// readTable copies the records from every intact block of a table file to the new database.
func (s *Salvage) readTable(path string) error {
	f, err := vfs.Default.Open(path)
	if isUnreadable(err) {
		s.skipped(path, err)
		return nil
	} else if err != nil {
		return err
	}
	defer f.Close()
	r, layout, err := readLayout(f)
	if err != nil {
		s.skipped(path,
			fmt.Errorf("the table's index is unreadable, so its blocks were located by scanning the file: %w", err))
		layout = findBlocks(f)
	}
	for _, h := range layout.Data {
		data, err := readBlock(f, h.Handle, nil)
		if err == nil {
			data, err = decompress(data)
		}
		if err != nil {
			s.skipped(path, err)
		} else if err := s.mergeBlock(data); err != nil {
			return err
		}
	}
	if r == nil {
		return nil
	}
	deletions, err := r.NewRawRangeDelIter(context.Background(), sstable.NoFragmentTransforms, sstable.NoReadEnv)
	if err == nil && deletions != nil {
		defer deletions.Close()
		var span *sstable.Span
		for span, err = deletions.First(); span != nil; span, err = deletions.Next() {
			// A range deletion cannot fail.
			_ = s.merge(pebble.InternalKeyKindRangeDelete, 0, span.Start, span.End)
		}
	}
	if err != nil {
		s.skipped(path, err)
	}
	return nil
}

// findBlocks locates a table's blocks without using the table's index. It finds nothing beyond the first damaged block.
//
// Blocks are stored back to back, and each ends with a compression type and a checksum. To find where a block ends,
// findBlocks extends the block one byte at a time, until its checksum matches the bytes that follow.
func findBlocks(f vfs.File) *sstable.Layout {
	b, _ := io.ReadAll(f) // after an error, use the part that was read
	layout := new(sstable.Layout)
	table := crc32.MakeTable(crc32.Castagnoli)
	for start, end, sum := 0, 0, uint32(0); end+block.TrailerLen <= len(b); end++ {
		sum = crc32.Update(sum, table, b[end:end+1])
		if b[end] <= byte(block.SnappyCompressionIndicator) && maskCRC(sum) == binary.LittleEndian.Uint32(b[end+1:]) {
			h := block.Handle{Offset: uint64(start), Length: uint64(end - start)}
			layout.Data = append(layout.Data, block.HandleWithProperties{Handle: h})
			start = end + block.TrailerLen
			end = end + block.TrailerLen - 1
			sum = 0
		}
	}
	return layout
}

// decompress returns the contents of a block from readBlock.
func decompress(stored []byte) ([]byte, error) {
	compression := block.CompressionIndicator(stored[len(stored)-1])
	stored = stored[:len(stored)-1]
	n, err := block.DecompressedLen(compression, stored)
	if err != nil {
		return nil, err
	}
	data := make([]byte, n)
	return data, block.DecompressInto(compression, stored, data)
}

// mergeBlock copies the records of one decompressed table block to the new database. Anything other than a data block,
// such as an index, is ignored.
func (s *Salvage) mergeBlock(data []byte) error {
	if len(data) < dataBlockHeaderOffset+int(colblk.HeaderSize(dataBlockColumns, 0)) {
		return nil
	}
	header := colblk.DecodeHeader(data[dataBlockHeaderOffset:])
	if header.Version != colblk.Version1 || header.Columns != dataBlockColumns {
		return nil
	}
	schema := colblk.DefaultKeySchema(pebble.DefaultComparer, keyBundleSize)
	var decoder colblk.DataBlockDecoder
	var it colblk.DataBlockIter
	decoder.Init(&schema, data)
	it.InitOnce(&schema, pebble.DefaultComparer, nil)
	// A table can hold several versions of a key, and Pebble may store the values of the older versions in other
	// blocks. This function reads only one block, so it sets HideObsoletePoints to skip the older versions.
	err := it.Init(&decoder, block.IterTransforms{HideObsoletePoints: true})
	for kv := it.First(); kv != nil && err == nil; kv = it.Next() {
		err = s.merge(kv.Kind(), liveRank+kv.SeqNum(), kv.K.UserKey, kv.InPlaceValue())
	}
	return err
}
