package natsserver

import (
	"cmp"
	"encoding/binary"
	"io/fs"
	"iter"
	"os"
	"path"
	"slices"

	"github.com/leasemq/broker/cluster"
)

// StoredRecords yields the sequence number and data of each intact record of a stream in a stopped server's directory.
// The stream's name may be a pattern, as in path.Match. Of the matching streams, the one with the highest number at the
// end of its name is read.
//
// It reads the files directly, because starting the server would modify them. If a file cannot be read, its records are
// skipped, so the caller sees a gap in the sequence numbers.
func StoredRecords(dir, stream string) iter.Seq2[uint64, []byte] {
	root := os.DirFS(dir)
	files, _ := fs.Glob(root, "jetstream/*/streams/"+stream+"/msgs/*.blk")
	numeric := func(a, b string) int { return cmp.Or(cmp.Compare(len(a), len(b)), cmp.Compare(a, b)) }
	slices.SortFunc(files, func(a, b string) int { return cmp.Or(numeric(path.Dir(a), path.Dir(b)), numeric(a, b)) })
	return func(yield func(uint64, []byte) bool) {
		for _, name := range files {
			if path.Dir(name) != path.Dir(files[len(files)-1]) {
				continue
			}
			for b, _ := fs.ReadFile(root, name); len(b) > 0; {
				seq, record, size := parseStored(b)
				if size > 0 && !yield(seq, record) {
					return
				}
				b = b[max(size, 1):]
			}
		}
	}
}

// parseStored extracts the log record from the stored NATS message at the start of b. It returns size 0 if the record
// is not intact.
//
// Unlike scanRecords, it ignores the NATS hash and verifies the log record's own checksum. It can therefore recover a
// record whose NATS headers are damaged.
//
// The message format is little-endian. The top bit of the size field is set if the message has headers:
//
//	size (4) sequence (8) time (8) subject length (2) subject [header length (4) headers] payload hash (8)
func parseStored(b []byte) (seq uint64, record []byte, size uint64) {
	if len(b) < recordHeader {
		return 0, nil, 0
	}
	word := binary.LittleEndian.Uint32(b)
	size = uint64(word &^ hasHeaders)
	start := recordHeader + uint64(binary.LittleEndian.Uint16(b[20:]))
	if word&hasHeaders != 0 && start+4 <= uint64(len(b)) {
		start += 4 + uint64(binary.LittleEndian.Uint32(b[start:]))
	}
	if size > uint64(len(b)) || start+checksumSize > size {
		return 0, nil, 0
	}
	record = b[start : size-checksumSize]
	if _, err := cluster.DecodeRecord(record); err != nil {
		return 0, nil, 0
	}
	return binary.LittleEndian.Uint64(b[4:]), record, size
}
