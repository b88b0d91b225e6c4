package wal

import (
	"cmp"
	"encoding/binary"
	"errors"

	pb "go.etcd.io/raft/v3/raftpb"
)

var errRecords = errors.New("invalid list of records")

// Bounds describes which records the replication log holds: those after Trimmed, up to and including Last.
type Bounds struct {
	Generation    uint32
	Trimmed, Last uint64
}

// compare orders the end of the log against a record's position.
func (b Bounds) compare(generation uint32, seq uint64) int {
	return cmp.Or(cmp.Compare(b.Generation, generation), cmp.Compare(b.Last, seq))
}

// Point identifies a Raft entry, and gives the bounds that result from it. It is also the whole of a Raft snapshot.
type Point struct {
	Index, Term uint64
	Bounds
}

// Genesis returns the snapshot from which every log starts.
func Genesis() Point { return Point{Index: 1, Term: 1, Bounds: Bounds{Generation: 1}} }

// Next returns the point of e, which must be the entry that follows p.
func (p Point) Next(e *pb.Entry) Point { return p.next(e.GetTerm(), e.GetData()) }

func (p Point) next(term uint64, data []byte) Point {
	p.Index++
	p.Term = term
	if bounds, ok := DecodeBounds(data); ok {
		p.Bounds = bounds
	}
	return p
}

const boundsBytes = 4 + 8 + 8

// EncodeEntry returns the data of a Raft entry: the bounds that result from it, and the records that it appends, if any.
// A trim and a reseed only change the bounds.
func EncodeEntry(after Bounds, records [][]byte) []byte {
	b := binary.LittleEndian.AppendUint32(make([]byte, 0, boundsBytes+RecordsBytes(records)), after.Generation)
	b = binary.LittleEndian.AppendUint64(b, after.Trimmed)
	b = binary.LittleEndian.AppendUint64(b, after.Last)
	return AppendRecords(b, records)
}

// DecodeBounds returns the bounds in the result of [EncodeEntry]. It returns false for the empty entry with which a leader
// begins its term.
func DecodeBounds(data []byte) (Bounds, bool) {
	if len(data) < boundsBytes {
		return Bounds{}, false
	}
	return Bounds{
		Generation: binary.LittleEndian.Uint32(data),
		Trimmed:    binary.LittleEndian.Uint64(data[4:]),
		Last:       binary.LittleEndian.Uint64(data[12:]),
	}, true
}

// entryRecords returns the records that an entry appends to the given generation, and the first one's sequence number.
func entryRecords(data []byte, generation uint32) (first uint64, records [][]byte, err error) {
	bounds, ok := DecodeBounds(data)
	if !ok || bounds.Generation != generation {
		return 0, nil, nil
	}
	records, err = DecodeRecords(data[boundsBytes:])
	return bounds.Last + 1 - uint64(len(records)), records, err
}

// AppendRecords appends each record to b, after its length in 4 bytes.
func AppendRecords(b []byte, records [][]byte) []byte {
	for _, r := range records {
		b = binary.LittleEndian.AppendUint32(b, uint32(len(r)))
		b = append(b, r...)
	}
	return b
}

// RecordsBytes returns the number of bytes that [AppendRecords] appends.
func RecordsBytes(records [][]byte) (size int) {
	for _, r := range records {
		size += 4 + len(r)
	}
	return size
}

// DecodeRecords reverses [AppendRecords]. The records share the memory of b.
func DecodeRecords(b []byte) (records [][]byte, err error) {
	for len(b) > 0 {
		if len(b) < 4 || uint64(binary.LittleEndian.Uint32(b)) > uint64(len(b)-4) {
			return nil, errRecords
		}
		end := 4 + int(binary.LittleEndian.Uint32(b))
		records = append(records, b[4:end:end])
		b = b[end:]
	}
	return records, nil
}
