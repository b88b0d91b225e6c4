package storage

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/batchrepr"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/sstable/colblk"
	"github.com/cockroachdb/pebble/v2/vfs"
)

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
		if r.afterGap && header.SeqNum != next {
			s.skipped(path, fmt.Errorf("unreadable records before offset %d", r.offset))
		}
		if next = header.SeqNum + pebble.SeqNum(header.Count); header.Count > 0 && err == nil {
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
	if err != nil {
		return err
	}
	defer f.Close()
	r, layout, err := readLayout(f)
	if err != nil {
		s.skipped(path, fmt.Errorf("the table's index is unreadable, so its blocks were located by scanning the file: %w", err))
		layout = findBlocks(f)
	}
	for _, h := range layout.Data {
		if stored, err := readBlock(f, h.Handle, nil); err != nil {
			s.skipped(path, err)
		} else if err := s.mergeBlock(stored); err != nil {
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
			_ = s.merge(pebble.InternalKeyKindRangeDelete, 0, span.Start, span.End) // merge never fails for a range deletion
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
	layout, table := new(sstable.Layout), crc32.MakeTable(crc32.Castagnoli)
	for start, end, sum := 0, 0, uint32(0); end+block.TrailerLen <= len(b); end++ {
		sum = crc32.Update(sum, table, b[end:end+1])
		if b[end] <= byte(block.SnappyCompressionIndicator) && maskCRC(sum) == binary.LittleEndian.Uint32(b[end+1:]) {
			h := block.Handle{Offset: uint64(start), Length: uint64(end - start)}
			layout.Data = append(layout.Data, block.HandleWithProperties{Handle: h})
			start, end, sum = end+block.TrailerLen, end+block.TrailerLen-1, 0
		}
	}
	return layout
}

// mergeBlock copies the records of one table block to the new database. The block must come from readBlock. Anything
// other than a data block, such as an index, is ignored.
func (s *Salvage) mergeBlock(stored []byte) error {
	compression, stored := block.CompressionIndicator(stored[len(stored)-1]), stored[:len(stored)-1]
	n, err := block.DecompressedLen(compression, stored)
	if err != nil || n < dataBlockHeaderOffset+int(colblk.HeaderSize(dataBlockColumns, 0)) {
		return err
	}
	data := make([]byte, n)
	if err := block.DecompressInto(compression, stored, data); err != nil {
		return err
	}
	if h := colblk.DecodeHeader(data[dataBlockHeaderOffset:]); h.Version != colblk.Version1 || h.Columns != dataBlockColumns {
		return nil
	}
	schema := colblk.DefaultKeySchema(pebble.DefaultComparer, keyBundleSize)
	var decoder colblk.DataBlockDecoder
	var it colblk.DataBlockIter
	decoder.Init(&schema, data)
	it.InitOnce(&schema, pebble.DefaultComparer, nil)
	// A table can hold several versions of a key, and Pebble may store the values of the older versions in other
	// blocks. This function reads only one block, so it sets HideObsoletePoints to skip the older versions.
	err = it.Init(&decoder, block.IterTransforms{HideObsoletePoints: true})
	for kv := it.First(); kv != nil && err == nil; kv = it.Next() {
		err = s.merge(kv.Kind(), liveRank+kv.SeqNum(), kv.K.UserKey, kv.InPlaceValue())
	}
	return err
}
