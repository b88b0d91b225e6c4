package wal

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Formats of a log's directory, including the records in it. No others are read.
const (
	dirFormat      = 4
	unsaltedFormat = 3 // its headers and its synced file end before the salt
)

// A frame is a CRC-32C of the rest (4 bytes), the length of the payload (4), a kind (1) and the payload. All integers are
// little-endian. The CRC continues from a seed, which is noSeed for a header, and otherwise given by the log's salt.
const (
	frameOverhead = 9

	kindHeader = 1 // a header
	kindState  = 2 // a State
	kindEntry  = 3 // an index (8 bytes), a term (8) and the entry's data

	entryOverhead   = 16
	stateFrameBytes = frameOverhead + 17
)

const segmentSuffix = ".seg"

// maxSegmentBytes limits how much of a segment is read. A segment exceeds its target size by at most one write.
const maxSegmentBytes = 1 << 30

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// noSeed gives the ordinary CRC-32C.
const noSeed = 0

// salt makes the checksums of a log unpredictable to clients. The zero value leaves all segments unsalted.
type salt struct {
	Seed uint32
	From uint64 // the first segment that uses Seed
}

func newSalt(from uint64) salt {
	s := salt{From: from}
	for s.Seed == noSeed {
		_ = binary.Read(rand.Reader, binary.LittleEndian, &s.Seed) // never fails
	}
	return s
}

// seed returns the seed of the frames that follow a segment's header.
func (s salt) seed(segment uint64) uint32 {
	if segment < s.From {
		return noSeed
	}
	return s.Seed
}

// header is the first frame of a segment.
type header struct {
	Format uint32
	Number uint64 // exposes a file that holds the contents of another segment
	// PreviousBytes is the valid length of the previous segment.
	PreviousBytes int64
	// After is the entry that precedes those of this segment. Any later entries in earlier segments are void. If the
	// earlier segments lack this entry, it is a snapshot that replaces them.
	After Point
	State State
	Salt  salt
}

// frame is a decoded frame. Which fields are set depends on its kind.
type frame struct {
	kind   byte
	size   int // encoded size
	header header
	state  State

	index, term uint64
	data        []byte
}

// appendFrame appends a frame with a header or a State.
func appendFrame(b []byte, seed uint32, kind byte, payload any) []byte {
	start := len(b)
	b = append(b, make([]byte, frameOverhead)...)
	b, _ = binary.Append(b, binary.LittleEndian, payload) // cannot fail for these types
	return sealFrame(b, start, seed, kind)
}

func appendEntryFrame(b []byte, seed uint32, index, term uint64, data []byte) []byte {
	start := len(b)
	b = append(b, make([]byte, frameOverhead)...)
	b = binary.LittleEndian.AppendUint64(b, index)
	b = binary.LittleEndian.AppendUint64(b, term)
	return sealFrame(append(b, data...), start, seed, kindEntry)
}

// sealFrame fills in the first bytes of the frame that occupies b[start:].
func sealFrame(b []byte, start int, seed uint32, kind byte) []byte {
	f := b[start:]
	binary.LittleEndian.PutUint32(f[4:], uint32(len(f)-frameOverhead))
	f[8] = kind
	binary.LittleEndian.PutUint32(f, crc32.Update(seed, castagnoli, f[4:]))
	return b
}

// decode sets f to the frame at the start of b, and reports whether that frame is intact. f.data shares the memory of b.
func (f *frame) decode(b []byte, seed uint32) bool {
	if len(b) < frameOverhead || b[8] < kindHeader || b[8] > kindEntry {
		return false
	}
	length := binary.LittleEndian.Uint32(b[4:])
	if uint64(length) > uint64(len(b)-frameOverhead) {
		return false
	}
	f.kind = b[8]
	f.size = frameOverhead + int(length)
	if binary.LittleEndian.Uint32(b) != crc32.Update(seed, castagnoli, b[4:f.size]) {
		return false
	}
	payload := b[frameOverhead:f.size:f.size]
	var err error
	switch {
	case f.kind == kindHeader:
		payload = append(payload, make([]byte, binary.Size(salt{}))...) // completes a header of unsaltedFormat
		_, err = binary.Decode(payload, binary.LittleEndian, &f.header)
	case f.kind == kindState:
		_, err = binary.Decode(payload, binary.LittleEndian, &f.state)
	case len(payload) < entryOverhead:
		return false
	default:
		f.index = binary.LittleEndian.Uint64(payload)
		f.term = binary.LittleEndian.Uint64(payload[8:])
		f.data = payload[entryOverhead:]
	}
	return err == nil
}

// directory gives access to the files of a log.
type directory struct {
	fs    vfs.FS
	path  string
	guard func(read func()) error // see Options.GuardRead; may be nil
}

func segmentName(number uint64) string { return fmt.Sprintf("%010d%s", number, segmentSuffix) }

func (d directory) join(name string) string { return d.fs.PathJoin(d.path, name) }

// segments returns the numbers of the segments in ascending order.
func (d directory) segments() (numbers []uint64, err error) {
	names, err := d.fs.List(d.path)
	for _, name := range names {
		number, err := strconv.ParseUint(strings.TrimSuffix(name, segmentSuffix), 10, 64)
		if err == nil && name == segmentName(number) {
			numbers = append(numbers, number)
		}
	}
	slices.Sort(numbers)
	return numbers, err
}

// read returns up to limit bytes of a file from the given offset, in the memory of buffer if it is large enough. The error
// wraps ErrDamaged if the file is missing. An I/O error is not damage, because it may pass.
func (d directory) read(name string, offset, limit int64, buffer []byte) ([]byte, error) {
	if d.guard == nil {
		return d.readFile(name, offset, limit, buffer)
	}
	var b []byte
	var err error
	if abandoned := d.guard(func() { b, err = d.readFile(name, offset, limit, buffer) }); abandoned != nil {
		return nil, abandoned
	}
	return b, err
}

func (d directory) readFile(name string, offset, limit int64, buffer []byte) (b []byte, err error) {
	defer func() {
		if errors.Is(err, os.ErrNotExist) {
			err = fmt.Errorf("%w: %w", ErrDamaged, err)
		}
	}()
	f, err := d.fs.Open(d.join(name))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil || info.Size() <= offset {
		return nil, err
	}
	size := int(min(info.Size()-offset, limit))
	b = slices.Grow(buffer[:0], size)[:size]
	n, err := f.ReadAt(b, offset)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return b[:n], err
}

// readHeader returns the header of a segment. The error wraps ErrDamaged if it is not intact.
func (d directory) readHeader(number uint64) (header, error) {
	const limit = 1 << 10 // leaves room for later formats
	b, err := d.read(segmentName(number), 0, limit, nil)
	var f frame
	switch {
	case err != nil:
	case !f.decode(b, noSeed), f.kind != kindHeader:
		err = fmt.Errorf("%w: %s has no valid header", ErrDamaged, segmentName(number))
	case checkFormat(d, f.header.Format) == nil && f.header.Number != number:
		err = fmt.Errorf("%w: %s holds segment %d", ErrDamaged, segmentName(number), f.header.Number)
	}
	return f.header, err
}

// sync makes the creation and removal of files durable.
func (d directory) sync() error {
	f, err := d.fs.OpenDir(d.path)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}
