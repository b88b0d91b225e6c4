package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"iter"
	"math/bits"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Pebble writes WALs and manifests in blocks of 32 KiB. Each record is split into one or more chunks, so that no chunk
// crosses a block boundary. Each chunk starts with a header that holds its checksum.
//
// This file has its own reader for that format, because Pebble's reader cannot continue after a damaged chunk.
const (
	recordBlockBytes      = 32 << 10
	manifestHeaderBytes   = 7  // header of chunk types 1-4: 4-byte checksum, 2-byte length, 1-byte type
	recyclableHeaderBytes = 11 // header of chunk types 5-8: adds the WAL's 4-byte file number
	walHeaderBytes        = 19 // header of chunk types 9-12: also adds the WAL's 8-byte fsynced length
)

// logRecord is an intact record of a Pebble file. In a WAL, it holds a batch of writes. In a manifest, it describes a
// change to the set of tables.
type logRecord struct {
	data       []byte // the record's contents; valid only during the scanRecords callback
	offset     int64
	syncOffset int64 // at least this much of the WAL had been fsynced when the record was written
	afterGap   bool  // unreadable bytes precede the record, so Pebble would not replay it
}

// recordScan is the result of scanning a WAL or manifest. All fields are file offsets.
type recordScan struct {
	replayEnd  int64 // end of the records that Pebble would replay
	intactEnd  int64 // offset of the first unreadable chunk; that chunk may be in the middle of a record
	writtenEnd int64 // end of the last chunk, intact or not, ignoring old data in a reused WAL file
	nonZeroEnd int64 // end of the last non-zero byte, including old data in a reused WAL file
}

// scanRecords calls visit for every intact record of a WAL or manifest, including records that follow damage. For a
// WAL, pass its file number as walNum. For a manifest, pass 0.
//
// Damage is described in the result. Only I/O failures are returned as errors.
func scanRecords(fs vfs.FS, path string, walNum uint64, visit func(logRecord)) (recordScan, error) {
	f, err := fs.Open(path, vfs.SequentialReadsOption)
	if err != nil {
		return recordScan{}, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return recordScan{}, err
	}
	s := recordScanner{visit: visit}
	if walNum != 0 {
		s.walNum = binary.LittleEndian.AppendUint32(nil, uint32(walNum))
		s.trailer = binary.LittleEndian.AppendUint32([]byte{0, 0, 0, 0, 0, 0, 5}, uint32(walNum+1))
	}
	block := make([]byte, recordBlockBytes)
	zeros := make([]byte, recordBlockBytes)
	var badSector error
	for offset := int64(0); offset < info.Size(); offset += recordBlockBytes {
		n, err := f.ReadAt(block, offset)
		switch {
		case errors.Is(err, syscall.EIO): // the later blocks may still be readable
			s.gap = true
			s.inRecord = false
			badSector = err
		case err != nil && err != io.EOF:
			return s.recordScan, err
		case bytes.Equal(block[:n], zeros[:n]):
			s.gap = true
			s.inRecord = false
		default:
			s.scanBlock(block[:n], offset)
		}
	}
	return s.recordScan, badSector
}

// recordScanner assembles records from consecutive blocks.
type recordScanner struct {
	recordScan
	visit   func(logRecord)
	walNum  []byte // the WAL's file number, as encoded in chunk headers; nil for a manifest
	trailer []byte // the chunk that ends a closed WAL

	record   logRecord
	inRecord bool // the scan has read the first chunk of a record, but not its last
	gap      bool // the scan has passed unreadable or missing data
}

// scanBlock scans the block b, which starts at the given file offset.
func (s *recordScanner) scanBlock(b []byte, offset int64) {
	s.nonZeroEnd = offset + int64(len(bytes.TrimRight(b, "\x00")))
	blockEnd := offset + recordBlockBytes
	maxPadding := int64(walHeaderBytes - 1)
	if s.walNum == nil {
		maxPadding = manifestHeaderBytes - 1
	}
	for len(b) > 0 {
		n := s.readChunk(b, offset)
		switch {
		case n > 0:
		case blockEnd-offset <= maxPadding && offset >= s.nonZeroEnd:
			n = len(b) // no header fits, so the rest of the block is zero padding
		case s.walNum != nil && bytes.HasPrefix(b, s.trailer):
			n = len(s.trailer)
			b = b[:n] // in a reused file, the rest of the block can be an old message body
		default:
			s.gap = true
			s.inRecord = false
			n = s.damagedBytes(b)
		}
		b = b[n:]
		offset = offset + int64(n)
		if !s.gap {
			s.intactEnd = offset
			if !s.inRecord {
				s.replayEnd = offset
			}
		}
	}
}

// damagedBytes returns the number of bytes to skip when b, the rest of a block, starts with an unreadable chunk.
//
// A client can put a valid chunk in a message body, so a WAL is never searched for one. The scan continues where the
// damaged chunk's checksum or length says that it ends, or else at the next block, which always starts with a real header.
func (s *recordScanner) damagedBytes(b []byte) int {
	if s.walNum == nil {
		return 1 // a manifest holds no message bodies
	}
	if len(b) < recyclableHeaderBytes {
		return len(b)
	}
	startsChunk := func(i int) bool {
		return i+recyclableHeaderBytes <= len(b) && bytes.HasPrefix(b[i+manifestHeaderBytes:], s.walNum)
	}
	// The checksum does not cover the length, so it still matches if only the length is damaged.
	table := crc32.MakeTable(crc32.Castagnoli)
	var sum uint32
	summed := 6
	for end := recyclableHeaderBytes; end < len(b) && startsChunk(0); end++ {
		if !startsChunk(end) {
			continue
		}
		sum = crc32.Update(sum, table, b[summed:end])
		summed = end
		if maskCRC(sum) == binary.LittleEndian.Uint32(b) {
			return end
		}
	}
	for _, header := range []int{recyclableHeaderBytes, walHeaderBytes} { // the type may be damaged
		if end := header + int(binary.LittleEndian.Uint16(b[4:])); startsChunk(end) {
			return end
		}
	}
	return len(b)
}

// readChunk processes the chunk at the start of b and returns its size, or 0 if there is no intact chunk.
func (s *recordScanner) readChunk(b []byte, offset int64) int {
	if len(b) < manifestHeaderBytes || b[6] < 1 || b[6] > 12 || !bytes.HasPrefix(b[7:], s.walNum) {
		return 0
	}
	// Each header format has four chunk types: a whole record, and the first, middle and last part of one.
	const whole, first, last = 0, 1, 3
	header := [...]int{manifestHeaderBytes, recyclableHeaderBytes, walHeaderBytes}[(b[6]-1)/4]
	part := (b[6] - 1) % 4
	size := header + int(binary.LittleEndian.Uint16(b[4:]))
	if (header == manifestHeaderBytes) != (s.walNum == nil) {
		return 0
	}
	intact := size <= len(b) && binary.LittleEndian.Uint32(b) == maskedCRC(b[6:size])
	// Advance writtenEnd past this chunk. A chunk with a wrong checksum normally counts as written too. The exception
	// is a bad chunk that follows unreadable bytes (s.gap), because it could be old data that happens to look like a
	// chunk header.
	if intact || !s.gap {
		s.writtenEnd = max(s.writtenEnd, offset+int64(min(size, len(b))))
	}
	if !intact {
		return 0
	}
	starts := part == whole || part == first
	if starts == s.inRecord {
		// Either a record starts before the previous one has ended, or this chunk continues a record that never
		// started. In both cases, a chunk is missing.
		s.gap = true
	}
	if starts {
		s.record = logRecord{data: s.record.data[:0], offset: offset, afterGap: s.gap}
		s.inRecord = true
		if header == walHeaderBytes {
			s.record.syncOffset = int64(binary.LittleEndian.Uint64(b[recyclableHeaderBytes:]))
		}
	}
	if s.inRecord {
		s.record.data = append(s.record.data, b[header:size]...)
		if part == whole || part == last {
			s.inRecord = false
			s.visit(s.record)
		}
	}
	return size
}

// walChunks yields the chunks in one write to a WAL. Pebble writes whole chunks, which only padding or the file's trailer
// can follow. Both are shorter than a header.
func walChunks(write []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for len(write) >= walHeaderBytes {
			size := walHeaderBytes + int(binary.LittleEndian.Uint16(write[4:]))
			if !yield(write[:size]) {
				return
			}
			write = write[size:]
		}
	}
}

// limitSyncOffsets lowers the fsynced length in the headers of WAL chunks to at most limit.
func limitSyncOffsets(chunks []byte, limit int64) {
	le := binary.LittleEndian
	for chunk := range walChunks(chunks) {
		if syncOffset := chunk[recyclableHeaderBytes:]; le.Uint64(syncOffset) > uint64(limit) {
			le.PutUint64(syncOffset, uint64(limit))
			le.PutUint32(chunk, maskedCRC(chunk[6:]))
		}
	}
}

// maskedCRC returns Pebble's variant of CRC-32C.
func maskedCRC(b []byte) uint32 { return maskCRC(crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli))) }

func maskCRC(sum uint32) uint32 { return bits.RotateLeft32(sum, 17) + 0xa282ead8 }
